//! Proves that other stores have all data of a damaged store, before that store deletes its own.
//!
//! A *witness* is a store that can write, is not drained, and knows of no damage of its own. In each region, the witnesses must
//! be a majority, and all readable replicas must have the same hash. That is not enough, because a cache may have a good
//! copy of a block that is corrupt on the disk. So the witnesses also scrub their files.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{join_all, try_join_all};
use proto::StoreId;
use proto::metapb::{Peer, Region, Store, StoreState};
use proto::region::ends_within;
use rpc::Admin;
use rpc::admin::Hashed;
use rpc::diagnostics::ServerClient;
use slog::{Logger, info};
use tokio::time::{sleep, timeout};

use super::PROBLEMS;
use crate::cluster::ClusterClient;

/// The pause before something that has failed is tried again.
pub(super) const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// How often a region is tried before it blocks the repair. In a busy cluster some region always changes, and that must
/// not make the whole verification begin again.
const ATTEMPTS_MAX: usize = 3;

/// A store is no witness if a write takes longer than this.
const WRITE_TIMEOUT: Duration = Duration::from_secs(4);

/// The log shows the progress after this many regions.
const PROGRESS_EVERY: usize = 100;

/// Why the replacement of a store has to wait.
#[derive(Debug, thiserror::Error)]
pub(super) enum Blocked {
    #[error("region {0} has no majority on other stores{1}")]
    NoWitnesses(u64, String),
    #[error("an administrator is removing it, so it must not come back")]
    BeingRemoved,
    #[error("no majority of region {0} has verified its data")]
    Unverified(u64),
    #[error("the replicas of region {0} differ, and this store may have the last good one")]
    Differing(u64),
    #[error("the scheduler does not know all regions and their leaders")]
    UnknownRegions,
    #[error(transparent)]
    Request(#[from] rpc::Error),
    #[error("the state of the repair cannot be saved: {0}")]
    Disk(#[from] std::io::Error),
}

/// One attempt of a damaged store to have its regions verified.
pub(super) struct Verifier<'a> {
    client: &'a ClusterClient,
    /// Keeps its connections between the probes, which are sent every second.
    prober: Admin,
    own: StoreId,
    /// The regions with a replica on the damaged store. That store gets no further ones.
    regions: Vec<Region>,
    log: &'a Logger,
}

impl<'a> Verifier<'a> {
    /// Fails if the verification has no chance. Unlike the verification itself, this reads no data.
    pub(super) async fn new(
        client: &'a ClusterClient,
        own: StoreId,
        log: &'a Logger,
    ) -> Result<Self, Blocked> {
        let mut regions = all_regions(client).await?;
        regions.retain(|region| region.peer_on_store(own).is_some());
        let verifier = Verifier { client, prober: client.new_admin(), own, regions, log };
        verifier.witnesses().await?;
        Ok(verifier)
    }

    /// Reads all data of the regions on the witnesses, which may take hours.
    pub(super) async fn verify(&self) -> Result<(), Blocked> {
        let witnesses = self.witnesses().await?;
        let mut admin = self.client.new_admin();
        let mut holders = BTreeSet::new();
        for (done, region) in self.regions.iter().enumerate() {
            if done % PROGRESS_EVERY == 0 {
                info!(self.log, "verifying the other replicas"; "regions_left" => self.regions.len() - done);
            }
            // The region may have split or merged by now.
            let mut start = region.start_key.clone();
            loop {
                let current = self.compare(&mut admin, &start, &witnesses).await?;
                holders.extend(current.peers.iter().map(Peer::on_store));
                if ends_within(&region.end_key, &current.end_key) {
                    break;
                }
                start = current.end_key;
            }
        }
        info!(self.log, "the other stores scrub their files");
        try_join_all(holders.intersection(&witnesses).map(|store| admin.scrub(*store))).await?;
        self.witnesses().await.map(drop)
    }

    /// Returns as soon as a region needs the damaged store. A single response that is late does not count.
    pub(super) async fn needed(&self) -> Blocked {
        let mut has_failed = false;
        loop {
            sleep(RETRY_PAUSE).await;
            match self.witnesses().await {
                Err(reason) if has_failed => return reason,
                result => has_failed = result.is_err(),
            }
        }
    }

