//! The test doubles for tests and simulations, behind the feature `testing`.

pub(crate) mod capture;
pub(crate) mod inline;
