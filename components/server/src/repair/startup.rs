//! The part of a repair that runs before the peers start: the store leaves the cluster, and deletes its data.
//!
//! The process may be killed between any two of these steps:
//!
//! | after this step | the next start |
//! |---|---|
//! | The regions are verified, and the flag `verified` is set. | finds that the store is still a member, and verifies again |
//! | The scheduler forgets the store. | finds a tombstone, and knows from the flag that it may go on |
//! | The file `forgotten` is created, and then the data is deleted. | deletes the rest, without opening an engine |
//! | The file `forgotten` is deleted. | is that of a new store |

use std::fs::{self, File};
use std::io;
use std::time::Duration;

use engine::{Cf, Damage, Engine, Engines, KeyRange, Layout, OpenMode, Recovery, Rocks};
use proto::StoreId;
use proto::metapb::{Store, StoreEpoch, StoreState};
use proto::raft_serverpb::StoreIdent;
use proto::tinykvext::StoreChange;
use raftstore::state;
use slog::{Logger, info, warn};
use tokio::time::sleep;
use util::clock::{Clock as _, SystemClock};

use super::verify::{Blocked, RETRY_PAUSE, Verifier};
use super::{LEAVING, Repair};
use crate::cluster::ClusterClient;
use crate::config::Config;
use crate::error::NodeError;

/// A flag of the kv engine's [`Damage`]. Without it, a tombstone is the work of an administrator, and the data stays.
const VERIFIED: &str = "verified";

/// A file in the directory of the store.
const FORGOTTEN: &str = "forgotten";

/// How long the scheduler may decline to forget a store that is down. It waits for a heartbeat of each region.
const FORGET_TIMEOUT: Duration = Duration::from_mins(2);

/// Opens the engines of a store.
pub(crate) struct Startup<'a> {
    pub(crate) config: &'a Config,
    /// The address under which the store registers.
    pub(crate) address: &'a str,
    pub(crate) client: &'a ClusterClient,
    pub(crate) repair: &'a Repair,
    pub(crate) log: &'a Logger,
}

/// Why a store tries to leave before it runs its peers.
pub(crate) enum Departure {
    /// The last process has asked for it. The store can run if the cluster needs it after all.
    Requested,
    /// An engine is too corrupt to be used.
    Forced(engine::Error),
}

impl Departure {
    /// Returns whether the engines may open if the store tries again. A failed read can pass, but corruption stays.
    fn is_reversible(&self) -> bool {
        match self {
            Departure::Requested => true,
            Departure::Forced(error) => error.is_unreadable(),
        }
    }
}

/// What a damaged directory still tells about its store.
enum Identity {
    /// The raft engine has the epoch, which also shows whether the directory is an outdated copy.
    Epoch(StoreEpoch),
    /// The kv engine has the ids.
    Ids(StoreIdent),
    Unknown,
}

