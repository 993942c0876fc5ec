//! The service `tinykvext.TinyKvExt`: administration of a single store.
//!
//! A change of a region is a command that the router takes to the region's leader, as the commands of the scheduler
//! are. The leader checks the epoch. So a tool can do nothing that the scheduler cannot do, and if both change a
//! region at the same time, the second command finds a new epoch and is rejected.
//!
//! A follower also reports its state. If the store has no peer of the region, it reads the tombstone
//! from disk.

use std::sync::Arc;

use proto::RegionId;
use proto::calls::Effect;
use proto::eraftpb::{ConfChangeType, HardState};
use proto::kvrpcpb::Context;
use proto::metapb::Peer;
use proto::raft_serverpb::StoreIdent;
use proto::raft_serverpb::{Done, PeerState, RaftApplyState};
use proto::tinykvext::tiny_kv_ext_server::{TinyKvExt, TinyKvExtServer};
use proto::tinykvext::{
    BatchRaftMessage, ChangePeerRequest, ChangePeerResponse, ComputeHashRequest,
    ComputeHashResponse, CountRangeDeletesRequest, CountRangeDeletesResponse, ListReplicasRequest,
    ListReplicasResponse, ListUnlockedRequest, ListUnlockedResponse, ProbeRequest, ProbeResponse,
    Progress, ProgressState, RaftStateRequest, RaftStateResponse, RegionLoad, RegionStateRequest,
    RegionStateResponse, Role, ScanChangesRequest, ScanChangesResponse, StoreLoadRequest,
    StoreLoadResponse, TransferLeaderRequest, TransferLeaderResponse,
};
use raft::StateRole;
use raft::progress::ProgressState as FollowerState;
use raftstore::{
    Admin, AdminResponse, Command, CommandResponse, CommandResult, Header, PeerStatus,
    PeerStatusResult, Probed, RegionError, RegionTraffic, ReplicaPage,
};
use server_common::limiter::Bounded;
use tonic::{Request, Response, Status, Streaming};
use util::metrics::Counts;
use util::reply::Reply;

use super::limiter::bounded;
use super::{RpcResult, Service, context};
use crate::config::MESSAGE_BYTES_MAX;
use crate::respond::{ErrorResponse, Protocol, RequestError, data_loss, overloaded, region_error};

/// Maximum number of region loads in a response.
const LOADS_MAX: usize = 1024;

/// Maximum size of all keys in such a response. Loads whose keys do not fit are omitted.
const LOAD_KEYS_MAX: usize = 1 << 20;

impl Service {
    /// Returns the gRPC service `tinykvext.TinyKvExt`.
    pub fn into_ext_server(self) -> Bounded<TinyKvExtServer<Self>> {
        let limiter = Arc::clone(&self.limiter);
        bounded(TinyKvExtServer::new(self).max_decoding_message_size(MESSAGE_BYTES_MAX), limiter)
    }

    /// Sends a command to a region, and waits for its result.
    pub(super) async fn command(
        &self,
        context: Option<Context>,
        admin: Admin,
    ) -> Result<AdminResponse, RequestError> {
        let context = context.unwrap_or_default();
        let header = Header {
            region: RegionId::new(context.region_id),
            peer: context.peer,
            epoch: context.region_epoch.unwrap_or_default(),
            term: context.term,
        };
        let (reply, result) = Reply::new();
        self.store()?.router.command(header, Command::Admin(admin), reply);
        let CommandResult(result) = result.await;
        match result {
            Ok(CommandResponse::Admin(response)) => Ok(response),
            Ok(CommandResponse::Written | CommandResponse::Read(_)) => {
                unreachable!("an admin command has an admin response")
            }
            Err(error) => Err(RequestError::of_admin(error)),
        }
    }

    async fn change_peer(
        &self,
        change: ConfChangeType,
        request: ChangePeerRequest,
    ) -> RpcResult<ChangePeerResponse> {
        let mut response = ChangePeerResponse::default();
        let Some(peer) = request.peer.filter(|peer| peer.id != 0 && peer.store_id != 0) else {
            "the request names no peer".clone_into(&mut response.error);
            return Ok(Response::new(response));
        };
        match self.command(request.context, Admin::ChangePeer { change, peer }).await {
            Ok(AdminResponse::ChangePeer(region)) => response.region = Some(region),
            Ok(_other) => unreachable!("a change of peers returns the region"),
            Err(error) => return self.finish(Err(error)),
        }
        Ok(Response::new(response))
    }

    /// Returns the response of a request, or the one that reports its error.
    fn finish<R: ErrorResponse>(&self, result: Result<R, RequestError>) -> RpcResult<R> {
        result
            .or_else(|error| self.report(Protocol::Course, Effect::Idempotent, error))
            .map(Response::new)
    }

