//! The Raft core, driven in the same way as in `gate`.

use criterion::{Criterion, Throughput};
use raft::{Config, MemoryStorage, RawNode};
use slog::Logger;

use crate::trio::Trio;
use crate::trio::{ENTRY_BYTES, Wire};

/// The number of entries in each iteration, independent of the size of the batches.
const ENTRIES: usize = 256;

/// Measures entries from the proposal until all three nodes have applied them.
pub(crate) fn propose(criterion: &mut Criterion) {
    let mut group = criterion.benchmark_group("raft");
    group.throughput(Throughput::Elements(ENTRIES as u64));
    for (wire, how) in [(Wire::Moved, "moved"), (Wire::Encoded, "as bytes")] {
        for batch in [1, 32] {
            let mut trio = Trio::new(wire);
            let name = format!("256 entries by {batch}, messages {how}, to applied on three");
            group.bench_function(name, |bencher| bencher.iter(|| trio.run(ENTRIES, batch)));
            let traffic = trio.traffic();
            assert!(traffic.messages > 0 && traffic.readys > 0, "{ENTRY_BYTES} bytes were sent");
        }
    }
    group.finish();
}

/// Measures the tick of an idle follower.
pub(crate) fn tick(criterion: &mut Criterion) {
    let election_ticks = (1 << 30) - 1;
    let config = Config { id: 1, peers: vec![1, 2, 3], election_ticks, ..Config::default() };
    let logger = Logger::root(slog::Discard, slog::o!());
    let node = RawNode::new(config, MemoryStorage::new(), logger);
    let mut node = node.expect("a valid configuration");
    criterion.bench_function("raft/tick of an idle follower", |bencher| {
        bencher.iter(|| {
            node.tick().expect("memory does not fail");
            node.has_ready()
        });
    });
}
