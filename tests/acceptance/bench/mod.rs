//! `tinykv-bench`.

mod cluster;
mod tool;