    async fn peer_status(&self, region: RegionId) -> Result<Option<PeerStatus>, Status> {
        let (reply, status) = Reply::new();
        self.store()?.router.peer_status(region, reply);
        let PeerStatusResult(status) = status.await;
        Ok(status.map(|status| *status))
    }
}

/// Converts the traffic of the hottest regions, up to the size limit.
fn region_loads(hottest: Vec<RegionTraffic>) -> Vec<RegionLoad> {
    let mut room = LOAD_KEYS_MAX;
    let loads = hottest.into_iter().map_while(|traffic| {
        let RegionTraffic { region, snapshots, computed_writes, blind_writes } = traffic;
        let start_key = region.start_key.clone();
        let end_key = region.end_key.clone();
        room = room.checked_sub(start_key.len() + end_key.len())?;
        let region_id = region.id;
        Some(RegionLoad { region_id, start_key, end_key, snapshots, computed_writes, blind_writes })
    });
    loads.collect()
}

/// Converts the status of a peer.
fn raft_state(status: PeerStatus) -> RaftStateResponse {
    let PeerStatus { peer, leader, raft, last_term, truncated, .. } = status;
    let progress = raft.followers.iter().map(|follower| Progress {
        peer_id: follower.id,
        match_index: follower.match_index,
        next_index: follower.next_index,
        state: i32::from(match follower.state {
            FollowerState::Probe { .. } => ProgressState::Probe,
            FollowerState::Replicate { .. } => ProgressState::Replicate,
            FollowerState::Snapshot { .. } => ProgressState::Snapshot,
        }),
    });
    RaftStateResponse {
        region_error: None,
        peer: Some(peer),
        role: i32::from(match raft.soft_state.role {
            StateRole::Follower => Role::Follower,
            StateRole::Candidate => Role::Candidate,
            StateRole::Leader => Role::Leader,
        }),
        leader_id: leader.map_or(0, |leader: Peer| leader.id),
        hard_state: Some(HardState::new(raft.term, raft.vote.unwrap_or(0), raft.committed)),
        last_index: raft.last_index,
        last_term,
        apply_state: Some(RaftApplyState {
            applied_index: raft.applied,
            truncated_state: Some(truncated),
            ..RaftApplyState::default()
        }),
        progress: progress.collect(),
        sent: Vec::new(),
    }
}

#[tonic::async_trait]
impl TinyKvExt for Service {
    async fn count_range_deletes(
        &self,
        request: Request<CountRangeDeletesRequest>,
    ) -> RpcResult<CountRangeDeletesResponse> {
        let reader = self.kv.storage().snapshot(&context(request.into_inner().context)).await;
        let deletes = reader.and_then(|reader| reader.range_deletes());
        self.finish(deletes.map_err(RequestError::from).map(|deletes| CountRangeDeletesResponse {
            range_deletes: deletes.count,
            range_deleted_at: deletes.last_ts,
            ..CountRangeDeletesResponse::default()
        }))
    }

    async fn transfer_leader(
        &self,
        request: Request<TransferLeaderRequest>,
    ) -> RpcResult<TransferLeaderResponse> {
        let request = request.into_inner();
        let admin = Admin::TransferLeader { to: request.peer.unwrap_or_default() };
        self.finish(
            self.command(request.context, admin).await.map(|_| TransferLeaderResponse::default()),
        )
    }

    async fn add_peer(&self, request: Request<ChangePeerRequest>) -> RpcResult<ChangePeerResponse> {
        self.change_peer(ConfChangeType::AddLearnerNode, request.into_inner()).await
    }

    async fn remove_peer(
        &self,
        request: Request<ChangePeerRequest>,
    ) -> RpcResult<ChangePeerResponse> {
        self.change_peer(ConfChangeType::RemoveNode, request.into_inner()).await
    }

    async fn compute_hash(
        &self,
        request: Request<ComputeHashRequest>,
    ) -> RpcResult<ComputeHashResponse> {
        let mut response = ComputeHashResponse::default();
        match self.command(request.into_inner().context, Admin::ComputeHash).await {
            Ok(AdminResponse::ComputeHash { index }) => response.index = index,
            Ok(_other) => unreachable!("a hash returns its index"),
            Err(error) => return self.finish(Err(error)),
        }
        Ok(Response::new(response))
    }

