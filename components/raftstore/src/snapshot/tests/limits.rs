//! The limits on number, size and age of snapshots. Snapshots in use stay.

use std::os::unix::fs::PermissionsExt;
use std::sync::Arc;
use std::time::Duration;

use engine::{Cf, Cursor, Engine, KeyRange, Layout, MemoryEngine, Snapshot};
use util::clock::{Clock, ManualClock};
use util::log::{Capture, Level};

use super::{KEY, Pair, Pairs, ROOMY, build_all, engine_with, log, manager, names, region};
use crate::snapshot::registry::{Registry, SNAPSHOTS_MAX};
use crate::snapshot::{
    Error, Incoming, Limits, Outgoing, Side, SnapId, SnapKey, SnapManager, Stage, build, ingest,
    transfer,
};

fn limited(pair: &Pair, limits: Limits) -> SnapManager {
    SnapManager::open(pair.receiver.dir(), limits, log()).unwrap()
}

/// Returns the key of the same snapshot at another index.
fn at(index: u64) -> SnapKey {
    SnapKey { index, ..KEY }
}

#[test]
fn a_snapshot_is_received_once_at_a_time() {
    let pair = Pair::new();
    let first = Incoming::open(&pair.receiver, KEY, &pair.data).unwrap();
    let second = Incoming::open(&pair.receiver, KEY, &pair.data).unwrap_err();
    assert_eq!(second.to_string(), "snapshot manager is busy: this snapshot is in use");
    assert!(second.is_busy() && !second.is_unusable());
    assert!(pair.receiver.delete(KEY, Side::Received).unwrap_err().is_busy());
    assert!(matches!(pair.receiver.accept(KEY, &pair.data), Err(Error::Missing { .. })));
    drop(first);
    transfer(&pair.sender, &pair.receiver, KEY, &pair.data).unwrap();
}

#[test]
fn concurrent_sends_receives_and_builds_are_limited() {
    let pair = Pair::new();
    let manager = limited(&pair, Limits { sends: 2, receives: 2, builds: 1, ..ROOMY });
    let incoming: Vec<_> =
        (0..2).map(|n| Incoming::open(&manager, at(n), &pair.data).unwrap().unwrap()).collect();
    let rejected = Incoming::open(&manager, at(2), &pair.data).unwrap_err();
    assert!(rejected.to_string().contains("too many are being received"), "{rejected}");

    build_all(&pair.engine, &manager);
    let outgoing: Vec<_> =
        (0..2).map(|_| Outgoing::open(&manager, KEY, &pair.data, 16).unwrap()).collect();
    let rejected = Outgoing::open(&manager, KEY, &pair.data, 16).unwrap_err();
    assert!(rejected.to_string().contains("too many are being sent"), "{rejected}");

    let building = manager.write(SnapId { key: at(5), side: Side::Built }, 0).unwrap();
    let snapshot = pair.engine.snapshot().unwrap();
    let again = || build(&*snapshot, &pair.engine, &region(b"", b""), at(6), &manager);
    let rejected = again().unwrap_err();
    assert!(rejected.to_string().contains("too many are being built"), "{rejected}");

    drop((incoming, outgoing, building));
    assert_eq!(manager.list(), [(SnapId { key: KEY, side: Side::Built }, Stage::Built)]);
    again().unwrap();
    assert!(Incoming::open(&manager, at(2), &pair.data).unwrap().is_some());
    assert!(Outgoing::open(&manager, KEY, &pair.data, 16).is_ok());
}

#[test]
fn builds_wait_for_disk_space_but_one_always_runs() {
    let pair = Pair::new();
    let manager = limited(&pair, Limits { builds: 4, ..ROOMY });
    let begin = |index| manager.write(SnapId { key: at(index), side: Side::Built }, 0);
    manager.set_disk_room(u64::MAX, 2);
    let running = [begin(1).unwrap(), begin(2).unwrap()];
    let rejected = begin(3).unwrap_err();
    assert!(rejected.to_string().contains("the disk has no space"), "{rejected}");
    drop(running);

    manager.set_disk_room(u64::MAX, 0);
    transfer(&pair.sender, &manager, KEY, &pair.data).unwrap();
    build_all(&pair.engine, &manager);
    let offer = manager.offer(KEY).unwrap();
    assert!(begin(1).unwrap_err().is_busy(), "the first snapshot is not sent yet");
    drop(offer);
    begin(1).unwrap();
    assert_eq!(manager.list(), [(SnapId { key: KEY, side: Side::Received }, Stage::Received)]);
}

