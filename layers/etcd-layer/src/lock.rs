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
use tinykv_client::{Budget, Environment, KeyRange, Timestamp, Watch};
use tokio::sync::oneshot;
use util_core::memory::MemoryQuota;

use crate::keys::{self, Span};
use crate::kv::{IsCanceled, NEVER, check};
use crate::revision::{exact, timestamp};
use crate::{Access, Error, Layer, REQUEST_BYTES_MAX, Result};

/// The TTL of the lease that a request without one gets, as in etcd.
const DEFAULT_TTL: i64 = 60;

const WITHDRAWAL_RETRY: Duration = Duration::from_secs(1);

/// One call of Lock or Campaign that has written its key. Calls with the same lease share that key.
struct Candidate {
    leader: LeaderKey,
    /// The revision of that write.
    written: i64,
    /// Whether the key was in the lead before the call, in which case the client may know that.
    has_led: bool,
}

impl<E: Environment> Layer<E> {
    /// Responds when the lease holds a lock.
    pub async fn lock(&self, LockRequest { name, lease }: LockRequest) -> Result<LockResponse> {
        let won = self.campaign(CampaignRequest { name, lease, value: Bytes::new() }).await?;
        Ok(LockResponse { header: won.header, key: won.leader.unwrap_or_default().key })
    }

    /// Releases a lock.
    pub async fn unlock(&self, UnlockRequest { key }: UnlockRequest) -> Result<UnlockResponse> {
        let delete = DeleteRangeRequest { key, ..DeleteRangeRequest::default() };
        Ok(UnlockResponse { header: self.delete_range(delete).await?.header })
    }

