//! `tinykv-server`.

mod cluster;
mod coprocessor;
mod ops;
mod standalone;
