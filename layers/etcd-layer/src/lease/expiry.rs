//! Watches the renewals, and revokes the leases whose [deadline](super::deadlines) has passed.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::future::pending;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{join_all, join4};
use futures_util::stream::poll_fn;
use futures_util::{StreamExt as _, TryStreamExt as _};
use parking_lot::Mutex;
use proto::RegionId;
use tinykv_client::{Atomic, Environment, Event, ProgressRequests, Timestamp};
use tokio::sync::{Notify, Semaphore, mpsc, watch};

use super::checkpoint::Checkpoint;
use super::deadlines::{Deadlines, Priority, Renewal, STEP_MAX};
use super::outages::Outages;
use crate::{Layer, Result, Warning, keys};

/// The pause between two steps, and after an error.
const STEP: Duration = Duration::from_millis(250);

/// The pause between two writes of the checkpoint.
const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(2);

/// The number of revokers in each pool. A backlog must leave room for the requests of clients.
const REVOKERS: usize = 12;

/// A revoke that makes no progress for this long has stalled. Its keys may be locked, or in an unavailable region.
const STALL: Duration = Duration::from_millis(500);

/// The number of stalled revokes that may continue in each pool. Its other revokers must stay free for the other leases.
const STALLED_MAX: usize = REVOKERS / 2;

/// The number of regions that may wait for the start of their probes. The next stall reports any other one again.
const SUSPECTS_MAX: usize = 256;

/// A version of the checkpoint, and the available time of this process that it may include.
#[derive(Clone, Copy)]
struct Counted {
    version: Timestamp,
    until: Duration,
}

/// Why a revoke is canceled.
#[derive(PartialEq, Eq)]
enum Canceled {
    /// It needs an unavailable region. The probe of that region will retry it.
    Deferred,
    /// It has stalled while too many others have.
    Stalled,
}

/// The revokers with one priority. A blocked revoke takes far longer than a healthy one, so taking turns at the same
/// revokers would leave little time for the healthy ones.
struct Pool {
    priority: Priority,
    stalled: Semaphore,
}

struct Expiry<'a, E> {
    layer: &'a Layer<E>,
    deadlines: Mutex<Deadlines>,
    has_stepped: Notify,
    outages: Outages,
    /// The regions to probe, each with one of its keys.
    suspects: mpsc::Sender<(RegionId, Bytes)>,
}

impl<E: Environment> Layer<E> {
    /// Expires leases until the future is dropped. Any number of layers may do this at the same time.
    pub(crate) async fn expire_leases(&self, warn: impl Fn(Warning)) -> Infallible {
        let (suspects, to_probe) = mpsc::channel(SUSPECTS_MAX);
        let expiry = Expiry {
            layer: self,
            deadlines: Mutex::default(),
            has_stepped: Notify::new(),
            outages: Outages::default(),
            suspects,
        };
        let pools = [Priority::Oldest, Priority::Latest, Priority::Retry]
            .map(|priority| Pool { priority, stalled: Semaphore::new(STALLED_MAX) });
        let revokers = (0..REVOKERS).flat_map(|_| &pools);
        let revokers = join_all(revokers.map(|pool| expiry.revoke_expired(pool)));
        let probes = expiry.probe_suspects(to_probe, warn);
        join4(expiry.observe(), expiry.keep_checkpoint(), revokers, probes).await.0
    }
}

