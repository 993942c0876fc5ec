//! Tests of a storage on the regions of one store, which the test executes step by step.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use engine::{Cf, Engine, Engines, KeyRange, Layout, MemoryEngine, WriteBatch};
use parking_lot::Mutex;
use proto::kvrpcpb::Context;
use proto::metapb::{Peer, Region};
use proto::raft_serverpb::RaftMessage;
use proto::{PeerId, RegionId, StoreId};
use raftstore::snapshot::SnapManager;
use raftstore::testing::{QUEUE, SteppedStore, TestScheduler};
use raftstore::{Config, Setup, Transport, Unsent, bootstrap};
use util::Rng;
use util::clock::{Clock, ManualClock};

use super::contract::Subject;
use crate::backend::Changes;
use crate::mvcc::encode_user_key;
use crate::{Error, RegionError, Replicated};

const REGION: RegionId = RegionId::new(2);

/// There are no other stores.
struct NoCluster;

impl Transport for NoCluster {
    fn send(&self, _message: RaftMessage) -> Result<(), Unsent> {
        Err(Unsent { why: "there is one store" })
    }
}

/// A store without threads.
pub(super) struct Stepped {
    clock: ManualClock,
    store: SteppedStore,
    _files: tempfile::TempDir,
}

impl Stepped {
    fn tick(&mut self) {
        self.clock.advance(Duration::from_millis(100));
        self.store.raft.tick(self.clock.now()).unwrap();
        self.run_pending();
    }

    /// Executes all workers until they have no work left.
    pub(super) fn run_pending(&mut self) {
        let SteppedStore { raft, apply, region, scheduler, .. } = &mut self.store;
        loop {
            raft.run_once(self.clock.now()).unwrap();
            raft.write_log().unwrap();
            let batches = apply.run_all() + region.run_all() + scheduler.run_all();
            if batches == 0 && !raft.has_arrivals() {
                return;
            }
        }
    }
}

/// Returns a store that leads one region, its storage and its kv engine.
pub(super) fn store() -> (Stepped, Replicated, Arc<dyn Engine>) {
    let kv: Arc<dyn Engine> = Arc::new(MemoryEngine::new(Layout::Kv));
    let engines = Engines::new(Arc::clone(&kv), Arc::new(MemoryEngine::new(Layout::Raft)));
    let store = StoreId::new(1);
    bootstrap::bootstrap_store(&engines, 1, store).unwrap();
    let region = Region::new(REGION, "", "").with_peers([Peer::new(PeerId::new(3), store)]);
    bootstrap::write_initial_region(&engines, &region, false).unwrap();
    let files = tempfile::tempdir().unwrap();
    let log = slog::Logger::root(slog::Discard, slog::o!());
    let limits = Config::default().snapshot_limits();
    let clock = ManualClock::new();
    let snapshots = SnapManager::open(files.path().join("snap"), limits, log.clone()).unwrap();
    let setup = Setup {
        config: Config::default(),
        engines,
        store,
        transport: Arc::new(NoCluster),
        scheduler: Arc::new(TestScheduler::new()),
        snapshots: Arc::new(snapshots),
        clock: Arc::new(clock.clone()),
        rng: Rng::new(1),
        log,
    };
    let store = SteppedStore::start(setup, QUEUE).unwrap();
    let router = store.router.clone();
    let mut stepped = Stepped { clock, store, _files: files };
    for _ in 0..100 {
        stepped.tick();
    }
    let storage = Replicated::new(router);
    (stepped, storage, kv)
}

pub(super) fn context(storage: &Replicated) -> Context {
    let delegate = storage.router().delegate(REGION).unwrap();
    assert_eq!(delegate.leader, Some(delegate.peer), "a group of one elects itself");
    Context {
        region_id: REGION.get(),
        region_epoch: Some(delegate.region.epoch()),
        peer: Some(delegate.peer),
        ..Context::default()
    }
}

