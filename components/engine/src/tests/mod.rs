//! Tests of the contract on all engines, and of the features of single engines.

#[cfg(feature = "rocksdb")]
mod blobs;
#[cfg(feature = "rocksdb")]
mod cache;
mod conformance;
#[cfg(feature = "rocksdb")]
mod damage;
mod faults;
#[cfg(feature = "rocksdb")]
mod files;
mod model;
#[cfg(feature = "rocksdb")]
mod reclaim;
#[cfg(feature = "rocksdb")]
mod rocks;
#[cfg(feature = "rocksdb")]
mod stress;
mod subject;