#[test]
fn a_build_takes_at_most_half_of_the_free_space() {
    let pair = Pair::new();
    let manager = limited(&pair, ROOMY);
    let writing = manager.write(SnapId { key: KEY, side: Side::Built }, 0).unwrap();
    manager.set_disk_room(1000, 0);
    writing.resize(400).unwrap();
    // The disk has less space now, but only because of this snapshot.
    manager.set_disk_room(600, 0);
    writing.resize(500).unwrap();
    assert!(matches!(writing.resize(501), Err(Error::TooLarge { room: 500 })));
}

#[test]
fn receive_without_space_is_busy_or_rejected() {
    let pair = Pair::new();
    let size = pair.data.file_size;
    let manager = limited(&pair, Limits { space_bytes: 2 * size - 1, ..ROOMY });
    let first = Incoming::open(&manager, at(1), &pair.data).unwrap();
    let rejected = Incoming::open(&manager, at(2), &pair.data).unwrap_err();
    assert!(rejected.is_busy() && rejected.to_string().contains("space is used up"), "{rejected}");
    drop(first);
    assert!(Incoming::open(&manager, at(2), &pair.data).unwrap().is_some());

    let small = limited(&pair, Limits { space_bytes: size - 1, ..ROOMY });
    let rejected = Incoming::open(&small, KEY, &pair.data).unwrap_err();
    assert!(matches!(rejected, Error::Invalid(_)), "{rejected}");
    assert_eq!(small.bytes(), 0);
}

/// A snapshot of the engine that returns the first column family, and fails for the others.
struct FirstCf(Arc<dyn Snapshot>);

impl Snapshot for FirstCf {
    fn get(&self, cf: Cf, key: &[u8]) -> engine::Result<Option<bytes::Bytes>> {
        self.0.get(cf, key)
    }

    fn cursor<'a>(&'a self, cf: Cf, range: KeyRange<'_>) -> engine::Result<Box<dyn Cursor + 'a>> {
        match cf {
            Cf::Default => self.0.cursor(cf, range),
            Cf::Lock | Cf::Write | Cf::Raw | Cf::Expiry | Cf::Local => {
                Err(engine::Error::Invalid { reason: "not in this test".to_owned() })
            }
        }
    }
}

#[test]
fn a_build_stops_as_soon_as_its_space_is_used_up() {
    let mut pairs = Pairs::new();
    for n in 0..64_u8 {
        pairs.insert((Cf::Default, vec![n]), vec![n; 64 << 10]);
    }
    let pair = Pair::new();
    let manager = limited(&pair, Limits { space_bytes: 2 << 20, ..ROOMY });
    let engine = engine_with(&pairs);
    let first = FirstCf(engine.snapshot().unwrap());
    let rejected = build(&first, &engine, &region(b"", b""), KEY, &manager).unwrap_err();
    assert!(rejected.is_busy(), "the build must stop before the second column family: {rejected}");
    assert_eq!((manager.bytes(), names(manager.dir())), (0, vec![]));

    let third = region(b"", &[20]);
    build(&*engine.snapshot().unwrap(), &engine, &third, KEY, &manager).unwrap();
    assert!(manager.bytes() > 20 * (64 << 10));
}

#[test]
fn oldest_unused_snapshot_is_evicted_first() {
    let pair = Pair::new();
    let size = pair.data.file_size;
    let manager = limited(&pair, Limits { space_bytes: 3 * size, ..ROOMY });
    for index in [3, 1, 2] {
        let incoming = Incoming::open(&manager, at(index), &pair.data).unwrap();
        let mut incoming = incoming.unwrap();
        incoming.push(&pair.stream()).unwrap();
        incoming.finish().unwrap();
    }
    let is_here = |index| manager.exists(at(index), Side::Received);
    assert!([1, 2, 3].into_iter().all(is_here));
    let used = manager.accept(at(3), &pair.data).unwrap();
    let next = Incoming::open(&manager, at(4), &pair.data).unwrap();
    assert_eq!([1, 2, 3].map(is_here), [false, true, true], "the oldest is in use");
    let other = Incoming::open(&manager, at(5), &pair.data).unwrap();
    assert_eq!([1, 2, 3].map(is_here), [false, false, true]);
    assert!(Incoming::open(&manager, at(6), &pair.data).unwrap_err().is_busy());
    drop((used, next, other));
}

