//! The course's tests of lesson 2B: a replicated store that loses messages and is restarted.

use proto::StoreId;

use crate::cluster::settings;
use crate::generic::{Faults, generic};
use crate::runner::run;

/// Every put gets a response, and a later scan finds it.
#[test]
fn basic() {
    generic(Faults { clients: 1, ..Faults::default() });
}

/// Every put gets a response, and a later scan finds it.
#[test]
fn concurrent() {
    generic(Faults { clients: 5, ..Faults::default() });
}

/// No acknowledged write is lost while the network loses messages.
#[test]
fn unreliable() {
    generic(Faults { clients: 5, unreliable: true, ..Faults::default() });
}

/// The side with the majority serves clients, and the other side applies nothing until it returns.
#[test]
fn one_partition() {
    run(5, &settings(), async |cluster| {
        let region = cluster.region("").await;
        let leader = StoreId::new(cluster.leader(region.id).await.store_id);
        let stores = region.peers.iter().map(|peer| StoreId::new(peer.store_id));
        let others: Vec<StoreId> = stores.filter(|store| *store != leader).collect();
        let [first, second, third, fourth] = others[..] else { panic!("{region:?}") };

        // The leader is with the majority.
        cluster.partition([leader, first, second], [third, fourth]);
        cluster.put("k1", "v1").await;
        assert_eq!(cluster.get("k1").await.as_deref(), Some("v1"));
        for store in [third, fourth] {
            cluster.must_lack(store.get(), engine::Cf::Default, "k1").await;
        }
        cluster.heal_network();

        // The old leader is with the minority, and the others elect another one.
        cluster.partition([leader, first], [second, third, fourth]);
        assert_eq!(cluster.get("k1").await.as_deref(), Some("v1"));
        cluster.put("k1", "changed").await;
        for store in [leader, first] {
            cluster.must_hold(store.get(), engine::Cf::Default, "k1", "v1").await;
        }
        cluster.heal_network();

        // The old leader follows.
        cluster.put("k2", "v2").await;
        cluster.must_hold(leader.get(), engine::Cf::Default, "k2", "v2").await;
        cluster.must_hold(leader.get(), engine::Cf::Default, "k1", "changed").await;
    });
}

/// No acknowledged write is lost while partitions change the leader.
#[test]
fn many_partitions_one_client() {
    generic(Faults { clients: 1, partitions: true, ..Faults::default() });
}

/// No acknowledged write is lost while partitions change the leader.
#[test]
fn many_partitions_many_clients() {
    generic(Faults { clients: 5, partitions: true, ..Faults::default() });
}

/// No acknowledged write is lost in a power failure of all stores, because it was synced before.
#[test]
fn persist_one_client() {
    generic(Faults { clients: 1, crash: true, ..Faults::default() });
}

/// No acknowledged write is lost in a power failure of all stores, because it was synced before.
#[test]
fn persist_concurrent() {
    generic(Faults { clients: 5, crash: true, ..Faults::default() });
}

/// No acknowledged write is lost in network faults that are followed by a power failure of all stores.
#[test]
fn persist_concurrent_unreliable() {
    generic(Faults { clients: 5, unreliable: true, crash: true, ..Faults::default() });
}

/// No acknowledged write is lost in network faults that are followed by a power failure of all stores.
#[test]
fn persist_partition() {
    generic(Faults { clients: 5, crash: true, partitions: true, ..Faults::default() });
}

/// No acknowledged write is lost in network faults that are followed by a power failure of all stores.
#[test]
fn persist_partition_unreliable() {
    let all = Faults { unreliable: true, crash: true, partitions: true, ..Faults::default() };
    generic(Faults { clients: 5, ..all });
}
