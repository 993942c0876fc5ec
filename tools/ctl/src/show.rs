//! Commands that show regions, stores and operators.

use proto::RegionId;
use proto::metapb::{Peer, Region as RegionRecord, StoreState};
use proto::schedulerpb::{GetOperatorResponse, OperatorStatus, StoreStats};
use proto::tinykvext::{ProgressState, RaftStateResponse, Role};
use rpc::Cluster as _;
use rpc::scheduler::RegionAndLeader;

use crate::args::{Region, Regions};
use crate::error::CtlError;
use crate::form::{Form, region_key};
use crate::output::{Cell, Output, Table};
use crate::store::describe;
use crate::{Result, Session};

/// The number of regions in one response of the scheduler.
const PAGE: u32 = 256;

/// Lists regions in key order.
pub(crate) async fn regions(session: &Session, args: &Regions) -> Result<Output> {
    let start = region_key(&session.form.read(&args.start)?, args.raw);
    Ok(table_of_regions(session.form, scan(session, &start, args.limit).await?))
}

/// Returns regions in key order. The first one contains `start`.
pub(crate) async fn scan(
    session: &Session,
    start: &[u8],
    limit: u32,
) -> Result<Vec<RegionAndLeader>> {
    let mut found: Vec<RegionAndLeader> = Vec::new();
    let mut start = start.to_vec();
    loop {
        let left = limit.saturating_sub(u32::try_from(found.len()).unwrap_or(u32::MAX));
        if left == 0 {
            return Ok(found);
        }
        let page = session.client.scheduler().scan_regions(&start, b"", left.min(PAGE)).await?;
        let Some(last) = page.last() else { return Ok(found) };
        start = last.region.end_key.to_vec();
        // A merge may have replaced the last regions of the page before.
        found.truncate(found.partition_point(|it| it.region.start_key < page[0].region.start_key));
        found.extend(page);
        if start.is_empty() {
            return Ok(found);
        }
    }
}

/// Returns the ids of all regions, in key order.
pub(crate) async fn region_ids(session: &Session) -> Result<Vec<RegionId>> {
    let regions = scan(session, b"", u32::MAX).await?;
    Ok(regions.iter().map(|found| found.region.region_id()).collect())
}

pub(crate) fn table_of_regions(form: Form, regions: Vec<RegionAndLeader>) -> Output {
    let row = |RegionAndLeader { region, leader }| {
        vec![
            Cell::Number(region.id),
            form.boundary_cell(&region.start_key),
            form.boundary_cell(&region.end_key),
            leader.map_or(Cell::Empty, |peer| Cell::Number(peer.store_id)),
            Cell::Text(stores_of(&region, ",")),
            Cell::Number(region.epoch().version),
            Cell::Number(region.epoch().conf_ver),
        ]
    };
    let columns = &["region", "start", "end", "leader", "stores", "version", "conf_ver"];
    Output::Table(Table { columns, rows: regions.into_iter().map(row).collect() })
}

/// Lists the ids of the stores that have a peer of a region.
pub(crate) fn stores_of(region: &RegionRecord, separator: &str) -> String {
    let stores: Vec<String> = region.peers.iter().map(|peer| peer.store_id.to_string()).collect();
    stores.join(separator)
}

/// Shows a region, and the state of each of its peers.
pub(crate) async fn region(session: &Session, args: &Region) -> Result<Output> {
    let scheduler = session.client.scheduler();
    let number = if args.by_key || args.raw { None } else { args.which.parse().ok() };
    let found = match number {
        Some(id) => scheduler.region_by_id(id).await?,
        None => scheduler.region(&region_key(&session.form.read(&args.which)?, args.raw)).await?,
    };
    let Some(found) = found else {
        let what = format!("there is no region {}", args.which);
        return Err(CtlError::not_found(what)
            .hint("`regions` lists them; for a key of digits, use --by-key"));
    };
    let RegionAndLeader { region, leader } = found;
    let admin = session.client.admin();
    let mut rows = Vec::new();
    let mut size = 0;
    for peer in &region.peers {
        let state = admin.raft_state(peer.on_store(), region.region_id()).await;
        if leader.is_some_and(|leader| leader.store_id == peer.store_id)
            && let Ok(state) = admin.region_state(peer.on_store(), region.region_id()).await
        {
            size = state.approximate_size;
        }
        rows.push((*peer, state));
    }
    let progress = rows.iter().filter_map(|(_, state)| state.as_ref().ok());
    let leading: Option<&RaftStateResponse> =
        progress.filter(|state| state.role() == Role::Leader).max_by_key(|state| term(state));
    let cells = rows.iter().map(|(peer, state)| match state {
        Ok(state) => peer_row(*peer, region.is_learner(peer.id), state, leading),
        Err(error) => error_row(*peer, error),
    });
    let columns =
        &["peer", "store", "role", "term", "last", "committed", "applied", "first", "follows"];
    let peers = Table { columns, rows: cells.collect() };
    let epoch = region.epoch();
    Ok(Output::Record(vec![
        ("region", Cell::Number(region.id)),
        ("start", session.form.boundary_cell(&region.start_key)),
        ("end", session.form.boundary_cell(&region.end_key)),
        ("version", Cell::Number(epoch.version)),
        ("conf_ver", Cell::Number(epoch.conf_ver)),
        ("leader", leader.map_or(Cell::Empty, |peer| Cell::Number(peer.store_id))),
        ("bytes", Cell::nonzero(size)),
        ("peers", Cell::Table(peers)),
    ]))
}

