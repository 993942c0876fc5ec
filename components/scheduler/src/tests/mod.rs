//! The larger test suites.

mod balance;
mod budgets;
mod convergence;
mod differences;
mod drain;
mod fixture;
mod learners;
mod lesson_models;
mod lifecycle;
mod load;
mod merges;
mod metadata_writer;
mod multi_scheduler;
mod operators;
mod placement;
mod project3c;
mod rebuild;
mod regions;
mod requests;
mod schedulers;
mod script;
