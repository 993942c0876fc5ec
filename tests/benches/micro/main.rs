//! Measures the time of single calls, crate by crate, for contributors who change one of them.
//!
//! `make bench SUITE=micro` runs all benchmarks. `make bench SUITE=micro ONLY=raft` runs those with `raft` in
//! their name, and `QUICK=1` measures for a shorter time. Criterion saves the results, so the next
//! run prints the change. The times depend on the machine. The other benchmarks in `tests/benches`
//! compare a crate with other implementations.

mod engine;
mod raft;
mod scheduler;
mod storage;
mod tls;
mod wire;

#[path = "../gate/trio.rs"]
mod trio;

use std::time::Duration;

use criterion::Criterion;

fn main() {
    let mut criterion = Criterion::default()
        .warm_up_time(Duration::from_millis(500))
        .measurement_time(Duration::from_secs(2))
        .sample_size(20)
        .configure_from_args();
    let criterion = &mut criterion;
    wire::raw_put(criterion);
    wire::append_of_32(criterion);
    wire::scan_of_1000(criterion);
    wire::ordered_key(criterion);
    raft::propose(criterion);
    raft::tick(criterion);
    engine::all(criterion);
    storage::transaction(criterion);
    storage::get(criterion);
    scheduler::timestamp(criterion);
    scheduler::region_by_key(criterion);
    tls::handshake(criterion);
    criterion.final_summary();
}
