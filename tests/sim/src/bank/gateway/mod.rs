//! Applications that use the etcd layer. Each is also a gateway: it has a layer of its own, which expires leases.
//!
//! They only record [`Claim`]s about what they have seen. In the end, `claims` compares those with the commit records.

mod claims;

use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use etcd_layer::revision::{EPOCH_MS, revision, timestamp};
use etcd_layer::{Error, Layer, Member, Result};
use futures_util::future::{join, select};
use futures_util::{StreamExt as _, stream};
use proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::response_op::Response;
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{
    Compare, DeleteRangeRequest, LeaseGrantRequest, LeaseKeepAliveRequest, LeaseRevokeRequest,
    PutRequest, RangeRequest, RequestOp, ResponseHeader, TxnRequest, WatchCreateRequest,
    WatchProgressRequest, WatchRequest,
};
use proto::v3lockpb::{LockRequest, UnlockRequest};
use storage::mvcc::encode_user_key;
use tinykv_client::{Budget, RESERVED_PREFIX};
use util::Rng;
use util::memory::MemoryQuota;

pub(super) use self::claims::{Claim, verify};
use super::application::Application;
use super::environment::Environment;
use super::link::Link;

/// The keys that all applications write. The last one only ends ranges.
const KEYS: [&str; 7] = ["k0", "k1", "k2", "k3", "k4", "k5", "k6"];

/// Earlier timestamps have no revision.
pub(super) const START_MS: u64 = EPOCH_MS + 1;

/// About the memory of the largest request.
const SCARCE_BYTES: u64 = 6000;

/// The name of the lock.
const MUTEX: &str = "m";

/// Returns the boundaries at which regions may split: between the shared keys, and between the parts of a lease.
pub(super) fn split_keys() -> Vec<Bytes> {
    let parts = ["k", "kk1", "kk2", "kk4", "km", "kz", "l"];
    let stored = parts.map(|part| [RESERVED_PREFIX, part.as_bytes()].concat());
    stored.iter().map(|key| encode_user_key(key).into()).collect()
}

/// An application with its layer.
pub(super) struct Gateway {
    environment: Rc<Environment>,
    layer: Layer<Link>,
}

fn read_at(header: Option<ResponseHeader>) -> u64 {
    timestamp(header.expect("each response has a header").revision).get()
}

fn operations(requests: impl IntoIterator<Item = Request>) -> Vec<RequestOp> {
    requests.into_iter().map(|request| RequestOp { request: Some(request) }).collect()
}

fn put(key: impl Into<Bytes>, lease: i64) -> Request {
    Request::RequestPut(PutRequest { key: key.into(), lease, ..PutRequest::default() })
}

/// Draws the start and the end of a range of the shared keys.
fn draw_range(rng: &mut Rng) -> (Bytes, Bytes) {
    let mut keys = KEYS;
    rng.shuffle(&mut keys);
    (keys[0].min(keys[1]).into(), keys[0].max(keys[1]).into())
}

impl Gateway {
    pub(super) fn new(Application { environment, client, .. }: Application) -> Self {
        Gateway { environment, layer: Layer::new(client, Member::default()) }
    }

    /// Runs until all faults are repaired.
    pub(super) async fn run(self, rng: Rng) {
        let mut for_keys = rng.fork("keys");
        let keys = async {
            while !self.environment.is_healed.get() {
                let result = match for_keys.below(3) {
                    0 => Box::pin(self.update(&mut for_keys)).await,
                    _ => Box::pin(self.transact(&mut for_keys)).await,
                };
                self.check(result);
                self.environment.think().await;
            }
        };
        let mut for_restarts = rng.fork("restarts");
        let restarts = async {
            loop {
                self.run_until_restart(&mut for_restarts).await;
            }
        };
        let mut rng = rng.fork("sessions");
        let sessions = async {
            while !self.environment.is_healed.get() {
                let result = match rng.below(3) {
                    0 => Box::pin(self.watch(&mut rng)).await,
                    _ => Box::pin(self.use_lease(&mut rng)).await,
                };
                self.check(result);
                self.environment.think().await;
            }
        };
        let requests = async {
            join(keys, sessions).await;
            // Only the background work notices that a region is available again.
            self.layer.await_withdrawals().await;
        };
        select(Box::pin(requests), Box::pin(restarts)).await;
    }