impl<E: Environment> Expiry<'_, E> {
    async fn observe(&self) -> Infallible {
        loop {
            // Requests of clients report the same errors.
            let Err(_) = self.follow().await;
            self.layer.client.sleep(STEP).await;
        }
    }

    /// Reads all renewals, and follows their changes.
    async fn follow(&self) -> Result<Infallible> {
        let client = &self.layer.client;
        let mut known_until = client.timestamp().await?;
        self.scan(known_until).await?;
        let progress = ProgressRequests::default();
        let mut changes =
            client.watch(keys::leases(), known_until).with_progress_requests(progress.clone());
        let mut step_start = client.now();
        loop {
            let leases = self.deadlines.lock().len();
            self.layer.leases.known.store(leases as u64, Ordering::Relaxed);
            if leases == 0 {
                known_until = self.apply(&changes.recv().await?);
                continue;
            }
            client.sleep(STEP).await;
            let Ok(now) = client.timestamp().await else { continue };
            progress.request(now);
            while known_until < now {
                known_until = self.apply(&changes.recv().await?);
            }
            if self.layer.may_lack_renewals().await.unwrap_or(true) {
                continue;
            }
            let step_end = client.now();
            self.deadlines.lock().step(step_end.since(step_start), known_until);
            step_start = step_end;
            self.has_stepped.notify_waiters();
        }
    }

    async fn scan(&self, at: Timestamp) -> Result<()> {
        let snapshot = self.layer.client.snapshot(at);
        let checkpoint = snapshot.get(keys::checkpoint()).await?;
        let checkpoint = Checkpoint::decode(checkpoint.unwrap_or_default());
        let mut entries = snapshot.scan(keys::leases()).versioned().into_stream();
        let mut found = BTreeSet::new();
        while let Some(entry) = entries.try_next().await? {
            if let Some(renewal) = renewal(&entry.key, &entry.value, entry.version) {
                found.insert(renewal.lease);
                let waited = checkpoint.waited_since(renewal.version);
                self.deadlines.lock().resume(renewal, waited);
            }
        }
        self.deadlines.lock().retain(&found);
        Ok(())
    }

    /// Notes the changes of an event, and returns its timestamp.
    fn apply(&self, event: &Event) -> Timestamp {
        let mut deadlines = self.deadlines.lock();
        for (key, value) in event.changes.iter() {
            if let Some(renewal) = value.as_ref().and_then(|ttl| renewal(key, ttl, event.at)) {
                deadlines.renew(renewal);
            } else if let Some(lease) = keys::lease_of_renewal(key) {
                deadlines.remove(lease);
            }
        }
        event.at
    }

    async fn keep_checkpoint(&self) {
        let mut counted = None;
        loop {
            self.layer.client.sleep(CHECKPOINT_INTERVAL).await;
            counted = Box::pin(self.advance_checkpoint(counted)).await.unwrap_or(None);
        }
    }

    /// Adds the available time since the last call, unless another process has written the checkpoint in between. So no
    /// time counts twice.
    async fn advance_checkpoint(&self, last: Option<Counted>) -> Result<Option<Counted>> {
        let client = &self.layer.client;
        let Some(oldest) = self.deadlines.lock().oldest_renewal() else { return Ok(None) };
        let stored = client.get(keys::checkpoint()).await?;
        let (version, value) = stored.map(|it| (it.version, it.value)).unwrap_or_default();
        let (available, now) = self.deadlines.lock().now();
        let Some(last) = last.filter(|last| last.version == version) else {
            // The current step may have begun before that write.
            return Ok(Some(Counted { version, until: available + STEP_MAX }));
        };
        if available <= last.until {
            return Ok(Some(last));
        }
        let mut checkpoint = Checkpoint::decode(value);
        checkpoint.advance(available.saturating_sub(last.until), now, oldest);
        let unchanged = Atomic::new().if_version(keys::checkpoint(), version);
        let executed =
            client.atomic(unchanged.put(keys::checkpoint(), checkpoint.encode())).await?;
        let counted = Counted { version: executed.version, until: available };
        Ok(executed.failed.is_none().then_some(counted))
    }

    async fn revoke_expired(&self, pool: &Pool) {
        loop {
            let expired = self.deadlines.lock().pop_expired(pool.priority);
            let Some(renewal) = expired else {
                self.has_stepped.notified().await;
                continue;
            };
            let (on_read, reads) = watch::channel(Vec::new());
            let needs_retry = tokio::select! {
                biased;
                result = Box::pin(self.revoke(renewal, &on_read)) => result.is_err(),
                why = Box::pin(self.supervise(pool, renewal, reads)) => why == Canceled::Stalled,
            };
            if needs_retry {
                self.deadlines.lock().retry(renewal);
            }
        }
    }

    /// Follows the reads of a revoke, and ends if that must be canceled.
    async fn supervise(
        &self,
        pool: &Pool,
        renewal: Renewal,
        mut reads: watch::Receiver<Vec<Bytes>>,
    ) -> Canceled {
        let mut regions = BTreeMap::new();
        loop {
            let keys = reads.borrow_and_update().clone();
            regions.clear();
            tokio::select! {
                biased;
                Ok(()) = reads.changed() => {}
                () = self.defer(renewal, keys, &mut regions) => return Canceled::Deferred,
                () = self.layer.client.sleep(STALL) => break,
            }
        }
        for suspect in regions {
            let _ = self.suspects.try_send(suspect);
        }
        match pool.stalled.try_acquire() {
            Ok(_permit) => pending().await,
            Err(_) => Canceled::Stalled,
        }
    }

    /// Notes the regions of some keys, and ends if the lease now waits for one of them.
    async fn defer(
        &self,
        renewal: Renewal,
        keys: Vec<Bytes>,
        regions: &mut BTreeMap<RegionId, Bytes>,
    ) {
        for key in keys {
            let Ok(region) = self.layer.client.region_id(&key).await else { continue };
            if self.outages.defer(renewal, region) {
                return;
            }
            regions.insert(region, key);
        }
        pending::<()>().await;
    }

    async fn probe_suspects(
        &self,
        mut suspects: mpsc::Receiver<(RegionId, Bytes)>,
        warn: impl Fn(Warning),
    ) {
        let warn = &warn;
        let probe = |(region, key)| async move {
            let on_outage = || warn(Warning::RegionUnavailable(region));
            for renewal in self.outages.probe(&self.layer.client, (region, key), on_outage).await {
                self.deadlines.lock().retry(renewal);
            }
        };
        poll_fn(|context| suspects.poll_recv(context)).for_each_concurrent(None, probe).await;
    }

    /// Revokes a lease unless it has another renewal.
    async fn revoke(&self, expired: Renewal, on_read: &watch::Sender<Vec<Bytes>>) -> Result<()> {
        let Renewal { lease, version, ttl } = expired;
        if !ttl.is_zero() {
            let unchanged = Atomic::new().if_version(keys::renewal(lease), version);
            if !self.layer.close(lease, unchanged).await? {
                // The watch reports a newer renewal, but not an older one after a recovery that has lost commits.
                let found = self.layer.client.get(keys::renewal(lease)).await?;
                let found = found.and_then(|it| renewal(&it.key, &it.value, it.version));
                self.deadlines.lock().correct(expired, found);
                return Ok(());
            }
            self.layer.leases.expired.fetch_add(1, Ordering::Relaxed);
        }
        let on_read = |keys| drop(on_read.send_replace(keys));
        self.layer.finish_revoke_with(lease, on_read).await.map(drop)
    }
}

fn renewal(key: &[u8], value: &[u8], version: Timestamp) -> Option<Renewal> {
    let lease = keys::lease_of_renewal(key)?;
    let seconds = u64::try_from(keys::number(key, value).ok()?).ok()?;
    Some(Renewal { lease, version, ttl: Duration::from_secs(seconds) })
}
