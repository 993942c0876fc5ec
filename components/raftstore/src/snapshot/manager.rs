//! [`SnapManager`]: the snapshots of a store, and the guards that protect them while they are written or
//! used.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use engine::Cf;
use parking_lot::{Mutex, MutexGuard};
use proto::raft_serverpb::RaftSnapshotData;
use slog::{Logger, warn};
use util::clock::Instant;

use super::directory::Directory;
use super::error::{Error, Result};
use super::key::{FileName, FileState, Part, Side, SnapId, SnapKey};
use super::meta::{FileMeta, Manifest};
use super::registry::{Limits, Registry, Stage};

/// The snapshots of a store. All clones share them.
///
/// The lock protects only the registry. No file operation happens under the lock.
#[derive(Clone, Debug)]
pub struct SnapManager {
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    directory: Directory,
    registry: Mutex<Registry>,
    log: Logger,
}

impl SnapManager {
    /// Opens the directory `dir`, and deletes incomplete snapshots that a crash has left. Other files remain.
    pub fn open(dir: impl Into<PathBuf>, limits: Limits, log: Logger) -> Result<Self> {
        let directory = Directory::open(dir.into())?;
        let listing = directory.list()?;
        if let Some(first) = listing.others.first() {
            let path = directory.root().join(first).display().to_string();
            let count = listing.others.len();
            warn!(log, "unknown files among snapshots ignored"; "count" => count, "path" => path);
        }
        let mut registry = Registry::new(limits);
        // The listing is sorted, so the files of a snapshot are adjacent.
        for of_one in listing.ours.chunk_by(|left, right| left.id == right.id) {
            let id = of_one[0].id;
            let (complete, others): (Vec<_>, Vec<_>) =
                of_one.iter().partition(|name| name.phase == FileState::Final);
            // These are the temporary files of an interrupted write, and the links of an interrupted install.
            for name in others {
                directory.remove(name)?;
            }
            match load_manifest(&directory, id, &complete) {
                Ok(Some(manifest)) => registry.found(id, manifest),
                Ok(None) => remove_files(&directory, id)?,
                Err(error) if error.spoils(id.side) => {
                    warn!(log, "corrupt snapshot discarded"; "error" => error.to_string());
                    remove_files(&directory, id)?;
                }
                Err(error) => return Err(error),
            }
        }
        let registry = Mutex::new(registry);
        Ok(SnapManager { shared: Arc::new(Shared { directory, registry, log }) })
    }

    /// Returns the stage of a snapshot, or `None` if it does not exist.
    pub fn stage(&self, key: SnapKey, side: Side) -> Option<Stage> {
        self.registry().stage(SnapId { key, side })
    }

    /// Whether a snapshot is complete and intact.
    pub fn exists(&self, key: SnapKey, side: Side) -> bool {
        self.registry().manifest(SnapId { key, side }).is_some()
    }

    /// Returns all snapshots, in order.
    pub fn list(&self) -> Vec<(SnapId, Stage)> {
        self.registry().list().collect()
    }

    /// Returns the size of all files, and of the space that is reserved for incoming snapshots.
    pub fn bytes(&self) -> u64 {
        self.registry().bytes()
    }

    /// Makes the builds fail that are running or waiting, because the stop of a store would have to wait for them.
    pub(crate) fn close(&self) {
        self.registry().is_closed = true;
    }

    /// Sets the free space of the disk, and the number of full regions that may be built into it at a time.
    pub fn set_disk_room(&self, free: u64, regions: usize) {
        self.registry().set_disk_room(free, regions);
    }

    /// Returns the directory.
    pub fn dir(&self) -> &Path {
        self.shared.directory.root()
    }

    /// Protects a received snapshot, which `data` announces, until it is installed. The store calls this
    /// before it accepts the snapshot, and again after a restart that continues the install. The function
    /// touches no file, so the raft thread may call it.
    pub fn accept(&self, key: SnapKey, data: &RaftSnapshotData) -> Result<SnapGuard> {
        let announced = Manifest::announced(key, data)?;
        self.guard_exactly(SnapId { key, side: Side::Received }, &announced)
    }

    /// Keeps a built snapshot for followers that may request it.
    pub fn offer(&self, key: SnapKey) -> Result<Offer> {
        self.registry().offer(SnapId { key, side: Side::Built }).map(Offer)
    }

    /// Deletes a snapshot. Rejects a snapshot in use as busy. A missing snapshot is no error, so that the
    /// call can be repeated after a crash.
    pub fn delete(&self, key: SnapKey, side: Side) -> Result<()> {
        let id = SnapId { key, side };
        if self.registry().begin_remove(id)? { self.remove(id) } else { Ok(()) }
    }

