//! The tests of lesson 3C. `docs/course/go-course.md` lists the course's names.

mod heartbeats {
    use std::sync::Arc;

    use bytes::Bytes;
    use proto::StoreId;
    use proto::metapb::{self, Peer, Region, RegionEpoch};
    use util::Rng;
    use util::clock::Instant;

    use crate::cluster::Cluster;
    use crate::cluster::region::RegionInfo;
    use crate::error::Error;

    /// Three regions with three peers each, on stores 0 to 2. Stores 1 to 3 are registered.
    struct Fixture {
        cluster: Cluster,
        regions: Vec<RegionInfo>,
    }

    fn regions(count: u8, replicas: u64) -> Vec<RegionInfo> {
        let region = |number: u8| {
            let id = u64::from(number);
            let peer = |place: u64| Peer {
                id: id * replicas + place,
                store_id: (id + place) % u64::from(count),
            };
            let peers: Vec<Peer> = (0..replicas).map(peer).collect();
            let meta = Region {
                id,
                start_key: Bytes::copy_from_slice(&[number]),
                end_key: Bytes::copy_from_slice(&[number + 1]),
                region_epoch: Some(RegionEpoch { conf_ver: 2, version: 2 }),
                peers: peers.clone(),
                merge: None,
                learners: Vec::new(),
                replacement: None,
            };
            RegionInfo::new(meta, peers.first().copied())
        };
        (0..count).map(region).collect()
    }

    impl Fixture {
        fn new() -> Self {
            let mut cluster = Cluster::new(Instant::default());
            for id in 1..=3 {
                let store = metapb::Store { id, ..metapb::Store::default() };
                cluster.stores.put(store, Instant::default());
            }
            let regions = regions(3, 3);
            let mut fixture = Fixture { cluster, regions };
            for place in 0..3 {
                let region = fixture.regions[place].clone();
                fixture.cluster.region_heartbeat(region).unwrap();
                let so_far: Vec<RegionInfo> = fixture.regions[..=place].to_vec();
                fixture.check(&so_far);
            }
            fixture
        }

        /// Sends a changed heartbeat for each region, and checks that the scheduler accepts it.
        fn report_each(&mut self, mut change: impl FnMut(&mut RegionInfo)) {
            for place in 0..self.regions.len() {
                let mut region = self.regions[place].clone();
                change(&mut region);
                self.cluster.region_heartbeat(region.clone()).unwrap();
                self.regions[place] = region;
                self.check(&self.regions);
            }
        }

        fn check(&self, expected: &[RegionInfo]) {
            check(&self.cluster, expected);
        }
    }

    fn check(cluster: &Cluster, expected: &[RegionInfo]) {
        assert_eq!(cluster.regions.len(), expected.len());
        for region in expected {
            assert_eq!(cluster.regions.get(region.id()).map(Arc::as_ref), Some(region));
            assert_eq!(cluster.regions.at(&region.meta.start_key).map(Arc::as_ref), Some(region));
        }
        for store in 0..5 {
            let held =
                expected.iter().filter(|region| region.peer_on(StoreId::new(store)).is_some());
            let leads = |region: &&RegionInfo| region.leader_store() == Some(StoreId::new(store));
            let led: Vec<_> = expected.iter().filter(leads).collect();
            let lags =
                |region: &&RegionInfo| region.pending.iter().any(|peer| peer.store_id == store);
            let load = cluster.regions.load(StoreId::new(store));
            if let Some(registered) = cluster.stores.get(StoreId::new(store)) {
                assert_eq!(registered.load, load, "the load of store {store} must be up to date");
            }
            assert_eq!(load.regions, held.clone().count() as u64, "store {store}");
            assert_eq!(load.leaders, led.len() as u64, "store {store}");
            assert_eq!(load.pending, expected.iter().filter(lags).count() as u64);
            assert_eq!(load.region_mib, held.map(|region| region.size_mib).sum::<u64>());
            assert_eq!(load.leader_mib, led.iter().map(|region| region.size_mib).sum::<u64>());
        }
    }

    fn epoch_plus(region: &mut RegionInfo, conf_ver: u64, version: u64) {
        let epoch = region.epoch();
        region.meta.region_epoch = Some(RegionEpoch {
            conf_ver: epoch.conf_ver + conf_ver,
            version: epoch.version + version,
        });
    }

    /// A repeated heartbeat is accepted, and changes nothing.
    #[test]
    fn region_not_update() {
        Fixture::new().report_each(|_| {});
    }

