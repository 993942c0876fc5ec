//! `tinykv-server`.

mod cluster;
mod coprocessor;
mod delete_range;
mod ops;
mod placement;
mod standalone;
