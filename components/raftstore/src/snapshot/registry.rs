//! The registry of a store's snapshots: the stage and the users of each. The manager keeps it under a lock, so this
//! file contains no file operations.
//!
//! ```text
//!                 begin_write            complete              begin_read
//!    (nothing) ---------------> Writing ----------> Complete <------------> ... with users
//!        ^                         |                   |        end_read
//!        |         forget          |     begin_remove  |
//!        +---------------------- Removing <------------+  only without users
//! ```
//!
//! - **One owner:** a snapshot that is being written or removed belongs to one guard, and has no users.
//! - **No removal in use:** a snapshot that is in use, or that a leader keeps for followers, is not removed.
//! - **Reserved space:** the store reserves space before it writes, so all snapshots together stay within the limit. Only snapshots
//!   from before the start may exceed it.
//! - **No deadlock on space:** a store always gets space again. Unneeded snapshots are deleted for others. A store builds a snapshot only
//!   while its kept snapshots use less than half of the space; the rest is for incoming ones. Otherwise two stores
//!   that are full of snapshots for each other would wait forever.
//! - **Room on the disk:** the disk may have less free space than the limit. A build begins only if all running builds could still
//!   write a full region, or if the store has no other snapshot of its own, so that regions can always leave a full disk.
//!   No snapshot may take more than half of the free space, because the store stops if its disk fills up.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use util::clock::Instant;

use super::error::{Error, Result};
use super::key::{Side, SnapId};
use super::meta::Manifest;

/// Maximum number of snapshots, whatever their size, because empty ones also need memory and file names.
pub(super) const SNAPSHOTS_MAX: usize = 4096;

/// The limits for all snapshots of a store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Maximum size of all files. Further snapshots must wait.
    pub space_bytes: u64,
    /// Maximum number of snapshots that the store builds at the same time.
    pub builds: u32,
    /// Maximum number of snapshots that the store sends at the same time. A snapshot for two stores counts
    /// twice.
    pub sends: u32,
    /// Maximum number of snapshots that the store receives at the same time.
    pub receives: u32,
    /// Maximum time for which an unused snapshot is kept.
    pub age: Duration,
}

/// The stage of a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    /// The store is writing its data to the files.
    Building,
    /// The snapshot is ready to be sent.
    Built,
    /// The snapshot is being sent.
    Sending,
    /// The files are arriving.
    Receiving,
    /// The snapshot is ready to be installed.
    Received,
    /// The snapshot is being checked or installed.
    Installing,
    /// The files are being deleted.
    Removing,
}

/// The state of one snapshot.
#[derive(Debug)]
struct Entry {
    /// The size of its files, as far as it is known.
    bytes: u64,
    state: State,
}

#[derive(Debug)]
enum State {
    Writing,
    Complete(Complete),
    Removing,
}

#[derive(Debug)]
struct Complete {
    manifest: Arc<Manifest>,
    users: u32,
    /// A leader keeps the snapshot for its followers as long as this reference is valid.
    offer: Weak<()>,
    /// The number of snapshots that were completed earlier.
    number: u64,
    /// The time when the snapshot was first found without users.
    idle_since: Option<Instant>,
    /// The snapshot is corrupt or no longer needed. It gets no new users, and is deleted with its last use.
    is_obsolete: bool,
}

/// All snapshots of a store.
#[derive(Debug)]
pub(super) struct Registry {
    pub(super) limits: Limits,
    entries: BTreeMap<SnapId, Entry>,
    /// The number of snapshots that were completed so far.
    completed: u64,
    /// The store stops, so no snapshot gets more space.
    pub(super) is_closed: bool,
    /// The number of full regions for which the disk has free space.
    disk_room: usize,
    /// The size that a built snapshot may have.
    build_bytes_max: u64,
}

impl Registry {
    pub(super) fn new(limits: Limits) -> Self {
        let entries = BTreeMap::new();
        Registry {
            limits,
            entries,
            completed: 0,
            is_closed: false,
            disk_room: usize::MAX,
            build_bytes_max: u64::MAX,
        }
    }

