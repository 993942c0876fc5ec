//! Proves that other stores have the data of a region, before a damaged store deletes its own.
//!
//! Equal hashes are not enough, because a cache may have a good copy of a block that is corrupt on the disk. So these
//! stores also scrub their files.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;

use engine::{Damage, Engine};
use parking_lot::Mutex;
use proto::StoreId;
use proto::metapb::Region;
use rpc::Admin;
use rpc::admin::Hashed;
use server_common::Failure;
use slog::{Logger, info};

use super::{Blocked, kv_path};
use crate::config::Config;

/// One attempt of a damaged store to have its regions verified.
pub(super) struct Verifier {
    pub(super) admin: Admin,
    own: StoreId,
    scrubbed: BTreeSet<StoreId>,
}

impl Verifier {
    pub(super) fn new(admin: Admin, own: StoreId) -> Self {
        Verifier { admin, own, scrubbed: BTreeSet::new() }
    }

    /// Removes this store's peer of a verified region, by a membership change. So the peer keeps its vote and its log as
    /// long as it is a member.
    pub(super) async fn remove(&mut self, region: &Region, log: &Logger) -> Result<(), Blocked> {
        let own = region.peer_on_store(self.own).ok_or(Blocked::Changing(region.id))?;
        self.verify(region).await?;
        Box::pin(self.admin.remove_peer(region, *own)).await?;
        info!(log, "a damaged replica was removed"; "region" => region.id);
        Ok(())
    }

    /// Checks that a majority without this store has readable and equal data at a new log entry.
    pub(super) async fn verify(&mut self, region: &Region) -> Result<(), Blocked> {
        // The hashes come first, so that a blocked repair does not cause one scrub after the other.
        loop {
            let mut skipped = BTreeSet::from([self.own]);
            let hashed =
                Box::pin(self.admin.hash_replicas(&region.start_key, &mut skipped)).await?;
            if hashed.region.id != region.id || hashed.region.epoch() != region.epoch() {
                return Err(Blocked::Changing(region.id));
            }
            let Some(majority) = intact_majority(&hashed) else {
                self.move_leader_to_readable(&hashed).await;
                return Err(Blocked::Unverified(region.id));
            };
            self.check_no_difference(region).await?;
            if majority.is_subset(&self.scrubbed) {
                return Ok(());
            }
            for store in &majority - &self.scrubbed {
                self.admin.scrub(store).await?;
                self.scrubbed.insert(store);
            }
        }
    }

    /// An unreadable replica cannot be compared any more, so only the scheduler's record shows that it has differed.
    async fn check_no_difference(&self, region: &Region) -> Result<(), Blocked> {
        let ranges = self.admin.scheduler().differences(self.own).await?;
        if region.overlaps_any(&ranges) { Err(Blocked::Differing(region.id)) } else { Ok(()) }
    }

    /// Keeps a region readable while its repair is blocked. Otherwise two unreadable replicas may pass the leadership
    /// back and forth.
    async fn move_leader_to_readable(&self, hashed: &Hashed) {
        let Some((peer, _)) = hashed.readable().next() else { return };
        // The next attempt of the repair repeats a failed transfer.
        let _ = Box::pin(self.admin.transfer_leader(&hashed.region, peer)).await;
    }
}

/// Returns the stores with readable replicas, if they are a majority, and all have the same data.
fn intact_majority(hashed: &Hashed) -> Option<BTreeSet<StoreId>> {
    let stores: BTreeSet<_> = hashed.readable().map(|(peer, _)| peer.on_store()).collect();
    let is_majority = hashed.region.has_majority(|peer| stores.contains(&peer.on_store()));
    (is_majority && !hashed.differs()).then_some(stores)
}

/// Scrubs this store at the request of a damaged one.
pub(crate) struct Scrubber {
    /// The lock admits one scrub at a time.
    kv: Mutex<Arc<dyn Engine>>,
    path: PathBuf,
    /// The damage from before this start, which no cache can hide.
    known: BTreeSet<String>,
    failure: Arc<Failure>,
}

impl Scrubber {
    pub(crate) fn new(config: &Config, kv: &Arc<dyn Engine>, failure: &Arc<Failure>) -> Arc<Self> {
        let path = kv_path(config);
        let known = Damage::of(&path).entries();
        Arc::new(Scrubber {
            kv: Mutex::new(Arc::clone(kv)),
            path,
            known,
            failure: Arc::clone(failure),
        })
    }

    /// Blocks until all files are read. New corruption is an error, and restarts the store.
    pub(crate) fn run(&self, mut is_running: impl FnMut() -> bool) -> engine::Result<()> {
        self.kv.lock().scrub(&mut is_running)?;
        if !is_running() {
            return Err(engine::Error::Invalid { reason: "the store stops".to_owned() });
        }
        let new = &Damage::of(&self.path).entries() - &self.known;
        let mut files = new.iter().map(|name| self.path.join(name));
        let Some(path) = files.find(|path| Damage::is_data_file(path)) else { return Ok(()) };
        let error =
            engine::Error::Corrupt { path, reason: "its checksum does not match".to_owned() };
        self.failure.report(&error.to_string());
        Err(error)
    }
}

#[cfg(test)]
mod tests {
    use proto::metapb::Peer;

    use super::*;

    #[test]
    fn only_a_majority_of_equal_and_readable_replicas_is_intact() {
        for (hashes, expected) in [
            (&[None, Some(5), Some(5)][..], true),
            (&[None, Some(5), Some(6)], false),
            (&[None, Some(5), Some(5), Some(5), Some(6)], false),
            (&[None, Some(0), Some(0)], false),
            (&[None, Some(5), None], false),
            (&[None, Some(5)], false),
            (&[None], false),
        ] {
            let replicas: Vec<_> =
                (1..).map(|id| Peer { id, store_id: id }).zip(hashes.to_vec()).collect();
            let region = Region::default().with_peers(replicas.iter().map(|(peer, _)| *peer));
            assert_eq!(
                intact_majority(&Hashed { region, index: 9, replicas }).is_some(),
                expected,
                "{hashes:?}"
            );
        }
    }
}
