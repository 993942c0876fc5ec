//! Writes what a stopped store knows of its cluster into a file, for `tinyscheduler-server --rebuild`.

use std::path::Path;

use engine::{Cf, Engine, Engines, KeyRange};
use prost::Message as _;
use proto::raft_serverpb::PeerState;
use proto::tinykvext::Inventory;
use raftstore::state;

use crate::Result;
use crate::error::CtlError;
use crate::output::{Cell, Output};
use crate::recover::{ident_of, timestamp_of};

/// Clients choose the timestamps of their records. From the year 2527 on, these are not from a scheduler. Advancing to
/// a later one could bring the timestamps close to 2^63, which TinySQL treats as a negative number.
const TIMESTAMP_END: u64 = 1 << 62;

pub(crate) fn write(dir: &Path, file: &Path) -> Result<Output> {
    let engines = Engines::open_read_only(dir, &engine::Config::default())?;
    let kv = &*engines.kv;
    let ident = ident_of(dir, &engines)?;
    let states = state::region_states(kv)?.into_iter().map(|(_, local)| local);
    let living = states.filter(|local| local.state() == PeerState::Normal).map(|it| it.region);
    let installing = state::applying_states(kv)?.into_values().map(|applying| applying.region);
    let inventory = Inventory {
        records: state::metadata_copy(kv)?,
        regions: living.chain(installing).flatten().filter(|it| !it.is_uninitialized()).collect(),
        last_commit: last_commit(kv)?,
        safe_point: state::safe_point(kv)?.get(),
        ident: Some(ident),
    };
    std::fs::write(file, inventory.encode_to_vec())
        .map_err(|error| CtlError::failed(format!("cannot write {}: {error}", file.display())))?;
    Ok(Output::Record(vec![
        ("cluster", Cell::Number(ident.cluster_id)),
        ("store", Cell::Number(ident.store_id)),
        ("regions", Cell::Number(inventory.regions.len() as u64)),
    ]))
}

/// Reads all write records, because the clock of the scheduler may have jumped since the last copy of its metadata.
fn last_commit(kv: &dyn Engine) -> Result<u64> {
    let snapshot = kv.snapshot()?;
    let mut cursor = snapshot.cursor(Cf::Write, KeyRange::ALL)?;
    let mut last = None;
    let mut is_valid = cursor.seek_to_first()?;
    while is_valid {
        last = last.max(timestamp_of(cursor.key()).filter(|found| *found < TIMESTAMP_END));
        is_valid = cursor.next()?;
    }
    Ok(last.unwrap_or(0))
}
