//! The effect of single committed entries. Entries that are not commands have no effect, on any replica.

use std::fmt::Write as _;
use std::sync::Arc;

use codec::varint::encode_compact;
use engine::{Cf, Engine, Faults, Faulty, Layout, MAX_KEY_BYTES};
use prost::Message as _;
use proto::eraftpb::{ConfChangeType, Entry, EntryType};
use proto::metapb::{Peer, Region, RegionEpoch};
use proto::{PeerId, RegionId, StoreId};
use slog::{Discard, Logger, o};
use test_support::fuzz::{cases, corrupt};
use util::clock::{Clock, ManualClock};
use util::metrics::Registry;
use util::reply::Reply;
use util::worker::{Inline, Queue, Tasks, queue};
use util::{Rng, mark};

use super::cluster::{Waiter, batch, found, peer};
use crate::apply::{encode_admin, encode_change_peer, encode_read, encode_write};
use crate::error::RegionError;
use crate::message::{
    Admin, AdminResponse, Applied, CommandResponse, Completion, Header, Proposal,
};
use crate::metrics::{self, ApplyMetrics};
use crate::router::Router;
use crate::state;
use crate::task::ApplyTask;
use crate::worker::apply::ApplyWorker;

pub(crate) const REGION: RegionId = RegionId::new(1);

/// Returns metrics that are not exported.
fn unexported_metrics() -> ApplyMetrics {
    let clock: Arc<dyn Clock> = Arc::new(ManualClock::new());
    metrics::declare(&Registry::new("unread"), &clock).1
}

/// An apply worker with one region, whose peer is on store 1.
pub(crate) struct Fixture {
    pub(crate) kv: Arc<Faulty>,
    tasks: Tasks<Vec<ApplyTask>>,
    pub(crate) worker: Inline<ApplyWorker>,
    pub(crate) completions: Queue<Completion>,
    pub(crate) region: Region,
    next: u64,
    term: u64,
}

impl Fixture {
    pub(crate) fn new() -> Self {
        Fixture::with(Faults::none())
    }

    /// Returns a fixture whose disk has these faults.
    pub(crate) fn with(faults: Arc<Faults>) -> Self {
        let kv = Arc::new(Faulty::new(Layout::Kv, faults));
        let (reports, completions) = queue(1000, true);
        let log = Logger::root(Discard, o!());
        let engine = Arc::clone(&kv) as Arc<dyn Engine>;
        let clock = Arc::new(ManualClock::new());
        let router = Router::new(StoreId::new(1), Arc::clone(&engine), clock, queue(1, true).0);
        let worker = ApplyWorker::new(
            engine,
            router,
            reports,
            unexported_metrics(),
            util::progress::ProgressTracker::default(),
            log,
        )
        .with_ingestion_from(1024);
        let (tasks, worker) = Inline::new(100, worker);
        let region = Region::new(REGION, "", "").with_peers([peer(1), peer(2)]);
        let fixture = Fixture { kv, tasks, worker, completions, region, next: 6, term: 6 };
        let mut batch = engine::WriteBatch::new();
        state::put_region(&mut batch, &fixture.region);
        fixture.kv.write(&batch, engine::Durability::Synced).unwrap();
        fixture.register();
        fixture
    }

    pub(crate) fn register(&self) {
        let state = state::initial_apply_state();
        let region = self.region.clone();
        self.give(vec![ApplyTask::Register { peer: peer(1), region, state, term: 5 }]);
    }

    pub(crate) fn give(&self, tasks: Vec<ApplyTask>) {
        self.tasks.try_send(tasks).unwrap();
    }

    fn header(&self) -> Header {
        let epoch = self.region.epoch();
        Header { region: REGION, peer: Some(peer(1)), epoch, term: 0 }
    }

    pub(crate) fn entry(&mut self, entry_type: EntryType, data: impl Into<bytes::Bytes>) -> Entry {
        let index = self.next;
        self.next += 1;
        Entry { entry_type: entry_type.into(), term: self.term, index, data: data.into() }
    }

    /// Returns an entry that puts keys into the default column family.
    pub(crate) fn write(&mut self, pairs: &[(&str, &str)]) -> Entry {
        self.write_batch(&batch(pairs))
    }

    pub(crate) fn write_batch(&mut self, batch: &engine::WriteBatch) -> Entry {
        let data = encode_write(self.region.epoch().version, batch);
        self.entry(EntryType::EntryNormal, data)
    }

    /// Returns an entry that reads a key.
    fn read(&mut self, key: &str) -> Entry {
        let data = encode_read(self.region.epoch().version, &[key.to_owned().into()]);
        self.entry(EntryType::EntryNormal, data)
    }

    pub(crate) fn admin(&mut self, admin: &Admin) -> Entry {
        let data = encode_admin(&self.header(), peer(1), admin).unwrap();
        self.entry(EntryType::EntryNormal, data)
    }

    pub(crate) fn change(&mut self, change: ConfChangeType, changed: Peer) -> Entry {
        let data = encode_change_peer(&self.header(), peer(1), change, changed).encode_to_vec();
        self.entry(EntryType::EntryConfChange, data)
    }