/// Returns a storage for the tests of the contract.
pub(super) fn subject() -> Subject {
    let (subject, _) = waiting();
    // The region is hibernated. This read renews its lease, so that later reads do not run the store.
    drop(subject.wait(subject.storage.snapshot(&subject.region)).unwrap());
    subject
}

fn put(cf: Cf, key: &'static [u8], value: &'static [u8]) -> WriteBatch {
    let mut batch = WriteBatch::new();
    batch.put(cf, key, value);
    batch
}

/// Returns a storage that works while a test waits, and its kv engine.
fn waiting() -> (Subject, Arc<dyn Engine>) {
    let (stepped, storage, kv) = store();
    let stepped = Mutex::new(stepped);
    let region = context(&storage);
    let run_pending = Box::new(move || stepped.lock().run_pending());
    (Subject { storage: Box::new(storage), run_pending, region }, kv)
}

#[test]
fn a_write_that_was_computed_in_another_term_is_rejected() {
    let (subject, _) = waiting();
    let reader = subject.wait(subject.storage.snapshot(&subject.region)).unwrap();
    let term_epoch = reader.term_epoch();
    assert!(term_epoch.term > 0, "a snapshot has its term");
    assert_eq!(Some(term_epoch.epoch), subject.region.region_epoch);

    let mut changes = Changes::blind(put(Cf::Default, b"k", b"v"));
    changes.term_epoch = term_epoch;
    changes.term_epoch.term -= 1;
    let rejected = subject.wait(subject.storage.write(&subject.region, changes)).unwrap_err();
    let Error::Region(error) = rejected else { panic!("{rejected}") };
    assert!(matches!(*error, RegionError::Busy(_)), "certainly not written: {error}");

    let mut changes = Changes::blind(put(Cf::Default, b"k", b"v"));
    changes.term_epoch = term_epoch;
    subject.wait(subject.storage.write(&subject.region, changes)).unwrap();
    assert_eq!(reader.get(Cf::Default, b"k").unwrap(), None, "a snapshot does not change");
}

#[test]
fn lock_is_stored_under_encoded_key() {
    let (subject, kv) = waiting();
    let key: &'static [u8] = b"a key of more than eight bytes";
    let changes = Changes::blind(put(Cf::Lock, key, b"lock"));
    subject.wait(subject.storage.write(&subject.region, changes)).unwrap();
    assert_eq!(kv.get(Cf::Lock, &encode_user_key(key)).unwrap().unwrap(), "lock");
    assert_eq!(kv.get(Cf::Lock, key).unwrap(), None);

    let reader = subject.wait(subject.storage.snapshot(&subject.region)).unwrap();
    assert_eq!(reader.get(Cf::Lock, key).unwrap(), Some(Bytes::from_static(b"lock")));
    let mut cursor = reader.cursor(Cf::Lock, KeyRange::new(b"a", b"b")).unwrap();
    assert!(cursor.seek(b"a key").unwrap());
    assert_eq!(cursor.entry(), (key, &b"lock"[..]));
    assert!(!cursor.next().unwrap());
}

#[test]
fn an_unknown_region_and_an_old_epoch_have_their_own_errors() {
    let (subject, _) = waiting();
    let elsewhere = Context { region_id: 77, ..subject.region.clone() };
    let Err(Error::Region(error)) = subject.wait(subject.storage.snapshot(&elsewhere)) else {
        panic!("expected an error for the unknown region 77")
    };
    assert_eq!(*error, RegionError::NotFound { region: RegionId::new(77) });

    let mut old = subject.region.clone();
    old.region_epoch = Some(proto::metapb::RegionEpoch { conf_ver: 1, version: 9 });
    let Err(Error::Region(error)) = subject.wait(subject.storage.snapshot(&old)) else {
        panic!("expected an epoch mismatch")
    };
    assert!(matches!(*error, RegionError::EpochNotMatch { ref regions } if regions.len() == 1));
    assert_eq!(
        Cf::DATA.map(|cf| subject.storage.raw_cf(cf)),
        [Some(Cf::Raw), None, None, None, None]
    );
}