    /// Records the free space of the disk, and the number of full regions that may be built into it at a time.
    pub(super) fn set_disk_room(&mut self, free: u64, regions: usize) {
        // The built snapshots return their space before long, so they do not make the next one smaller.
        let built = self.entries.iter().filter(|(id, _)| id.side == Side::Built);
        let built_bytes: u64 = built.map(|(_, entry)| entry.bytes).sum();
        self.build_bytes_max = free.saturating_add(built_bytes) / 2;
        self.disk_room = regions;
    }

    /// Returns the size of all snapshots, with the space that is reserved for incoming ones.
    pub(super) fn bytes(&self) -> u64 {
        self.entries.values().map(|entry| entry.bytes).sum()
    }

    pub(super) fn list(&self) -> impl Iterator<Item = (SnapId, Stage)> {
        self.entries.iter().map(|(&id, entry)| (id, stage(id, entry)))
    }

    pub(super) fn stage(&self, id: SnapId) -> Option<Stage> {
        self.entries.get(&id).map(|entry| stage(id, entry))
    }

    /// Returns the files of a complete snapshot, if it may be used.
    pub(super) fn manifest(&self, id: SnapId) -> Option<Arc<Manifest>> {
        match &self.entries.get(&id)?.state {
            State::Complete(complete) if !complete.is_obsolete => {
                Some(Arc::clone(&complete.manifest))
            }
            State::Complete(_) | State::Writing | State::Removing => None,
        }
    }

    /// Adds a snapshot that was found in the directory at startup.
    pub(super) fn found(&mut self, id: SnapId, manifest: Manifest) {
        assert!(!self.entries.contains_key(&id), "the start registers {id} once");
        let entry = self.completed(manifest);
        self.entries.insert(id, entry);
    }

    /// Reserves `bytes` for a new snapshot.
    pub(super) fn begin_write(&mut self, id: SnapId, bytes: u64) -> Result<()> {
        if self.entries.contains_key(&id) {
            return Err(busy("this snapshot is in use"));
        }
        let (stage, limit, reason) = match id.side {
            Side::Built => (Stage::Building, self.limits.builds, "too many are being built"),
            Side::Received => {
                (Stage::Receiving, self.limits.receives, "too many are being received")
            }
        };
        if self.count(stage) >= limit as usize {
            return Err(busy(reason));
        }
        // Builds leave space for incoming snapshots, or two stores could fill up with snapshots for each other.
        let is_over_half = self.offered_bytes() >= self.limits.space_bytes.div_ceil(2);
        if id.side == Side::Built && is_over_half {
            return Err(busy("enough of them wait to be sent"));
        }
        if self.waits_for_disk_space(id) {
            return Err(busy("the disk has no space for another one"));
        }
        if self.entries.len() >= SNAPSHOTS_MAX {
            return Err(busy("there are too many of them"));
        }
        self.check_room(0, bytes)?;
        self.entries.insert(id, Entry { bytes, state: State::Writing });
        Ok(())
    }

    fn count(&self, stage: Stage) -> usize {
        self.list().filter(|&(_, other)| other == stage).count()
    }

    /// Whether `id` is a new build that might fill the disk, together with the store's other snapshots.
    fn waits_for_disk_space(&self, id: SnapId) -> bool {
        let is_new_build = id.side == Side::Built && !self.entries.contains_key(&id);
        let has_others = self.entries.keys().any(|other| other.side == Side::Built);
        is_new_build && has_others && self.count(Stage::Building) >= self.disk_room
    }

    /// Changes the space that is reserved for a snapshot.
    pub(super) fn resize(&mut self, id: SnapId, bytes: u64) -> Result<()> {
        assert!(matches!(self.entry(id).state, State::Writing), "only its writer resizes {id}");
        if id.side == Side::Built && bytes > self.build_bytes_max {
            return Err(Error::TooLarge { room: self.build_bytes_max });
        }
        let before = self.entry(id).bytes;
        self.check_room(before, bytes)?;
        self.entry(id).bytes = bytes;
        Ok(())
    }

