//! The loops that drive the storage between requests. Each only decides when something runs; `storage` decides what.

pub(crate) mod expiry;
pub(crate) mod gc;
pub(crate) mod waits;