impl Startup<'_> {
    /// Returns the engines, unless the store has to [`leave`](Self::leave) first.
    pub(crate) fn open(&self) -> Result<Result<Engines, Departure>, NodeError> {
        if self.config.path.join(FORGOTTEN).exists() {
            delete_data(self.config)?;
            info!(self.log, "the repair is complete; the store joins under a new id");
        }
        let damage = self.repair.damage();
        match self.open_engines() {
            Ok(_) if self.repair.kv.has_flag(LEAVING) => Ok(Err(Departure::Requested)),
            Ok(engines) => {
                self.repair.at_start.get_or_init(|| damage);
                Ok(Ok(engines))
            }
            // An engine can do without a file that is known to be corrupt.
            Err(_) if self.repair.damage() != damage => self.open(),
            Err(error) if error.is_corrupt() => Ok(Err(Departure::Forced(error))),
            Err(error) => Err(error.into()),
        }
    }

    fn open_engines(&self) -> engine::Result<Engines> {
        let opened =
            Engines::open(&self.config.path, &self.config.engine, OpenMode::CreateIfMissing);
        if let Err(engine::Error::Corrupt { path, reason }) = &opened
            && Damage::is_data_file(path)
            && path.parent().is_some_and(|directory| directory.ends_with(Layout::Kv.name()))
        {
            self.repair.kv.add(path, reason);
        }
        let engines = opened?;
        if !self.repair.kv.is_empty() {
            read_local(&*engines.kv)?;
        }
        Ok(engines)
    }

    /// Returns when the scheduler has forgotten the store, or when the store should try to run after all.
    pub(crate) async fn leave(&self, departure: Departure) -> Result<(), NodeError> {
        let reason = match &departure {
            Departure::Requested => format!("corrupt files were found: {:?}", self.repair.damage()),
            Departure::Forced(error) => error.to_string(),
        };
        if !self.repair.is_blocked() {
            warn!(self.log, "the store replaces itself once the others have verified its regions"; "reason" => &reason);
        }
        let identity = self.identity()?;
        let mut is_blocked = false;
        loop {
            // This also shows what has become of the last request to forget the store.
            let own = self.find_record(&identity).await;
            if own.as_ref().is_some_and(|own| own.state() == StoreState::Tombstone) {
                if !self.repair.kv.has_flag(VERIFIED) {
                    return Err(NodeError::Removed);
                }
                File::create(self.config.path.join(FORGOTTEN))?;
                return Ok(());
            }
            self.repair.kv.clear_flag(VERIFIED)?;
            // At another address, this may be a broken copy of a store that is intact.
            let own = own.filter(|own| own.address == self.address);
            let Some(own) = own else {
                if matches!(departure, Departure::Forced(_)) {
                    return Err(NodeError::Unrepairable(reason));
                }
                break;
            };
            if is_blocked && departure.is_reversible() {
                break;
            }
            if let Err(reason) = Box::pin(self.verify_and_forget(own.store_id())).await {
                self.repair.block(&reason, self.log);
                is_blocked = true;
                sleep(RETRY_PAUSE).await;
            }
        }
        // The store cannot leave now, so it is more useful if it runs and votes.
        Ok(self.repair.kv.clear_flag(LEAVING)?)
    }

    fn identity(&self) -> Result<Identity, NodeError> {
        let open = |layout: Layout, recovery| {
            let path = self.config.path.join(layout.name());
            match Rocks::open(&path, layout, &self.config.engine, OpenMode::MustExist, recovery) {
                Err(error) if error.is_corrupt() => Ok(None),
                opened => opened.map(Some),
            }
        };
        if let Some(raft) = open(Layout::Raft, Recovery::Strict)?
            && let Ok(epoch) = state::store_epoch(&raft)
        {
            return Ok(Identity::Epoch(epoch));
        }
        if let Some(kv) = open(Layout::Kv, Recovery::PointInTime)?
            && let Ok(Some(ident)) = state::store_ident(&kv)
        {
            return Ok(Identity::Ids(ident));
        }
        Ok(Identity::Unknown)
    }

    /// Returns the scheduler's record of this store. Like any start, this waits until a scheduler responds.
    async fn find_record(&self, identity: &Identity) -> Option<Store> {
        let scheduler = &self.client.scheduler;
        let is_own = |store: &Store| match identity {
            Identity::Epoch(epoch) => {
                // An epoch is a timestamp, and so unique. That of a new directory is 1.
                let recorded = store.epoch.unwrap_or_default().current;
                recorded > 1 && [epoch.previous, epoch.current].contains(&recorded)
            }
            Identity::Ids(ids) => {
                ids.cluster_id == scheduler.cluster_id() && ids.store_id == store.id
            }
            Identity::Unknown => false,
        };
        loop {
            match scheduler.stores(true).await {
                Ok(stores) => return stores.into_iter().find(is_own),
                Err(error) => self.repair.block(&error.into(), self.log),
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    /// An earlier process may have verified the regions, but that may have been long ago, and with the vote of this store.
    async fn verify_and_forget(&self, own: StoreId) -> Result<(), Blocked> {
        let verifier = Verifier::new(self.client, own, self.log).await?;
        self.repair.unblock();
        let steps = async {
            verifier.verify().await?;
            self.repair.kv.set_flag(VERIFIED)?;
            self.forget(own).await
        };
        tokio::select! {
            result = steps => result,
            reason = verifier.needed() => Err(reason),
        }
    }

    async fn forget(&self, own: StoreId) -> Result<(), Blocked> {
        let scheduler = &self.client.scheduler;
        info!(self.log, "waiting until the scheduler has seen all regions work without this store");
        while scheduler.store_status(own).await?.is_some_and(|status| status.silent_seconds == 0) {
            sleep(RETRY_PAUSE).await;
        }
        let deadline = SystemClock.now() + FORGET_TIMEOUT;
        loop {
            match scheduler.change_store(own, StoreChange::Forget).await {
                Err(_) if SystemClock.now() < deadline => sleep(RETRY_PAUSE).await,
                result => return Ok(result?),
            }
        }
    }
}

/// Reads the store's own records, without which no peer can start.
fn read_local(kv: &dyn Engine) -> engine::Result<()> {
    let snapshot = kv.snapshot()?;
    let mut cursor = snapshot.cursor(Cf::Local, KeyRange::ALL)?;
    let mut is_valid = cursor.seek_to_first()?;
    while is_valid {
        is_valid = cursor.next()?;
    }
    Ok(())
}

/// Empties the directories of the engines and the snapshots, which may be mount points.
fn delete_data(config: &Config) -> io::Result<()> {
    File::open(&config.path)?.sync_all()?;
    for name in [Layout::Kv.name(), Layout::Raft.name(), "snap"] {
        let directory = config.path.join(name);
        if !directory.exists() {
            continue;
        }
        for entry in fs::read_dir(&directory)? {
            let path = entry?.path();
            if !path.is_dir() {
                fs::remove_file(path)?;
            } else if !path.ends_with("lost+found") {
                fs::remove_dir_all(path)?;
            }
        }
        File::open(directory)?.sync_all()?;
    }
    fs::remove_file(config.path.join(FORGOTTEN))?;
    // The file must not return after the new store has data.
    File::open(&config.path)?.sync_all()
}
