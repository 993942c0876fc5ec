//! `tinykv-server`.

mod cluster;
mod coprocessor;
mod delete_range;
mod identity;
mod ops;
mod outages;
mod pd;
mod placement;
mod slow;
mod standalone;
mod watchdog;
