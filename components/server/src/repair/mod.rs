//! The one answer to damage: the store leaves the cluster, and joins it again without data.
//! `docs/operate/corruption.md` explains what an administrator sees.
//!
//! ```text
//!              finds damage              its regions are verified             verified again, and forgotten
//!   healthy ═════════════════► damaged ═══════════════════════════► leaving ────────────────────────────────► empty
//!                                 ▲                                  │   ▲
//!                                 └────── a region needs its vote ───┘   └── an engine does not open
//! ```
//!
//! A double line is a restart. The first one clears the error after which RocksDB rejects all writes, and turns off the
//! compactions that would meet the corrupt file. The second one stops the peers.
//!
//! A failed read counts as damage too, but it may hit all stores at once and then pass, if they share a network disk. So a
//! store that cannot be replaced reads such files again, and restarts as a healthy store if that succeeds.
//!
//! [`serving`] does the work of the first two states, in which the store votes and replicates. [`startup`] does the rest.

mod serving;
mod startup;
mod verify;

use std::collections::BTreeSet;
use std::fs::{DirBuilder, File, TryLockError};
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::sync::{Arc, OnceLock};

use engine::{Damage, Layout};
use parking_lot::Mutex;
use proto::tinykvext::{ProblemKind, ServerProblem};
use server_common::problem;
use slog::{Logger, warn};

pub(crate) use self::serving::{Inspector, Scrubber};
pub(crate) use self::startup::Startup;
use self::verify::Blocked;
use crate::config::Config;
use crate::error::NodeError;

/// The problems that a repair reports.
pub(crate) const PROBLEMS: [ProblemKind; 2] =
    [ProblemKind::ReplicasDamaged, ProblemKind::RepairBlocked];

/// With this flag of the kv engine's [`Damage`], the next start tries to leave before it runs any peer.
const LEAVING: &str = "leaving";

/// The damage of a store.
pub(crate) struct Repair {
    kv: Damage,
    raft: Damage,
    /// The damage with which the peers have started. It is never set on a standalone node.
    at_start: OnceLock<BTreeSet<String>>,
    /// Why the replacement has to wait.
    blocked: Mutex<Option<String>>,
}

impl Repair {
    pub(crate) fn new(config: &Config) -> Arc<Self> {
        let damage = |layout: Layout| Damage::of(&config.path.join(layout.name()));
        Arc::new(Repair {
            kv: damage(Layout::Kv),
            raft: damage(Layout::Raft),
            at_start: OnceLock::new(),
            blocked: Mutex::default(),
        })
    }

    /// Reads what the engines have recorded.
    fn damage(&self) -> BTreeSet<String> {
        let in_kv = self.kv.entries().into_iter().map(|name| format!("kv/{name}"));
        let in_raft = self.raft.entries().into_iter().map(|name| format!("raft/{name}"));
        in_kv.chain(in_raft).collect()
    }

    /// Returns whether the store is leaving, or runs with damage that was known at its start.
    pub(crate) fn is_damaged(&self) -> bool {
        self.at_start.get().is_none_or(|damage| !damage.is_empty())
    }

    /// Returns `None` if the store is not damaged.
    pub(crate) fn problem(&self) -> Option<ServerProblem> {
        self.is_damaged().then(|| match &*self.blocked.lock() {
            Some(reason) => {
                let text = format!("has corrupt files, and cannot replace itself: {reason}");
                problem(ProblemKind::RepairBlocked, text)
            }
            None => problem(ProblemKind::ReplicasDamaged, "has corrupt files, and replaces itself"),
        })
    }

    fn block(&self, reason: &Blocked, log: &Logger) {
        let reason = reason.to_string();
        if self.blocked.lock().replace(reason.clone()).as_ref() != Some(&reason) {
            warn!(log, "the repair has to wait; see docs/operate/corruption.md"; "reason" => reason);
        }
    }

    fn is_blocked(&self) -> bool {
        self.blocked.lock().is_some()
    }

    /// Returns whether all damage has consisted of failed reads, which succeed now.
    fn has_passed(&self) -> bool {
        let forgotten = self.kv.forget_readable().and_then(|()| self.raft.forget_readable());
        forgotten.is_ok() && self.damage().is_empty()
    }

    fn unblock(&self) {
        *self.blocked.lock() = None;
    }

    /// Returns whether the store has found damage, or has decided to leave, since its peers have started.
    pub(crate) fn has_advanced(&self) -> bool {
        self.at_start.get().is_some_and(|damage| *damage != self.damage())
    }

    /// Returns whether a store that has failed starts again by itself, because the repair has a next step.
    pub(crate) fn prepare_restart(&self, error: &NodeError) -> io::Result<bool> {
        if self.has_advanced() {
            return Ok(true);
        }
        // Known corruption has stopped the store again, so it cannot run until its regions are verified.
        let was_damaged = self.at_start.get().is_some_and(|damage| !damage.is_empty());
        // A worker thread reports its failure as text, so only the text tells whether the cause was corruption. Every
        // error that wraps an error of the engine must therefore include the engine's message.
        let cannot_run = was_damaged && error.to_string().contains(engine::CORRUPT);
        if cannot_run {
            self.kv.set_flag(LEAVING)?;
        }
        Ok(cannot_run)
    }
}

/// Keeps a second process out of the data directory until the file is closed. RocksDB's own locks come too late for that:
/// to a second process, the changing files of a running store look corrupt.
pub(crate) fn lock_directory(config: &Config) -> Result<Option<File>, NodeError> {
    let created = DirBuilder::new().recursive(true).mode(0o700).create(&config.path);
    // The engines explain what is wrong with the path.
    let Ok(directory) = created.and_then(|()| File::open(&config.path)) else { return Ok(None) };
    match directory.try_lock() {
        Err(TryLockError::WouldBlock) => {
            Err(engine::Error::Locked { path: config.path.clone() }.into())
        }
        // Some network file systems cannot lock a directory.
        Ok(()) | Err(TryLockError::Error(_)) => Ok(Some(directory)),
    }
}
