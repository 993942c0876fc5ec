//! The metadata writer, on a disk that loses unsynced writes and with a clock that jumps.

use std::sync::Arc;
use std::time::Duration;

use engine::{Engine, Faults, Faulty, Layout};
use proto::Timestamp;
use proto::metapb::{Peer, Region, Store, StoreState};
use proto::schedulerpb::{Member, StoreStats};
use proto::tinykvext::{Hold, StoreChange};
use proto::{RegionId, StoreId};
use server_common::Failure;
use slog::{Discard, Logger, o};
use util::Rng;
use util::clock::{Clock, ManualClock};
use util::log::{Capture, Level};
use util::metrics::Registry;
use util::reply::Reply;
use util::shutdown::Stop;
use util::worker::Runner;

use crate::cluster::region::RegionInfo;
use crate::error::Error;
use crate::metadata::EngineMetadataStore;
use crate::metadata::writer::{Done, MetadataWriter, Task};
use crate::node::tick_worker::TickWorker;
use crate::schedule::config::Config;
use crate::schedule::core::Core;
use crate::state::State;
use crate::state::member::{Lease, Membership};
use crate::state::metrics::SchedulerMetrics;
use crate::time::tso::{Tso, compose};

/// A metadata writer without a thread.
struct Fixture {
    engine: Arc<Faulty>,
    clock: ManualClock,
    state: Arc<State>,
    writer: MetadataWriter,
}

impl Fixture {
    fn on(engine: Faulty, clock: ManualClock) -> Self {
        let engine = Arc::new(engine);
        let core = Core::new(Config::default(), Rng::new(1), clock.now());
        let tso = Tso::new(Duration::from_secs(3));
        let shared: Arc<dyn Clock> = Arc::new(clock.clone());
        let membership = Membership::new(Member::default());
        let metrics = SchedulerMetrics::new(&Registry::new("test"));
        let state = Arc::new(State::new(1, shared, membership, core, tso, metrics));
        let memory = EngineMetadataStore::new(Arc::clone(&engine) as Arc<dyn Engine>);
        let failure = Arc::new(Failure::new(Stop::new().trigger()));
        let store = Arc::new(memory.clone());
        let logger = Logger::root(Discard, o!());
        let mut writer =
            MetadataWriter::new(Arc::clone(&state), store, Some(memory), failure, 3, logger);
        writer.become_leader().unwrap();
        state.membership.become_leader(Lease::Unlimited);
        Fixture { engine, clock, state, writer }
    }

    fn new() -> Self {
        let engine = Faulty::new(Layout::Raft, Arc::new(Faults::default()));
        Self::on(engine, ManualClock::new())
    }

    /// Simulates a power failure: unsynced writes are lost, and a new scheduler starts.
    fn crash(self) -> Self {
        Self::on(self.engine.crash(0), self.clock)
    }

    fn ask<T>(&mut self, task: impl FnOnce(Reply<Done<T>>) -> Task) -> Result<T, Error> {
        let (reply, mut response) = Reply::new();
        self.writer.run(task(reply));
        response.try_take().expect("the writer responds immediately").0
    }
}

#[test]
fn no_timestamp_repeats_after_crashes_and_clock_jumps() {
    let mut fixture = Fixture::new();
    let mut rng = Rng::new(3);
    let mut newest = 0;
    let mut newest_id = 0;
    for _ in 0..300 {
        match rng.below(10) {
            0 => fixture = fixture.crash(),
            1 => {
                let wall = 900_000_000 + rng.below(200_000_000);
                fixture.clock.set_wall(Duration::from_secs(wall));
            }
            2..=4 => fixture.clock.advance(Duration::from_millis(rng.below(4000))),
            5 => fixture.writer.tick(),
            _ => {}
        }
        let count = u32::try_from(1 + rng.below(1 << 18)).unwrap();
        // The request may be rejected if the window is used up. But no timestamp may repeat.
        if let Ok(given) = fixture.state.take_timestamps(count) {
            let given = compose(given).get();
            assert!(given - u64::from(count - 1) > newest, "{given} after {newest}");
            newest = given;
        }
        fixture.writer.tick();
        let id = fixture.state.core().ids.take().expect("the writer reserves ids in advance");
        assert!(id > newest_id, "{id} after {newest_id}");
        newest_id = id;
    }
}

