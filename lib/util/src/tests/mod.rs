//! Tests that are too long for the file that they test.

mod log;
mod worker;
