//! Tests that need more than a few lines: the tests of the course, the contract of a storage,
//! golden scripts, and models.
//!
//! The tests of the course keep their names, with one module for each lesson. `make project4a`
//! runs all tests with `project4a` in their path. The tests that the
//! course runs without a label are in `unlabelled`.

mod async_commit;
mod atomic;
mod budget;
mod clauses;
mod clocked;
mod contract;
mod delete_range;
mod directed;
mod experiments;
mod expiry;
mod fixture;
mod gc_worker;
mod known_bugs;
mod latches;
mod lesson_models;
mod local_recovery;
mod mistakes;
mod mvcc_model;
mod one_phase;
mod pessimistic;
mod project1;
mod project4a;
mod project4b;
mod project4c;
mod raw;
mod region;
mod replicated;
mod script;
mod si_model;
mod unlabelled;
mod waits;
mod watch;
