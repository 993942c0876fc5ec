//! Runs the simulations.

mod bank;
mod check_raft;
mod hard;
mod real_scheduler;
mod seeds;
mod stores;
