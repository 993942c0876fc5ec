//! The binary `tinykv-gateway`.

use std::process::ExitCode;

#[cfg(all(feature = "jemalloc", target_os = "linux"))]
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// By default, jemalloc keeps freed memory for ten seconds, for each thread. Large values pass through a gateway so quickly
/// that the process would grow to several times `limits.bytes`. These settings return each free run of 512 KiB to the system
/// at once, which jemalloc does only without its background thread.
#[cfg(all(feature = "jemalloc", target_os = "linux"))]
#[expect(unsafe_code, reason = "jemalloc finds its settings by the name of this symbol")]
#[unsafe(export_name = "malloc_conf")]
static ALLOCATOR_SETTINGS: &[u8; 70] =
    b"oversize_threshold:524288,background_thread:false,dirty_decay_ms:1000\0";

fn main() -> ExitCode {
    server_common::entry(gateway::run)
}
