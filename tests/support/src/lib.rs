//! Helpers shared by the tests, simulations and benchmarks of the workspace. None of them needs RocksDB.
//!
//! A module with heavy dependencies is behind a feature.

#[cfg(feature = "cluster")]
pub mod cluster;
#[cfg(feature = "etcd")]
pub mod etcd;
#[cfg(feature = "stores")]
pub mod executor;
pub mod files;
pub mod futures;
pub mod fuzz;
pub mod property;
pub mod registers;
pub mod rules;
#[cfg(feature = "safety")]
pub mod safety;
pub mod scripts;
pub mod steps;
#[cfg(feature = "stores")]
pub mod stores;
pub mod trace;
#[cfg(feature = "wait")]
pub mod wait;
pub mod watchdog;
