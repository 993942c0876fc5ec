//! Commands that change regions.
//!
//! The scheduler also changes regions. It removes extra peers, replaces missing peers, and balances leaders and peers
//! over the stores. So it may undo a manual change.

use std::collections::BTreeSet;
use std::time::Duration;

use codec::boundary::first_key;
use proto::metapb::{Peer, Region};
use proto::schedulerpb::OperatorStatus;
use proto::{RegionId, StoreId};
use rpc::Cluster as _;
use rpc::admin::Hashed;
use rpc::scheduler::RegionAndLeader;
use tinykv_client::KeyRange;
use tokio::time::{sleep, timeout};

use crate::args::{Move, PeerLocation};
use crate::error::CtlError;
use crate::form::region_key;
use crate::output::{Cell, Output};
use crate::show::{stores_of, table_of_regions};
use crate::{Result, Session};

/// Maximum number of keys that [`halve`] scans for the middle one. A larger region is split before its middle.
const KEYS_MAX: usize = 10_000;

/// The encoding of a key up to this length only appends padding, so the encoded key divides raw keys as well.
const PADDED_MAX: usize = 7;

/// The polling interval for an operator.
const PAUSE: Duration = Duration::from_millis(200);

/// How long a split waits for the first heartbeats of its parts.
const HEARTBEAT_TIMEOUT: Duration = Duration::from_secs(3);

/// Splits a region in two.
pub(crate) async fn split(session: &Session, key: &str, is_raw: bool) -> Result<Output> {
    let key = session.form.read(key)?;
    if key.is_empty() {
        return Err(CtlError::usage("a region cannot be split at the empty key"));
    }
    // TinySQL cannot decode a raw boundary, and its first transaction may come after the split.
    let is_raw = is_raw && key.len() > PADDED_MAX;
    let parts = session.client.admin().split(region_key(&key, is_raw)).await?;
    // The split has succeeded, also if the scheduler is slow to learn of it.
    let _ = timeout(HEARTBEAT_TIMEOUT, wait_until_reported(session, &parts)).await;
    Ok(table_of(session, parts))
}

/// Waits until the scheduler knows these regions, so that the next command shows them.
async fn wait_until_reported(session: &Session, regions: &[Region]) -> Result<()> {
    for region in regions {
        let is_current =
            |found: RegionAndLeader| found.region.epoch().version >= region.epoch().version;
        while !session.client.scheduler().region(&region.start_key).await?.is_some_and(is_current) {
            sleep(PAUSE / 10).await;
        }
    }
    Ok(())
}

/// Splits a region at the key in its middle.
pub(crate) async fn halve(session: &Session, id: RegionId) -> Result<()> {
    let region = find(session, id).await?;
    let client = &session.client;
    let start = &region.start_key;
    let end = &region.end_key;
    let raw = client.raw().scan(KeyRange::new(start.clone(), end.clone())).limit(KEYS_MAX).await?;
    let snapshot = client.snapshot(client.timestamp().await?);
    let transactional = snapshot.scan(first_key(start)..first_key(end)).limit(KEYS_MAX).await?;
    let mut keys: Vec<_> = raw.iter().map(|(key, _)| key.to_vec()).collect();
    keys.extend(transactional.iter().map(|(key, _)| region_key(key, false)));
    keys.retain(|key| region.contains(key));
    keys.sort_unstable();
    // The first key may be the beginning of the region, where it cannot be split.
    let Some(key) = keys.get(keys.len() / 2).filter(|_| keys.len() > 1) else {
        let what = format!("region {id} has fewer than two keys, and cannot be split");
        return Err(CtlError::failed(what).hint("write some keys first"));
    };
    client.admin().split(key.clone()).await?;
    Ok(())
}

/// Merges a region into its left neighbour.
pub(crate) async fn merge(session: &Session, id: RegionId) -> Result<Output> {
    let scheduler = session.client.scheduler();
    let start = find(session, id).await?.start_key;
    scheduler.merge_region(id).await?;
    loop {
        let operator = scheduler.operator(id).await?;
        let found = scheduler.region(&start).await?;
        if let Some(merged) = found.filter(|found| found.region.region_id() != id) {
            return Ok(table_of(session, [merged.region]));
        }
        if operator.is_none_or(|operator| operator.status() != OperatorStatus::Running) {
            let what = format!("the scheduler has given up merging region {id}");
            let hint = "a merge needs all stores of both regions; `regions` shows whether they have completed it since";
            return Err(CtlError::failed(what).hint(hint));
        }
        sleep(PAUSE).await;
    }
}

/// Transfers the leadership of a region.
pub(crate) async fn transfer_leader(session: &Session, location: PeerLocation) -> Result<Output> {
    let region = find(session, location.region).await?;
    let to = peer_on(&region, location.store)?;
    session.client.admin().transfer_leader(&region, to).await?;
    Ok(Output::Record(vec![
        ("region", Cell::Number(region.id)),
        ("leader", Cell::Number(to.store_id)),
    ]))
}

