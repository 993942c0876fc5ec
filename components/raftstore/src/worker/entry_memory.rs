//! The memory and the disk space for log entries: all regions of a store share them.
//!
//! Each region has limits of its own, but a store has thousands of regions. If a store returns after a while, the leaders
//! of all its regions send it their entries at the same time. So once per tick, each region that needs memory gets an equal
//! share of the store's.

use std::collections::BTreeMap;

use proto::StoreId;
use util::units::ByteSize;

use super::hibernate::Hibernation;
use super::peers::Peers;
use crate::config::Config;

/// Maximum number of shares. If more regions need memory, they exceed the total a little: with tiny shares, a region
/// with many writes would wait for the network all the time.
const SHARES_MAX: u64 = 1024;

/// Number of appends that fill a follower's share. A leader repeats one of them if the follower is slow.
const APPENDS: u64 = 16;

/// Divides the memory between the regions that need it now.
pub(super) fn share(peers: &mut Peers, hibernation: &Hibernation, config: &Config) {
    share_cache(peers, hibernation, config);
    share_in_flight(peers, hibernation, config);
}

/// Divides the disk space for logs, if there is too little. Short logs leave the rest of their share to long ones.
pub(super) fn share_log_space(peers: &mut Peers, config: &Config) {
    let mut sizes: Vec<u64> = peers.iter().map(|peer| peer.log_gc.bytes_after(0)).collect();
    sizes.sort_unstable();
    let mut left = config.log_gc_total.get();
    let share = sizes.iter().enumerate().find_map(|(done, &size)| {
        let share = left / (sizes.len() - done) as u64;
        left = left.saturating_sub(size);
        (size > share).then_some(share)
    });
    for peer in peers.iter_mut() {
        peer.log_gc.set_share(share);
    }
}

/// A region with more than its share drops entries from its cache, and reads them from disk if they are needed.
fn share_cache(peers: &mut Peers, hibernation: &Hibernation, config: &Config) {
    let total_max = config.entry_cache_total.get();
    let caches = hibernation.awake(peers).map(|peer| peer.node.raft().log().memory_bytes());
    let (count, total) =
        caches.filter(|bytes| *bytes > 0).fold((0, 0), |(n, sum), bytes| (n + 1, sum + bytes));
    if total > total_max {
        hibernation.for_each_awake(peers, |peer| peer.node.limit_cache(total_max / count));
    }
}

/// Limits the entries that are in flight to a follower, or to the apply worker. Others wait in the log.
fn share_in_flight(peers: &mut Peers, hibernation: &Hibernation, config: &Config) {
    let Config { in_flight_total, in_flight_size_max, applying_size_max, .. } = *config;
    let mut behind = BTreeMap::<u64, u64>::new();
    let mut applying = 0;
    for peer in hibernation.awake(peers) {
        let log = peer.node.raft().log();
        for member in peer.region().peers.iter().filter(|member| peer.node.is_behind(member.id)) {
            *behind.entry(member.store_id).or_default() += 1;
        }
        applying += u64::from(log.applied() < log.committed());
    }
    let share = |count: u64, size_max: ByteSize| {
        let share = in_flight_total.get() / count.clamp(1, SHARES_MAX);
        share.min(size_max.get()).max(1)
    };
    let in_flight = share(behind.values().sum(), in_flight_size_max);
    // A dead store is behind in all regions. So that it does not slow down the others, each store may also use an
    // equal part of the total.
    let factor = |store: StoreId| {
        let count = behind.get(&store.get()).copied().unwrap_or(1) * behind.len() as u64;
        share(count, in_flight_size_max) / in_flight
    };
    let applying = share(applying, applying_size_max);
    hibernation.for_each_awake(peers, |peer| {
        peer.node.limit_appends(in_flight / APPENDS, in_flight);
        peer.node.limit_applying(applying);
        for place in 0..peer.region().peers.len() {
            let member = peer.region().peers[place];
            peer.node.widen_window(member.id, factor(member.on_store()));
        }
    });
}
