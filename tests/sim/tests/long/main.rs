//! So many seeds of each simulation that every kind of event occurs, and the model checker.

mod bank;
mod check_raft;
mod growth;
mod hard;
mod load;
mod raft;
mod real_scheduler;
mod stores;