#[test]
fn half_of_the_space_is_reserved_for_receiving() {
    let pair = Pair::new();
    let size = pair.data.file_size;
    let manager = limited(&pair, Limits { space_bytes: 4 * size, ..ROOMY });
    let snapshot = pair.engine.snapshot().unwrap();
    let range = region(b"", b"");
    let offer = |index| {
        build(&*snapshot, &pair.engine, &range, at(index), &manager)?;
        manager.offer(at(index))
    };
    let first = offer(1).unwrap();
    let second = offer(2).unwrap();
    let rejected = offer(3).unwrap_err();
    assert!(rejected.is_busy() && rejected.to_string().contains("wait to be sent"), "{rejected}");
    let arriving =
        [1, 2].map(|index| Incoming::open(&manager, at(index), &pair.data).unwrap().unwrap());
    drop(first);
    let third = offer(3).unwrap();
    assert!(!manager.exists(at(1), Side::Built), "the snapshot must be evicted");
    assert!(offer(4).unwrap_err().is_busy());
    drop((arriving, second, third));
}

#[test]
fn small_snapshots_are_counted_too() {
    let mut registry = Registry::new(Limits { builds: u32::MAX, ..ROOMY });
    let id = |index: usize| SnapId { key: at(index as u64), side: Side::Built };
    for index in 0..SNAPSHOTS_MAX {
        registry.begin_write(id(index), 0).unwrap();
    }
    let rejected = registry.begin_write(id(SNAPSHOTS_MAX), 0).unwrap_err();
    assert!(rejected.to_string().contains("too many of them"), "{rejected}");
    registry.forget(id(0));
    registry.begin_write(id(SNAPSHOTS_MAX), 0).unwrap();
}

#[test]
fn gc_deletes_old_unused_snapshots() {
    let pair = Pair::new();
    transfer(&pair.sender, &pair.receiver, KEY, &pair.data).unwrap();
    let clock = ManualClock::new();
    let manager = &pair.receiver;
    assert_eq!(manager.gc(clock.now()).unwrap(), 0, "the age counts from here");
    clock.advance(ROOMY.age / 2);
    let guard = manager.accept(KEY, &pair.data).unwrap();
    for _ in 0..3 {
        clock.advance(ROOMY.age * 2);
        assert_eq!(manager.gc(clock.now()).unwrap(), 0, "a snapshot in use must stay");
    }
    assert!(manager.delete(KEY, Side::Received).unwrap_err().is_busy());
    drop(guard);
    assert_eq!(manager.gc(clock.now()).unwrap(), 0, "the age must restart after a use");
    clock.advance(ROOMY.age.saturating_sub(Duration::from_nanos(1)));
    assert_eq!(manager.gc(clock.now()).unwrap(), 0);
    assert!(manager.exists(KEY, Side::Received));
    clock.advance(Duration::from_nanos(1));
    assert_eq!(manager.gc(clock.now()).unwrap(), 1);
    assert_eq!((manager.list(), manager.bytes(), names(manager.dir())), (vec![], 0, vec![]));
    assert!(pair.sender.exists(KEY, Side::Built), "other directories are not affected");
}

#[test]
fn retired_snapshot_is_deleted_with_its_last_guard() {
    let pair = Pair::new();
    let receiver = &pair.receiver;
    let side = Side::Received;
    receiver.retire(KEY, side).unwrap();
    let incoming = Incoming::open(receiver, KEY, &pair.data).unwrap();
    assert!(
        receiver.retire(KEY, side).unwrap_err().is_busy(),
        "an incomplete snapshot must not be retired"
    );
    drop(incoming);
    transfer(&pair.sender, receiver, KEY, &pair.data).unwrap();
    let users = [(); 2].map(|()| receiver.accept(KEY, &pair.data).unwrap());
    receiver.retire(KEY, side).unwrap();
    assert!(receiver.accept(KEY, &pair.data).is_err() && !receiver.exists(KEY, side));
    let [first, last] = users;
    drop(first);
    assert_eq!(names(receiver.dir()).len(), 3);
    drop(last);
    assert_eq!((receiver.list(), names(receiver.dir())), (vec![], vec![]));

    transfer(&pair.sender, receiver, KEY, &pair.data).unwrap();
    receiver.retire(KEY, side).unwrap();
    assert_eq!((receiver.list(), names(receiver.dir())), (vec![], vec![]));
}