    /// Marks a snapshot as complete. Its files are synced and have their names.
    pub(super) fn complete(&mut self, id: SnapId, manifest: Manifest) {
        let completed = self.completed(manifest);
        let entry = self.entry(id);
        assert!(matches!(entry.state, State::Writing), "{id} is completed only by its writer");
        assert!(completed.bytes <= entry.bytes, "{id} is larger than its reserved space");
        *entry = completed;
    }

    fn completed(&mut self, manifest: Manifest) -> Entry {
        self.completed += 1;
        let bytes = manifest.bytes();
        let complete = Complete {
            manifest: Arc::new(manifest),
            users: 0,
            offer: Weak::new(),
            number: self.completed,
            idle_since: None,
            is_obsolete: false,
        };
        Entry { bytes, state: State::Complete(complete) }
    }

    /// Keeps a complete snapshot for followers, as long as the returned reference exists.
    pub(super) fn offer(&mut self, id: SnapId) -> Result<Arc<()>> {
        match self.entries.get_mut(&id).map(|entry| &mut entry.state) {
            Some(State::Complete(complete)) if !complete.is_obsolete => {
                let offer = Arc::new(());
                complete.offer = Arc::downgrade(&offer);
                Ok(offer)
            }
            None | Some(State::Complete(_) | State::Writing | State::Removing) => {
                Err(Error::Missing { id })
            }
        }
    }

    /// Returns the size of the built snapshots that leaders keep.
    fn offered_bytes(&self) -> u64 {
        let built = self.entries.iter().filter(|(id, _)| id.side == Side::Built);
        built.filter(|(_, entry)| !entry.is_idle()).map(|(_, entry)| entry.bytes).sum()
    }

    /// Begins to remove an idle snapshot, as [`Registry::begin_remove`] does, if there is no space for `id`.
    /// Built snapshots go first, because no follower requests them; among them, the oldest.
    pub(super) fn begin_make_room(&mut self, id: SnapId, bytes: u64) -> Option<SnapId> {
        let before = self.entries.get(&id).map(|entry| entry.bytes);
        // A snapshot that only grows has its entry already, so the limit on their number does not concern it.
        let has_entry = before.is_some() || self.entries.len() < SNAPSHOTS_MAX;
        let has_room = has_entry && self.check_room(before.unwrap_or_default(), bytes).is_ok();
        if self.is_closed {
            // The write will be rejected, however much is deleted.
            return None;
        }
        if has_room && !self.waits_for_disk_space(id) {
            return None;
        }
        let idle = self.entries.iter_mut().filter(|(_, entry)| entry.is_idle());
        let (&oldest, entry) = idle.min_by_key(|(id, entry)| (id.side, entry.number()))?;
        if has_room && oldest.side == Side::Received {
            // The build waits only for other built snapshots, and this one is about to be installed.
            return None;
        }
        entry.state = State::Removing;
        Some(oldest)
    }

    /// Adds a use of a complete snapshot.
    pub(super) fn begin_read(&mut self, id: SnapId) -> Result<Arc<Manifest>> {
        match self.entries.get_mut(&id).map(|entry| &mut entry.state) {
            Some(State::Complete(complete)) if !complete.is_obsolete => {
                complete.users += 1;
                complete.idle_since = None;
                Ok(Arc::clone(&complete.manifest))
            }
            None | Some(State::Complete(_) | State::Writing | State::Removing) => {
                Err(Error::Missing { id })
            }
        }
    }

    /// Rejects another send if the limit is reached.
    pub(super) fn check_sends(&self) -> Result<()> {
        let users = |entry: &Entry| match &entry.state {
            State::Complete(complete) => u64::from(complete.users),
            State::Writing | State::Removing => 0,
        };
        let built = self.entries.iter().filter(|(id, _)| id.side == Side::Built);
        let running: u64 = built.map(|(_, entry)| users(entry)).sum();
        if running >= u64::from(self.limits.sends) {
            return Err(busy("too many are being sent"));
        }
        Ok(())
    }

    /// Marks a complete snapshot as obsolete, so that it gets no new users. Returns `false` if there is none.
    pub(super) fn mark_obsolete(&mut self, id: SnapId) -> bool {
        match self.entries.get_mut(&id).map(|entry| &mut entry.state) {
            Some(State::Complete(complete)) => {
                complete.is_obsolete = true;
                true
            }
            None | Some(State::Writing | State::Removing) => false,
        }
    }

