//! Compares the replicas of one region after the other in the background, as `tinykv-ctl check` does on demand.
//!
//! Checksums reveal data that has changed, but not data that a replica has never had, or has lost together with its
//! checksums. Only another replica shows that.
//!
//! The regions of a damaged store are compared out of turn and without pauses, because their [moves](crate::schedule::evacuation)
//! wait for that.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use proto::metapb::Region;
use rpc::Admin;
use rpc::admin::Hashed;
use slog::{Logger, debug, error, warn};
use tokio::time::sleep;
use util::worker::Tasks;

use crate::cluster::findings::Finding;
use crate::metadata::writer::{Task, record};
use crate::state::State;

/// The pause after a region is this multiple of the time that it took, so a store hashes for a hundredth of the time.
const PAUSES: u32 = 99;

/// The shortest pause, so that many small regions do not keep the stores busy.
const PAUSE_MIN: Duration = Duration::from_secs(1);

/// The number of regions of damaged stores that are compared at a time. A comparison mostly waits: for slow syncs, or for
/// many seconds if a store with a full disk never delivers its hash. A store queues eight hashes, and the passes need one.
const CONCURRENT_MAX: usize = 7;

type Outcome<T> = Result<T, Box<dyn std::error::Error + Send + Sync>>;

pub(crate) struct Comparer {
    pub(crate) state: Arc<State>,
    pub(crate) writer: Tasks<Task>,
    /// The pause before each pass over all regions. Zero disables these passes.
    pub(crate) period: Duration,
    pub(crate) logger: Logger,
}

impl Comparer {
    /// Runs until the future is dropped, and works while this scheduler leads.
    pub(crate) async fn run(self) {
        tokio::join!(self.run_passes(), self.run_for_moves());
    }

    async fn run_for_moves(&self) {
        loop {
            sleep(PAUSE_MIN).await;
            if let Err(error) = Box::pin(self.compare_for_moves()).await {
                debug!(self.logger, "the regions of damaged stores are not compared"; "error" => %error);
            }
        }
    }

    async fn compare_for_moves(&self) -> Outcome<()> {
        let clock = &self.state.clock;
        let regions = self.state.run_as_leader(|core| Ok(core.regions_to_compare(clock.now())))?;
        if regions.is_empty() {
            return Ok(());
        }
        let admin = &self.state.admin().await?;
        let compare = |region: Region| async move {
            let Some(finding) = self.examine(admin, &region).await? else { return Ok(()) };
            self.state.run_as_leader(|core| {
                core.cluster.record_finding(region.region_id(), finding, clock.now());
                Ok(())
            })?;
            Ok(())
        };
        stream::iter(regions).map(Ok).try_for_each_concurrent(CONCURRENT_MAX, compare).await
    }

    /// Returns who can read a region, or `None` if its replicas differ, or if another region has taken its place.
    async fn examine(&self, admin: &Admin, region: &Region) -> Outcome<Option<Finding>> {
        let hashed = match admin.compare_replicas(&region.start_key, &mut BTreeSet::new()).await {
            Ok(hashed) => hashed,
            Err(error) => {
                warn!(self.logger, "the comparison of replicas skips a region"; "error" => %error);
                // An empty finding allows no move, and makes the next attempt wait.
                return Ok(Some(Finding { epoch: region.epoch(), ..Finding::default() }));
            }
        };
        self.publish(&hashed).await?;
        if hashed.differs() || hashed.region.id != region.id {
            return Ok(None);
        }
        Ok(Some(Finding {
            epoch: hashed.region.epoch(),
            readable: hashed.readable().map(|(peer, _)| peer.on_store()).collect(),
            unreadable: hashed.corrupt().map(|peer| peer.on_store()).collect(),
        }))
    }

    async fn run_passes(&self) {
        while !self.period.is_zero() {
            sleep(self.period).await;
            if let Err(error) = Box::pin(self.finish_pass()).await {
                debug!(self.logger, "the comparison of replicas pauses"; "error" => %error);
            }
        }
    }

    /// Continues where the last comparison has ended, also that of an earlier leader.
    async fn finish_pass(&self) -> Outcome<()> {
        let mut start =
            self.state.run_as_leader(|core| Ok(core.cluster.comparisons.next_key.clone()))?;
        let admin = self.state.admin().await?;
        loop {
            let began = self.state.clock.now();
            start = self.compare(&admin, &start).await?;
            let took = self.state.clock.now().since(began);
            record(&self.writer, |reply| Task::AdvanceComparisons(start.clone(), reply)).await?;
            // The pause is limited, because a long comparison has mostly waited for a store.
            sleep((took * PAUSES).max(PAUSE_MIN).min(self.period)).await;
            if start.is_empty() {
                return Ok(());
            }
        }
    }

    /// Compares the replicas of the region with this key, and returns the key at which the region ends.
    async fn compare(&self, admin: &Admin, key: &[u8]) -> Outcome<Bytes> {
        let hashed = match admin.compare_replicas(key, &mut BTreeSet::new()).await {
            Ok(hashed) => hashed,
            Err(error) => {
                // One unavailable region must not stop the comparison of all others. If it has had no leader since this
                // scheduler was elected, it is even unknown, and the scan finds the region after it.
                let found = admin.scheduler().scan_regions(key, b"", 1).await?.pop();
                warn!(self.logger, "the comparison of replicas skips a region"; "error" => %error);
                return Ok(match found.map(|it| it.region) {
                    Some(next) if next.start_key > key => next.start_key,
                    Some(skipped) => skipped.end_key,
                    None => Bytes::new(),
                });
            }
        };
        self.publish(&hashed).await?;
        Ok(hashed.region.end_key)
    }

    /// Records in the metadata whether the replicas differ.
    async fn publish(&self, hashed: &Hashed) -> Outcome<()> {
        if hashed.differs() {
            error!(self.logger, "replicas differ"; "error" => hashed.describe());
        }
        if let Some(comparison) = hashed.comparison() {
            record(&self.writer, |reply| Task::PutComparison(comparison, reply)).await?;
        }
        Ok(())
    }
}
