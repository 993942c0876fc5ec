//! The program `tinykv-bench`.

use std::process::ExitCode;

// As in the servers, because the tool shares the processor with the systems that it measures.
#[cfg(feature = "jemalloc")]
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

fn main() -> ExitCode {
    bench::main()
}