    /// Marks a snapshot as no longer needed. It gets no new users, and is deleted now or with its last use.
    pub fn retire(&self, key: SnapKey, side: Side) -> Result<()> {
        let id = SnapId { key, side };
        let mut registry = self.registry();
        match registry.begin_remove(id) {
            Ok(true) => {
                // No file operation happens under the lock.
                drop(registry);
                self.remove(id)
            }
            Ok(false) => Ok(()),
            Err(busy) => {
                // The last user of a complete snapshot will delete it. A snapshot that is being written or removed
                // cannot be marked.
                let is_marked = registry.mark_obsolete(id);
                if is_marked { Ok(()) } else { Err(busy) }
            }
        }
    }

    /// Deletes received snapshots that were idle for longer than [`Limits::age`], and built snapshots that no
    /// leader keeps. Returns the number of deleted snapshots. The age counts from the first call that finds a
    /// snapshot idle. After a restart it starts again, because the clocks of two runs cannot be compared.
    pub fn gc(&self, now: Instant) -> Result<usize> {
        let old = self.registry().begin_remove_old(now);
        // All snapshots are deleted before an error is returned, so that none remains in part.
        let outcomes: Vec<_> = old.iter().map(|&id| self.remove(id)).collect();
        for outcome in outcomes {
            outcome?;
        }
        Ok(old.len())
    }

    /// Returns a guard for a complete snapshot.
    pub(super) fn guard(&self, id: SnapId) -> Result<SnapGuard> {
        let manifest = self.registry().begin_read(id)?;
        Ok(SnapGuard { manager: self.clone(), id, manifest })
    }

    /// Like `guard`, if the snapshot has exactly the announced files.
    pub(super) fn guard_exactly(&self, id: SnapId, announced: &Manifest) -> Result<SnapGuard> {
        self.guard(id)?.exactly(announced)
    }

    /// Like `guard_exactly`, for sending. The number of concurrent sends is limited.
    pub(super) fn guard_to_send(&self, key: SnapKey, announced: &Manifest) -> Result<SnapGuard> {
        let id = SnapId { key, side: Side::Built };
        let mut registry = self.registry();
        registry.check_sends()?;
        let manifest = registry.begin_read(id)?;
        // The guard takes the lock itself when it is dropped.
        drop(registry);
        SnapGuard { manager: self.clone(), id, manifest }.exactly(announced)
    }

    /// Begins to write a snapshot of about `bytes` bytes.
    pub(super) fn write(&self, id: SnapId, bytes: u64) -> Result<Writing> {
        self.make_room(id, bytes);
        self.registry().begin_write(id, bytes)?;
        let writing = Writing { manager: self.clone(), id, complete: false };
        // An earlier removal may have failed.
        remove_files(&self.shared.directory, id)?;
        Ok(writing)
    }

    /// Deletes snapshots that are not needed, until there is space for `id`, or no more can be deleted.
    fn make_room(&self, id: SnapId, bytes: u64) {
        loop {
            let idle = self.registry().begin_make_room(id, bytes);
            let Some(idle) = idle else { return };
            self.discard(idle);
        }
    }

    /// Rejects a snapshot that would not fit into an empty directory, because it would wait forever.
    pub(super) fn check_fits(&self, manifest: &Manifest) -> Result<()> {
        let limit = self.registry().limits.space_bytes;
        if manifest.bytes() > limit {
            let bytes = manifest.bytes();
            let why = format!("{bytes} bytes where all snapshots together may have {limit}");
            return Err(Error::Invalid(why));
        }
        Ok(())
    }

    pub(super) fn directory(&self) -> &Directory {
        &self.shared.directory
    }

    /// Deletes the files after [`Registry::begin_remove`].
    pub(super) fn remove(&self, id: SnapId) -> Result<()> {
        let stage = self.stage(id.key, id.side);
        let is_unused = matches!(stage, Some(Stage::Building | Stage::Receiving | Stage::Removing));
        assert!(is_unused, "{id} is not removed in the stage {stage:?}");
        let removed = remove_files(&self.shared.directory, id);
        self.registry().forget(id);
        removed
    }

    /// Like `remove`, for callers that cannot handle an error. The next start deletes leftover files.
    fn discard(&self, id: SnapId) {
        if let Err(error) = self.remove(id) {
            warn!(self.shared.log, "snapshot not removed"; "error" => error.to_string());
        }
    }

    fn registry(&self) -> MutexGuard<'_, Registry> {
        self.shared.registry.lock()
    }
}

/// Keeps a built snapshot for followers. After it is dropped, another thread deletes the files.
#[derive(Debug)]
#[cfg_attr(test, derive(Default))]
#[expect(dead_code, reason = "only the reference count is used")]
pub struct Offer(Arc<()>);

/// A guard that protects a complete snapshot from deletion.
#[derive(Debug)]
pub struct SnapGuard {
    manager: SnapManager,
    id: SnapId,
    manifest: Arc<Manifest>,
}

impl SnapGuard {
    /// Returns the list of files.
    pub fn manifest(&self) -> &Manifest {
        &self.manifest
    }

