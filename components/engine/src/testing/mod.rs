//! Engines for tests and simulations, behind the feature `testing`.

pub(crate) mod faulty;
pub(crate) mod memory;
mod sst;
