//! Garbage collection and range deletes in the bank.
//!
//! The [`Sweep`] of locks and each store's [`GcWorker`] are the production code. Versions live
//! for a few election timeouts, so the safe point overtakes running transactions. Some stores never
//! get the safe point from the scheduler, and learn it only from logs and snapshots.
//!
//! The primary key of some transfers is a *receipt*, a new key after all accounts. Range deletes
//! remove the receipts, and with them the commit records that decide the locks on accounts.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use proto::kvrpcpb::{Context, LockInfo};
use proto::tinykvext::Hold;
use proto::{RegionId, Timestamp};
use raftstore::Router;
use rpc::locks::sweep::{Step, Sweep};
use scheduler::cluster::gc::UnlockedReplicas;
use scheduler::cluster::service_safe_points::ServiceSafePoints;
use storage::mvcc::encode_user_key;
use storage::txn::{CheckStatus, DeleteRange, ResolveLock, ScanLocks, TxnStatus};
use storage::{GcWorker, KeyError, Kv, Locked};
use tinykv_client::KeyRange;
use util::clock::Instant;

use super::environment::Environment;

/// The prefix of all receipts.
pub(super) const RECEIPTS: &str = "r";

/// The maximum time to live of a service safe point, in seconds.
const SERVICE_SAFE_POINT_TTL: u64 = 2;

/// The bounds up to which records may be removed.
#[derive(Default)]
pub(super) struct Garbage {
    /// The safe point that the scheduler has published.
    pub(super) safe_point: u64,
    /// The version of the last range delete, which may be incomplete.
    pub(super) deleted: u64,
    service_safe_points: ServiceSafePoints,
}

impl Garbage {
    /// Returns the timestamp up to which the commit records of a key may be gone.
    pub(super) fn horizon(&self, key: &[u8]) -> u64 {
        self.safe_point.max(self.deleted_at(key))
    }

    /// Returns the timestamp up to which a range delete may have removed the records of a key.
    pub(super) fn deleted_at(&self, key: &[u8]) -> u64 {
        if key.starts_with(RECEIPTS.as_bytes()) { self.deleted } else { 0 }
    }
}

impl Environment {
    /// Registers a short-lived service safe point, and returns the current safe point.
    pub(super) fn add_service_safe_point(
        &self,
        name: String,
        timestamp: u64,
        period: Duration,
    ) -> u64 {
        let request = Hold { name, timestamp, ..Hold::default() };
        let seconds = period.as_secs().min(SERVICE_SAFE_POINT_TTL);
        let now = self.time.now().as_secs();
        let mut garbage = self.garbage.borrow_mut();
        garbage.service_safe_points =
            garbage.service_safe_points.with(request, seconds, now).expect("clients are few");
        garbage.safe_point
    }

    /// Advances the safe point and deletes receipts, until all faults are repaired.
    pub(super) async fn remove_repeatedly(self: Rc<Self>) {
        while !self.is_healed.get() {
            let target = self.next_ts();
            self.time.sleep(self.some_time(4000)).await;
            let Some(resolved) = self.resolve_locks(target).await else { continue };
            if self.chance(1, 4) {
                self.delete_receipts(resolved).await;
            } else {
                self.publish(resolved);
            }
        }
    }

    /// Resolves all locks, and waits for those that are alive.
    pub(super) async fn resolve_all_locks(self: Rc<Self>) {
        let now = self.next_ts();
        while self.resolve_locks(now).await != Some(now) {}
    }

    /// Deletes all receipts, and declares all old versions garbage. There must be no locks.
    pub(super) async fn remove_all(self: Rc<Self>) {
        self.garbage.borrow_mut().service_safe_points = ServiceSafePoints::default();
        self.publish(self.next_ts());
        self.delete_receipts(self.next_ts()).await;
    }

    fn publish(&self, resolved: u64) {
        let mut garbage = self.garbage.borrow_mut();
        let allowed =
            garbage.service_safe_points.limit(resolved.into(), self.time.now().as_secs()).get();
        self.update_counts(|counts| {
            counts.safe_points += u64::from(allowed > garbage.safe_point && !self.is_healed.get());
        });
        garbage.safe_point = garbage.safe_point.max(allowed);
        self.record(allowed, || format!("the safe point is {}", garbage.safe_point));
    }

    /// Runs a round. Returns the timestamp up to which committed transactions have no locks, or
    /// `None` if the scheduler has lost its leadership.
    async fn resolve_locks(self: &Rc<Self>, target: u64) -> Option<u64> {
        let now = Timestamp::new(self.next_ts());
        let mut sweep = Sweep::new(now.min(target.into()));
        let mut unlocked = UnlockedReplicas::default();
        for (kv, router) in self.running_stores().iter().filter(|_| self.chance(7, 8)) {
            unlocked.0.insert(router.store(), kv.list_unlocked(router, RegionId::new(0)).replicas);
        }
        while self.is_healed.get() || !self.chance(1, 100) {
            match sweep.step() {
                Step::Finished => return Some(sweep.max_version().get()),
                Step::Scan(start) => {
                    let region = self.scheduler.region_by_key(&encode_user_key(&start));
                    if let Some(next) = region.and_then(|region| unlocked.skip(&region)) {
                        self.update_counts(|counts| counts.skipped += 1);
                        sweep.scanned(Vec::new(), next);
                        continue;
                    }
                    let scan = ScanLocks {
                        start: start.clone(),
                        end: Bytes::new(),
                        max_ts: sweep.max_version(),
                        limit: 3,
                    };
                    let call = self.ask(start, scan, |kv, context, scan| async move {
                        kv.read(&context, scan).await
                    });
                    let Some((found, end)) = call.await else { continue };
                    let locks = found.locks.into_iter().map(lock_info).collect();
                    sweep.scanned(locks, found.next.unwrap_or(end));
                }
                Step::Visit(lock) => match self.resolve_old_lock(&lock, now).await {
                    Some(true) => sweep.resolved(&lock),
                    Some(false) => sweep.stay_below(&lock),
                    None => sweep.failed(),
                },
            }
        }
        None
    }

