//! The binary `tinykv-server`.

use std::process::ExitCode;

use server::node;

#[cfg(feature = "jemalloc")]
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

fn main() -> ExitCode {
    server_common::entry(node::run)
}