    /// Does the background work for a while. No commit is lost here, so its repair must delete nothing.
    async fn run_until_restart(&self, rng: &mut Rng) {
        let generation = if rng.chance(1, 4) { self.environment.next_ts() } else { 0 };
        let repair = async { self.check(self.layer.repair(generation).await) };
        let uptime = Duration::from_millis(rng.range(2000..20_000));
        self.environment.time.within(uptime, Box::pin(join(repair, self.layer.run(drop)))).await;
    }

    /// Ends when all leases have expired.
    pub(super) async fn outlive_leases(self) {
        let gone = async {
            while !self.layer.lease_leases().await.is_ok_and(|it| it.leases.is_empty()) {
                self.environment.time.sleep(Duration::from_millis(500)).await;
            }
        };
        select(Box::pin(gone), Box::pin(self.layer.run(drop))).await;
    }

    /// Returns the layer for one request. Some requests have so little memory that it runs out at any of their steps.
    fn layer_with_budget(&self, rng: &mut Rng) -> Layer<Link> {
        let bytes = if rng.chance(1, 5) { rng.below(SCARCE_BYTES) } else { u64::MAX };
        let quota = MemoryQuota::new(usize::try_from(bytes).unwrap_or(usize::MAX), None);
        self.layer.clone().with_budget(Budget::new(quota))
    }

    fn claim(&self, claim: Claim) {
        self.environment.record(0, || format!("{claim:?}"));
        self.environment.history.borrow_mut().claims.push(claim);
    }

    /// Faults and GC may fail any request. The other errors of the layer are bugs here.
    fn check(&self, result: Result<()>) {
        let is_cut_off = matches!(result, Err(Error::CutOff(_)));
        self.environment.update_counts(|counts| counts.etcd_cut_offs += u64::from(is_cut_off));
        let is_busy = matches!(result, Err(Error::Busy));
        self.environment.update_counts(|counts| counts.etcd_busy += u64::from(is_busy));
        if let Err(
            error @ (Error::Malformed(_)
            | Error::FutureRevision
            | Error::NoRevision(_)
            | Error::Limit(_)),
        ) = result
        {
            self.claim(Claim::Failed(error.to_string()));
        }
    }

    /// Compares a range, writes, and reads a range, which may be a third one.
    async fn transact(&self, rng: &mut Rng) -> Result<()> {
        let compared = draw_range(rng);
        let limit = rng.range(1..6).cast_signed();
        let compare = Compare {
            key: compared.0.clone(),
            range_end: compared.1.clone(),
            target: CompareTarget::Version.into(),
            result: CompareResult::Less.into(),
            target_union: Some(TargetUnion::Version(limit)),
        };
        let (key, range_end) = draw_range(rng);
        let deleted = rng.chance(1, 4).then(|| (key.clone(), range_end.clone()));
        let write = match deleted {
            Some(_) => {
                Request::RequestDeleteRange(DeleteRangeRequest { key, range_end, prev_kv: false })
            }
            None => put(key, 0),
        };
        let range = draw_range(rng);
        let (key, range_end) = range.clone();
        let read =
            Request::RequestRange(RangeRequest { key, range_end, ..RangeRequest::default() });
        let request = TxnRequest {
            compare: rng.chance(1, 2).then_some(compare).into_iter().collect(),
            success: operations([read.clone(), write, read.clone()]),
            failure: operations([read.clone(), read]),
        };
        let has_compare = !request.compare.is_empty();
        let began = self.environment.last_ts();
        let mut response = self.layer_with_budget(rng).txn(request).await?;
        let at = read_at(response.header);
        self.claim(Claim::During { at, began, ended: self.environment.last_ts() });
        if has_compare {
            // The first operation has the revision before the writes, if there are any.
            let first = response.responses.remove(0).response;
            let Some(Response::ResponseRange(first)) = first else { unreachable!("it is a Range") };
            let at = read_at(first.header);
            self.claim(Claim::Compared { at, range: compared, limit, holds: response.succeeded });
        }
        if let Some(range) = deleted.filter(|_| response.succeeded) {
            self.claim(Claim::Read { at, range, pairs: Vec::new() });
        }
        if let Some(Response::ResponseRange(read)) =
            response.responses.pop().and_then(|it| it.response)
        {
            self.claim(Claim::Read { at, range, pairs: read.kvs });
        }
        self.environment.update_counts(|counts| counts.etcd_txns += 1);
        Ok(())
    }

