//! The binary `tinykv-bench`.

use std::process::ExitCode;

// The same allocator as in the servers, because the tool shares the CPU with the systems that it measures.
#[cfg(all(feature = "jemalloc", target_os = "linux"))]
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

fn main() -> ExitCode {
    bench::main()
}