#[test]
fn a_leader_that_is_deposed_while_it_takes_a_timestamp_returns_none() {
    let fixture = Fixture::new();
    let soon = fixture.clock.now() + Duration::from_secs(1);
    fixture.state.membership.become_leader(Lease::Until(soon));
    assert!(fixture.state.take_timestamps(1).is_ok());
    fixture.clock.advance(Duration::from_secs(1));
    assert!(fixture.state.take_timestamps(1).is_err());
    fixture.state.membership.become_leader(Lease::Until(soon + Duration::from_secs(9)));
    assert!(fixture.state.take_timestamps(1).is_ok(), "the lease was renewed in time");
}

/// Sends the heartbeat of a region that is only on store 1.
fn report(fixture: &Fixture) {
    let peer = Peer { id: 5, store_id: 1 };
    let meta = Region { id: 4, peers: vec![peer], ..Region::default() };
    let region = RegionInfo::new(meta, Some(peer));
    fixture.state.core().region_heartbeat(region, fixture.clock.now()).unwrap();
}

/// Two administrators drain two stores at the same time. The second one is rejected, also after a restart.
#[test]
fn store_changes_are_serialized_and_durable() {
    let mut fixture = Fixture::new();
    let store = |id: u64| Store { id, address: format!("s{id}"), ..Store::default() };
    let heartbeats = |fixture: &Fixture| {
        let peers: Vec<Peer> = (1..=3).map(|id| Peer { id: 10 + id, store_id: id }).collect();
        let leader = peers.first().copied();
        let meta = Region { id: 4, peers, ..Region::default() };
        let mut core = fixture.state.core();
        let now = fixture.clock.now();
        core.region_heartbeat(RegionInfo::new(meta, leader), now).unwrap();
        for id in 1..=3 {
            core.store_heartbeat(StoreStats { store_id: id, ..StoreStats::default() }, now)
                .unwrap();
        }
    };
    fixture.ask(|reply| Task::Bootstrap(store(1), reply)).unwrap();
    for id in [2, 3] {
        fixture.ask(|reply| Task::PutStore(store(id), reply)).unwrap();
    }
    heartbeats(&fixture);
    fixture.ask(|reply| Task::ChangeStore(StoreId::new(2), StoreChange::Drain, reply)).unwrap();
    for _ in 0..2 {
        let second =
            fixture.ask(|reply| Task::ChangeStore(StoreId::new(3), StoreChange::Drain, reply));
        assert!(second.unwrap_err().to_string().contains("would lose its majority"));
        fixture.ask(|reply| Task::ChangeStore(StoreId::new(2), StoreChange::Drain, reply)).unwrap();
        fixture = fixture.crash();
        heartbeats(&fixture);
        // The store restarts.
        fixture.ask(|reply| Task::PutStore(store(2), reply)).unwrap();
        assert!(fixture.state.core().cluster.stores.get(StoreId::new(2)).unwrap().is_drained());
    }
    fixture.ask(|reply| Task::ChangeStore(StoreId::new(2), StoreChange::Resume, reply)).unwrap();
    let early = fixture.ask(|reply| Task::ChangeStore(StoreId::new(3), StoreChange::Drain, reply));
    assert!(
        early.unwrap_err().to_string().contains("would lose its majority"),
        "store 2 has sent no heartbeat yet"
    );
    heartbeats(&fixture);
    fixture.ask(|reply| Task::ChangeStore(StoreId::new(3), StoreChange::Drain, reply)).unwrap();
}

