//! Repairs regions that have lost their majority, on the data directories of the surviving stores.
//!
//! [`raftstore::recover`] explains what happens to a region, and why that is safe.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use engine::{Engines, OpenMode};
use proto::metapb::StoreEpoch;
use proto::raft_serverpb::StoreIdent;
use proto::{RegionId, StoreId};
use raftstore::recover::{Gap, Loss, Recovered, Recovery, recover};
use raftstore::state;
use tinykv_client::Timestamp;
use util::clock::{Clock as _, SystemClock};
use util::units::ByteSize;

use crate::Result;
use crate::error::CtlError;
use crate::form::Form;
use crate::output::{Cell, Output, Table};

const INSTALL_FIRST: &str = "start this store until it logs `snapshot installed` or `the snapshot became corrupt`, stop it, \
                             and run this command again";

/// The named directories are the newest that are left, so the scheduler must accept them even if they are older copies.
const ALWAYS_ACCEPTED: StoreEpoch = StoreEpoch { previous: u64::MAX, current: 1 };

/// Shows the regions without a majority. Recovers them if `lost` names all stores that are missing.
pub(crate) fn run(dirs: &[PathBuf], lost: Option<&[u64]>, form: Form) -> Result<Output> {
    let writes = lost.is_some();
    let mut stores = BTreeMap::new();
    let mut cluster = None;
    // RocksDB reserves disk space for a whole write buffer, and the disk may be nearly full.
    let mut config = engine::Config { block_cache: ByteSize::mib(8), ..engine::Config::default() };
    config.kv.write_buffer = ByteSize::mib(1);
    config.raft.write_buffer = ByteSize::mib(1);
    for dir in dirs {
        let engines = if writes {
            Engines::open(dir, &config, OpenMode::MustExist)?
        } else {
            Engines::open_read_only(dir, &config)?
        };
        let ident = ident_of(dir, &engines)?;
        if *cluster.get_or_insert(ident.cluster_id) != ident.cluster_id {
            return Err(CtlError::failed("the directories belong to different clusters"));
        }
        if stores.insert(StoreId::new(ident.store_id), engines).is_some() {
            let what = format!("two directories belong to store {}", ident.store_id);
            return Err(CtlError::failed(what).hint("name the newer one only"));
        }
    }
    let now = SystemClock.wall();
    let mut found = recover(&stores, now, false)?;
    if let Some(lost) = lost {
        if let Some((region, store)) = found.installing.first() {
            let what = format!(
                "nothing has changed: store {store} was installing a snapshot of region {region}"
            );
            return Err(CtlError::failed(what).hint(INSTALL_FIRST));
        }
        check_missing(&found, lost)?;
        found = recover(&stores, now, true)?;
        for engines in stores.values() {
            state::save_store_epoch(&*engines.raft, ALWAYS_ACCEPTED)?;
        }
    }
    Ok(describe(&found, &stores.into_keys().collect::<Vec<_>>(), writes, form))
}

/// Returns the ids of the store in `dir`, and of its cluster.
pub(crate) fn ident_of(dir: &Path, engines: &Engines) -> Result<StoreIdent> {
    state::store_ident(&*engines.kv)?.ok_or_else(|| {
        let what = format!("the store in {} has never joined a cluster", dir.display());
        CtlError::failed(what).hint("leave this directory out")
    })
}

/// Rejects the repair of a region without a store that may still exist. Otherwise both could serve the region, and the
/// writes of one of them would be deleted later.
fn check_missing(found: &Recovery, lost: &[u64]) -> Result<()> {
    let Some(id) = missing(found).into_iter().find(|id| !lost.contains(&id.get())) else {
        return Ok(());
    };
    let what = format!("store {id} has replicas, and neither its directory nor --lost names it");
    Err(CtlError::failed(what).hint(
        "name the directories of all stores that are left in one command, and only permanently lost stores with --lost",
    ))
}

/// Returns the stores whose replicas are missing.
fn missing(found: &Recovery) -> BTreeSet<StoreId> {
    found.recovered.iter().flat_map(|of| &of.missing).copied().collect()
}

