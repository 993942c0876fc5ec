//! Compares the functions of lesson 3C with simple models, over random heartbeats and loads.

mod project3c {
    use std::collections::BTreeMap;

    use proto::StoreId;
    use proto::metapb::{RegionEpoch, StoreState};
    use test_support::steps::check;
    use util::Rng;

    use crate::cluster::region::RegionInfo;
    use crate::schedule::operator::Step;
    use crate::tests::fixture::{Fixture, SIZE};

    const STORES: std::ops::Range<u64> = 1..6;

    /// The last boundary is the end of the key space.
    const BOUNDARIES: [&str; 5] = ["", "b", "c", "d", ""];

    fn some_stores(rng: &mut Rng, count: usize) -> Vec<u64> {
        let mut stores: Vec<u64> = STORES.collect();
        rng.shuffle(&mut stores);
        stores.truncate(count);
        stores
    }

    #[derive(Clone, Debug, PartialEq)]
    struct Heartbeat {
        id: u64,
        /// The positions of its boundaries.
        range: std::ops::Range<usize>,
        version: u64,
        conf_ver: u64,
        stores: Vec<u64>,
    }

    fn heartbeat(rng: &mut Rng) -> Heartbeat {
        let mut ends = [0, 1, 2, 3, 4];
        rng.shuffle(&mut ends);
        Heartbeat {
            id: rng.range(1..5),
            range: ends[0].min(ends[1])..ends[0].max(ends[1]),
            version: rng.range(1..4),
            conf_ver: rng.range(1..4),
            stores: some_stores(rng, 2),
        }
    }

    fn report(heartbeats: &[Heartbeat]) {
        let mut fixture = Fixture::new(2);
        STORES.for_each(|store| fixture.set_regions(store, 0));
        let mut known: Vec<(&Heartbeat, RegionInfo)> = Vec::new();
        for new in heartbeats {
            let mut region = fixture.region(new.id, &new.stores);
            region.meta.start_key = BOUNDARIES[new.range.start].into();
            region.meta.end_key = BOUNDARIES[new.range.end].into();
            region.meta.region_epoch =
                Some(RegionEpoch { conf_ver: new.conf_ver, version: new.version });
            let is_replaced = |old: &Heartbeat| {
                old.id == new.id
                    || (old.range.start < new.range.end && new.range.start < old.range.end)
            };
            let is_newer =
                |old: &Heartbeat| old.version > new.version || old.conf_ver > new.conf_ver;
            let is_stale = known.iter().any(|(old, _)| is_replaced(old) && is_newer(old));
            let cluster = &mut fixture.core.cluster;
            let accepted = cluster.region_heartbeat(region.clone());
            assert_eq!(accepted.is_err(), is_stale, "whether the last heartbeat is stale");
            if let Ok(accepted) = accepted {
                let replaced = known.extract_if(.., |(old, _)| is_replaced(old));
                let evicted = replaced.filter(|(old, _)| old.id != new.id).count();
                assert_eq!(accepted.evicted.len(), evicted, "the number of evicted regions");
                assert!(accepted.is_meta_changed, "The last heartbeat has new peers.");
                let again = cluster.region_heartbeat(region.clone()).unwrap();
                assert!(!again.is_meta_changed, "A repeated heartbeat changes nothing.");
                known.push((new, region));
            }
            assert_eq!(cluster.regions.len(), known.len(), "the number of known regions");
            for (_, region) in &known {
                assert_eq!(cluster.regions.get(region.id()).map(|it| &**it), Some(region));
            }
            for store in STORES {
                let load = cluster.stores.get(StoreId::new(store)).unwrap().load;
                let regions = known.iter().filter(|(it, _)| it.stores.contains(&store)).count();
                assert_eq!(load.region_mib, regions as u64 * SIZE, "the load of store {store}");
            }
        }
    }

    /// A heartbeat replaces its region and those that it overlaps, unless one of them is newer in either part of its epoch.
    #[test]
    fn random_heartbeats() {
        check(100, 10, heartbeat, report);
    }

    #[derive(Clone, Debug)]
    enum Change {
        /// A store has this number of regions. At first each has five.
        Load {
            store: u64,
            regions: u64,
        },
        Down(u64),
        Offline(u64),
        /// The first store has the leader, and the last one may lag.
        Region {
            id: u64,
            stores: Vec<u64>,
            lags: bool,
        },
    }

    fn change(rng: &mut Rng) -> Change {
        let store = rng.range(STORES);
        match rng.below(12) {
            0 => Change::Down(store),
            1 => Change::Offline(store),
            2..7 => Change::Load { store, regions: rng.range(1..10) },
            _ => {
                let count = if rng.chance(1, 6) { 2 } else { 3 };
                Change::Region {
                    id: rng.range(1..4),
                    stores: some_stores(rng, count),
                    lags: rng.chance(1, 4),
                }
            }
        }
    }