    /// A heartbeat with a newer epoch replaces the known region.
    #[test]
    fn region_update_version() {
        Fixture::new().report_each(|region| epoch_plus(region, 0, 1));
    }

    /// A heartbeat with an older `version` is stale, even if its `conf_ver` is newer.
    #[test]
    fn region_with_stale_version() {
        let mut fixture = Fixture::new();
        let originals = fixture.regions.clone();
        fixture.report_each(|region| epoch_plus(region, 0, 1));
        for mut region in originals {
            epoch_plus(&mut region, 1, 0);
            let rejected = fixture.cluster.region_heartbeat(region);
            assert!(matches!(rejected, Err(Error::Stale { .. })), "{rejected:?}");
            fixture.check(&fixture.regions);
        }
    }

    /// A heartbeat with a newer epoch replaces the known region.
    #[test]
    fn region_update_version_and_confver() {
        Fixture::new().report_each(|region| epoch_plus(region, 1, 1));
    }

    /// A heartbeat with an older `conf_ver` is stale, because it lists old peers.
    #[test]
    fn region_with_stale_conf_ver() {
        let mut fixture = Fixture::new();
        let originals = fixture.regions.clone();
        fixture.report_each(|region| epoch_plus(region, 1, 0));
        for region in originals {
            let rejected = fixture.cluster.region_heartbeat(region);
            assert!(matches!(rejected, Err(Error::Stale { .. })), "{rejected:?}");
            fixture.check(&fixture.regions);
        }
    }

    /// A heartbeat with the same epoch is accepted, because the lagging peers may have changed.
    #[test]
    fn region_add_pending_peer() {
        let mut rng = Rng::new(1);
        Fixture::new().report_each(|region| {
            region.pending = vec![*rng.pick(&region.meta.peers).unwrap()];
        });
    }

    /// A heartbeat with the same epoch is accepted, because the lagging peers may have changed.
    #[test]
    fn region_remove_pending_peer() {
        let mut rng = Rng::new(1);
        let mut fixture = Fixture::new();
        fixture.report_each(|region| {
            region.pending = vec![*rng.pick(&region.meta.peers).unwrap()];
        });
        fixture.report_each(|region| region.pending.clear());
        for store in 1..=3 {
            assert_eq!(fixture.cluster.stores.get(StoreId::new(store)).unwrap().load.pending, 0);
        }
    }

    /// The load of every store that loses or gains a peer is updated.
    #[test]
    fn region_remove_peers() {
        Fixture::new().report_each(|region| region.meta.peers.truncate(1));
    }

    /// The load of every store that loses or gains a peer is updated.
    #[test]
    fn region_add_back_peers() {
        let mut fixture = Fixture::new();
        let mut originals = fixture.regions.clone();
        fixture.report_each(|region| region.meta.peers.truncate(1));
        originals.reverse();
        fixture.report_each(|region| *region = originals.pop().unwrap());
    }

    /// A heartbeat with the same epoch is accepted, because the leader may have changed.
    #[test]
    fn region_change_leader() {
        Fixture::new().report_each(|region| region.leader = Some(region.meta.peers[1]));
    }

    /// A heartbeat with the same epoch is accepted, because the size may have changed.
    #[test]
    fn region_change_approximate_size() {
        Fixture::new().report_each(|region| region.size_mib = 144);
    }

    /// After its first heartbeat, a region is known with all its peers.
    #[test]
    fn region_counts() {
        let fixture = Fixture::new();
        for store in 0..3 {
            assert_eq!(fixture.cluster.regions.load(StoreId::new(store)).regions, 3);
        }
    }

    /// After its first heartbeat, a region is known with all its peers.
    #[test]
    fn region_get_regions() {
        let fixture = Fixture::new();
        let known: Vec<&RegionInfo> = fixture.cluster.regions.iter().map(Arc::as_ref).collect();
        assert_eq!(known, fixture.regions.iter().collect::<Vec<_>>());
    }

    /// After its first heartbeat, a region is known with all its peers.
    #[test]
    fn region_get_stores() {
        let fixture = Fixture::new();
        for region in &fixture.regions {
            let leader = region.leader_store().unwrap();
            assert!(region.stores().all(|store| region.peer_on(store).is_some()));
            assert!(!region.follower_stores().contains(&leader));
            assert_eq!(region.follower_stores().len(), 2);
        }
    }

    /// After a heartbeat, each store has the load that its regions add up to.
    #[test]
    fn region_get_stores_info() {
        let fixture = Fixture::new();
        for store in fixture.cluster.stores.iter() {
            assert_eq!(store.load, fixture.cluster.regions.load(store.id()));
        }
        assert_eq!(
            fixture.cluster.stores.get(StoreId::new(1)).unwrap().load.leaders,
            1,
            "the store load must be up to date"
        );
    }

