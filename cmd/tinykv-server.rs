//! The binary `tinykv-server`.

use std::process::ExitCode;

use server::node;

#[cfg(all(feature = "jemalloc", target_os = "linux"))]
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

fn main() -> ExitCode {
    server_common::entry(node::run)
}
