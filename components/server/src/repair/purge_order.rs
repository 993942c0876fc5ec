//! Lets a purge wait for the other stores.
//!
//! A store does not serve during its purge. If another store is down, or purges too, the regions that they share lose
//! their majority. Waiting costs little, because the store's remaining replicas are readable.

use std::collections::BTreeSet;

use proto::StoreId;
use proto::metapb::{Peer, Region, StoreState};
use rpc::Cluster as _;
use rpc::diagnostics::{InfoError, ServerClient};

use super::{Blocked, PROBLEMS};
use crate::scheduler_adapter::SchedulerAdapter;

/// Fails if a store that shares one of these regions is down. Otherwise returns whether one is damaged and goes first,
/// because its id is lower.
pub(super) async fn has_predecessor(
    scheduler: &SchedulerAdapter,
    own: StoreId,
    regions: &[Region],
) -> Result<bool, Blocked> {
    let sharing: BTreeSet<_> =
        regions.iter().flat_map(|region| &region.peers).map(Peer::on_store).collect();
    let admin = scheduler.stores.admin();
    let mut has_predecessor = false;
    for store in scheduler.client.stores(false).await? {
        let id = store.store_id();
        if id == own || !sharing.contains(&id) || store.state() == StoreState::Tombstone {
            continue;
        }
        match ServerClient::new(&store.address, admin.security()).info().await {
            Ok(info) if info.is_repairing => return Err(Blocked::StoreDown(id)),
            Ok(info) => {
                let is_damaged = info.problems.iter().any(|it| PROBLEMS.contains(&it.kind()));
                has_predecessor |= is_damaged && id < own;
            }
            Err(InfoError::Rejected(_)) => {}
            Err(InfoError::Unreachable(_)) => return Err(Blocked::StoreDown(id)),
        }
    }
    Ok(has_predecessor)
}
