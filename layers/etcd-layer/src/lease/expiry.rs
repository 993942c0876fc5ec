//! Watches the renewals, and revokes the leases whose [deadline](super::deadlines) has passed.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::TryStreamExt as _;
use futures_util::future::{join_all, join3};
use parking_lot::Mutex;
use tinykv_client::{Atomic, Environment, Event, ProgressRequests, Timestamp};
use tokio::sync::Notify;

use super::checkpoint::Checkpoint;
use super::deadlines::{Deadlines, Renewal, STEP_MAX};
use crate::{Layer, Result, Warning, keys};

/// The pause between two steps, and after an error.
const STEP: Duration = Duration::from_millis(250);

/// The pause between two writes of the checkpoint.
const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(2);

/// Maximum number of concurrent revokes. A backlog must leave room for the requests of clients.
const REVOKERS: usize = 32;

/// A version of the checkpoint, and the available time of this process that it may include.
#[derive(Clone, Copy)]
struct Counted {
    version: Timestamp,
    until: Duration,
}

struct Expiry<'a, E> {
    layer: &'a Layer<E>,
    deadlines: Mutex<Deadlines>,
    has_stepped: Notify,
}

impl<E: Environment> Layer<E> {
    /// Expires leases until the future is dropped. Any number of layers may do this at the same time.
    pub(crate) async fn expire_leases(&self, warn: impl Fn(Warning)) -> Infallible {
        let expiry =
            Expiry { layer: self, deadlines: Mutex::default(), has_stepped: Notify::new() };
        let revokers = join_all((0..REVOKERS).map(|_| expiry.revoke_expired(&warn)));
        join3(expiry.observe(), expiry.keep_checkpoint(), revokers).await.0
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
        let (version, value) = stored.map_or_default(|it| (it.version, it.value));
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

    async fn revoke_expired(&self, warn: impl Fn(Warning)) {
        loop {
            let expired = self.deadlines.lock().pop_expired();
            let Some((renewal, timeout)) = expired else {
                self.has_stepped.notified().await;
                continue;
            };
            if let Err(error) =
                self.layer.within(timeout, Box::pin(self.revoke(renewal))).await.flatten()
            {
                warn(Warning::RevokeFailed(error));
                self.deadlines.lock().retry(renewal);
            }
        }
    }

    /// Revokes a lease unless it has another renewal.
    async fn revoke(&self, expired: Renewal) -> Result<()> {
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
        self.layer.finish_revoke(lease).await.map(drop)
    }
}

fn renewal(key: &[u8], value: &[u8], version: Timestamp) -> Option<Renewal> {
    let lease = keys::lease_of_renewal(key)?;
    let seconds = u64::try_from(keys::number(key, value).ok()?).ok()?;
    Some(Renewal { lease, version, ttl: Duration::from_secs(seconds) })
}
