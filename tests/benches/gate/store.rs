//! Puts on three simulated stores in one thread, from the command at the leader's router to its
//! response.

use std::pin::pin;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::Bytes;
use engine::{Cf, WriteBatch};
use raftstore::{Command, CommandResult, Header};
use test_support::stores::SimulatedCluster;
use test_support::stores::settings::Settings;
use util::reply::Reply;

use crate::{Figures, allocations, each};

/// The number of batches. The test sends the puts of a batch at the same time, and does not measure
/// the first batches.
const ROUNDS: usize = 40;
const WARM: usize = 8;

/// Counts the allocations of all three stores, each of which appends and applies. The allocations
/// of the simulated network and disks are included, but do not change.
pub(crate) fn puts(figures: &mut Figures) {
    for batch in [1, 64] {
        let mut cluster = SimulatedCluster::new(1, Settings::calm(raftstore::Config::default()), 0);
        cluster.bootstrap(3, 3).expect("memory does not fail");
        (1..=3).for_each(|store| cluster.start(store).expect("memory does not fail"));
        let (store, header) = leader(&mut cluster);
        let mut count = 0;
        for round in 0..ROUNDS {
            if round == WARM {
                count = allocations::count();
            }
            put(&mut cluster, store, &header, batch);
        }
        let operations = (ROUNDS - WARM) * batch;
        figures.insert(
            format!("store, {batch} puts at a time: allocations"),
            each(allocations::count() - count, operations),
        );
    }
}

/// Returns the store of the leader, and the header of commands for the region.
fn leader(cluster: &mut SimulatedCluster) -> (u64, Header) {
    let found = cluster.run_until(Duration::from_secs(30), |cluster| {
        let region = cluster.scheduler().region_by_key(b"")?;
        let leader = cluster.scheduler().leader(region.region_id())?;
        let id = region.region_id();
        let epoch = region.epoch();
        Some((leader.store_id, Header { region: id, peer: Some(leader), epoch, term: 0 }))
    });
    found.expect("no violation").expect("a leader is elected")
}

fn put(cluster: &mut SimulatedCluster, store: u64, header: &Header, batch: usize) {
    let mut responses = Vec::new();
    for number in 0..batch {
        let key = Bytes::from(format!("key-{number:08}"));
        let mut batch = WriteBatch::new();
        batch.put(Cf::Default, key, Bytes::from_static(&[7; 256]));
        let (reply, response) = Reply::new();
        cluster.command(store, *header, Command::Write(batch), reply);
        responses.push(response);
    }
    for mut response in responses {
        let done = cluster.run_until(Duration::from_secs(10), |_| response.try_take());
        let CommandResult(done) = done.expect("no violation").expect("a response");
        done.expect("the command succeeds");
    }
}

/// Returns the result of a future that is ready immediately, because all data is in memory.
pub(crate) fn now<T>(future: impl Future<Output = T>) -> T {
    match pin!(future).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(value) => value,
        Poll::Pending => panic!("the future must be ready"),
    }
}
