//! The collector on a store that the test executes step by step.

use std::sync::Arc;
use std::time::Duration;

use engine::{Cf, Engine, WriteBatch};
use parking_lot::Mutex;
use raftstore::{Command, CommandResult, Header, Router};
use util::clock::Instant;
use util::reply::Reply;

use super::contract::Subject;
use super::replicated::{context, store};
use crate::mvcc::WriteKind::{self, Delete, Put};
use crate::mvcc::{MvccReader, Write, encode_key};
use crate::{Changes, GcWorker};

struct Bench {
    subject: Subject,
    router: Router,
    kv: Arc<dyn Engine>,
    gc_worker: GcWorker,
    now: Instant,
}

impl Bench {
    fn new(page: usize) -> Self {
        let (stepped, storage, kv) = store();
        let router = storage.router().clone();
        let region = context(&storage);
        let stepped = Mutex::new(stepped);
        let turn = Box::new(move || stepped.lock().turn());
        let subject = Subject { storage: Box::new(storage), turn, region };
        let gc_worker = GcWorker::new(router.clone()).with_page(page);
        Bench { subject, router, kv, gc_worker, now: Instant::default() }
    }

    /// Writes a version of the keys `0..keys`. With its key, a value has 100 bytes.
    fn commit(&self, keys: u16, kind: WriteKind, ts: u64) {
        let mut batch = WriteBatch::new();
        let start_ts = ts - 1;
        for key in (0..keys).map(u16::to_be_bytes) {
            batch.put(Cf::Write, encode_key(&key, ts), Write { kind, start_ts }.to_bytes());
            if kind == Put {
                batch.put(Cf::Default, encode_key(&key, start_ts), vec![0; 91]);
            }
        }
        let subject = &self.subject;
        subject.wait(subject.storage.write(&subject.region, Changes::blind(batch))).unwrap();
    }

    fn step(&mut self, safe_point: u64) -> Option<Duration> {
        self.subject.wait(Box::pin(self.gc_worker.step(safe_point, self.now))).unwrap()
    }

    /// Collects until no region is due, and returns the number of pages.
    fn pages(&mut self, safe_point: u64) -> usize {
        std::iter::from_fn(|| self.step(safe_point)).take(1000).count()
    }

    /// Returns the live bytes, the bytes of garbage, and the number of deleted records.
    fn figures(&self) -> (u64, u64, u64) {
        let stats = self.gc_worker.stats(self.now);
        (stats.live_bytes, stats.garbage_bytes, stats.removed)
    }

    fn has_first_key(&self) -> bool {
        let reader =
            self.subject.wait(self.subject.storage.snapshot(&self.subject.region)).unwrap();
        MvccReader::new(&*reader).value(&[0, 0], 1000).unwrap().is_some()
    }
}

#[test]
fn a_region_is_read_only_if_it_may_have_garbage() {
    let mut bench = Bench::new(100);
    bench.commit(3, Put, 10);
    bench.commit(2, Put, 20);
    assert_eq!((bench.pages(0), bench.figures()), (1, (300, 200, 0)));
    assert_eq!(bench.pages(19), 0, "nothing is due");
    assert_eq!((bench.pages(20), bench.figures()), (1, (300, 0, 2)));
    assert_eq!(bench.pages(25), 0, "nothing is new");
    bench.commit(1, Delete, 30);
    assert_eq!((bench.pages(30), bench.figures()), (1, (200, 0, 4)));

    // The safe point is held, and the figures still follow.
    bench.commit(3, Put, 40);
    assert_eq!(bench.pages(30), 0);
    bench.now = bench.now + Duration::from_mins(1);
    assert_eq!((bench.pages(30), bench.figures()), (1, (300, 200, 4)));
}

#[test]
fn a_little_garbage_in_a_large_region_goes_later() {
    let mut bench = Bench::new(5000);
    bench.commit(5000, Put, 10);
    assert_eq!(bench.step(10), Some(Duration::from_millis(10)), "the rate is limited");
    bench.commit(1, Put, 20);
    assert_eq!(bench.pages(20), 0);
    bench.now = bench.now + Duration::from_mins(10);
    assert_eq!((bench.pages(20), bench.figures()), (2, (500_000, 0, 1)));
}

#[test]
fn the_safe_point_is_written_with_the_first_deletes() {
    let mut bench = Bench::new(1);
    bench.commit(5, Delete, 10);
    bench.step(20);
    bench.step(20);
    assert_eq!(bench.kv.get(Cf::Write, &encode_key(&[0, 0], 10)).unwrap(), None);
    assert_eq!(raftstore::state::safe_point(&*bench.kv).unwrap(), 20);
    assert_eq!(bench.gc_worker.stats(bench.now).regions_pending, 1);
}

#[test]
fn a_deleted_key_stays_deleted_wherever_the_collector_restarts() {
    for done in 0..5 {
        let mut bench = Bench::new(1);
        for (kind, ts) in [(Put, 10), (Put, 20), (Put, 30), (Put, 40), (Delete, 50)] {
            bench.commit(1, kind, ts);
        }
        for _ in 0..done {
            bench.step(60);
            assert!(!bench.has_first_key());
        }
        bench.gc_worker = GcWorker::new(bench.router.clone()).with_page(1);
        assert_eq!(bench.pages(60), 6 - done.max(1), "each record that is left is read once");
        assert_eq!(bench.kv.get(Cf::Write, &encode_key(&[0, 0], 50)).unwrap(), None);
        assert!(!bench.has_first_key());
    }
}

#[test]
fn a_page_that_was_rejected_is_repeated() {
    let mut bench = Bench::new(2);
    for (kind, ts) in [(Put, 10), (Put, 20), (Delete, 30)] {
        bench.commit(1, kind, ts);
    }
    let region = bench.router.delegates().remove(0).region;
    let header = Header { region: region.region_id(), peer: None, epoch: region.epoch(), term: 0 };
    for _ in 0..raftstore::Config::default().inbox_size {
        bench.router.command(header, Command::Read, Reply::from_fn(|_: CommandResult| ()));
    }
    let busy = bench.subject.wait(Box::pin(bench.gc_worker.step(40, bench.now))).unwrap_err();
    assert!(busy.to_string().contains("busy"), "{busy}");
    (bench.subject.turn)();
    assert_eq!((bench.pages(40), bench.figures()), (2, (0, 0, 3)));
    assert!(!bench.has_first_key());
}