    /// Reads a key, and puts it, often on the condition that it is unchanged. Such a put is an atomic operation.
    async fn update(&self, rng: &mut Rng) -> Result<()> {
        let (key, _) = draw_range(rng);
        let read = RangeRequest { key: key.clone(), ..RangeRequest::default() };
        let found = self.layer.range(read).await?.kvs.pop();
        let expected = rng.chance(1, 2).then(|| found.map_or(0, |pair| pair.mod_revision));
        let unchanged = |revision| Compare {
            key: key.clone(),
            target: CompareTarget::Mod.into(),
            target_union: Some(TargetUnion::ModRevision(revision)),
            ..Compare::default()
        };
        let compare = expected.map(unchanged).into_iter().collect();
        let success = operations([put(key.clone(), 0)]);
        let began = self.environment.last_ts();
        let response = self
            .layer_with_budget(rng)
            .txn(TxnRequest { compare, success, failure: Vec::new() })
            .await?;
        let at = read_at(response.header);
        self.claim(Claim::During { at, began, ended: self.environment.last_ts() });
        self.claim(Claim::Updated { at, key, expected, succeeded: response.succeeded });
        self.environment.update_counts(|counts| counts.etcd_updates += 1);
        Ok(())
    }

    /// Renews a lease for a while, and writes its keys or takes the lock. Then revokes it, or lets it expire.
    async fn use_lease(&self, rng: &mut Rng) -> Result<()> {
        // A long lease outlives gateways, so its expiry depends on the checkpoint.
        let ttl = if rng.chance(1, 4) { 10 } else { 2 };
        let id = self.layer.lease_grant(LeaseGrantRequest { ttl, id: 0 }).await?.id;
        let is_revoked = rng.chance(1, 4);
        for step in 0..rng.range(1..5) {
            let keys = [format!("a/{id}/{step}"), format!("z/{id}/{step}")];
            if rng.chance(1, 3) {
                self.lock(id, rng).await?;
            } else {
                self.claim(Claim::Attached { lease: id, keys: keys.clone().map(Bytes::from) });
                let success = operations(keys.clone().map(|key| put(key, id)));
                let request = TxnRequest { success, ..TxnRequest::default() };
                let result = self.layer_with_budget(rng).txn(request).await;
                if let Err(Error::CutOff(_) | Error::Busy) = result {
                    self.claim(Claim::NotWritten { keys: keys.map(Bytes::from) });
                }
                result?;
            }
            // Some renewals race with the expiry.
            let pause = *rng.pick(&[0, 0, 500, 2900, 3100]).expect("not empty");
            self.environment.time.sleep(Duration::from_millis(pause + rng.below(200))).await;
            let renewed = self.layer.lease_keep_alive(LeaseKeepAliveRequest { id }).await?;
            if renewed.ttl == 0 {
                self.claim(Claim::Gone { lease: id, at: self.environment.last_ts() });
                self.environment.update_counts(|counts| counts.etcd_expiries += 1);
                return Ok(());
            }
            if !is_revoked {
                let until =
                    self.environment.time.now() + Duration::from_secs(renewed.ttl.cast_unsigned());
                self.claim(Claim::Alive { lease: id, until });
            }
        }
        if is_revoked {
            let revoked =
                self.layer_with_budget(rng).lease_revoke(LeaseRevokeRequest { id }).await?;
            self.claim(Claim::Gone { lease: id, at: read_at(revoked.header) });
        }
        Ok(())
    }