fn describe(found: &Recovery, stores: &[StoreId], writes: bool, form: Form) -> Output {
    let next = if !found.installing.is_empty() {
        "repair the regions of `not_recovered` first".to_owned()
    } else if found.recovered.is_empty() {
        "nothing to recover".to_owned()
    } else if writes {
        "when `tinykv-ctl stores` shows all others as down, start these stores, and run `store forget` for the others"
            .to_owned()
    } else if missing(found).is_empty() {
        "nothing has changed yet; if all other stores are permanently lost, copy the directories, and add --yes --lost IDS"
            .to_owned()
    } else {
        format!(
            "nothing has changed yet; if the stores {0} are permanently lost, copy the directories, and add --yes --lost {0}",
            list(&missing(found))
        )
    };
    let mut fields = vec![
        ("stores", Cell::Text(list(stores))),
        ("regions", Cell::Number(found.regions as u64)),
        ("next", Cell::Text(next)),
    ];
    let tables = [
        (if writes { "recovered" } else { "to_recover" }, recovered(&found.recovered, form)),
        ("not_recovered", installing(&found.installing)),
        ("without_any_replica", gaps(&found.gaps, form)),
    ];
    let tables = tables.into_iter().filter(|(_, table)| !table.rows.is_empty());
    fields.extend(tables.map(|(name, table)| (name, Cell::Table(table))));
    Output::Record(fields)
}

fn recovered(regions: &[Recovered], form: Form) -> Table {
    let row = |of: &Recovered| {
        vec![
            Cell::Number(of.region.id),
            form.boundary_cell(&of.region.start_key),
            form.boundary_cell(&of.region.end_key),
            Cell::Text(list(&of.missing)),
            Cell::Number(of.kept.get()),
            Cell::Text(list(&of.removed)),
            of.last_commit.as_deref().and_then(time_of).map_or(Cell::Empty, Cell::Text),
            Cell::Text(match of.loss {
                Loss::Nothing => "nothing".to_owned(),
                Loss::LastWrites => format!("writes after entry {}", of.last_index),
                Loss::ManyWrites => format!("all writes after entry {}", of.last_index),
            }),
        ]
    };
    let columns =
        &["region", "start", "end", "missing", "kept", "removed", "last_commit", "may_be_lost"];
    Table { columns, rows: regions.iter().map(row).collect() }
}

/// Returns the timestamp in the key of a commit record.
pub(crate) fn timestamp_of(key: &[u8]) -> Option<u64> {
    codec::number::decode_u64_desc(&mut key.last_chunk::<8>()?.as_slice()).ok()
}

/// Returns the time in the key of a commit record.
fn time_of(key: &[u8]) -> Option<String> {
    let timestamp = Timestamp::new(timestamp_of(key)?);
    let time = UNIX_EPOCH.checked_add(Duration::from_millis(timestamp.physical_ms()))?;
    Some(humantime::format_rfc3339_seconds(time).to_string())
}

fn installing(regions: &[(RegionId, StoreId)]) -> Table {
    let row = |(region, store): &(RegionId, StoreId)| {
        let first = Cell::Text(INSTALL_FIRST.to_owned());
        vec![Cell::Number(region.get()), Cell::Number(store.get()), first]
    };
    Table { columns: &["region", "store", "first"], rows: regions.iter().map(row).collect() }
}

fn gaps(gaps: &[Gap], form: Form) -> Table {
    let row = |gap: &Gap| {
        vec![
            form.boundary_cell(&gap.start),
            form.boundary_cell(&gap.end),
            Cell::Number(gap.taken_by.get()),
        ]
    };
    Table { columns: &["start", "end", "now_in_region"], rows: gaps.iter().map(row).collect() }
}

fn list<'a>(stores: impl IntoIterator<Item = &'a StoreId>) -> String {
    let stores: Vec<String> = stores.into_iter().map(ToString::to_string).collect();
    if stores.is_empty() { "-".to_owned() } else { stores.join(",") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_time_of_a_commit_is_read_from_its_key() {
        let mut key = b"key".to_vec();
        codec::number::encode_u64_desc(&mut key, 2000 << 18 | 7);
        assert_eq!(time_of(&key).as_deref(), Some("1970-01-01T00:00:02Z"));
        assert_eq!(time_of(b"short"), None);
    }
}
