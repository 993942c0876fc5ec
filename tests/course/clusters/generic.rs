//! The course's `GenericTest`, which most tests run with different faults.
//!
//! It has three rounds. In each, for five seconds, every client puts its own keys and checks them with scans, while
//! faults are injected and regions change. Then the network heals, all stores may restart, and every client checks
//! that its writes have survived.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use proto::StoreId;
use proto::metapb::Peer;
use raftstore::Config;
use util::units::ByteSize;

use crate::cluster::{Cluster, millis, settings};
use crate::runner::run;

/// The faults to inject, and the number of clients.
#[derive(Clone, Copy, Debug, Default)]
#[expect(clippy::struct_excessive_bools, reason = "any of them may go with any other")]
pub(crate) struct Faults {
    pub(crate) clients: u64,
    /// Messages are lost. The loss grows during a round, unless a new partition resets it.
    pub(crate) unreliable: bool,
    /// All stores are stopped and started after each round.
    pub(crate) crash: bool,
    /// The network is partitioned repeatedly.
    pub(crate) partitions: bool,
    /// The log is compacted at this number of entries.
    pub(crate) max_log: Option<u64>,
    /// Peers are added and removed, in the first round.
    pub(crate) conf_change: bool,
    /// Regions split at a size of a few hundred bytes.
    pub(crate) split: bool,
}

const ROUNDS: u32 = 3;

/// Timeout of a membership change: five seconds in which faults may prevent an election, and five more on the healed
/// network.
const CONF_CHANGE_TIMEOUT: Duration = Duration::from_secs(10);

/// A flag that tells tasks to stop.
type Stop = Rc<Cell<bool>>;

/// Runs the test.
pub(crate) fn generic(faults: Faults) {
    let mut config = settings();
    if let Some(count) = faults.max_log {
        config.log_gc_count = count;
    }
    if faults.split {
        config = Config {
            region_size_max: ByteSize::new(300),
            region_size_split: ByteSize::new(200),
            ..config
        };
    }
    run(5, &config, async |cluster| {
        cluster.sleep(millis(1000)).await;
        let stop_conf_changes = Stop::default();
        for _ in 0..ROUNDS {
            let written = faults.disturb(&cluster, &stop_conf_changes).await;
            if faults.crash {
                restart(&cluster).await;
            }
            check_and_delete(&cluster, &written).await;
            if let Some(count) = faults.max_log.filter(|count| *count > 0) {
                cluster.sleep(millis(1000)).await;
                check_logs(&cluster, 2 * count).await;
            }
            if faults.split {
                let first = cluster.region("").await;
                assert!(!first.end_key.is_empty(), "A large region splits, but not {first:?}.");
            }
        }
    });
}

impl Faults {
    /// Runs one round of writes under faults. Returns how many keys each client has put.
    async fn disturb(self, cluster: &Rc<Cluster>, stop_conf_changes: &Stop) -> Vec<u64> {
        let stop = Stop::default();
        let clients: Vec<_> = (0..self.clients)
            .map(|id| cluster.spawn(client(Rc::clone(cluster), id, Rc::clone(&stop))))
            .collect();
        let mut chaos = None;
        if self.unreliable || self.partitions {
            cluster.sleep(millis(300)).await;
            let task = disturb_network(Rc::clone(cluster), self, Rc::clone(&stop));
            chaos = Some(cluster.spawn(task));
        }
        if self.conf_change {
            cluster.sleep(millis(100)).await;
            let task = change_peers(Rc::clone(cluster), Rc::clone(stop_conf_changes));
            drop(cluster.spawn(task));
        }
        cluster.sleep(millis(5000)).await;
        stop.set(true);
        stop_conf_changes.set(true);
        if let Some(chaos) = chaos {
            chaos.await;
            cluster.heal_network();
            cluster.sleep(millis(500)).await;
        }
        let mut written = Vec::new();
        for client in clients {
            written.push(client.await);
        }
        written
    }
}

fn key(client: u64, number: u64) -> String {
    format!("{client} {number:08}")
}