#[test]
fn unknown_files_are_kept_and_logged_once() {
    let pair = Pair::new();
    let dir = pair.sender.dir();
    std::fs::write(dir.join("notes.txt"), b"mine").unwrap();
    std::fs::write(dir.join("gen_07_6_120.meta"), b"mine").unwrap();
    std::fs::create_dir(dir.join("rev_1_1_1.meta")).unwrap();
    std::fs::write(dir.join("rev_9_9_9_lock.sst.tmp"), b"ours").unwrap();
    let (log, capture) = Capture::open(Level::Info, 16, Arc::new(ManualClock::new()));
    let manager = SnapManager::open(dir, ROOMY, log).unwrap();
    assert_eq!(manager.list().len(), 1);
    manager.gc(ManualClock::new().now()).unwrap();
    let lines = capture.take();
    assert_eq!(lines.len(), 1, "{lines:?}");
    assert_eq!(lines[0].message, "unknown files among snapshots ignored");
    assert_eq!(lines[0].values["count"], "3");
    assert!(dir.join("notes.txt").exists() && dir.join("gen_07_6_120.meta").exists());
    assert!(dir.join("rev_1_1_1.meta").exists() && !dir.join("rev_9_9_9_lock.sst.tmp").exists());
}

#[test]
fn directory_must_be_private() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("new/snap");
    manager(&path);
    let mode = |path| std::fs::metadata(path).unwrap().permissions().mode() & 0o777;
    assert_eq!(mode(&path), 0o700);
    std::fs::set_permissions(&path, PermissionsExt::from_mode(0o777)).unwrap();
    let open = SnapManager::open(&path, ROOMY, log()).unwrap_err();
    assert!(open.to_string().contains("chmod o-w"), "{open}");
    let file = dir.path().join("file");
    std::fs::write(&file, b"").unwrap();
    assert!(matches!(SnapManager::open(&file, ROOMY, log()), Err(Error::Io { .. })));
}

/// Several threads use the same snapshots. Each call returns a complete snapshot, or is rejected.
#[test]
fn concurrent_users_get_complete_snapshots_or_errors() {
    let pair = Pair::new();
    let tolerated = |outcome: Result<(), Error>| match outcome {
        Ok(()) | Err(Error::Busy { .. } | Error::Missing { .. }) => outcome.is_ok(),
        Err(error) => panic!("{error}"),
    };
    let installed = std::sync::atomic::AtomicUsize::new(0);
    std::thread::scope(|threads| {
        for worker in 0..4 {
            let pair = &pair;
            let installed = &installed;
            threads.spawn(move || {
                for round in 0..100 {
                    let done = match (worker + round) % 4 {
                        0 => transfer(&pair.sender, &pair.receiver, KEY, &pair.data),
                        1 => pair.receiver.delete(KEY, Side::Received),
                        2 => {
                            ingest(&MemoryEngine::new(Layout::Kv), &pair.receiver, KEY, &pair.data)
                        }
                        _ => transfer(&pair.sender, &pair.receiver, at(round), &pair.data),
                    };
                    if tolerated(done) && (worker + round) % 4 == 2 {
                        installed.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
                    }
                }
            });
        }
    });
    transfer(&pair.sender, &pair.receiver, KEY, &pair.data).unwrap();
    ingest(&MemoryEngine::new(Layout::Kv), &pair.receiver, KEY, &pair.data).unwrap();
    let kept = pair.receiver.list();
    assert!(kept.iter().all(|&(_, stage)| stage == Stage::Received), "{kept:?}");
    assert_eq!(pair.receiver.bytes(), kept.len() as u64 * pair.data.file_size);
}