    async fn lock(&self, lease: i64, rng: &mut Rng) -> Result<()> {
        let layer = self.layer_with_budget(rng);
        let call = || Box::pin(layer.lock(LockRequest { name: MUTEX.into(), lease }));
        // The client repeats a slow call, and cancels the other one when either has responded.
        let repeated = Box::pin(async {
            self.environment.time.sleep(self.environment.some_time(2000)).await;
            call().await
        });
        let lock = async { select(call(), repeated).await.factor_first().0 };
        let patience = self.environment.some_time(8000);
        let Some(locked) = self.environment.time.within(patience, lock).await else {
            return Ok(());
        };
        let locked = locked?;
        self.claim(Claim::Holds { at: read_at(locked.header), key: locked.key.clone() });
        self.environment.update_counts(|counts| counts.etcd_locks += 1);
        self.environment.think().await;
        let read = RangeRequest { key: locked.key.clone(), ..RangeRequest::default() };
        if self.layer.range(read).await?.count == 0
            && self.layer.lease_keep_alive(LeaseKeepAliveRequest { id: lease }).await?.ttl > 0
        {
            self.claim(Claim::Withdrawn { key: locked.key.clone() });
        }
        self.layer.unlock(UnlockRequest { key: locked.key }).await.map(drop)
    }

    /// Follows two ranges on one stream, from a recent revision, and asks for progress again and again.
    async fn watch(&self, rng: &mut Rng) -> Result<()> {
        let since = self.environment.next_ts();
        self.environment.think().await;
        let ranges = [draw_range(rng), draw_range(rng)];
        let request = |request| WatchRequest { request_union: Some(request) };
        let create = ranges.clone().map(|(key, range_end)| {
            let start_revision = revision(since.into()) + 1;
            let create =
                WatchCreateRequest { key, range_end, start_revision, ..Default::default() };
            request(RequestUnion::CreateRequest(create))
        });
        let time = self.environment.time.clone();
        let pause = self.environment.election / 8;
        let progress = stream::repeat(()).then(move |()| time.sleep(pause));
        let progress =
            progress.map(move |()| request(RequestUnion::ProgressRequest(WatchProgressRequest {})));
        let mut responses = self.layer.watch(
            stream::iter(create).chain(progress),
            || Some(()),
            MemoryQuota::new(usize::MAX, None),
        );
        let mut positions = [since; 2];
        let end = self.environment.time.now() + self.environment.some_time(4000);
        loop {
            let left = end.saturating_sub(self.environment.time.now());
            let Some(Some(response)) = self.environment.time.within(left, responses.next()).await
            else {
                return Ok(());
            };
            let response = response?;
            if response.canceled || left.is_zero() {
                return Ok(());
            }
            let is_for = |id: &usize| {
                response.watch_id == -1 || usize::try_from(response.watch_id) == Ok(*id)
            };
            for id in (0..2).filter(is_for).filter(|_| !response.created) {
                let until = read_at(response.header);
                let after = std::mem::replace(&mut positions[id], until);
                let events = response.events.iter().filter_map(|event| event.kv.clone()).collect();
                self.claim(Claim::Watched { range: ranges[id].clone(), after, until, events });
            }
            self.environment.update_counts(|counts| {
                counts.etcd_events += response.events.len() as u64;
                counts.etcd_barriers += u64::from(response.watch_id == -1);
            });
        }
    }
}
