//! Short runs of the simulations. `tests/long/` has the long ones.

mod growth;
mod load;
mod locks;
mod seeds;
