//! The services of a node, in the process of the test.

mod batch;
mod fuzz;
mod inverse;
mod tikv;