    fn bare(id: u64, start: &'static str, end: &'static str, version: u64) -> RegionInfo {
        let meta = Region {
            id,
            start_key: Bytes::from_static(start.as_bytes()),
            end_key: Bytes::from_static(end.as_bytes()),
            region_epoch: Some(RegionEpoch { conf_ver: 1, version }),
            peers: Vec::new(),
            merge: None,
            learners: Vec::new(),
            replacement: None,
        };
        RegionInfo::new(meta, None)
    }

    /// A heartbeat replaces the older regions that it overlaps, in whatever order the parts report.
    #[test]
    fn heartbeat_split() {
        let mut cluster = Cluster::new(Instant::default());
        let at =
            |cluster: &Cluster, key: &str| cluster.regions.at(key.as_bytes()).map(|r| r.meta.id);
        cluster.region_heartbeat(bare(1, "", "", 1)).unwrap();
        assert_eq!(at(&cluster, "foo"), Some(1));

        // As in the course, the left half has the new id here. It sends its heartbeat first.
        cluster.region_heartbeat(bare(2, "", "m", 1)).unwrap();
        assert_eq!((at(&cluster, "a"), at(&cluster, "z")), (Some(2), None));
        cluster.region_heartbeat(bare(1, "m", "", 2)).unwrap();
        assert_eq!(at(&cluster, "z"), Some(1));

        // Now the right half sends its heartbeat first.
        cluster.region_heartbeat(bare(1, "q", "", 3)).unwrap();
        assert_eq!(["z", "a", "n"].map(|key| at(&cluster, key)), [Some(1), Some(2), None]);
        cluster.region_heartbeat(bare(3, "m", "q", 1)).unwrap();
        assert_eq!(at(&cluster, "n"), Some(3));
    }

    /// A heartbeat of an unknown region is stale if it overlaps a newer one, which a split or a merge has created since.
    #[test]
    fn an_unknown_region_can_be_stale() {
        let mut cluster = Cluster::new(Instant::default());
        cluster.region_heartbeat(bare(2, "m", "", 2)).unwrap();
        let rejected = cluster.region_heartbeat(bare(1, "", "", 1));
        assert!(matches!(rejected, Err(Error::Stale { .. })), "{rejected:?}");
    }

    /// A region counts as prepared when it is new or reports its first leader, and never for a stale heartbeat.
    #[test]
    fn a_region_is_prepared_once() {
        let mut cluster = Cluster::new(Instant::default());
        let regions = regions(2, 2);
        // After a restart, the scheduler knows a region from its disk, but not the leader.
        cluster.regions.put(Arc::new(RegionInfo::new(regions[0].meta.clone(), None)));
        for (before, mut region) in (0..).zip(regions) {
            cluster.region_heartbeat(bare(region.meta.id, "", "", 1)).unwrap_err();
            assert_eq!(cluster.prepared.regions(), before, "after a stale heartbeat");
            for leader in [0, 0, 1] {
                region.leader = Some(region.meta.peers[leader]);
                cluster.region_heartbeat(region.clone()).unwrap();
                assert_eq!(cluster.prepared.regions(), before + 1, "region {}", region.id());
                epoch_plus(&mut region, 0, 1);
            }
        }
    }

    /// Only the range, the members and the epoch are stored on disk, so only they set `is_meta_changed`.
    #[test]
    fn what_counts_as_a_change_of_meta() {
        let is_meta_changed = |change: fn(&mut RegionInfo)| {
            let mut fixture = Fixture::new();
            let mut region = fixture.regions[2].clone();
            change(&mut region);
            let accepted = fixture.cluster.region_heartbeat(region.clone()).unwrap();
            assert_eq!(*accepted.region, region, "the result has the new region");
            accepted.is_meta_changed
        };
        assert!(is_meta_changed(|it| epoch_plus(it, 1, 0)));
        assert!(is_meta_changed(|it| epoch_plus(it, 0, 1)));
        assert!(is_meta_changed(|it| it.meta.end_key.clear()));
        assert!(is_meta_changed(|it| it.meta.peers.truncate(1)));
        assert!(!is_meta_changed(|it| it.leader = Some(it.meta.peers[1])));
        assert!(!is_meta_changed(|it| it.pending = vec![it.meta.peers[1]]));
        assert!(!is_meta_changed(|it| it.size_mib = 144));
    }