    /// Resolves a lock unless its transaction is alive at `now`, and returns whether it has.
    async fn resolve_old_lock(self: &Rc<Self>, lock: &LockInfo, now: Timestamp) -> Option<bool> {
        let primary = lock.primary_lock.clone();
        let lock_ts = Timestamp::new(lock.lock_version);
        let check = CheckStatus {
            primary: primary.clone(),
            lock_ts,
            current_ts: now,
            ..Default::default()
        };
        let call = self.ask(primary, check, |kv, context, check| async move {
            ttl_and_commit_ts(kv.check_status(&context, check).await)
        });
        let ((ttl, commit_ts), _) = call.await?;
        if ttl > 0 {
            return Some(false);
        }
        let resolve = ResolveLock::new(lock_ts, Timestamp::non_zero(commit_ts));
        let call = self.ask(lock.key.clone(), resolve, |kv, context, resolve| async move {
            kv.resolve_lock(&context, resolve).await
        });
        call.await.map(|_| true)
    }

    /// Deletes the receipts that were committed up to `version`, region by region.
    async fn delete_receipts(self: &Rc<Self>, version: u64) {
        let version = self.garbage.borrow().deleted.max(version).max(1);
        self.garbage.borrow_mut().deleted = version;
        self.record(version, || format!("receipts up to {version} are deleted"));
        self.update_counts(|counts| counts.range_deletes += u64::from(!self.is_healed.get()));
        let KeyRange { mut start, end } = KeyRange::prefix(RECEIPTS);
        while !start.is_empty() && start < end {
            let delete =
                DeleteRange { start: start.clone(), end: end.clone(), version: version.into() };
            let call = self.ask(start.clone(), delete, |kv, context, delete| async move {
                kv.delete_range(&context, delete).await
            });
            if let Some((_, end)) = call.await {
                start = end;
            }
        }
    }

    /// Sends a request to the region of a key. Returns the response, and the first key after the region.
    async fn ask<R: Clone, T: 'static, F: Future<Output = storage::Result<T>> + 'static>(
        self: &Rc<Self>,
        key: Bytes,
        request: R,
        call: impl Fn(Arc<Kv>, Context, R) -> F,
    ) -> Option<(T, Bytes)> {
        let send = |kv, context: Context, _| {
            let region = self.scheduler.region_by_id(context.region_id.into());
            let region = region.filter(|region| region.region_epoch == context.region_epoch);
            let response = call(kv, context, request.clone());
            async move { response.await.map(|response| (response, region)) }
        };
        let responses = self.request(&[key], |key| key, send).await?;
        let (_, (response, region)) = responses.expect("no key rejects these requests").pop()?;
        Some((response, codec::boundary::first_key(&region?.end_key).into()))
    }

    /// Runs the GC worker of a store, which never ends on its own.
    pub(super) async fn collect(self: Rc<Self>, router: Router) {
        let page = self.pick(&[2, 5, 20, 20]).expect("not empty");
        let mut gc_worker = GcWorker::new(router).with_page(page);
        let hears_scheduler = self.chance(2, 3);
        loop {
            let hears = hears_scheduler || self.is_healed.get();
            let safe_point = if hears { self.garbage.borrow().safe_point } else { 0 };
            let now = Instant::default() + self.time.now();
            let before = gc_worker.stats(now).removed;
            let pause = gc_worker.step(safe_point.into(), now).await.ok().flatten();
            if !self.is_healed.get() {
                let removed = gc_worker.stats(now).removed - before;
                self.update_counts(|counts| counts.collected += removed);
            }
            self.time.sleep(pause.unwrap_or(self.election).max(Duration::from_millis(1))).await;
        }
    }
}

/// Translates a status as the scheduler's client does.
fn ttl_and_commit_ts(status: storage::Result<TxnStatus>) -> storage::Result<(u64, u64)> {
    match status {
        Ok(TxnStatus::Alive(lock)) => Ok((lock.ttl(), 0)),
        Ok(TxnStatus::Committed { commit_ts }) => Ok((0, commit_ts.get())),
        Ok(_) => Ok((0, 0)),
        Err(error) if matches!(error.as_key_error(), Some(KeyError::PrimaryMismatch(_))) => {
            Ok((1, 0))
        }
        Err(error) => Err(error),
    }
}

fn lock_info(Locked { key, lock }: Locked) -> LockInfo {
    LockInfo {
        primary_lock: lock.primary,
        lock_version: lock.ts.get(),
        key,
        lock_ttl: lock.ttl,
        ..LockInfo::default()
    }
}