    /// Returns this guard, if the snapshot has exactly the announced files.
    fn exactly(self, announced: &Manifest) -> Result<Self> {
        if *self.manifest == *announced { Ok(self) } else { Err(Error::Missing { id: self.id }) }
    }

    /// Compares every file with the list. A corrupt snapshot gets no new users, and is deleted with its last
    /// use.
    pub(super) fn check(&self) -> Result<()> {
        let outcome = self.manifest.files().iter().try_for_each(|file| self.check_file(file));
        if outcome.as_ref().is_err_and(|error| error.spoils(self.id.side)) {
            self.mark_obsolete();
        }
        outcome
    }

    /// Marks the snapshot as obsolete.
    pub(super) fn mark_obsolete(&self) {
        let complete = self.manager.registry().mark_obsolete(self.id);
        assert!(complete, "{} has a user, so it is complete", self.id);
    }

    /// Returns the name of a column family's file.
    pub(super) fn name(&self, cf: Cf) -> FileName {
        FileName::new(self.id, Part::Data(cf))
    }

    pub(super) fn directory(&self) -> &Directory {
        self.manager.directory()
    }

    fn check_file(&self, file: &FileMeta) -> Result<()> {
        if file.size == 0 {
            return Ok(());
        }
        let name = self.name(file.cf);
        let (size, checksum) = self.directory().measure(name)?;
        file.check(&self.directory().path(name), size, checksum)
    }
}

impl Drop for SnapGuard {
    fn drop(&mut self) {
        let remove = self.manager.registry().end_read(self.id);
        if remove {
            self.manager.discard(self.id);
        }
    }
}

/// A snapshot that is being written. If it is dropped before it is complete, its files are deleted.
#[derive(Debug)]
pub(super) struct Writing {
    manager: SnapManager,
    id: SnapId,
    complete: bool,
}

impl Writing {
    /// Returns the name of a column family's file until the snapshot is complete.
    pub(super) fn name(&self, cf: Cf) -> FileName {
        FileName::new(self.id, Part::Data(cf)).in_phase(FileState::Temporary)
    }

    pub(super) fn directory(&self) -> &Directory {
        self.manager.directory()
    }

    /// Sets the space that the snapshot needs at least.
    pub(super) fn resize(&self, bytes: u64) -> Result<()> {
        self.manager.make_room(self.id, bytes);
        self.manager.registry().resize(self.id, bytes)
    }

    /// Gives the files their final names. They are synced already. The list of files gets its name last; from
    /// then on, the snapshot also survives a crash.
    pub(super) fn complete(mut self, manifest: Manifest) -> Result<()> {
        let directory = self.manager.directory();
        let meta = FileName::new(self.id, Part::Meta);
        directory.write(meta.in_phase(FileState::Temporary), &manifest.encode())?;
        for file in manifest.files().iter().filter(|file| file.size > 0) {
            directory.rename(self.name(file.cf), self.name(file.cf).in_phase(FileState::Final))?;
        }
        directory.rename(meta.in_phase(FileState::Temporary), meta)?;
        directory.sync()?;
        self.manager.registry().complete(self.id, manifest);
        self.complete = true;
        Ok(())
    }
}

impl Drop for Writing {
    fn drop(&mut self) {
        if !self.complete {
            self.manager.discard(self.id);
        }
    }
}

/// Returns the list of a snapshot in the directory, if the snapshot is complete. It is not if the list is
/// missing. If the list exists but another file does not match it, the snapshot is corrupt.
fn load_manifest(
    directory: &Directory,
    id: SnapId,
    files: &[FileName],
) -> Result<Option<Manifest>> {
    let meta = FileName::new(id, Part::Meta);
    if !files.contains(&meta) {
        return Ok(None);
    }
    let manifest = Manifest::decode(&directory.path(meta), &directory.read_meta(meta)?)?;
    for cf in Cf::DATA {
        let name = FileName::new(id, Part::Data(cf));
        // Only the sizes are compared, so that a start does not read all files. The checksums are verified when the
        // snapshot is sent or installed.
        let found = if files.contains(&name) { directory.open_file(name)?.1 } else { 0 };
        let listed = manifest.files().iter().find(|file| file.cf == cf).map_or(0, |file| file.size);
        if found != listed {
            let why = format!("it has {found} bytes instead of {listed}");
            return Err(Error::corrupt(&directory.path(name), why));
        }
    }
    Ok(Some(manifest))
}

/// Deletes all files of a snapshot, and returns the first error. The list is deleted first, so that a crash
/// leaves an incomplete snapshot, which the next start deletes.
fn remove_files(directory: &Directory, id: SnapId) -> Result<()> {
    let outcomes: Vec<_> = FileName::all_of(id).map(|name| directory.remove(name)).collect();
    outcomes.into_iter().collect()
}