    /// Responds when the lease leads. If the caller drops the future before, the candidate withdraws.
    pub async fn campaign(&self, mut request: CampaignRequest) -> Result<CampaignResponse> {
        // This request counts as a stream, whose messages are charged only until they have arrived.
        request.value = self.client.budget().hold(request.value)?;
        let (mut sender, receiver) = oneshot::channel();
        // A response may be sent, and then dropped with the receiver.
        let (acknowledgement, acknowledged) = oneshot::channel();
        let layer = self.clone();
        let running = Arc::clone(&self.candidates).read_owned().await;
        // A task of its own, because it must learn the outcome of its put in order to withdraw.
        self.client.spawn(async move {
            let _running = running;
            let entered = layer.enter(request, &|| sender.is_closed()).await;
            let candidate = match entered {
                Ok(candidate) => candidate,
                Err(error) => return drop(sender.send(Err(error))),
            };
            let result = tokio::select! {
                biased;
                () = sender.closed() => Err(Error::SessionExpired),
                result = layer.await_turn(&candidate) => result.map_err(Error::after_a_write),
            };
            let has_won = result.is_ok();
            let leader = Some(candidate.leader.clone());
            let result = result.map(|header| CampaignResponse { header, leader });
            let is_delivered = sender.send(result).is_ok() && acknowledged.await.is_ok();
            if !(candidate.has_led || (has_won && is_delivered)) {
                layer.withdraw(&candidate).await;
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

    /// Puts the key of a candidate. A canceled call must not write: if it found the key of another canceled call in the
    /// lead, neither of them would withdraw it.
    async fn enter(
        &self,
        request: CampaignRequest,
        is_canceled: IsCanceled<'_>,
    ) -> Result<Candidate> {
        // The Txn below has the value in both branches, so it may be twice as large as a request.
        check::size(&request)?;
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
        let is_missing = TargetUnion::CreateRevision(0);
        let mut request =
            guarded(&key, CompareTarget::Create, is_missing, Request::RequestPut(put));
        // The response has the results of these reads as of the commit.
        let own = RangeRequest { key: key.clone(), ..RangeRequest::default() };
        let first = RangeRequest { limit: 1, ..candidates(&name) };
        let reads = [own, first].map(|range| RangeRequest { keys_only: true, ..range });
        let reads = reads.map(|range| RequestOp { request: Some(Request::RequestRange(range)) });
        request.failure = [&reads, &request.success[..]].concat();
        let response = self.txn_unless(request, is_canceled).await?;
        let written = response.header.unwrap_or_default().revision;
        let mut found = response.responses.iter().map_while(|it| match &it.response {
            Some(Response::ResponseRange(range)) => range.kvs.first(),
            Some(_) | None => None,
        });
        let rev = found.next().map_or(written, |own| own.create_revision);
        let has_led = found.next().is_some_and(|first| first.create_revision == rev);
        Ok(Candidate { leader: LeaderKey { name, key, rev, lease }, written, has_led })
    }

    /// Deletes the key of a candidate, unless another call has written it since, and has so taken it over.
    async fn withdraw(&self, candidate: &Candidate) {
        let key = &candidate.leader.key;
        let unchanged = TargetUnion::ModRevision(candidate.written);
        let withdrawal = guarded(key, CompareTarget::Mod, unchanged, delete(key));
        // A withdrawal is a rollback, which must not fail for lack of memory.
        let layer = self.clone().with_budget(Budget::default());
        // The client may keep its lease alive through another gateway, so the key would block the lock for ever.
        while let Err(Error::Unavailable(_) | Error::CutOff(_)) =
            layer.commit(&withdrawal, NEVER).await
        {
            self.client.sleep(WITHDRAWAL_RETRY).await;
        }
    }

    /// Waits until all earlier candidates are gone.
    async fn await_turn(&self, candidate: &Candidate) -> Result<Option<ResponseHeader>> {
        if candidate.has_led {
            return Ok(Some(self.header_of(candidate.written)));
        }
        let leader = &candidate.leader;
        loop {
            // The candidate itself, and the last one before it.
            let request = RangeRequest {
                limit: 2,
                sort_order: SortOrder::Descend.into(),
                max_create_revision: leader.rev,
                keys_only: true,
                ..candidates(&leader.name)
            };
            let response = self.range(request).await?;
            // A key that was deleted and put again is a later candidate, which this read does not return.
            let own = response.kvs.iter().find(|pair| pair.key == leader.key);
            let is_last_writer =
                own.ok_or(Error::SessionExpired)?.mod_revision == candidate.written;
            let Some(earlier) = response.kvs.iter().find(|pair| pair.key != leader.key) else {
                return if is_last_writer {
                    Ok(response.header)
                } else {
                    self.take_back(leader).await
                };
            };
            let since = timestamp(response.header.unwrap_or_default().revision);
            let range = Span::new(&earlier.key, b"").range;
            await_change(&mut self.changes(range, since)).await?;
        }
    }

    /// Writes the key of a winner again, so that the call which has taken it over can no longer withdraw it.
    async fn take_back(&self, leader: &LeaderKey) -> Result<Option<ResponseHeader>> {
        let key = leader.key.clone();
        let put = PutRequest { key, ignore_value: true, ignore_lease: true, ..Default::default() };
        let response = Box::pin(self.as_candidate(leader, Request::RequestPut(put))).await?;
        if response.succeeded { Ok(response.header) } else { Err(Error::SessionExpired) }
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
        let is_same = TargetUnion::CreateRevision(candidate.rev);
        self.txn(guarded(&candidate.key, CompareTarget::Create, is_same, request)).await
    }

    /// Returns the leader of an election.
    pub async fn leader(&self, LeaderRequest { name }: LeaderRequest) -> Result<LeaderResponse> {
        let response = self.leader_at(&name, 0).await?;
        if response.kv.is_some() { Ok(response) } else { Err(Error::NoLeader) }
    }

    async fn leader_at(&self, name: &[u8], revision: i64) -> Result<LeaderResponse> {
        let request = RangeRequest { limit: 1, revision, ..candidates(name) };
        let mut response = self.range(request).await?;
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
        self.layer.leader_at(&self.name, revision).await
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
    target: CompareTarget,
    operand: TargetUnion,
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