#[test]
fn only_the_leader_persists_metadata() {
    let mut fixture = Fixture::new();
    let store = |id: u64| Store { id, address: format!("s{id}"), ..Store::default() };
    assert!(matches!(
        fixture.ask(|reply| Task::PutStore(store(1), reply)),
        Err(Error::NotBootstrapped)
    ));
    fixture.ask(|reply| Task::Bootstrap(store(1), reply)).unwrap();
    fixture.ask(|reply| Task::PutStore(store(2), reply)).unwrap();
    let leaving = Store { state: StoreState::Offline.into(), ..store(2) };
    fixture.ask(|reply| Task::PutStore(leaving, reply)).unwrap();
    report(&fixture);
    fixture.clock.advance(Duration::from_mins(1));
    // The metadata writer looks for empty stores every twentieth tick.
    (0..20).for_each(|_| fixture.writer.tick());
    let mut fixture = fixture.crash();
    assert_eq!(fixture.state.core().cluster.meta.unwrap().max_peer_count, 3);
    let again = fixture.ask(|reply| Task::PutStore(store(2), reply));
    assert!(matches!(again, Err(Error::StoreTombstone(id)) if id.get() == 2), "{again:?}");
    assert_eq!(
        fixture.ask(|reply| Task::UpdateSafePoint(Timestamp::new(7), reply)).unwrap().get(),
        7
    );

    fixture.ask(Task::BecomeFollower).unwrap();
    let rejected = fixture.ask(|reply| Task::UpdateSafePoint(Timestamp::new(9), reply));
    assert!(matches!(rejected, Err(Error::NotLeader)), "{rejected:?}");
    assert!(fixture.state.core().cluster.meta.is_none(), "a follower has no state");
    fixture.ask(Task::BecomeLeader).unwrap();
    assert_eq!(fixture.state.core().cluster.safe_point.get(), 7);
}

/// A store may fail between its registration and the start of its regions. If it were added to a region with one
/// replica, that region would lose its quorum.
#[test]
fn registration_does_not_count_as_a_heartbeat() {
    let mut fixture = Fixture::new();
    let store = |id: u64| Store { id, address: format!("s{id}"), ..Store::default() };
    fixture.ask(|reply| Task::Bootstrap(store(1), reply)).unwrap();
    fixture.ask(|reply| Task::PutStore(store(2), reply)).unwrap();
    let now = fixture.clock.now();
    let mut core = fixture.state.core();
    for id in [1, 2] {
        assert!(!core.cluster.stores.get(StoreId::new(id)).unwrap().has_recent_heartbeat(now));
        core.store_heartbeat(StoreStats { store_id: id, ..StoreStats::default() }, now).unwrap();
        assert!(core.cluster.stores.get(StoreId::new(id)).unwrap().has_recent_heartbeat(now));
    }
}

#[test]
fn a_shortage_of_stores_is_logged_once_per_change() {
    let mut fixture = Fixture::new();
    let (logger, capture) = Capture::open(Level::Info, 100, Arc::new(fixture.clock.clone()));
    let mut worker = TickWorker::new(Arc::clone(&fixture.state), logger);
    let store = |id: u64| Store { id, address: format!("s{id}"), ..Store::default() };
    let report = |fixture: &Fixture, stores: u64| {
        let peers: Vec<Peer> = (1..=stores).map(|id| Peer { id: 10 + id, store_id: id }).collect();
        let leader = peers.first().copied();
        let meta = Region { id: 5, peers, ..Region::default() };
        let now = fixture.clock.now();
        fixture.state.core().region_heartbeat(RegionInfo::new(meta, leader), now).unwrap();
    };
    fixture.ask(|reply| Task::Bootstrap(store(1), reply)).unwrap();
    for stores in 1..=3 {
        if stores > 1 {
            fixture.ask(|reply| Task::PutStore(store(stores), reply)).unwrap();
        }
        for replicas in stores.max(2) - 1..=stores {
            report(&fixture, replicas);
            for _ in 0..10 {
                worker.tick();
            }
        }
    }
    let lines: Vec<String> = capture.entries().into_iter().map(|entry| entry.message).collect();
    let expected = [
        "region 5 has 1 of 3 replicas: waiting for 2 more stores",
        "region 5 has 2 of 3 replicas: waiting for 1 more store",
        "every region has 3 replicas",
    ];
    assert_eq!(lines, expected);
}

