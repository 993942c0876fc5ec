//! Decides which replicas are healthy and count towards a quorum, from the current state of the stores.
//!
//! Heartbeats prove nothing: a store with a hung disk sends them, and those of a hibernated region are minutes old. So
//! the scheduler only says which regions exist. A replica is healthy if
//!
//! 1. its store has just synced a probe through its Raft log and its apply thread,
//! 2. it is in the term of the leader, and has applied the entries that the leader expects it to have, and
//! 3. it and the other healthy replicas can reach each other, so that they can elect the next leader.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use proto::tinykvext::ReplicaProgress;
use proto::{PeerId, RegionId, StoreId};
use rpc::Admin;
use rpc::error::Cause;
use tokio::time::timeout;

use crate::cluster::{Region, Store, StoreState};

/// Timeout of a probe, or of one page of a store's replicas.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// The progress of the replicas of one region, by store.
type Reports = BTreeMap<StoreId, ReplicaProgress>;

/// Probes whether a store persists and applies, and records the result. A store that `is_late` has not responded to
/// a request that needs no disk.
pub(crate) async fn probe(admin: &Admin, store: &mut Store, is_late: bool) {
    store.is_unverified = false;
    match timeout(PROBE_TIMEOUT, admin.probe(store.id)).await {
        Ok(Ok(response)) => store.is_almost_full = response.is_almost_full,
        Ok(Err(error)) if matches!(error.cause(), Cause::Rejected(_)) => store.is_unverified = true,
        Ok(Err(_)) | Err(_) if is_late => store.state = StoreState::Unresponsive,
        Ok(Err(_)) | Err(_) => store.state = StoreState::Stalled,
    }
}

/// Updates the scheduler's region metadata with the state of the replicas on `stores`. Returns whether the
/// scheduler knows the current range of each region.
pub(crate) async fn confirm(admin: &Admin, stores: &[StoreId], regions: &mut [Region]) -> bool {
    let lists = stores.iter().map(async |&store| (store, list(admin, store).await));
    let mut by_region: BTreeMap<RegionId, Reports> = BTreeMap::new();
    for (store, replicas) in join_all(lists).await {
        for replica in replicas {
            by_region.entry(RegionId::new(replica.region_id)).or_default().insert(store, replica);
        }
    }
    let mut is_current = true;
    for region in regions {
        let reports = by_region.remove(&region.id).unwrap_or_default();
        is_current &= judge(region, &reports);
    }
    is_current
}

/// Returns the replicas of a store. The list ends early if the store does not respond.
async fn list(admin: &Admin, store: StoreId) -> Vec<ReplicaProgress> {
    let mut replicas = Vec::new();
    let mut start_id = 0;
    while let Ok(Ok(page)) =
        timeout(PROBE_TIMEOUT, admin.list_replicas(store, RegionId::new(start_id))).await
    {
        replicas.extend(page.replicas);
        if page.next_id <= start_id {
            break;
        }
        start_id = page.next_id;
    }
    replicas
}

/// Sets the leader, the members and the lagging replicas of a region. Returns `false` if its range may have changed.
fn judge(region: &mut Region, reports: &Reports) -> bool {
    // A deposed leader may not know it yet.
    let leaders = reports.iter().filter_map(|(store, it)| Some((*store, it, it.region.as_ref()?)));
    let Some((leader, leading, known)) = leaders.max_by_key(|(_, report, _)| report.term) else {
        region.is_electing = region.leader.take().is_some();
        region.lagging = region.stores.clone();
        region.lagging.retain(|store| !reports.contains_key(store));
        return true;
    };
    region.set_members(known);
    region.leader = region.leader.and(Some(leader));
    let keeps_up = |store: StoreId, peer: PeerId| {
        reports.get(&store).is_some_and(|report| {
            report.peer_id == peer.get()
                && report.term == leading.term
                && report.applied_index >= leading.due_index
                && !report.unreachable_stores.contains(&leader.get())
                && !leading.unreachable_stores.contains(&store.get())
        })
    };
    let voters = known.voters().filter(|peer| keeps_up(peer.on_store(), peer.peer_id()));
    let mut counted: Vec<StoreId> = voters.map(proto::metapb::Peer::on_store).collect();
    for (store, report) in reports {
        if counted.contains(store) {
            counted.retain(|other| !report.unreachable_stores.contains(&other.get()));
        }
    }
    region.lagging = region.stores.clone();
    region.lagging.retain(|store| !counted.contains(store));
    known.epoch().version == region.version
}

