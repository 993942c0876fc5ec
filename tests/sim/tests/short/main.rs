//! Short runs of the simulations. `tests/long/` has the long ones.

mod locks;
mod seeds;
