//! The course's tests of lesson 3B: leader transfers, membership changes and splits.

use bytes::Bytes;
use engine::Cf;
use proto::StoreId;
use proto::metapb::Peer;
use raftstore::{Config, RegionError};
use util::units::ByteSize;

use crate::client::get;
use crate::cluster::{millis, settings};
use crate::generic::{Faults, generic};
use crate::runner::run;

/// Returns the peer with this id on the store with the same id.
fn own(number: u64) -> Peer {
    Peer { id: number, store_id: number }
}

/// The leadership of a region can be transferred to each of its peers.
#[test]
fn transfer_leader() {
    run(5, &settings(), async |cluster| {
        let region = cluster.region("").await;
        for number in 1..=5 {
            cluster.must_transfer_leader(region.id, own(number)).await;
        }
    });
}

/// A new peer gets all data, and a removed one deletes its data, also if it is added again later.
#[test]
fn basic_conf_change() {
    run(5, &settings(), async |cluster| {
        cluster.must_transfer_leader(1, own(1)).await;
        for number in 2..=5 {
            cluster.must_remove_peer(1, own(number)).await;
        }
        cluster.put("k1", "v1").await;
        cluster.must_lack(2, Cf::Default, "k1").await;

        cluster.must_add_peer(1, own(2)).await;
        cluster.put("k2", "v2").await;
        assert_eq!(cluster.get("k2").await.as_deref(), Some("v2"));
        cluster.must_hold(2, Cf::Default, "k1", "v1").await;
        cluster.must_hold(2, Cf::Default, "k2", "v2").await;
        assert!(cluster.region("k1").await.epoch().conf_ver > 1);
        cluster.must_lack(5, Cf::Default, "k1").await;

        cluster.must_add_peer(1, own(3)).await;
        cluster.must_remove_peer(1, own(2)).await;
        cluster.put("k3", "v3").await;
        assert_eq!(cluster.get("k3").await.as_deref(), Some("v3"));
        for (key, value) in [("k1", "v1"), ("k2", "v2"), ("k3", "v3")] {
            cluster.must_hold(3, Cf::Default, key, value).await;
        }
        // The data of a removed peer is deleted.
        cluster.must_lack(2, Cf::Default, "k1").await;
        cluster.must_lack(2, Cf::Default, "k2").await;

        // The same peer can be added again, despite its tombstone.
        cluster.must_add_peer(1, own(2)).await;
        for (key, value) in [("k1", "v1"), ("k2", "v2"), ("k3", "v3")] {
            cluster.must_hold(2, Cf::Default, key, value).await;
        }

        cluster.must_remove_peer(1, own(2)).await;
        cluster.must_add_peer(1, Peer { id: 4, store_id: 2 }).await;
        cluster.must_remove_peer(1, own(3)).await;
        cluster.put("k4", "v4").await;
        cluster.must_hold(2, Cf::Default, "k1", "v1").await;
        cluster.must_hold(2, Cf::Default, "k4", "v4").await;
        cluster.must_lack(3, Cf::Default, "k1").await;
        cluster.must_lack(3, Cf::Default, "k4").await;
    });
}

/// A region stays available when its leader is removed, even in a group of two.
#[test]
fn conf_change_remove_leader() {
    run(5, &settings(), async |cluster| {
        cluster.must_transfer_leader(1, own(1)).await;
        cluster.must_remove_peer(1, own(1)).await;
        cluster.put("k0", "v0").await;
        cluster.must_lack(1, Cf::Default, "k0").await;

        cluster.must_add_peer(1, own(1)).await;
        cluster.must_transfer_leader(1, own(1)).await;
        cluster.put("k1", "v1").await;
        cluster.must_hold(1, Cf::Default, "k0", "v0").await;
        cluster.must_hold(1, Cf::Default, "k1", "v1").await;

        for number in 2..=4 {
            cluster.must_remove_peer(1, own(number)).await;
        }
        // The leader of a group of two is removed. The other peer must learn that it is the only voter.
        cluster.must_remove_peer(1, own(1)).await;
        cluster.put("k2", "v2").await;
        cluster.must_lack(1, Cf::Default, "k2").await;

        cluster.must_add_peer(1, own(1)).await;
        cluster.put("k3", "v3").await;
        cluster.must_lack(3, Cf::Default, "k3").await;
        cluster.must_hold(1, Cf::Default, "k3", "v3").await;
    });
}

