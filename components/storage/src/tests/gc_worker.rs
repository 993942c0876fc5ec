//! The GC worker on a store that the test executes step by step.

use std::sync::Arc;
use std::time::Duration;

use engine::{Cf, Engine, WriteBatch};
use parking_lot::Mutex;
use proto::eraftpb::ConfChangeType;
use proto::metapb::Peer;
use raftstore::{Admin, Command, CommandResult, Header, Router};
use util::clock::Instant;
use util::reply::Reply;

use super::contract::Subject;
use super::replicated::{context, store};
use crate::mvcc::WriteKind::{self, Delete, Put};
use crate::mvcc::{MvccReader, Write, encode_key};
use crate::{Changes, GcWorker};

struct Fixture {
    subject: Subject,
    router: Router,
    kv: Arc<dyn Engine>,
    gc_worker: GcWorker,
    now: Instant,
}

impl Fixture {
    fn new(page: usize) -> Self {
        let (stepped, storage, kv) = store();
        let router = storage.router().clone();
        let region = context(&storage);
        let stepped = Mutex::new(stepped);
        let run_pending = Box::new(move || stepped.lock().run_pending());
        let subject = Subject { storage: Box::new(storage), run_pending, region };
        let gc_worker = GcWorker::new(router.clone()).with_page(page);
        Fixture { subject, router, kv, gc_worker, now: Instant::default() }
    }

    /// Writes a version of the keys `0..keys`. With its key, a value has 100 bytes.
    fn commit(&self, keys: u16, kind: WriteKind, ts: u64) {
        let mut batch = WriteBatch::new();
        let start_ts = ts - 1;
        for key in (0..keys).map(u16::to_be_bytes) {
            batch.put(
                Cf::Write,
                encode_key(&key, ts.into()),
                Write { kind, start_ts: start_ts.into() }.to_bytes(),
            );
            if kind == Put {
                batch.put(Cf::Default, encode_key(&key, start_ts.into()), vec![0; 91]);
            }
        }
        let subject = &self.subject;
        subject.wait(subject.storage.write(&subject.region, Changes::blind(batch))).unwrap();
    }

    fn step(&mut self, safe_point: u64) -> Option<Duration> {
        self.subject.wait(Box::pin(self.gc_worker.step(safe_point.into(), self.now))).unwrap()
    }

    /// Collects until no region is due, and returns the number of pages.
    fn pages(&mut self, safe_point: u64) -> usize {
        std::iter::from_fn(|| self.step(safe_point)).take(1000).count()
    }

    /// Returns the live bytes, the bytes of garbage, and the number of deleted records.
    fn gc_stats(&self) -> (u64, u64, u64) {
        let stats = self.gc_worker.stats(self.now);
        (stats.live_bytes, stats.garbage_bytes, stats.removed)
    }

    fn has_first_key(&self) -> bool {
        let reader =
            self.subject.wait(self.subject.storage.snapshot(&self.subject.region)).unwrap();
        MvccReader::new(&*reader).value(&[0, 0], 1000.into()).unwrap().is_some()
    }
}

#[test]
fn a_region_is_read_only_if_it_may_have_garbage() {
    let mut fixture = Fixture::new(100);
    fixture.commit(3, Put, 10);
    fixture.commit(2, Put, 20);
    assert_eq!((fixture.pages(0), fixture.gc_stats()), (1, (300, 200, 0)));
    assert_eq!(fixture.pages(19), 0, "nothing is due");
    assert_eq!((fixture.pages(20), fixture.gc_stats()), (1, (300, 0, 2)));
    assert_eq!(fixture.pages(25), 0, "nothing is new");
    fixture.commit(1, Delete, 30);
    assert_eq!((fixture.pages(30), fixture.gc_stats()), (1, (200, 0, 4)));

    // The safe point does not advance, but the statistics are still updated.
    fixture.commit(3, Put, 40);
    assert_eq!(fixture.pages(30), 0);
    fixture.now = fixture.now + Duration::from_mins(1);
    assert_eq!((fixture.pages(30), fixture.gc_stats()), (1, (300, 200, 4)));
}

