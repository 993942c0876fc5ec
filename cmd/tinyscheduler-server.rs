//! The binary `tinyscheduler-server`.

use std::process::ExitCode;

use scheduler::node;

#[cfg(all(feature = "jemalloc", target_os = "linux"))]
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

fn main() -> ExitCode {
    server_common::entry(|config, about, logger| {
        node::run(config, about, logger, gateway::serve_console)
    })
}
