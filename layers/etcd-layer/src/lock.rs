//! Locks and elections. The *candidates* are the keys under a name, and the one that was created first wins.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt as _;
use futures_util::stream::{BoxStream, try_unfold};
use proto::etcdserverpb::compare::{CompareTarget, TargetUnion};
use proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::response_op::Response;
use proto::etcdserverpb::{
    Compare, DeleteRangeRequest, LeaseGrantRequest, PutRequest, RangeRequest, RequestOp,
    ResponseHeader, TxnRequest, TxnResponse,
};
use proto::v3electionpb::{
    CampaignRequest, CampaignResponse, LeaderKey, LeaderRequest, LeaderResponse, ProclaimRequest,
    ProclaimResponse, ResignRequest, ResignResponse,
};
use proto::v3lockpb::{LockRequest, LockResponse, UnlockRequest, UnlockResponse};
use tinykv_client::error::Cause;
use tinykv_client::{Environment, KeyRange, Timestamp, Watch};
use tokio::sync::oneshot;
use util_core::memory::MemoryQuota;

use crate::keys::{self, Span};
use crate::memory::{Budget, UNLIMITED};
use crate::revision::{exact, timestamp};
use crate::{Access, Error, Layer, REQUEST_BYTES_MAX, Result};

/// The TTL of the lease that a request without one gets, as in etcd.
const DEFAULT_TTL: i64 = 60;

const WITHDRAWAL_RETRY: Duration = Duration::from_secs(1);

impl<E: Environment> Layer<E> {
    /// Responds when the lease holds a lock.
    pub async fn lock(&self, LockRequest { name, lease }: LockRequest) -> Result<LockResponse> {
        let won = self.campaign(CampaignRequest { name, lease, value: Bytes::new() }).await?;
        Ok(LockResponse { header: won.header, key: won.leader.unwrap_or_default().key })
    }

    /// Releases a lock.
    pub async fn unlock(&self, UnlockRequest { key }: UnlockRequest) -> Result<UnlockResponse> {
        let delete = DeleteRangeRequest { key, ..DeleteRangeRequest::default() };
        Ok(UnlockResponse { header: self.delete_range(delete, UNLIMITED).await?.header })
    }

    /// Responds when the lease leads. If the caller drops the future before, the candidate withdraws.
    pub async fn campaign(&self, request: CampaignRequest) -> Result<CampaignResponse> {
        let (mut sender, receiver) = oneshot::channel();
        // A response may be sent, and then dropped with the receiver.
        let (acknowledgement, acknowledged) = oneshot::channel();
        let layer = self.clone();
        let running = Arc::clone(&self.candidates).read_owned().await;
        // A task of its own, because it must learn the outcome of its put in order to withdraw.
        self.client.spawn(async move {
            let _running = running;
            let (candidate, withdrawal) = match layer.enter(request).await {
                Ok(entered) => entered,
                Err(error) => return drop(sender.send(Err(error))),
            };
            let result = tokio::select! {
                biased;
                () = sender.closed() => Err(Error::SessionExpired),
                result = layer.await_turn(&candidate) => result.map_err(Error::after_a_write),
            };
            let has_won = result.is_ok();
            let result = result.map(|header| CampaignResponse { header, leader: Some(candidate) });
            let is_delivered = sender.send(result).is_ok() && acknowledged.await.is_ok();
            if let Some(withdrawal) = withdrawal.filter(|_| !(has_won && is_delivered)) {
                // The client may keep its lease alive through another gateway, so the key would block the lock for ever.
                while let Err(Error::Unavailable(_) | Error::CutOff(_)) =
                    layer.commit(&withdrawal, UNLIMITED).await
                {
                    layer.client.sleep(WITHDRAWAL_RETRY).await;
                }
            }
        });
        let result = receiver.await.unwrap_or(Err(Error::SessionExpired));
        let _ = acknowledgement.send(());
        result
    }

    /// Waits until each candidate has won or withdrawn. A process that stops must first drop their requests.
    pub async fn await_withdrawals(&self) {
        drop(self.candidates.write().await);
    }