#[test]
fn gc_is_postponed_for_little_garbage() {
    let mut fixture = Fixture::new(5000);
    fixture.commit(5000, Put, 10);
    assert_eq!(fixture.step(10), Some(Duration::from_millis(10)), "the rate is limited");
    fixture.commit(1, Put, 20);
    assert_eq!(fixture.pages(20), 0);
    fixture.now = fixture.now + Duration::from_mins(10);
    assert_eq!((fixture.pages(20), fixture.gc_stats()), (2, (500_000, 0, 1)));
}

#[test]
fn the_safe_point_is_written_with_the_first_deletes() {
    let mut fixture = Fixture::new(1);
    fixture.commit(5, Delete, 10);
    fixture.step(20);
    fixture.step(20);
    assert_eq!(fixture.kv.get(Cf::Write, &encode_key(&[0, 0], 10.into())).unwrap(), None);
    assert_eq!(raftstore::state::safe_point(&*fixture.kv).unwrap().get(), 20);
    assert_eq!(fixture.gc_worker.stats(fixture.now).regions_pending, 1);
}

#[test]
fn gc_restart_never_resurrects_a_deleted_key() {
    for done in 0..5 {
        let mut fixture = Fixture::new(1);
        for (kind, ts) in [(Put, 10), (Put, 20), (Put, 30), (Put, 40), (Delete, 50)] {
            fixture.commit(1, kind, ts);
        }
        for _ in 0..done {
            fixture.step(60);
            assert!(!fixture.has_first_key());
        }
        fixture.gc_worker = GcWorker::new(fixture.router.clone()).with_page(1);
        assert_eq!(fixture.pages(60), 6 - done.max(1), "each record that is left is read once");
        assert_eq!(fixture.kv.get(Cf::Write, &encode_key(&[0, 0], 50.into())).unwrap(), None);
        assert!(!fixture.has_first_key());
    }
}

#[test]
fn rejected_gc_page_is_retried() {
    let mut fixture = Fixture::new(2);
    for (kind, ts) in [(Put, 10), (Put, 20), (Delete, 30)] {
        fixture.commit(1, kind, ts);
    }
    let region = fixture.router.delegates().remove(0).region;
    let header = Header { region: region.region_id(), peer: None, epoch: region.epoch(), term: 0 };
    for _ in 0..raftstore::Config::default().inbox_size {
        fixture.router.command(header, Command::Read, Reply::from_fn(|_: CommandResult| ()));
    }
    let busy =
        fixture.subject.wait(Box::pin(fixture.gc_worker.step(40.into(), fixture.now))).unwrap_err();
    assert!(busy.to_string().contains("busy"), "{busy}");
    (fixture.subject.run_pending)();
    assert_eq!((fixture.pages(40), fixture.gc_stats()), (2, (0, 0, 3)));
    assert!(!fixture.has_first_key());
}

#[test]
fn a_new_peer_is_no_reason_to_read_a_region_again() {
    let mut fixture = Fixture::new(100);
    fixture.commit(3, Put, 10);
    assert_eq!(fixture.pages(20), 1);

    let region = fixture.router.delegates().remove(0).region;
    let header = Header { region: region.region_id(), peer: None, epoch: region.epoch(), term: 0 };
    let peer = Peer { id: 99, store_id: 9 };
    let add = Admin::ChangePeer { change: ConfChangeType::AddLearnerNode, peer };
    fixture.router.command(header, Command::Admin(add), Reply::from_fn(|_: CommandResult| ()));
    (fixture.subject.run_pending)();
    assert_ne!(fixture.router.delegates()[0].region.epoch(), region.epoch());
    assert_eq!(fixture.pages(20), 0);
}