    use crate::tests::regions::{merged, split};

    /// A heartbeat replaces the older regions that it overlaps, in whatever order the parts report.
    #[test]
    fn region_split_and_merge() {
        let mut cluster = Cluster::new(Instant::default());
        let mut regions = vec![bare(0, "", "", 0)];
        let mut report_all = |regions: &[RegionInfo]| {
            for region in regions {
                cluster.region_heartbeat(region.clone()).unwrap();
                let at = |key: &[u8]| cluster.regions.at(key).map(|found| found.id());
                assert_eq!(at(&region.meta.start_key), Some(region.id()));
                if let [end] = region.meta.end_key[..] {
                    assert_eq!(at(&[end - 1]), Some(region.id()));
                }
            }
            for region in regions {
                // A later heartbeat must not have removed this region.
                let known = cluster.regions.get(region.id()).map(|known| &known.meta);
                assert_eq!(known, Some(&region.meta));
                if let [end] = region.meta.end_key[..] {
                    let after = cluster.regions.at(&[end + 1]).map(|found| found.id());
                    assert_ne!(after, Some(region.id()));
                }
            }
        };
        for round in 0..28 {
            let merges = if round < 14 { round >= 7 } else { (round - 13) % 3 == 0 };
            regions = if merges { merged(&regions) } else { split(&regions) };
            report_all(&regions);
        }
        assert_eq!(cluster.regions.len(), regions.len());
    }

    /// Regions that do not overlap are all kept.
    #[test]
    fn many_heartbeats_cover_the_key_space() {
        let mut cluster = Cluster::new(Instant::default());
        let key = |number: u64| Bytes::from(format!("{number:5}"));
        for id in 0..2000 {
            let mut region = bare(id + 1, "", "", 1);
            region.meta.start_key = if id == 0 { Bytes::new() } else { key(id) };
            region.meta.end_key = if id == 1999 { Bytes::new() } else { key(id + 1) };
            cluster.region_heartbeat(region).unwrap();
        }
        assert_eq!(cluster.regions.len(), 2000);
        assert_eq!(cluster.regions.scan(b"", b"").count(), 2000);
    }
}

mod balance_region {
    use std::time::Duration;

    use proto::metapb::StoreState;
    use proto::{RegionId, StoreId};

    use crate::cluster::stores::Store;
    use crate::schedule::operator::{Kind, Step};
    use crate::tests::fixture::{Fixture, assert_moves};

    const BALANCE: Kind = Kind::BALANCE;

    /// A peer moves from the fullest store to the emptiest one that is up, unless its region lacks replicas.
    #[test]
    fn replicas1() {
        let mut fixture = Fixture::new(1);
        for (store, regions) in [(1, 6), (2, 8), (3, 8), (4, 16)] {
            fixture.set_regions(store, regions);
        }
        fixture.put_new(1, &[4]);
        assert!(
            assert_moves(fixture.balance_region(), BALANCE, 4, 1),
            "the move must include a leader transfer"
        );
        fixture.state(1, StoreState::Offline);
        fixture.set_regions(2, 6);
        assert!(assert_moves(fixture.balance_region(), BALANCE, 4, 2));
        fixture.set_replicas(3);
        assert!(fixture.balance_region().is_none(), "an under-replicated region must not move");
        fixture.set_replicas(1);
        assert!(fixture.balance_region().is_some());
    }

    /// A peer moves to the emptiest store that is up and has no peer of the region, if the difference is large enough.
    #[test]
    fn replicas3() {
        let mut fixture = Fixture::new(3);
        for (store, regions) in [(1, 16), (2, 15), (3, 14)] {
            fixture.set_regions(store, regions);
        }
        fixture.put_new(1, &[1, 2, 3]);
        assert!(fixture.balance_region().is_none(), "there is no other store");
        fixture.set_regions(4, 2);
        assert_moves(fixture.balance_region(), BALANCE, 1, 4);
        fixture.set_regions(5, 1);
        assert_moves(fixture.balance_region(), BALANCE, 1, 5);
        fixture.set_regions(6, 0);
        assert_moves(fixture.balance_region(), BALANCE, 1, 6);
        fixture.down(6);
        assert_moves(fixture.balance_region(), BALANCE, 1, 5);
        for store in [4, 5, 6] {
            fixture.down(store);
        }
        fixture.set_regions(7, 20);
        assert!(fixture.balance_region().is_none());
    }