/// Adds a peer to a region.
pub(crate) async fn add_peer(session: &Session, location: PeerLocation) -> Result<Output> {
    let region = find(session, location.region).await?;
    if peer_on(&region, location.store).is_ok() {
        let what = format!("region {} already has a peer on store {}", region.id, location.store);
        return Err(CtlError::failed(what));
    }
    let scheduler = session.client.scheduler();
    if scheduler.store(location.store).await?.is_none() {
        let what = format!("there is no store {}", location.store);
        return Err(CtlError::not_found(what).hint("`stores` lists them"));
    }
    let peer = Peer { id: scheduler.alloc_id().await?, store_id: location.store.get() };
    let region = session.client.admin().add_peer(&region, peer).await?;
    Ok(table_of(session, [region]))
}

/// Removes a peer from a region.
pub(crate) async fn remove_peer(session: &Session, location: PeerLocation) -> Result<Output> {
    let region = find(session, location.region).await?;
    let peer = peer_on(&region, location.store)?;
    let others: Vec<&Peer> = region.voters().filter(|other| other.id != peer.id).collect();
    if others.is_empty() {
        let what = format!("region {} has no other peer; its data would be lost", region.id);
        return Err(CtlError::failed(what)
            .hint("add another peer first, with `add-peer`, and wait until it votes"));
    }
    let admin = session.client.admin();
    let mut responding = BTreeSet::new();
    for other in &others {
        if admin.raft_state(other.on_store(), location.region).await.is_ok() {
            responding.insert(other.on_store());
        }
    }
    if responding.len() <= others.len() / 2 {
        let what = format!("region {} would lose its majority", region.id);
        let hint = "start the stores of its other peers, or remove those peers first";
        return Err(CtlError::failed(what).hint(hint));
    }
    let all: BTreeSet<_> = region.peers.iter().map(Peer::on_store).collect();
    let mut skipped = &all - &responding;
    let hashed = admin.hash_replicas(&region.start_key, &mut skipped).await?;
    check_readable(&hashed)?;
    let region = admin.remove_peer(&region, peer).await?;
    Ok(table_of(session, [region]))
}

/// Fails unless one of the remaining peers has read all its data.
fn check_readable(remaining: &Hashed) -> Result<()> {
    if remaining.readable().next().is_some() {
        return Ok(());
    }
    let id = remaining.region.id;
    if remaining.unreadable().next().is_some() {
        let what = format!("no other peer of region {id} can read its data");
        let hint = "`check` names the unreadable replicas; remove those instead";
        return Err(CtlError::failed(what).hint(hint));
    }
    let what = format!("no other peer of region {id} has verified its data in time");
    Err(CtlError::failed(what).hint("they may be behind the leader; try again"))
}

/// Moves a peer to another store.
pub(crate) async fn move_peer(session: &Session, args: Move) -> Result<Output> {
    let Move { region: id, from, to } = args;
    let scheduler = session.client.scheduler();
    scheduler.move_peer(id, from, to).await?;
    loop {
        let operator = scheduler.operator(id).await?;
        let region = find(session, id).await?;
        if peer_on(&region, to).is_ok() && peer_on(&region, from).is_err() {
            return Ok(table_of(session, [region]));
        }
        if operator.is_none_or(|operator| operator.status() != OperatorStatus::Running) {
            // The scheduler reports only the last operator. If its balancing has undone the move
            // between two polls, that looks the same as a move that it has given up.
            let what = format!(
                "the scheduler has given up moving the peer of region {id}, or has already moved it again"
            );
            let hint = "it undoes a move that unbalances the stores; `status` shows whether stores are missing";
            return Err(CtlError::failed(what).hint(hint));
        }
        sleep(PAUSE).await;
    }
}

async fn find(session: &Session, id: RegionId) -> Result<Region> {
    let found = session.client.scheduler().region_by_id(id).await?;
    let not_found =
        || CtlError::not_found(format!("there is no region {id}")).hint("`regions` lists them");
    Ok(found.ok_or_else(not_found)?.region)
}

fn peer_on(region: &Region, store: StoreId) -> Result<Peer> {
    region.peer_on_store(store).copied().ok_or_else(|| {
        let what = format!("region {} has no peer on store {store}", region.id);
        CtlError::not_found(what)
            .hint(format!("its peers are on stores {}", stores_of(region, ", ")))
    })
}

fn table_of(session: &Session, regions: impl IntoIterator<Item = Region>) -> Output {
    let regions = regions.into_iter().map(|region| RegionAndLeader { region, leader: None });
    table_of_regions(session.form, regions.collect())
}

#[cfg(test)]
mod tests {
    use proto::ReplicaHash::{self, Computed, Corrupt};

    use super::*;

    #[test]
    fn a_slow_peer_is_not_called_unreadable() {
        let check = |hashes: [Option<ReplicaHash>; 2]| {
            let replicas = hashes.map(|hash| (Peer::default(), hash)).to_vec();
            let hashed = Hashed { index: 9, replicas, ..Hashed::default() };
            check_readable(&hashed).map_err(|error| error.to_string())
        };
        assert_eq!(check([Some(Corrupt), Some(Computed(5))]), Ok(()));
        assert!(check([Some(Corrupt), None]).unwrap_err().contains("can read its data"));
        assert!(check([None, None]).unwrap_err().contains("in time"));
    }
}