    /// Applies entries in one batch. A client waits for each entry.
    pub(crate) fn apply(
        &mut self,
        entries: Vec<Entry>,
    ) -> Vec<Option<Result<CommandResponse, RegionError>>> {
        let mut waiters = self.begin(entries);
        waiters.iter_mut().map(|waiter| waiter.try_take().map(|response| response.0)).collect()
    }

    /// Like `apply`, but returns the waiters for the responses.
    pub(crate) fn begin(&mut self, entries: Vec<Entry>) -> Vec<Waiter> {
        let mut waiters = Vec::new();
        let mut proposals = Vec::new();
        for entry in &entries {
            let (reply, waiter) = Reply::new();
            let index = entry.index;
            let term = entry.term;
            proposals.push(Proposal { index, term, replies: vec![reply] });
            waiters.push(waiter);
        }
        self.give(vec![ApplyTask::Entries { region: REGION, entries, proposals }]);
        self.worker.run_all();
        waiters
    }

    pub(crate) fn apply_one(&mut self, entry: Entry) -> Result<CommandResponse, RegionError> {
        self.apply(vec![entry]).remove(0).expect("a response")
    }

    pub(crate) fn reports(&self) -> Vec<Applied> {
        let mut reports = Vec::new();
        while let Some(completion) = self.completions.try_take() {
            if let Completion::Applied(applied) = completion {
                reports.extend(applied);
            }
        }
        reports
    }

    pub(crate) fn get(&self, key: &str) -> Option<bytes::Bytes> {
        self.kv.get(Cf::Default, key.as_bytes()).unwrap()
    }
}

pub(crate) fn split_at(key: &str) -> Admin {
    let new_region = RegionId::new(2);
    let new_peers = [21, 22].map(PeerId::new).to_vec();
    Admin::Split { key: key.to_owned().into(), new_region, new_peers }
}

#[test]
fn commands_are_atomic() {
    let mut fixture = Fixture::new();
    let entry = fixture.write(&[("a", "1"), ("b", "2")]);
    assert!(matches!(fixture.apply_one(entry), Ok(CommandResponse::Written)));
    assert_eq!((fixture.get("a"), fixture.get("b")), (Some("1".into()), Some("2".into())));

    let split = fixture.admin(&split_at("b"));
    fixture.apply_one(split).unwrap();
    fixture.region.region_epoch = Some(RegionEpoch::new(1, 2));
    let entry = fixture.write(&[("a", "3"), ("c", "4")]);
    let rejected = fixture.apply_one(entry).unwrap_err();
    assert!(matches!(rejected, RegionError::KeyNotInRegion { .. }), "{rejected}");
    assert_eq!(fixture.get("a"), Some("1".into()), "a rejected write must have no effect");
}

#[test]
fn log_read_is_unaffected_by_later_peer_removal() {
    let mut fixture = Fixture::new();
    let entries = vec![
        fixture.write(&[("a", "1")]),
        fixture.read("a"),
        fixture.change(ConfChangeType::RemoveNode, peer(1)),
    ];
    let mut responses = fixture.apply(entries);
    let read = responses.remove(1).unwrap();
    assert_eq!(found(read, "a").as_deref(), Some("1"), "the value at the entry of the read");
    assert_eq!(fixture.get("a"), None, "the data of a removed peer is deleted");
    assert_eq!(mark::hits("written before an entry that changes the region"), 1);
}

#[test]
fn log_read_is_unaffected_by_later_split() {
    let mut fixture = Fixture::new();
    let right = Region::new(RegionId::new(2), "m", "").with_peers([Peer { id: 21, store_id: 1 }]);
    let mut batch = engine::WriteBatch::new();
    state::put_tombstone(&mut batch, &right);
    fixture.kv.write(&batch, engine::Durability::Synced).unwrap();

    let entries =
        vec![fixture.write(&[("x", "1")]), fixture.read("x"), fixture.admin(&split_at("m"))];
    let read = fixture.apply(entries).remove(1).unwrap();
    assert_eq!(found(read, "x").as_deref(), Some("1"));
    assert_eq!(fixture.get("x"), None, "the right part's peer was removed before it was created");
    assert_eq!(mark::hits("a split whose right part was removed already"), 1);
}

#[test]
fn a_read_does_not_show_what_a_later_leader_has_written() {
    let mut fixture = Fixture::new();
    let mut entries = vec![fixture.write(&[("a", "1")]), fixture.read("a")];
    fixture.term += 1;
    entries.push(fixture.entry(EntryType::EntryNormal, ""));
    entries.push(fixture.write(&[("a", "2")]));
    let read = fixture.apply(entries).remove(1).unwrap();
    assert_eq!(
        found(read, "a").as_deref(),
        Some("1"),
        "the later leader may not have applied its own write"
    );
    assert_eq!(fixture.get("a"), Some("2".into()));
    assert_eq!(mark::hits("written before the first entry of a later term"), 1);
}