    /// Removes a use. Returns whether the caller must delete the files now.
    #[must_use = "the files of an obsolete snapshot are removed by its last user"]
    pub(super) fn end_read(&mut self, id: SnapId) -> bool {
        let entry = self.entry(id);
        let State::Complete(complete) = &mut entry.state else {
            unreachable!("{id} must not be removed while in use")
        };
        assert!(complete.users > 0, "{id} has fewer users than guards");
        complete.users -= 1;
        let remove = complete.is_obsolete && complete.users == 0;
        if remove {
            entry.state = State::Removing;
        }
        remove
    }

    /// Begins to remove a complete snapshot. Returns `false` if there is none.
    pub(super) fn begin_remove(&mut self, id: SnapId) -> Result<bool> {
        let Some(entry) = self.entries.get_mut(&id) else { return Ok(false) };
        match &entry.state {
            State::Complete(complete) if complete.users == 0 => {
                entry.state = State::Removing;
                Ok(true)
            }
            State::Complete(_) | State::Writing | State::Removing => {
                Err(busy("this snapshot is in use"))
            }
        }
    }

    /// Begins to remove all snapshots that were idle for too long, and the built ones that no leader keeps.
    pub(super) fn begin_remove_old(&mut self, now: Instant) -> Vec<SnapId> {
        let mut old = Vec::new();
        for (&id, entry) in &mut self.entries {
            if !entry.is_idle() {
                continue;
            }
            let State::Complete(complete) = &mut entry.state else { continue };
            let age_max = match id.side {
                Side::Built => Duration::ZERO,
                Side::Received => self.limits.age,
            };
            let since = *complete.idle_since.get_or_insert(now);
            if now.since(since) >= age_max {
                entry.state = State::Removing;
                old.push(id);
            }
        }
        old
    }

    /// Forgets a snapshot, after its files are deleted.
    pub(super) fn forget(&mut self, id: SnapId) {
        let entry = self.entries.remove(&id);
        let complete = matches!(entry, Some(Entry { state: State::Complete(_), .. }) | None);
        assert!(!complete, "{id} leaves the registry only through its guard");
    }

    fn entry(&mut self, id: SnapId) -> &mut Entry {
        self.entries.get_mut(&id).expect("a guard keeps its snapshot in the registry")
    }

    fn check_room(&self, before: u64, after: u64) -> Result<()> {
        if self.is_closed {
            return Err(busy("the store stops"));
        }
        let others = self.bytes() - before;
        let fits = others.checked_add(after).is_some_and(|all| all <= self.limits.space_bytes);
        // The snapshots from before the start may exceed the limit, so a request that adds nothing always passes.
        if after > before && !fits {
            return Err(busy("their space is used up"));
        }
        Ok(())
    }
}

impl Entry {
    /// Whether the snapshot is complete, and neither used nor kept.
    fn is_idle(&self) -> bool {
        match &self.state {
            State::Complete(complete) => complete.users == 0 && complete.offer.strong_count() == 0,
            State::Writing | State::Removing => false,
        }
    }

    /// Returns the number by which the age of snapshots is compared.
    fn number(&self) -> u64 {
        match &self.state {
            State::Complete(complete) => complete.number,
            State::Writing | State::Removing => u64::MAX,
        }
    }
}

fn stage(id: SnapId, entry: &Entry) -> Stage {
    match (&entry.state, id.side) {
        (State::Writing, Side::Built) => Stage::Building,
        (State::Writing, Side::Received) => Stage::Receiving,
        (State::Complete(complete), Side::Built) if complete.users == 0 => Stage::Built,
        (State::Complete(complete), Side::Received) if complete.users == 0 => Stage::Received,
        (State::Complete(_), Side::Built) => Stage::Sending,
        (State::Complete(_), Side::Received) => Stage::Installing,
        (State::Removing, Side::Built | Side::Received) => Stage::Removing,
    }
}

fn busy(limit: &'static str) -> Error {
    Error::Busy { limit }
}