#[test]
fn a_safe_point_in_the_future_is_rejected() {
    let mut fixture = Fixture::new();
    let store = Store { id: 1, address: "s".to_owned(), ..Store::default() };
    fixture.ask(|reply| Task::Bootstrap(store, reply)).unwrap();
    let now = compose(fixture.state.take_timestamps(1).unwrap()).get();
    assert_eq!(
        fixture.ask(|reply| Task::UpdateSafePoint(Timestamp::new(now), reply)).unwrap().get(),
        now
    );
    let second = 1000 * Timestamp::PER_MS;
    for future in [now + second, u64::MAX] {
        let rejected = fixture.ask(|reply| Task::UpdateSafePoint(Timestamp::new(future), reply));
        assert!(matches!(rejected, Err(Error::Invalid(_))), "{rejected:?}");
    }
    fixture.clock.advance(Duration::from_secs(1));
    let moved = fixture.ask(|reply| Task::UpdateSafePoint((now + second).into(), reply));
    assert_eq!(moved.unwrap().get(), now + second);
}

#[test]
fn requested_safe_point_is_persisted_but_does_not_advance_the_gc_safe_point() {
    let mut fixture = Fixture::new();
    let store = Store { id: 1, address: "s".to_owned(), ..Store::default() };
    fixture.ask(|reply| Task::Bootstrap(store, reply)).unwrap();
    assert_eq!(
        fixture.ask(|reply| Task::RequestSafePoint(Timestamp::new(7), reply)).unwrap().get(),
        7
    );
    let fixture = fixture.crash();
    let cluster = &mut fixture.state.core().cluster;
    assert_eq!(cluster.safe_point.get(), 0);
    assert_eq!(
        cluster.gc.poll(&crate::cluster::gc::Config::default(), fixture.clock.now(), 0),
        Some(7.into())
    );
}

#[test]
fn gc_safe_point_does_not_pass_a_service_safe_point() {
    let mut fixture = Fixture::new();
    let store = Store { id: 1, address: "s".to_owned(), ..Store::default() };
    fixture.ask(|reply| Task::Bootstrap(store, reply)).unwrap();
    let raise = |fixture: &mut Fixture, wanted| {
        fixture.ask(|reply| Task::UpdateSafePoint(Timestamp::new(wanted), reply)).unwrap().get()
    };
    let hold = |fixture: &mut Fixture, timestamp, seconds| {
        let hold = Hold { name: "backup".to_owned(), timestamp, ..Hold::default() };
        fixture.ask(|reply| Task::SetServiceSafePoint(hold, seconds, reply)).unwrap().get()
    };
    assert_eq!((raise(&mut fixture, 10), hold(&mut fixture, 20, 60)), (10, 10));
    assert_eq!(raise(&mut fixture, 30), 20);
    // The next leader knows the service safe point.
    fixture.ask(Task::BecomeFollower).unwrap();
    fixture.ask(Task::BecomeLeader).unwrap();
    assert_eq!(raise(&mut fixture, 30), 20);
    assert_eq!(hold(&mut fixture, 19, 60), 20, "the GC safe point has passed 19");
    assert_eq!(raise(&mut fixture, 30), 20);
    hold(&mut fixture, 20, 0);
    assert_eq!(raise(&mut fixture, 30), 30);
    hold(&mut fixture, 40, 60);
    fixture.clock.advance(Duration::from_mins(1));
    assert_eq!(raise(&mut fixture, 50), 50, "the service safe point has expired");
}

#[test]
fn a_region_is_stored_without_its_leader() {
    let mut fixture = Fixture::new();
    let store = Store { id: 1, address: "s".to_owned(), ..Store::default() };
    fixture.ask(|reply| Task::Bootstrap(store, reply)).unwrap();
    let peer = proto::metapb::Peer { id: 5, store_id: 1 };
    let meta = Region { id: 4, peers: vec![peer], ..Region::default() };
    let now = fixture.clock.now();
    let region = RegionInfo::new(meta.clone(), Some(peer));
    let (reported, _) = fixture.state.core().region_heartbeat(region, now).unwrap();
    fixture.state.add_unsaved(&reported);
    fixture.writer.tick();
    fixture.ask(|reply| Task::UpdateSafePoint(Timestamp::new(1), reply)).unwrap(); // syncs what came before
    let fixture = fixture.crash();
    let known = fixture
        .state
        .core()
        .cluster
        .regions
        .get(RegionId::new(4))
        .map(|known| known.as_ref().clone());
    assert_eq!(known, Some(RegionInfo::new(meta, None)));
    assert_eq!(fixture.state.core().cluster.stores.get(StoreId::new(1)).unwrap().load.regions, 1);
}