    /// A peer moves to the emptiest store that is up and has no peer of the region, if the difference is large enough.
    #[test]
    fn replicas5() {
        let mut fixture = Fixture::new(5);
        for (store, regions) in [(1, 4), (2, 5), (3, 6), (4, 7), (5, 28)] {
            fixture.set_regions(store, regions);
        }
        fixture.put_new(1, &[1, 2, 3, 4, 5]);
        fixture.set_regions(6, 1);
        assert_moves(fixture.balance_region(), BALANCE, 5, 6);
        fixture.set_regions(7, 5);
        assert_moves(fixture.balance_region(), BALANCE, 5, 6);
        fixture.put_new(1, &[2, 3, 4, 5, 6]);
        assert_moves(fixture.balance_region(), BALANCE, 5, 1);
        for (store, regions) in [(11, 29), (12, 8), (13, 7)] {
            fixture.set_regions(store, regions);
        }
        fixture.put_new(1, &[2, 3, 11, 12, 13]);
        assert_moves(fixture.balance_region(), BALANCE, 11, 6);
    }

    /// Returns four stores, from the fullest to the emptiest. Stores 1 and 2 each have a lagging peer that could move.
    fn two_sources_and_two_targets() -> Fixture {
        let mut fixture = Fixture::new(2);
        for (store, regions) in [(1, 40), (2, 30), (3, 5), (4, 4)] {
            fixture.set_regions(store, regions);
        }
        for id in [1, 2] {
            let mut region = fixture.region(id, &[3 - id, id]);
            region.pending = vec![region.meta.peers[1]];
            fixture.put(region);
        }
        fixture
    }

    fn store(fixture: &mut Fixture, id: u64) -> &mut Store {
        fixture.core.cluster.stores.get_mut(StoreId::new(id)).unwrap()
    }

    /// A store that is busy, disconnected or offline neither gives nor gets a peer.
    #[test]
    fn unavailable_stores_are_skipped() {
        let troubles: [fn(&mut Fixture, u64); 3] = [
            |fixture, id| fixture.busy(id, true),
            |fixture, id| fixture.set_down_for(id, Duration::from_mins(1)),
            |fixture, id| fixture.state(id, StoreState::Offline),
        ];
        for trouble in troubles {
            let mut fixture = two_sources_and_two_targets();
            trouble(&mut fixture, 4);
            assert_moves(fixture.balance_region(), BALANCE, 1, 3);
            trouble(&mut fixture, 1);
            assert_moves(fixture.balance_region(), BALANCE, 2, 3);
        }
    }

    /// Stores are ordered by `rank`, so a store with a larger disk is emptier although it has more data.
    #[test]
    fn a_larger_disk_is_emptier() {
        let mut fixture = two_sources_and_two_targets();
        for (id, gib) in [(1, 200), (2, 100), (3, 200), (4, 100)] {
            let stats = store(&mut fixture, id).stats.get_or_insert_default();
            stats.capacity = gib << 30;
            stats.available = stats.capacity / 2;
        }
        assert_moves(fixture.balance_region(), BALANCE, 2, 3);
    }

    /// A peer may move within its own zone, but not into the zone of another peer.
    #[test]
    fn a_move_keeps_the_peers_in_different_zones() {
        let mut fixture = two_sources_and_two_targets();
        for (id, zone) in (1..).zip(["a", "b", "a", "b"]) {
            store(&mut fixture, id).meta.zone = zone.to_owned();
        }
        assert_moves(fixture.balance_region(), BALANCE, 1, 3);
    }

    /// Each new peer gets an unused id, because a store tells a peer from its predecessor by the id.
    #[test]
    fn each_move_takes_a_new_peer_id() {
        let mut fixture = two_sources_and_two_targets();
        let mut first_step = || fixture.balance_region().unwrap().steps()[0];
        assert!(matches!(first_step(), Step::AddPeer { .. }));
        assert_ne!(first_step(), first_step());
    }

    /// A lagging peer moves first, because its region needs it least.
    #[test]
    fn replace_pending_region() {
        let mut fixture = Fixture::new(3);
        for (store, regions) in [(1, 16), (2, 7), (3, 15), (4, 10)] {
            fixture.set_regions(store, regions);
        }
        fixture.put_new(1, &[1, 2, 3]);
        fixture.put_new(2, &[1, 2, 3]);
        let mut lagging = fixture.region(3, &[2, 1, 3]);
        lagging.pending = vec![*lagging.peer_on(StoreId::new(1)).unwrap()];
        fixture.put(lagging);
        assert_eq!(fixture.balance_region().unwrap().region, RegionId::new(3));
        assert_moves(fixture.balance_region(), BALANCE, 1, 4);
    }
}