#[cfg(test)]
mod tests {
    use proto::metapb::{self, Peer, RegionEpoch};

    use super::*;

    /// Returns the reports of a healthy region that store 1 leads.
    fn healthy() -> Reports {
        let report = |store: u64| ReplicaProgress {
            peer_id: 10 + store,
            term: 6,
            applied_index: 9,
            ..ReplicaProgress::default()
        };
        let mut reports: Reports =
            (1..=3).map(|store| (StoreId::new(store), report(store))).collect();
        let peers = (1..=3).map(|store_id| Peer { id: 10 + store_id, store_id }).collect();
        let leader = of(&mut reports, 1);
        leader.region = Some(metapb::Region { peers, ..metapb::Region::default() });
        leader.due_index = 9;
        reports
    }

    fn of(reports: &mut Reports, store: u64) -> &mut ReplicaProgress {
        reports.get_mut(&StoreId::new(store)).unwrap()
    }

    /// Returns the region as a scheduler knows it after it has missed a leader transfer and a move.
    fn outdated() -> Region {
        Region {
            stores: vec![StoreId::new(1), StoreId::new(2), StoreId::new(4)],
            leader: Some(StoreId::new(2)),
            ..Region::default()
        }
    }

    #[test]
    fn only_a_replica_that_keeps_up_and_can_elect_a_leader_counts() {
        type Fault = fn(&mut Reports);
        let cases: [(Fault, &[u64]); 9] = [
            (|_| (), &[]),
            (|reports| drop(reports.remove(&StoreId::new(3))), &[3]),
            (|reports| of(reports, 3).applied_index = 8, &[3]),
            (|reports| of(reports, 1).applied_index = 8, &[1]),
            (|reports| of(reports, 3).peer_id = 7, &[3]),
            (|reports| of(reports, 3).term = 7, &[3]),
            (|reports| of(reports, 1).unreachable_stores = vec![3], &[3]),
            (|reports| of(reports, 3).unreachable_stores = vec![1, 2], &[3]),
            (|reports| of(reports, 2).unreachable_stores = vec![3], &[3]),
        ];
        for (case, (fault, lagging)) in cases.into_iter().enumerate() {
            let mut reports = healthy();
            fault(&mut reports);
            let mut region = outdated();
            assert!(judge(&mut region, &reports));
            let lagging: Vec<_> = lagging.iter().copied().map(StoreId::new).collect();
            assert_eq!(
                (region.leader, &region.lagging),
                (Some(StoreId::new(1)), &lagging),
                "case {case}"
            );
            assert_eq!(region.spare(&[]), isize::from(lagging.is_empty()), "case {case}");
        }
    }

    #[test]
    fn a_dead_or_deposed_leader_does_not_lead() {
        let mut reports = healthy();
        let deposed = ReplicaProgress { term: 5, peer_id: 12, ..reports[&StoreId::new(1)].clone() };
        reports.insert(StoreId::new(2), deposed);
        let mut region = outdated();
        judge(&mut region, &reports);
        assert_eq!((region.leader, region.lagging), (Some(StoreId::new(1)), vec![StoreId::new(2)]));

        let mut reports = healthy();
        reports.remove(&StoreId::new(1));
        let mut region = outdated();
        judge(&mut region, &reports);
        assert_eq!((region.leader, region.is_electing), (None, true));
    }

    #[test]
    fn a_split_that_the_scheduler_does_not_know_yet_is_noticed() {
        let mut reports = healthy();
        let known = of(&mut reports, 1).region.as_mut().unwrap();
        known.region_epoch = Some(RegionEpoch::default().after_split());
        assert!(!judge(&mut outdated(), &reports));
    }
}