#[test]
fn log_read_has_the_term_of_its_entry() {
    let mut fixture = Fixture::new();
    fixture.term = 9;
    let entry = fixture.read("a");
    let Ok(CommandResponse::Read(snapshot)) = fixture.apply_one(entry) else {
        panic!("no response")
    };
    assert_eq!(snapshot.term, 9);
}

#[test]
fn the_epoch_is_checked_when_a_command_is_applied() {
    let mut fixture = Fixture::new();
    let stale = [
        fixture.admin(&split_at("m")),
        fixture.write(&[("a", "1")]),
        fixture.admin(&split_at("c")),
        fixture.change(ConfChangeType::RemoveNode, peer(2)),
    ];
    let responses = fixture.apply(stale.into());
    assert!(matches!(responses[0], Some(Ok(CommandResponse::Admin(AdminResponse::Split(_))))));
    for response in &responses[1..] {
        let Some(Err(RegionError::EpochNotMatch { regions })) = response else {
            panic!("{response:?}")
        };
        assert_eq!((&regions[0].end_key[..], regions[0].epoch().version), (&b"m"[..], 2));
    }
    assert_eq!(fixture.get("a"), None);
    assert_eq!(
        mark::hits("a command that met another epoch than it was proposed in"),
        1,
        "the others are changes of the region"
    );
}

#[test]
fn split_key_is_truncated_to_user_key() {
    let mut fixture = Fixture::new();
    let boundary = codec::boundary::at(b"k");
    let key = [boundary.as_slice(), &[0xff; 3]].concat().into();
    let entry = fixture.admin(&Admin::Split {
        key,
        new_region: RegionId::new(2),
        new_peers: vec![PeerId::new(21), PeerId::new(22)],
    });
    fixture.apply_one(entry).unwrap();
    let left = state::region_state(&*fixture.kv, REGION).unwrap().unwrap();
    assert_eq!(state::region_of(&left).end_key, boundary);
}

/// Returns the data of a write in version 1 with one change. No leader may encode such a change.
pub(crate) fn write_of(what: u8, key: &[u8], value: Option<&[u8]>) -> Vec<u8> {
    let mut data = vec![0x01, 1, what];
    encode_compact(&mut data, key);
    if let Some(value) = value {
        encode_compact(&mut data, value);
    }
    data
}

#[test]
fn oversized_key_is_rejected_without_panic() {
    let mut fixture = Fixture::new();
    let long = "k".repeat(MAX_KEY_BYTES + 1);
    for data in [write_of(0x00, long.as_bytes(), Some(b"1")), write_of(0x11, long.as_bytes(), None)]
    {
        let entry = fixture.entry(EntryType::EntryNormal, data);
        assert!(matches!(fixture.apply_one(entry), Err(RegionError::Rejected(_))));
    }
    let entry = fixture.write(&[(&"k".repeat(MAX_KEY_BYTES), "1")]);
    assert!(fixture.apply_one(entry).is_ok());
}

/// Returns the responses to entries, and the data afterwards.
fn outcome(entries: &[(EntryType, Vec<u8>)]) -> (Vec<String>, String) {
    let mut fixture = Fixture::new();
    let entries = entries.iter().map(|(kind, data)| fixture.entry(*kind, data.clone())).collect();
    let responses = fixture.apply(entries);
    let shown = responses.iter().map(|response| format!("{response:?}")).collect();
    let mut content = String::new();
    let snapshot = fixture.kv.snapshot().unwrap();
    for cf in Cf::ALL {
        let mut cursor = snapshot.cursor(cf, engine::KeyRange::ALL).unwrap();
        let mut is_valid = cursor.seek_to_first().unwrap();
        while is_valid {
            writeln!(content, "{cf} {:?} {:?}", cursor.key(), cursor.value()).unwrap();
            is_valid = cursor.next().unwrap();
        }
    }
    (shown, content)
}

#[test]
fn fuzzed_entries_apply_deterministically() {
    let mut fixture = Fixture::new();
    let whole = [
        fixture.write(&[("a", "1"), ("b", "2")]),
        fixture.read("a"),
        fixture.admin(&split_at("m")),
        fixture.admin(&Admin::CompactLog { index: 6, term: 6 }),
        fixture.change(ConfChangeType::AddNode, Peer { id: 3, store_id: 3 }),
    ];
    let mut rng = Rng::new(16);
    for _ in 0..cases(500) {
        let mut entries = Vec::new();
        for _ in 0..3 {
            let known = rng.pick(&whole).unwrap();
            let data = if rng.chance(1, 4) {
                (0..rng.below(40)).map(|_| u8::try_from(rng.below(256)).unwrap()).collect()
            } else {
                let mut data = known.data.to_vec();
                corrupt(&mut data, &mut rng);
                data
            };
            entries.push((known.entry_type(), data));
        }
        assert_eq!(outcome(&entries), outcome(&entries), "{entries:?}");
    }
    assert!(mark::hits("an entry that does not parse") > 100);
}
