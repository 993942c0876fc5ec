//! Repairs a store whose kv engine has corrupt files. `docs/operate/corruption.md` explains the design.
//!
//! [`phase`] has the state machine. [`healer`] does the work of its phases while the store serves, and [`startup`] before.

mod confirm;
mod healer;
mod phase;
mod purge_order;
mod snapshot_check;
mod startup;
mod verify;

use std::cell::{OnceCell, RefCell};
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;

use engine::{Damage, Layout};
use parking_lot::Mutex;
use proto::StoreId;
use proto::tinykvext::{ProblemKind, ServerProblem};
use server_common::{About, problem};
use slog::{Logger, warn};

pub(crate) use self::confirm::Confirmation;
pub(crate) use self::healer::Healer;
use self::phase::{Event, Phase};
pub(crate) use self::snapshot_check::SnapshotCheck;
pub(crate) use self::startup::prepare;
pub(crate) use self::verify::Scrubber;
use crate::config::Config;
use crate::error::NodeError;

/// The problems that a repair reports.
pub(crate) const PROBLEMS: [ProblemKind; 2] =
    [ProblemKind::ReplicasDamaged, ProblemKind::RepairBlocked];

fn kv_path(config: &Config) -> PathBuf {
    config.path.join(Layout::Kv.name())
}

/// Why a step of a repair has to wait.
#[derive(Debug, thiserror::Error)]
enum Blocked {
    #[error("no majority of region {0} has verified its data")]
    Unverified(u64),
    #[error("the replicas of region {0} differ, and this store may have the last good one")]
    Differing(u64),
    #[error(
        "region {0} has no other replica, and the MANIFEST lacked the files kv/*.unknown; that is normal if the store \
         was killed or lost power, and you can then delete kv/UNCONFIRMED; otherwise restore a backup"
    )]
    OnlyReplica(u64),
    #[error("region {0} is changing")]
    Changing(u64),
    #[error("store {0} is down")]
    StoreDown(StoreId),
    #[error("the scheduler does not know all regions")]
    UnknownRegions,
    #[error(transparent)]
    Request(#[from] tinykv_client::Error),
}

/// The state of the repair.
pub(crate) struct Repair {
    store: PathBuf,
    phase: Mutex<Phase>,
    /// Why the work of the phase has to wait.
    blocked: Mutex<Option<String>>,
}

impl Repair {
    pub(crate) fn load(config: &Config) -> Arc<Self> {
        let phase = Mutex::new(Phase::load(&config.path));
        Arc::new(Repair { store: config.path.clone(), phase, blocked: Mutex::default() })
    }

    fn phase(&self) -> Phase {
        *self.phase.lock()
    }

    fn advance(&self, event: Event) -> std::io::Result<()> {
        let next = self.phase().next(event);
        next.save(&self.store)?;
        *self.phase.lock() = next;
        self.unblock();
        Ok(())
    }

    /// Returns `None` if the store is not damaged.
    pub(crate) fn problem(&self) -> Option<ServerProblem> {
        if let Some(reason) = &*self.blocked.lock() {
            let text = format!("cannot repair its corrupt files: {reason}");
            return Some(problem(ProblemKind::RepairBlocked, text));
        }
        let text = match self.phase() {
            Phase::Healthy => return None,
            Phase::Leaving | Phase::Forgotten => "cannot use its own records, and replaces itself",
            Phase::Damaged
            | Phase::Removing
            | Phase::Readable
            | Phase::Purging
            | Phase::Postponed => "has corrupt files, and is repairing itself",
        };
        Some(problem(ProblemKind::ReplicasDamaged, text))
    }

    fn block(&self, reason: &dyn std::fmt::Display, log: &Logger) {
        warn!(log, "the repair has to wait"; "reason" => %reason);
        *self.blocked.lock() = Some(reason.to_string());
    }

    fn unblock(&self) {
        *self.blocked.lock() = None;
    }
}

/// Records a corrupt SST or blob file that keeps the kv engine from opening.
pub(crate) fn note_open_error(config: &Config, error: &engine::Error) {
    if let engine::Error::Corrupt { path, .. } = error
        && Damage::is_data_file(path)
        && path.parent().is_some_and(|directory| directory.ends_with(Layout::Kv.name()))
    {
        Damage::of(&kv_path(config)).add(path);
    }
}

/// Decides whether a store that has failed starts again by itself. It does if the repair has a next step, which is
/// when the damage has changed since the start.
pub(crate) struct Restart {
    damage: Damage,
    /// The damage of the raft engine, which has no repair.
    log_damage: Damage,
    /// `None` for a standalone node, and before the engines are opened.
    at_start: OnceCell<BTreeSet<String>>,
    arguments: RefCell<Vec<String>>,
}

impl Restart {
    pub(crate) fn new(config: &Config) -> Self {
        Restart {
            damage: Damage::of(&kv_path(config)),
            log_damage: Damage::of(&config.path.join(Layout::Raft.name())),
            at_start: OnceCell::new(),
            arguments: RefCell::default(),
        }
    }

    /// Makes the next process listen on the ports that the system has chosen for this one.
    pub(crate) fn keep_ports(
        &self,
        config: &Config,
        addr: SocketAddr,
        status_addr: Option<SocketAddr>,
    ) {
        for (name, configured, bound) in
            [("addr", &config.addr, Some(addr)), ("status-addr", &config.status_addr, status_addr)]
        {
            let chosen = bound.filter(|_| configured.ends_with(":0"));
            self.arguments.borrow_mut().extend(chosen.map(|bound| format!("--set={name}={bound}")));
        }
    }

    pub(crate) fn note_start(&self) {
        self.at_start.get_or_init(|| self.damage.entries());
    }

    pub(crate) fn is_due(&self) -> bool {
        self.at_start.get().is_some_and(|entries| *entries != self.damage.entries())
    }

    /// Requests the restart, or returns the error with which the process exits.
    pub(crate) fn after(
        self,
        error: NodeError,
        about: &About,
        log: &Logger,
    ) -> Result<(), NodeError> {
        if self.is_due() {
            warn!(log, "restarting for the repair"; "reason" => %error);
            about.restart.get_or_init(|| self.arguments.into_inner());
            return Ok(());
        }
        Err(error)
    }

    /// Adds how to replace the store to an error that corruption has caused.
    pub(crate) fn with_advice(&self, error: NodeError) -> NodeError {
        let is_corrupt = matches!(&error, NodeError::Engine(error) if error.is_corrupt())
            || matches!(error, NodeError::Regions(raftstore::Error::Corrupt { .. }));
        if is_corrupt || !self.log_damage.is_empty() {
            return NodeError::Unrepairable(error.to_string());
        }
        error
    }
}
