//! What the simulation and the course's tests of clusters share. It needs no RocksDB.

pub mod scheduler;
pub mod trace;
