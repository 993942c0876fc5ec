//! The part of a repair that runs before the peers start: the purge, or else the replacement of the whole store.

use std::fs::{self, File};
use std::io;
use std::time::Duration;

use bytes::Bytes;
use engine::{Cf, Damage, Engine, KeyRange, Layout, OpenMode, Purge, Recovery, Rocks};
use proto::StoreId;
use proto::metapb::{Store, StoreEpoch, StoreState};
use proto::tinykvext::StoreChange;
use raftstore::state;
use slog::{Logger, info, warn};
use tokio::time::sleep;
use util::shutdown::Stopping;

use super::phase::{Event, FORGOTTEN, Phase};
use super::verify::Verifier;
use super::{Blocked, kv_path};
use crate::config::Config;
use crate::error::NodeError;
use crate::scheduler_adapter::SchedulerAdapter;

const RETRY_PAUSE: Duration = Duration::from_secs(2);

/// Does the step of a repair that is due.
pub(crate) fn prepare(
    config: &Config,
    scheduler: &SchedulerAdapter,
    stopping: &Stopping,
    log: &Logger,
) -> Result<(), NodeError> {
    if scheduler.repair.phase() != Phase::Forgotten {
        purge_or_leave(config, scheduler, stopping, log)?;
    }
    if scheduler.repair.phase() == Phase::Forgotten {
        delete_data(config)?;
        scheduler.repair.advance(Event::Done)?;
        info!(log, "the repair is complete; the store joins under a new id");
    }
    Ok(())
}

/// Opens the damaged engine, and does the work of the phase to which that leads.
fn purge_or_leave(
    config: &Config,
    scheduler: &SchedulerAdapter,
    stopping: &Stopping,
    log: &Logger,
) -> Result<(), NodeError> {
    let repair = &scheduler.repair;
    // Its lock keeps a second process away from the repair.
    let raft_path = config.path.join(Layout::Raft.name());
    let raft = Rocks::open(
        &raft_path,
        Layout::Raft,
        &config.engine,
        OpenMode::MustExist,
        Recovery::Strict,
    )?;
    let opened = Purge::open(&kv_path(config), &config.engine)
        .and_then(|purge| read_local(purge.engine()).map(|()| purge));
    let has_failed_write = Damage::of(&kv_path(config)).take_failed_write();
    match opened {
        Ok(_) => repair.advance(Event::Opened { has_failed_write })?,
        Err(ref error) if error.is_corrupt() => repair.advance(Event::Failed)?,
        Err(error) => return Err(error.into()),
    }
    let reason = match opened {
        Ok(purge) if repair.phase() == Phase::Purging => {
            let purged = run_purge(purge, scheduler, log);
            repair.advance(if purged.is_ok() { Event::Done } else { Event::Failed })?;
            if let Err(error) = purged {
                repair.block(&error, log);
            }
            return Ok(());
        }
        Ok(_) if repair.phase() == Phase::Leaving => "its writes fail".to_owned(),
        Err(error) => error.to_string(),
        Ok(_) => return Ok(()),
    };
    warn!(log, "the store cannot run, and replaces itself once the others have verified its regions"; "reason" => &reason);
    let epoch = state::store_epoch(&raft)?;
    let leave = async {
        tokio::select! {
            is_forgotten = leave(scheduler, epoch, log) => Some(is_forgotten),
            () = stopping.asked() => None,
        }
    };
    match scheduler.run_until_closed(leave).flatten() {
        None => Ok(()),
        Some(false) => Err(NodeError::Unrepairable(reason)),
        Some(true) => Ok(repair.advance(Event::Done)?),
    }
}

/// Reads the store's own records, which no other store has.
fn read_local(kv: &dyn Engine) -> engine::Result<()> {
    let snapshot = kv.snapshot()?;
    let mut cursor = snapshot.cursor(Cf::Local, KeyRange::ALL)?;
    let mut is_valid = cursor.seek_to_first()?;
    while is_valid {
        is_valid = cursor.next()?;
    }
    Ok(())
}

fn run_purge(
    purge: Purge<'_>,
    scheduler: &SchedulerAdapter,
    log: &Logger,
) -> Result<(), NodeError> {
    let bytes = purge.bytes()?;
    if scheduler.disk.space().is_some_and(|(_, free)| free < 2 * bytes) {
        return Err(io::Error::other(format!(
            "the repair needs {} MiB of free space",
            (2 * bytes) >> 20
        ))
        .into());
    }
    info!(log, "removing the corrupt files"; "rewritten_mib" => bytes >> 20);
    let regions = state::live_regions(purge.engine())?;
    let live: Vec<_> = regions.iter().map(|it| KeyRange::new(&it.start_key, &it.end_key)).collect();
    purge.run(&live)?;
    info!(log, "the repair is complete");
    Ok(())
}

/// Makes the scheduler forget this store. Returns `false` if the directory is not that of one of its stores.
async fn leave(scheduler: &SchedulerAdapter, epoch: StoreEpoch, log: &Logger) -> bool {
    // The id is in the kv engine, but an epoch is a timestamp, and so unique. That of a new directory is 1.
    let is_own = |store: &Store| {
        let recorded = store.epoch.unwrap_or_default().current;
        store.state() != StoreState::Tombstone
            && recorded > 1
            && [epoch.previous, epoch.current].contains(&recorded)
    };
    let mut own = None;
    loop {
        let attempt = async {
            if own.is_none() {
                own = scheduler.client.stores(false).await?.into_iter().find(is_own);
            }
            let Some(store) = &own else { return Ok(false) };
            forget(scheduler, store.store_id()).await.map(|()| true)
        };
        match attempt.await {
            Ok(is_forgotten) => return is_forgotten,
            Err(reason) => {
                let reason = format!("it cannot use its own records, and {reason}");
                scheduler.repair.block(&reason, log);
            }
        }
        sleep(RETRY_PAUSE).await;
    }
}

async fn forget(scheduler: &SchedulerAdapter, own: StoreId) -> Result<(), Blocked> {
    // The scheduler forgets only a store that is down.
    while scheduler.client.store_status(own).await?.is_some_and(|status| status.silent_seconds == 0)
    {
        sleep(RETRY_PAUSE).await;
    }
    let mut verifier = Verifier::new(scheduler.new_admin(), own);
    let mut start = Bytes::new();
    loop {
        let region = scheduler.client.region(&start).await?.ok_or(Blocked::UnknownRegions)?.region;
        if region.peer_on_store(own).is_some() {
            match verifier.verify(&region).await {
                // In a busy cluster some region always changes, so the pass must not begin again.
                Err(Blocked::Changing(_)) => {
                    sleep(RETRY_PAUSE / 10).await;
                    verifier.admin = scheduler.new_admin();
                    continue;
                }
                result => result?,
            }
        }
        if region.end_key.is_empty() {
            return Ok(scheduler.client.change_store(own, StoreChange::Forget).await?);
        }
        start = region.end_key;
    }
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