    async fn region_state(
        &self,
        request: Request<RegionStateRequest>,
    ) -> RpcResult<RegionStateResponse> {
        let id = RegionId::new(request.into_inner().region_id);
        if let Some(status) = self.peer_status(id).await? {
            let mut response = RegionStateResponse {
                region: Some(status.region),
                peer_state: PeerState::Normal.into(),
                peer: Some(status.peer),
                leader: status.leader,
                term: status.raft.term,
                committed_index: status.raft.committed,
                applied_index: status.raft.applied,
                approximate_size: status.size.unwrap_or_default(),
                hash_progress: status.hash_progress.unwrap_or_default(),
                ..RegionStateResponse::default()
            };
            if let Some(found) = status.hash {
                response.set_replica_hash(found.index, found.hash);
            }
            return Ok(Response::new(response));
        }
        // No peer runs, but the disk may still have a tombstone.
        let mut response = RegionStateResponse::default();
        match raftstore::state::region_state(&*self.store()?.kv, id) {
            Ok(Some(state)) => (response.region, response.peer_state) = (state.region, state.state),
            Ok(None) => {
                let error = RegionError::NotFound { region: id };
                response.region_error = Some(Box::new(region_error(&error)));
            }
            Err(error) => return Err(data_loss(&error)),
        }
        Ok(Response::new(response))
    }

    async fn raft_state(&self, request: Request<RaftStateRequest>) -> RpcResult<RaftStateResponse> {
        let RaftStateRequest { region_id, with_messages, messages_after } = request.into_inner();
        let id = RegionId::new(region_id);
        if let Some(status) = self.peer_status(id).await? {
            let mut state = raft_state(status);
            if with_messages {
                state.sent = self.store()?.record.after(RegionId::new(region_id), messages_after);
            }
            return Ok(Response::new(state));
        }
        let error = RegionError::NotFound { region: id };
        let region_error = Some(Box::new(region_error(&error)));
        Ok(Response::new(RaftStateResponse { region_error, ..RaftStateResponse::default() }))
    }

    async fn batch_raft(&self, request: Request<Streaming<BatchRaftMessage>>) -> RpcResult<Done> {
        self.store()?.raft(request, |batch| batch.msgs, &self.disk).await.map(Response::new)
    }

    async fn probe(&self, _: Request<ProbeRequest>) -> RpcResult<ProbeResponse> {
        let (reply, probed) = Reply::new();
        self.store()?.router.probe(reply);
        let Probed(has_passed) = probed.await;
        let response = ProbeResponse { is_almost_full: self.disk.is_almost_full() };
        has_passed.then(|| Response::new(response)).ok_or_else(overloaded)
    }

    async fn list_replicas(
        &self,
        request: Request<ListReplicasRequest>,
    ) -> RpcResult<ListReplicasResponse> {
        let (reply, page) = Reply::new();
        self.store()?.router.list_replicas(RegionId::new(request.into_inner().start_id), reply);
        let ReplicaPage(page) = page.await;
        page.map(Response::new).ok_or_else(overloaded)
    }

    async fn list_unlocked(
        &self,
        request: Request<ListUnlockedRequest>,
    ) -> RpcResult<ListUnlockedResponse> {
        let router = self.store()?.router.clone();
        let start = request.into_inner().start_id;
        let kv = Arc::clone(&self.kv);
        let page =
            tokio::task::spawn_blocking(move || kv.list_unlocked(&router, RegionId::new(start)));
        Ok(Response::new(page.await.unwrap_or_default()))
    }

    async fn store_load(&self, _: Request<StoreLoadRequest>) -> RpcResult<StoreLoadResponse> {
        let mut reads = Counts::default();
        let mut writes = Counts::default();
        for (effect, latency) in self.metrics.all() {
            match effect {
                Effect::Read => reads += latency.counts(),
                Effect::Wait => {}
                Effect::Idempotent | Effect::Commit | Effect::NonIdempotent => {
                    writes += latency.counts();
                }
            }
        }
        let reads = reads.as_slice().to_vec();
        let writes = writes.as_slice().to_vec();
        // A standalone node has no regions.
        let (hottest, left_out) =
            self.store.as_ref().map_or_default(|store| store.router.hottest(LOADS_MAX));
        let count = hottest.len() + left_out;
        let regions = region_loads(hottest);
        let regions_left_out = (count - regions.len()) as u64;
        let ident = self.store.as_ref().map(|store| StoreIdent {
            cluster_id: store.cluster,
            store_id: store.router.store().get(),
        });
        Ok(Response::new(StoreLoadResponse { reads, writes, regions, regions_left_out, ident }))
    }

    async fn scan_changes(
        &self,
        request: Request<ScanChangesRequest>,
    ) -> RpcResult<ScanChangesResponse> {
        self.unary(Protocol::Tikv, request).await
    }
}