    /// Puts the key of a candidate. If that is new, also returns the request that takes it back.
    async fn enter(&self, request: CampaignRequest) -> Result<(LeaderKey, Option<TxnRequest>)> {
        let CampaignRequest { name, mut lease, value } = request;
        let name = checked(&name)?;
        let RangeRequest { key, range_end, .. } = candidates(&name);
        self.scope.check(Access::Write, &key, &range_end)?;
        if lease == 0 {
            lease = self.lease_grant(LeaseGrantRequest { ttl: DEFAULT_TTL, id: 0 }).await?.id;
        }
        let sign = if lease < 0 { "-" } else { "" };
        let suffix = format!("/{sign}{:x}", lease.unsigned_abs());
        let key = Bytes::from([&name, suffix.as_bytes()].concat());
        let put = PutRequest { key: key.clone(), value, lease, ..PutRequest::default() };
        let is_missing = (CompareTarget::Create, TargetUnion::CreateRevision(0));
        let mut request = guarded(&key, is_missing, Request::RequestPut(put));
        // With `prev_kv`, the old value would stay in memory during the commit.
        let read = RangeRequest { key: key.clone(), keys_only: true, ..RangeRequest::default() };
        let read = RequestOp { request: Some(Request::RequestRange(read)) };
        request.failure = [vec![read], request.success.clone()].concat();
        let response = self.txn(request, UNLIMITED).await?;
        let written = response.header.unwrap_or_default().revision;
        let withdrawal = response.succeeded.then(|| {
            let unchanged = (CompareTarget::Mod, TargetUnion::ModRevision(written));
            guarded(&key, unchanged, delete(&key))
        });
        let rev = match &response.responses[0].response {
            Some(Response::ResponseRange(found)) => found.kvs[0].create_revision,
            Some(_) | None => written,
        };
        Ok((LeaderKey { name, key, rev, lease }, withdrawal))
    }

    /// Waits until all earlier candidates are gone.
    async fn await_turn(&self, candidate: &LeaderKey) -> Result<Option<ResponseHeader>> {
        loop {
            // The candidate itself, and the last one before it.
            let request = RangeRequest {
                limit: 2,
                sort_order: SortOrder::Descend.into(),
                max_create_revision: candidate.rev,
                keys_only: true,
                ..candidates(&candidate.name)
            };
            let mut response = self.range(request, UNLIMITED).await?;
            // A key that was deleted and put again is a later candidate, which this read does not return.
            let count = response.kvs.len();
            response.kvs.retain(|pair| pair.key != candidate.key);
            if response.kvs.len() == count {
                return Err(Error::SessionExpired);
            }
            let Some(earlier) = response.kvs.first() else { return Ok(response.header) };
            let since = timestamp(response.header.unwrap_or_default().revision);
            let range = Span::new(&earlier.key, b"").range;
            await_change(&mut self.changes(range, since)).await?;
        }
    }

    /// Changes the value of a leader.
    pub async fn proclaim(&self, request: ProclaimRequest) -> Result<ProclaimResponse> {
        let leader = request.leader.ok_or(Error::LeaderMissing)?;
        let put = PutRequest {
            key: leader.key.clone(),
            value: request.value,
            lease: leader.lease,
            ..PutRequest::default()
        };
        let response = self.as_candidate(&leader, Request::RequestPut(put)).await?;
        if !response.succeeded {
            return Err(Error::NotLeader);
        }
        Ok(ProclaimResponse { header: response.header })
    }

    /// Ends a leadership.
    pub async fn resign(&self, request: ResignRequest) -> Result<ResignResponse> {
        let leader = request.leader.ok_or(Error::LeaderMissing)?;
        Ok(ResignResponse { header: self.as_candidate(&leader, delete(&leader.key)).await?.header })
    }

    async fn as_candidate(&self, candidate: &LeaderKey, request: Request) -> Result<TxnResponse> {
        let is_same = (CompareTarget::Create, TargetUnion::CreateRevision(candidate.rev));
        self.txn(guarded(&candidate.key, is_same, request), UNLIMITED).await
    }

    /// Returns the leader of an election.
    pub async fn leader(
        &self,
        LeaderRequest { name }: LeaderRequest,
        budget: Budget<'_>,
    ) -> Result<LeaderResponse> {
        let response = self.leader_at(&name, 0, budget).await?;
        if response.kv.is_some() { Ok(response) } else { Err(Error::NoLeader) }
    }