const CONF_CHANGE: Faults = Faults {
    clients: 5,
    unreliable: false,
    crash: false,
    partitions: false,
    max_log: None,
    conf_change: true,
    split: false,
};

/// Peers are added and removed under faults, and no acknowledged write is lost.
#[test]
fn conf_change_recover() {
    generic(Faults { clients: 1, crash: true, ..CONF_CHANGE });
}

/// Peers are added and removed under faults, and no acknowledged write is lost.
#[test]
fn conf_change_recover_many_clients() {
    generic(Faults { clients: 20, crash: true, ..CONF_CHANGE });
}

/// Peers are added and removed under faults, and no acknowledged write is lost.
#[test]
fn conf_change_unreliable() {
    generic(Faults { unreliable: true, ..CONF_CHANGE });
}

/// Peers are added and removed under faults, and no acknowledged write is lost.
#[test]
fn conf_change_unreliable_recover() {
    generic(Faults { unreliable: true, crash: true, ..CONF_CHANGE });
}

const CONF_CHANGE_SNAPSHOT: Faults =
    Faults { unreliable: true, crash: true, max_log: Some(100), ..CONF_CHANGE };

/// Peers are added and removed under faults, and no acknowledged write is lost.
#[test]
fn conf_change_snapshot_unreliable_recover() {
    generic(CONF_CHANGE_SNAPSHOT);
}

/// Peers are added and removed under faults, and no acknowledged write is lost.
#[test]
fn conf_change_snapshot_unreliable_recover_concurrent_partition() {
    generic(Faults { partitions: true, ..CONF_CHANGE_SNAPSHOT });
}

/// A large region splits into two that cover its range, and each rejects the keys of the other.
#[test]
fn one_split() {
    let config = Config {
        region_size_max: ByteSize::new(800),
        region_size_split: ByteSize::new(500),
        ..settings()
    };
    run(5, &config, async |cluster| {
        cluster.put("k1", "v1").await;
        cluster.put("k2", "v2").await;
        let whole = cluster.region("k1").await;
        assert_eq!(whole.id, cluster.region("k2").await.id);

        let fifth = [StoreId::new(5)];
        cluster.partition((1..=4).map(StoreId::new), fifth);
        for number in 100..200 {
            cluster.put(&format!("k{number}"), &format!("v{number}")).await;
        }
        cluster.sleep(millis(200)).await;
        cluster.heal_network();

        let left = cluster.region("k1").await;
        let right = cluster.region("k2").await;
        assert_ne!(left.id, right.id, "the region must be split and reported by now");
        assert_eq!(left.start_key, whole.start_key);
        assert_eq!(left.end_key, right.start_key);
        assert_eq!(right.end_key, whole.end_key);

        let wrong = cluster.ask_leader(&left, get("k2"), millis(1000)).await;
        match wrong {
            Some(Err(RegionError::KeyNotInRegion { key, .. })) => {
                assert_eq!(key, Bytes::from_static(b"k2"));
            }
            other => panic!("the left region must reject a key of the right one: {other:?}"),
        }
        cluster.must_hold(5, Cf::Default, "k100", "v100").await;
    });
}

const SPLIT: Faults = Faults { conf_change: false, split: true, ..CONF_CHANGE };

/// Regions split under faults, and no acknowledged write is lost.
#[test]
fn split_recover() {
    generic(Faults { clients: 1, crash: true, ..SPLIT });
}

/// Regions split under faults, and no acknowledged write is lost.
#[test]
fn split_recover_many_clients() {
    generic(Faults { clients: 20, crash: true, ..SPLIT });
}

/// Regions split under faults, and no acknowledged write is lost.
#[test]
fn split_unreliable() {
    generic(Faults { unreliable: true, ..SPLIT });
}

/// Regions split under faults, and no acknowledged write is lost.
#[test]
fn split_unreliable_recover() {
    generic(Faults { unreliable: true, crash: true, ..SPLIT });
}

/// Regions split, move and send snapshots under all faults, and no acknowledged write is lost.
#[test]
fn split_conf_change_snapshot_unreliable_recover() {
    generic(Faults { split: true, ..CONF_CHANGE_SNAPSHOT });
}

/// Regions split, move and send snapshots under all faults, and no acknowledged write is lost.
#[test]
fn split_conf_change_snapshot_unreliable_recover_concurrent_partition() {
    generic(Faults { partitions: true, split: true, ..CONF_CHANGE_SNAPSHOT });
}