    /// The loads of the stores that are up and not offline, and the stores of each region.
    #[derive(Default)]
    struct Model {
        loads: BTreeMap<u64, u64>,
        down: Vec<u64>,
        regions: BTreeMap<u64, (Vec<u64>, bool)>,
    }

    impl Model {
        /// Returns a rank that is lower for a better move, or `None` if the move is not allowed.
        fn rank(&self, region: u64, from: u64, to: u64) -> Option<(i64, u8)> {
            let (stores, lags) = &self.regions[&region];
            let source = *self.loads.get(&from)?;
            let target = *self.loads.get(&to)?;
            let position = stores.iter().position(|it| *it == from)?;
            // A region that is not healthy may only lose the peer that lags.
            let is_movable =
                if *lags { position == 2 } else { !stores.iter().any(|it| self.down.contains(it)) };
            let is_allowed = is_movable && stores.len() == 3 && !stores.contains(&to);
            let role = if *lags { 0 } else { 1 + u8::from(position == 0) };
            (is_allowed && source >= target + 2).then_some((-source.cast_signed(), role))
        }

        /// Returns the best rank of the moves from these stores.
        fn best(&self, sources: impl Iterator<Item = u64>) -> Option<(i64, u8)> {
            let pairs = sources.flat_map(|from| STORES.map(move |to| (from, to)));
            let moves =
                pairs.flat_map(|(from, to)| self.regions.keys().map(move |id| (*id, from, to)));
            moves.filter_map(|(id, from, to)| self.rank(id, from, to)).min()
        }
    }

    fn balance(changes: &[Change]) {
        let mut fixture = Fixture::new(3);
        let mut model =
            Model { loads: STORES.map(|store| (store, 5)).collect(), ..Model::default() };
        STORES.for_each(|store| fixture.set_regions(store, 5));
        for change in changes {
            match *change {
                Change::Load { store, regions } => {
                    let Some(load) = model.loads.get_mut(&store) else { continue };
                    *load = regions;
                    fixture.set_regions(store, regions);
                }
                Change::Down(store) => {
                    model.loads.remove(&store);
                    model.down.push(store);
                    fixture.down(store);
                }
                Change::Offline(store) => {
                    model.loads.remove(&store);
                    fixture.state(store, StoreState::Offline);
                }
                Change::Region { id, ref stores, lags } => {
                    let mut region = fixture.region(id, stores);
                    region.pending.extend(region.meta.peers.last().filter(|_| lags));
                    fixture.put(region);
                    model.regions.insert(id, (stores.clone(), lags));
                }
            }
            check_move(&mut fixture, &model);
        }
    }

    fn check_move(fixture: &mut Fixture, model: &Model) {
        let best = model.best(STORES);
        let Some(operator) = fixture.balance_region() else {
            return assert!(
                best.is_none(),
                "A move would even the stores out, but there is no operator."
            );
        };
        let steps = operator.steps().iter().filter(|it| !matches!(it, Step::TransferLeader { .. }));
        let [Step::AddPeer { store: to, .. }, Step::RemovePeer { store: from }] =
            steps.collect::<Vec<_>>()[..]
        else {
            panic!("This is no move: {operator}");
        };
        let id = operator.region.get();
        let from = from.get();
        let to = to.get();
        let Some((source, role)) = model.rank(id, from, to) else {
            panic!("This move is not allowed, or does not even the stores out: {operator}");
        };
        assert!(
            best.is_some_and(|it| it.0 == source),
            "A fuller store can give a peer: {operator}"
        );
        assert!(
            model.best([from].into_iter()).is_some_and(|it| it.1 == role),
            "A lagging peer moves before a follower, and that before a leader: {operator}"
        );
        let emptiest = STORES
            .filter(|to| model.rank(id, from, *to).is_some())
            .map(|to| model.loads[&to])
            .min();
        assert!(
            emptiest == Some(model.loads[&to]),
            "An emptier store can take the peer: {operator}"
        );
    }

    /// A region stays if it is so large that its move would only reverse the imbalance.
    #[test]
    fn a_large_region_stays() {
        for (size_mib, moves) in [(10, true), (80, false)] {
            let mut fixture = Fixture::new(1);
            fixture.set_regions(1, 9);
            fixture.set_regions(2, 3);
            let mut region = fixture.region(1, &[1]);
            region.size_mib = size_mib;
            fixture.put(region);
            let operator = fixture.balance_region();
            assert_eq!(
                operator.is_some(),
                moves,
                "the stores differ by 60 MiB, and it has {size_mib}"
            );
        }
    }

    /// A peer moves from the fullest store that can give one to the emptiest that can take it, if both are up and the move
    /// evens them out.
    #[test]
    fn random_loads() {
        check(100, 12, change, balance);
    }
}