    async fn leader_at(
        &self,
        name: &[u8],
        revision: i64,
        budget: Budget<'_>,
    ) -> Result<LeaderResponse> {
        let request = RangeRequest { limit: 1, revision, ..candidates(name) };
        let mut response = self.range(request, budget).await?;
        Ok(LeaderResponse { header: response.header, kv: response.kvs.pop() })
    }

    /// Returns the current leader, each later one, and each value that they proclaim.
    pub fn observe(
        &self,
        LeaderRequest { name }: LeaderRequest,
        memory: Arc<MemoryQuota>,
    ) -> Result<BoxStream<'static, Result<LeaderResponse>>> {
        let observer = Observer {
            layer: self.clone(),
            name: checked(&name)?,
            memory,
            watch: None,
            last: None,
        };
        Ok(try_unfold(observer, Observer::next).boxed())
    }
}

/// Returns the timestamp of the next change, or `None` if changes are lost.
async fn await_change<E: Environment>(watch: &mut Watch<E>) -> Result<Option<Timestamp>> {
    loop {
        match watch.recv().await {
            Ok(event) if event.changes.is_empty() => {}
            Ok(event) => return Ok(Some(event.at)),
            Err(error) if matches!(error.cause(), Cause::HistoryLost(_)) => return Ok(None),
            Err(error) => return Err(error.into()),
        }
    }
}

struct Observer<E> {
    layer: Layer<E>,
    name: Bytes,
    watch: Option<Watch<E>>,
    memory: Arc<MemoryQuota>,
    /// The key and the mod revision of the last response.
    last: Option<(Bytes, i64)>,
}

impl<E: Environment> Observer<E> {
    async fn next(mut self) -> Result<Option<(LeaderResponse, Self)>> {
        loop {
            let changed_at = match &mut self.watch {
                Some(watch) => await_change(watch).await?,
                None => None,
            };
            let revision = changed_at.map_or(Ok(0), exact)?;
            let response = match Box::pin(self.read(revision)).await {
                Err(Error::Compacted) => {
                    self.watch = None;
                    continue;
                }
                response => response?,
            };
            if changed_at.is_none() {
                let since = timestamp(response.header.unwrap_or_default().revision);
                let prefix = keys::record(&[&self.name[..], b"/"].concat());
                self.watch = Some(self.layer.changes(KeyRange::prefix(prefix), since));
            }
            let leader = response.kv.as_ref().map(|pair| (pair.key.clone(), pair.mod_revision));
            if leader.is_some() && leader != self.last {
                self.last = leader;
                return Ok(Some((response, self)));
            }
        }
    }

    /// Reads the leader. All observers of an election do so at the same moment, so each first waits for room for any value.
    async fn read(&self, revision: i64) -> Result<LeaderResponse> {
        let _memory = self.layer.reserve(&self.memory, REQUEST_BYTES_MAX).await?;
        self.layer.leader_at(&self.name, revision, UNLIMITED).await
    }
}

/// Returns a copy of a name for a request that waits. A slice would keep its whole message in memory.
fn checked(name: &[u8]) -> Result<Bytes> {
    keys::check_len(name)?;
    Ok(Bytes::copy_from_slice(name))
}

/// Returns a request for the candidates of a name, in the order of their creation.
fn candidates(name: &[u8]) -> RangeRequest {
    let KeyRange { start, end } = KeyRange::prefix([name, b"/"].concat());
    RangeRequest {
        key: start,
        range_end: end,
        sort_target: SortTarget::Create.into(),
        sort_order: SortOrder::Ascend.into(),
        ..RangeRequest::default()
    }
}

fn delete(key: &Bytes) -> Request {
    Request::RequestDeleteRange(DeleteRangeRequest { key: key.clone(), ..Default::default() })
}

/// Returns a Txn that executes a request if a field of a key is equal to an operand.
fn guarded(
    key: &Bytes,
    (target, operand): (CompareTarget, TargetUnion),
    request: Request,
) -> TxnRequest {
    let compare = Compare {
        key: key.clone(),
        target: target.into(),
        target_union: Some(operand),
        ..Compare::default()
    };
    let success = vec![RequestOp { request: Some(request) }];
    TxnRequest { compare: vec![compare], success, failure: Vec::new() }
}
