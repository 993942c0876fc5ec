//! Rebuilding the metadata from the inventories of the stores.

use std::time::Duration;

use proto::metapb::{Cluster, Peer, Region, RegionEpoch, Store, StoreState};
use proto::raft_serverpb::StoreIdent;
use proto::tinykvext::{Inventory, RecordsCopy};
use proto::{RegionId, StoreId};

use crate::metadata::Loaded;
use crate::node::rebuild::plan;

fn region(id: u64, [start, end]: [&'static str; 2], version: u64, stores: [u64; 3]) -> Region {
    let peers = stores.map(|store_id| Peer { id: id + store_id, store_id });
    let region = Region::new(RegionId::new(id), start, end).with_peers(peers);
    Region { region_epoch: Some(RegionEpoch::new(1, version)), ..region }
}

/// One region is on the stores 1 to 3, and store 4 was removed.
fn inventory(store_id: u64) -> Inventory {
    let mut stores: Vec<Store> = (1..=4).map(|id| Store { id, ..Store::default() }).collect();
    stores[3].set_state(StoreState::Tombstone);
    let cluster = Some(Cluster { id: 7, max_peer_count: 3 });
    Inventory {
        records: Some(RecordsCopy { cluster, stores, ..RecordsCopy::default() }),
        regions: vec![region(10, ["", ""], 1, [1, 2, 3])],
        ident: Some(StoreIdent { cluster_id: 7, store_id }),
        ..Inventory::default()
    }
}

fn rebuilt(inventories: &[Inventory], lost: &[u64]) -> Result<Loaded, String> {
    let planned = plan(
        inventories,
        &lost.iter().copied().map(StoreId::new).collect::<Vec<_>>(),
        Duration::from_secs(1),
    );
    let mut loaded = Loaded::default();
    for record in planned.map_err(|error| error.to_string())?.1 {
        loaded.add(&record.name(), &record.value().unwrap()).unwrap();
    }
    Ok(loaded)
}

#[test]
fn timestamps_and_ids_jump_past_all_known_values() {
    let mut all = [1, 2, 3].map(inventory);
    let starts = |all: &[Inventory]| rebuilt(all, &[]).map(|it| (it.timestamp, it.ids)).unwrap();
    assert_eq!(starts(&all), (3_601_000, 1_000_001_000));
    all[1].records.as_mut().unwrap().timestamp = 2000 * proto::Timestamp::PER_MS;
    all[0].regions[0].peers[1].id = 5000;
    assert_eq!(starts(&all), (3_602_000, 1_000_005_000));
    all[0].last_commit = 3000 * proto::Timestamp::PER_MS;
    assert_eq!(starts(&all).0, 3_603_000);
    all[1].safe_point = 9;
    let Loaded { safe_point, service_safe_points, .. } = rebuilt(&all, &[]).unwrap();
    assert_eq!(
        (
            safe_point,
            service_safe_points.limit(99.into(), 86_400),
            service_safe_points.limit(99.into(), 100_000)
        ),
        (9.into(), 9.into(), 99.into())
    );
}

#[test]
fn every_store_is_present_or_forgotten() {
    let cases: [(&[u64], &[u64], &str); 6] = [
        (&[1, 2], &[], "store 3 () is missing"),
        (&[1, 2, 3, 4], &[], "store 4 () was removed"),
        (&[1, 2, 2], &[3], "named twice"),
        (&[1, 2, 3], &[3], "named twice"),
        (&[1, 2, 3], &[8], "not found"),
        (&[1], &[2, 3], "no majority"),
    ];
    for (present, lost, text) in cases {
        let all: Vec<Inventory> = present.iter().copied().map(inventory).collect();
        let error = rebuilt(&all, lost).unwrap_err();
        assert!(error.contains(text), "{present:?} {lost:?}: {error}");
    }
    let mut two = [1, 2].map(inventory);
    let stores = rebuilt(&two, &[3]).unwrap().stores;
    let removed = stores.iter().filter(|store| store.state() == StoreState::Tombstone);
    assert_eq!(removed.map(|store| store.id).collect::<Vec<_>>(), [3, 4]);
    two[0].ident.as_mut().unwrap().cluster_id = 8;
    assert!(rebuilt(&two, &[3]).unwrap_err().contains("different clusters"));
}

#[test]
fn a_replica_that_has_missed_a_split_does_not_hide_a_lost_region() {
    let mut two = [1, 2].map(inventory);
    two[0].regions = vec![region(10, ["", "m"], 2, [1, 2, 3])];
    assert!(rebuilt(&two, &[3]).unwrap_err().contains("no majority"));
    two[0].regions.push(region(20, ["m", ""], 2, [1, 2, 5]));
    assert!(
        rebuilt(&two, &[3]).unwrap_err().contains("store 5"),
        "store 5 joined after the metadata copy"
    );
    rebuilt(&two, &[3, 5]).unwrap();
}
