//! The larger test suites.

mod balance;
mod convergence;
mod fixture;
mod life;
mod merges;
mod operators;
mod project3c;
mod recorder;
mod regions;
mod requests;
mod response_size;
mod schedulers;
mod script;
mod several;
mod space;
mod watchers;
