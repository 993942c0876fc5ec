//! The tests of lesson 4D.

mod project4d;
