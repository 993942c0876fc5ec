//! Reads the data directory of a stopped store, without a cluster.
//!
//! These commands change nothing. No server can open the directory while they read it.

use std::path::Path;

use engine::Engines;
use proto::RegionId;
use proto::raft_serverpb::{PeerState, RegionLocalState};
use raftstore::state;

use crate::Result;
use crate::error::CtlError;
use crate::form::Form;
use crate::output::{Cell, Output, Table};
use crate::show::stores_of;

/// Lists the regions of a store, including removed ones.
pub(crate) fn regions(dir: &Path, form: Form) -> Result<Output> {
    let engines = Engines::open_read_only(dir, &engine::Config::default())?;
    let mut rows = Vec::new();
    for (id, local) in state::region_states(&*engines.kv)? {
        let region = local.region.clone().unwrap_or_default();
        let apply = state::apply_state(&*engines.kv, id)?.unwrap_or_default();
        let raft = state::raft_state(&*engines.raft, id)?.unwrap_or_default();
        rows.push(vec![
            Cell::Number(id.get()),
            Cell::Text(state_name(&local).to_owned()),
            form.boundary_cell(&region.start_key),
            form.boundary_cell(&region.end_key),
            Cell::Text(stores_of(&region, ",")),
            Cell::Number(raft.hard_state.map_or(0, |hard| hard.term)),
            Cell::Number(raft.last_index),
            Cell::Number(apply.applied_index),
        ]);
    }
    let columns = &["region", "state", "start", "end", "stores", "term", "last", "applied"];
    Ok(Output::Table(Table { columns, rows }))
}

/// Shows the state of one region on the store.
pub(crate) fn region(dir: &Path, id: RegionId, form: Form) -> Result<Output> {
    let engines = Engines::open_read_only(dir, &engine::Config::default())?;
    let Some(local) = state::region_state(&*engines.kv, id)? else {
        let what = format!("the store in {} has no region {id}", dir.display());
        return Err(CtlError::not_found(what).hint("without a region id, all regions are listed"));
    };
    let region = local.region.clone().unwrap_or_default();
    let apply = state::apply_state(&*engines.kv, id)?.unwrap_or_default();
    let truncated = apply.truncated_state.unwrap_or_default();
    let raft = state::raft_state(&*engines.raft, id)?.unwrap_or_default();
    let hard = raft.hard_state.unwrap_or_default();
    let ident = state::store_ident(&*engines.kv)?.unwrap_or_default();
    let epoch = region.region_epoch.unwrap_or_default();
    let peers = region.peers.iter();
    let rows = peers.map(|peer| vec![Cell::Number(peer.id), Cell::Number(peer.store_id)]).collect();
    Ok(Output::Record(vec![
        ("cluster", Cell::Number(ident.cluster_id)),
        ("store", Cell::Number(ident.store_id)),
        ("region", Cell::Number(id.get())),
        ("state", Cell::Text(state_name(&local).to_owned())),
        ("start", form.boundary_cell(&region.start_key)),
        ("end", form.boundary_cell(&region.end_key)),
        ("version", Cell::Number(epoch.version)),
        ("conf_ver", Cell::Number(epoch.conf_ver)),
        ("term", Cell::Number(hard.term)),
        ("vote", Cell::nonzero(hard.vote)),
        ("committed", Cell::Number(hard.commit)),
        ("applied", Cell::Number(apply.applied_index)),
        ("first", Cell::Number(truncated.index + 1)),
        ("last", Cell::Number(raft.last_index)),
        ("last_term", Cell::Number(raft.last_term)),
        ("peers", Cell::Table(Table { columns: &["peer", "store"], rows })),
    ]))
}

fn state_name(local: &RegionLocalState) -> &'static str {
    match local.state() {
        PeerState::Normal => "normal",
        PeerState::Tombstone => "removed",
    }
}
