//! Short runs of the simulations. `tests/long/` has the long ones.

#![expect(clippy::unwrap_used, reason = "a test may fail at every step")]

mod growth;
mod load;
mod locks;
mod seeds;