fn value(client: u64, number: u64) -> String {
    format!("x {client} {number} y")
}

/// Puts and scans its own keys until it is stopped. Returns the number of puts.
async fn client(cluster: Rc<Cluster>, id: u64, stop: Stop) -> u64 {
    let mut count = 0;
    while !stop.get() {
        if cluster.chance(|rng| rng.chance(1, 2)) {
            cluster.put(&key(id, count), &value(id, count)).await;
            count += 1;
        } else {
            check_scan(&cluster, id, count).await;
        }
    }
    count
}

/// Checks that a scan returns each of a client's `count` values once, and in order.
async fn check_scan(cluster: &Cluster, id: u64, count: u64) {
    let mut found = cluster.scan(&key(id, 0), &key(id, count)).await.into_iter();
    for number in 0..=count {
        let found = found.next();
        let put = (number < count).then(|| value(id, number));
        assert!(
            found == put,
            "A read returns every acknowledged write, but a scan of client {id} finds {found:?} \
             where the key {:?} has {put:?}.",
            key(id, number)
        );
    }
}

/// Injects random partitions and message loss.
async fn disturb_network(cluster: Rc<Cluster>, faults: Faults, stop: Stop) {
    while !stop.get() {
        if faults.partitions {
            let is_here = |_: &StoreId| cluster.chance(|rng| rng.chance(1, 2));
            let (here, there): (Vec<_>, Vec<_>) = cluster.stores().into_iter().partition(is_here);
            cluster.heal_network();
            cluster.partition(here, there);
        }
        if faults.unreliable {
            cluster.add_message_loss();
        }
        let pause = cluster.chance(|rng| rng.below(200));
        cluster.sleep(millis(500 + pause)).await;
    }
}

/// Adds and removes peers of any region.
async fn change_peers(cluster: Rc<Cluster>, stop: Stop) {
    while !stop.get() {
        let stores = cluster.stores();
        let region = cluster.chance(|rng| cluster.scheduler().random_region(rng));
        let store = cluster.chance(|rng| rng.pick(&stores).copied());
        if let (Some(region), Some(store)) = (region, store) {
            match region.peer_on_store(store).copied() {
                Some(peer) if region.peers.len() > 1 => {
                    let id = region.region_id();
                    cluster.must_remove_peer_within(CONF_CHANGE_TIMEOUT, id, peer).await;
                }
                Some(_) => {}
                None => {
                    let id = cluster.scheduler().next_id();
                    let peer = Peer { id, store_id: store.get() };
                    cluster
                        .must_add_peer_within(CONF_CHANGE_TIMEOUT, region.region_id(), peer)
                        .await;
                }
            }
        }
        let pause = cluster.chance(|rng| rng.below(200));
        cluster.sleep(millis(pause)).await;
    }
}

async fn restart(cluster: &Cluster) {
    for store in cluster.stores() {
        cluster.stop(store);
    }
    cluster.sleep(millis(500)).await;
    for store in cluster.stores() {
        cluster.start(store);
    }
}

/// Checks the values of all clients, and then deletes them.
async fn check_and_delete(cluster: &Rc<Cluster>, written: &[u64]) {
    let mut deletions = Vec::new();
    for (id, count) in (0..).zip(written.iter().copied()) {
        check_scan(cluster, id, count).await;
        let cluster = Rc::clone(cluster);
        let deleter = Rc::clone(&cluster);
        deletions.push(cluster.spawn(async move {
            for number in 0..count {
                deleter.delete(&key(id, number)).await;
            }
        }));
    }
    for deletion in deletions {
        deletion.await;
    }
}

/// Checks that the logs of all regions are compacted on all stores.
async fn check_logs(cluster: &Cluster, most: u64) {
    let mut from = String::new();
    loop {
        let region = cluster.region(&from).await;
        cluster.check_logs(region.region_id(), most);
        if region.end_key.is_empty() {
            return;
        }
        from = String::from_utf8_lossy(&region.end_key).into_owned();
    }
}