fn term(state: &RaftStateResponse) -> u64 {
    state.hard_state.as_ref().map_or(0, |hard| hard.term)
}

fn peer_row(
    peer: Peer,
    is_learner: bool,
    state: &RaftStateResponse,
    leading: Option<&RaftStateResponse>,
) -> Vec<Cell> {
    let role = match state.role() {
        Role::Follower if is_learner => "learner",
        Role::Follower => "follower",
        Role::PreCandidate => "pre-candidate",
        Role::Candidate => "candidate",
        Role::Leader => "leader",
    };
    // The leader knows how it replicates to this peer.
    let of = |state: &RaftStateResponse| {
        state.progress.iter().find(|progress| progress.peer_id == peer.id).copied()
    };
    let follows = leading.and_then(of).map_or(Cell::Empty, |progress| {
        let how = match progress.state() {
            ProgressState::Probe => "probe",
            ProgressState::Replicate => "replicate",
            ProgressState::Snapshot => "snapshot",
        };
        Cell::Text(format!("{how} at {}", progress.match_index))
    });
    let hard = state.hard_state.unwrap_or_default();
    let apply = state.apply_state.clone().unwrap_or_default();
    let first = apply.truncated_state.unwrap_or_default().index + 1;
    let mut cells =
        vec![Cell::Number(peer.id), Cell::Number(peer.store_id), Cell::Text(role.to_owned())];
    let numbers = [hard.term, state.last_index, hard.commit, apply.applied_index, first];
    cells.extend(numbers.map(Cell::Number));
    cells.push(follows);
    cells
}

/// Returns the row of a peer whose store does not respond.
fn error_row(peer: Peer, error: &tinykv_client::Error) -> Vec<Cell> {
    let last = error.attempts().latest().last();
    let why = last.map_or_else(|| error.cause().to_string(), |attempt| attempt.outcome.clone());
    let mut cells = vec![Cell::Number(peer.id), Cell::Number(peer.store_id), Cell::Text(why)];
    cells.extend(std::iter::repeat_n(Cell::Empty, 6));
    cells
}

/// Lists the stores.
pub(crate) async fn stores(session: &Session, all: bool) -> Result<Output> {
    let mut rows = Vec::new();
    let statuses = session.client.scheduler().store_statuses().await?;
    let mut records = statuses.iter().filter_map(|status| status.store.as_ref());
    let has_labels = records.any(|store| !store.zone.is_empty() || !store.host.is_empty());
    let columns: &[&str] =
        &["store", "address", "state", "peers", "disk_bytes", "disk_used", "busy", "zone", "host"];
    let columns = if has_labels { columns } else { &columns[..columns.len() - 2] };
    for status in statuses {
        let state = describe(&status);
        let store = status.store.unwrap_or_default();
        if store.state() == StoreState::Tombstone && !all {
            continue;
        }
        let StoreStats { capacity, available, is_busy, .. } = status.stats.unwrap_or_default();
        let used = Cell::Number(capacity.saturating_sub(available));
        let mut row = vec![
            Cell::Number(store.id),
            Cell::Text(store.address.clone()),
            Cell::Text(state),
            Cell::Number(status.regions),
            Cell::nonzero(capacity),
            if capacity == 0 { Cell::Empty } else { used },
            Cell::Flag(is_busy),
            Cell::Text(store.zone),
            Cell::Text(store.host),
        ];
        row.truncate(columns.len());
        rows.push(row);
    }
    Ok(Output::Table(Table { columns, rows }))
}

/// Lists the scheduler's latest operator for one region or for all regions.
pub(crate) async fn operators(session: &Session, region: Option<RegionId>) -> Result<Output> {
    let scheduler = session.client.scheduler();
    let ids = match region {
        Some(id) => vec![id],
        None => region_ids(session).await?,
    };
    let mut rows = Vec::new();
    for id in ids {
        if let Some(operator) = scheduler.operator(id).await? {
            rows.push(operator_row(&operator));
        }
    }
    Ok(Output::Table(Table { columns: &["region", "operator", "kind", "status"], rows }))
}

fn operator_row(operator: &GetOperatorResponse) -> Vec<Cell> {
    let status = match operator.status() {
        OperatorStatus::Success => "done",
        OperatorStatus::Timeout => "timed out",
        OperatorStatus::Cancel => "cancelled",
        OperatorStatus::Replace => "replaced",
        OperatorStatus::Running => "running",
    };
    let text = |bytes: &[u8]| Cell::Text(String::from_utf8_lossy(bytes).into_owned());
    vec![
        Cell::Number(operator.region_id),
        text(&operator.desc),
        text(&operator.kind),
        Cell::Text(status.to_owned()),
    ]
}