    /// Returns the witnesses. Fails unless they are enough for each region.
    async fn witnesses(&self) -> Result<BTreeSet<StoreId>, Blocked> {
        let stores = self.client.scheduler.stores(false).await?;
        let mut witnesses = BTreeSet::new();
        let mut excused = BTreeMap::new();
        let (own, others): (Vec<_>, Vec<_>) =
            stores.iter().partition(|it| it.store_id() == self.own);
        if own.iter().any(|own| own.state() == StoreState::Offline) {
            return Err(Blocked::BeingRemoved);
        }
        let responses = join_all(others.iter().map(|store| self.excuse(store))).await;
        for (store, excuse) in others.iter().zip(responses) {
            if let Some(excuse) = excuse {
                excused.insert(store.id, format!("; store {} {excuse}", store.id));
            } else {
                witnesses.insert(store.store_id());
            }
        }
        // An unreadable replica cannot be compared any more, so only the scheduler's record shows that it has differed.
        let differences = self.client.scheduler.differences(self.own).await?;
        for region in &self.regions {
            if region.overlaps_any(&differences) {
                return Err(Blocked::Differing(region.id));
            }
            if !region.has_majority(|peer| witnesses.contains(&peer.on_store())) {
                let reasons = region.voters().filter_map(|peer| excused.remove(&peer.store_id));
                return Err(Blocked::NoWitnesses(region.id, reasons.collect()));
            }
        }
        Ok(witnesses)
    }

    /// Returns why a store is no witness.
    async fn excuse(&self, store: &Store) -> Option<&'static str> {
        let info = ServerClient::new(&store.address, self.client.security()).info().await;
        let Ok(info) = info else { return Some("does not respond") };
        if info.problems.iter().any(|problem| PROBLEMS.contains(&problem.kind())) {
            return Some("is damaged too");
        }
        // A store whose disk hangs still responds. An error is no excuse, because a busy store rejects the probe.
        if timeout(WRITE_TIMEOUT, self.prober.probe(store.store_id())).await.is_err() {
            return Some("does not finish its writes");
        }
        store.is_drained.then_some("is drained")
    }

    /// Compares the replicas of the region with this key, and returns that region. The replica of the damaged store takes
    /// part if it can, because it may be the last good one.
    async fn compare(
        &self,
        admin: &mut Admin,
        key: &[u8],
        witnesses: &BTreeSet<StoreId>,
    ) -> Result<Region, Blocked> {
        let mut attempts = 0;
        loop {
            let hashed = Box::pin(admin.hash_replicas(key, &mut BTreeSet::new())).await?;
            if is_verified(&hashed, witnesses) {
                return Ok(hashed.region);
            }
            attempts += 1;
            if attempts == ATTEMPTS_MAX {
                let Some(difference) = hashed.comparison().filter(|_| hashed.differs()) else {
                    return Err(Blocked::Unverified(hashed.region.id));
                };
                self.client.scheduler.put_comparison(&difference).await?;
                return Err(Blocked::Differing(hashed.region.id));
            }
            sleep(RETRY_PAUSE).await;
            *admin = self.client.new_admin();
        }
    }
}

/// Fails if a region or its leader stays unknown, because the scheduler forgets no store then.
async fn all_regions(client: &ClusterClient) -> Result<Vec<Region>, Blocked> {
    let mut regions = Vec::new();
    let mut start = Bytes::new();
    let mut attempts = 0;
    loop {
        attempts += 1;
        for found in client.scheduler.scan_regions(&start, b"", 0).await? {
            // After a split, there is a gap until both halves have reported.
            if found.region.start_key > start || found.leader.is_none() {
                break;
            }
            attempts = 0;
            start = found.region.end_key.clone();
            regions.push(found.region);
            if start.is_empty() {
                return Ok(regions);
            }
        }
        match attempts {
            0 => {}
            ATTEMPTS_MAX => return Err(Blocked::UnknownRegions),
            _ => sleep(RETRY_PAUSE).await,
        }
    }
}

/// Returns whether the witnesses that have read their replicas are a majority, and no readable replica differs.
fn is_verified(hashed: &Hashed, witnesses: &BTreeSet<StoreId>) -> bool {
    let readable: BTreeSet<_> = hashed.readable().map(|(peer, _)| peer.on_store()).collect();
    let intact = &readable & witnesses;
    hashed.region.has_majority(|peer| intact.contains(&peer.on_store())) && !hashed.differs()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_majority_of_equal_and_readable_replicas_on_witnesses_is_verified() {
        // The first store is the damaged one.
        let witnesses = (2..=5).map(StoreId::new).collect();
        for (hashes, expected) in [
            (&[None, Some(5), Some(5)][..], true),
            (&[Some(0), Some(5), Some(5)], true),
            (&[Some(6), Some(5), Some(5)], false),
            (&[Some(5), Some(5), None], false),
            (&[None, Some(5), Some(6)], false),
            (&[None, Some(5), Some(5), Some(5), Some(6)], false),
            (&[None, Some(0), Some(0)], false),
            (&[None, Some(5)], false),
            (&[Some(5)], false),
        ] {
            let replicas: Vec<_> =
                (1..).map(|id| Peer { id, store_id: id }).zip(hashes.to_vec()).collect();
            let region = Region::default().with_peers(replicas.iter().map(|(peer, _)| *peer));
            let hashed = Hashed { region, index: 9, replicas };
            assert_eq!(is_verified(&hashed, &witnesses), expected, "{hashes:?}");
        }
    }
}
