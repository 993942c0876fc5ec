//! A peer: one replica of one region, with its Raft node, its storage, and the clients that wait.
//!
//! A peer makes decisions. It reads its log and responds to its clients, but it puts writes, messages and tasks into an
//! [`Outgoing`], and the [raft worker](crate::worker::raft) executes them for all peers together. The files:
//!
//! | file | content |
//! |---|---|
//! | [`stage`] | the stages in the life of a peer |
//! | [`admit`] | the checks of a command before it is proposed |
//! | [`propose`] | proposing commands |
//! | [`proposal_batch`] | writes that share a log entry |
//! | [`proposals`] | the clients that wait for log entries |
//! | [`ready`] | what an iteration writes, sends and applies, and in which order |
//! | [`read`] | reads without a log entry, and leases |
//! | [`applied`] | the effects of applied entries |
//! | [`install`] | installing a snapshot |
//! | [`stale`] | outdated messages |
//! | [`lost_entries`] | a log that has lost acknowledged entries |
//! | [`missed_removal`] | a member that waits for the vote of a removed peer |
//! | [`learners`] | promoting learners |
//! | [`replacement`] | replacing a voter by joint consensus |
//! | [`lag`] | followers that lag too far for a leader transfer |
//! | [`ticks`] | periodic tasks |
//! | [`progress`] | whether the replicas keep up with the log |
//! | [`log_gc`] | how much of the log is kept |
//! | [`merge`] | the part of a peer in a merge |
//! | [`hibernate`] | when a peer needs no ticks |
//!
//! Invariants:
//!
//! - **Stages:** a peer does only what its [`Stage`] allows, and only a leader executes commands.
//! - **Monotonic term:** the term of a peer never decreases.
//! - **Lease:** only a leader that has applied an entry of its own term has a lease.

pub(crate) mod admit;
pub(crate) mod applied;
pub(crate) mod hibernate;
pub(crate) mod install;
pub(crate) mod lag;
pub(crate) mod learners;
pub(crate) mod log_gc;
pub(crate) mod lost_entries;
pub(crate) mod merge;
pub(crate) mod missed_removal;
pub(crate) mod progress;
pub(crate) mod proposal_batch;
pub(crate) mod proposals;
pub(crate) mod propose;
pub(crate) mod read;
pub(crate) mod ready;
pub(crate) mod replacement;
pub(crate) mod stage;
pub(crate) mod stale;
pub(crate) mod ticks;

use std::collections::BTreeMap;
use std::sync::Arc;

use proto::eraftpb::MessageType;
use proto::metapb::{Peer as PeerRecord, Region, RegionEpoch};
use proto::raft_serverpb::RaftMessage;
use proto::{PeerId, RegionId};
use raft::NodeId;
use raft::{RawNode, Role, Storage as _};
use slog::{Logger, error, o};
use util::metrics::Counter;

use crate::context::{Context, Outgoing};
use crate::error::{Error, Result};
use crate::message::{PeerStatus, StateHash};
use crate::peer::hibernate::HibernationState;
use crate::peer::lag::Lag;
use crate::peer::learners::Learners;
use crate::peer::log_gc::LogGc;
use crate::peer::merge::MergeProgress;
use crate::peer::proposal_batch::ProposalBatch;
use crate::peer::proposals::Proposals;
use crate::peer::read::{Leases, Reads};
use crate::peer::stage::Stage;
use crate::peer::ticks::PeerTicks;
use crate::router::ReadDelegate;
use crate::storage::PeerStorage;

/// Maximum number of unapplied entries of a peer that counts as caught up. Under load there are always some.
const CAUGHT_UP_ENTRIES: u64 = 128;

/// One replica of one region.
pub(crate) struct Peer {
    own: PeerRecord,
    pub(crate) node: RawNode<PeerStorage>,
    pub(crate) stage: Stage,
    /// Writes of this iteration that are not proposed yet.
    proposal_batch: Option<ProposalBatch>,
    proposals: Proposals,
    reads: Reads,
    leases: Leases,
    learners: Learners,
    transfer_attempt: replacement::TransferAttempt,
    lag: Lag,
    /// The schedule and the state of the peer's periodic tasks, such as the split check.
    periodic: PeerTicks,
    hibernation: HibernationState,
    pub(crate) log_gc: LogGc,
    pub(crate) merge: MergeProgress,
    /// The region in the message that created this peer, until the peer has data.
    created_at: Region,
    /// Peers on other stores that have sent a message but are not known as members.
    sender_cache: BTreeMap<NodeId, PeerRecord>,
    /// The index of a split that this leader has proposed, until the split is applied.
    pending_split: Option<u64>,
    /// The last hash of the data, for comparing the replicas.
    pub(crate) hash: Option<StateHash>,
    /// The index of the last entry whose hash the region worker was asked for.
    pub(crate) hash_wanted_at: u64,
    /// The state that was published last.
    published: Option<ReadDelegate>,
    log: Logger,
}

impl Peer {
    /// Creates a peer with this storage. `is_restarted` means that the peer may have supported a leader's
    /// lease, and no longer knows until when it must not vote.
    pub(crate) fn new(
        context: &Context,
        own: PeerRecord,
        storage: PeerStorage,
        stage: Stage,
        is_restarted: bool,
    ) -> Result<Self> {
        assert_eq!(own.store_id, context.store.get(), "a peer is on its own store");
        let has_region = !matches!(stage, Stage::Uninitialized);
        assert_eq!(has_region, storage.is_initialized(), "{stage:?} matches the storage");
        let region = storage.region_id();
        let log = context.log.new(o!("region" => region.get(), "peer" => own.id));
        // Only another member can hold a lease that depends on this peer. A peer without data does not know the
        // members, so it has to assume that there are others.
        let has_other_members = storage.region().peers.iter().any(|peer| *peer != own);
        let needs_vote_guard = is_restarted && (has_other_members || !storage.is_initialized());
        let mut config = raft_config(context, own, &storage, needs_vote_guard);
        config.is_installing = matches!(stage, Stage::Installing);
        let lag = Lag::new(storage.applied_index());
        let node = RawNode::new(config, storage, log.clone()).map_err(at(region))?;
        Ok(Peer {
            own,
            node,
            stage,
            proposal_batch: None,
            proposals: Proposals::default(),
            reads: Reads::default(),
            leases: Leases::default(),
            learners: Learners::default(),
            transfer_attempt: replacement::TransferAttempt::default(),
            lag,
            periodic: PeerTicks::new(&context.ticks, region),
            hibernation: HibernationState::new(context.liveness.now()),
            log_gc: LogGc::default(),
            merge: MergeProgress::default(),
            created_at: Region::default(),
            sender_cache: BTreeMap::new(),
            pending_split: None,
            hash: None,
            hash_wanted_at: 0,
            published: None,
            log,
        })
    }

    /// Returns the id of this peer and its store.
    pub(crate) fn own(&self) -> PeerRecord {
        self.own
    }

    pub(crate) fn storage(&self) -> &PeerStorage {
        self.node.storage()
    }

    pub(crate) fn region(&self) -> &Region {
        self.storage().region()
    }

    /// Sets the region in the message that created the peer.
    pub(crate) fn set_created_at(&mut self, region: Region) {
        self.created_at = region;
    }

    /// Returns the region; a peer without data knows only its epoch and its first key.
    pub(crate) fn known_region(&self) -> &Region {
        if self.storage().is_initialized() { self.region() } else { &self.created_at }
    }

    /// Returns the highest known `conf_ver`. The membership change with this `conf_ver` may have created the
    /// peer.
    pub(crate) fn known_conf_ver(&self) -> u64 {
        self.region().epoch().conf_ver.max(self.created_at.epoch().conf_ver)
    }

    pub(crate) fn region_id(&self) -> RegionId {
        self.storage().region_id()
    }

    pub(crate) fn is_leader(&self) -> bool {
        self.stage.is_active() && matches!(self.node.raft().role(), Role::Leader(_))
    }

    pub(crate) fn term(&self) -> u64 {
        self.node.raft().term()
    }

    /// Returns the leader, as far as this peer knows.
    pub(crate) fn leader(&self) -> Option<PeerRecord> {
        self.find(self.node.raft().leader()?)
    }

    /// Whether the peer has data and a leader, and has applied almost all committed entries.
    pub(crate) fn is_caught_up(&self) -> bool {
        if !self.stage.is_active() || self.leader().is_none() {
            return false;
        }
        let status = self.node.status();
        status.committed.saturating_sub(status.applied) <= CAUGHT_UP_ENTRIES
    }

    /// Remembers the sender of a message, so that a response can reach it.
    pub(crate) fn cache_peer(&mut self, peer: PeerRecord) {
        if self.region().peer(PeerId::new(peer.id)).is_none() {
            if self.sender_cache.len() >= PEER_CACHE_MAX {
                self.sender_cache.pop_first();
            }
            self.sender_cache.insert(peer.id, peer);
        }
    }

    fn find(&self, id: NodeId) -> Option<PeerRecord> {
        let member = self.region().peer(PeerId::new(id));
        member.or_else(|| self.sender_cache.get(&id)).copied()
    }

    /// Passes a message to Raft, after the check that it is not outdated.
    pub(crate) fn step(
        &mut self,
        message: proto::eraftpb::Message,
        violations: &Counter,
    ) -> Result<()> {
        assert!(self.stage.takes_messages(), "a stopped peer handles no messages");
        let Ok(message) = raft::Message::try_from(message) else {
            util::mark!("a malformed raft message");
            return Ok(());
        };
        let from = message.from;
        let outcome = self.node.step(message);
        if self.node.raft().leader() == Some(from) {
            self.periodic.on_leader_message();
        }
        match outcome {
            // Only an error of our own disk is fatal. All other errors concern the message.
            Err(raft::Error::Storage(error @ raft::StorageError::Failed(_))) => {
                Err(at(self.region_id())(raft::Error::Storage(error)))
            }
            // Raft has dropped the message, so nothing is lost yet. But a second leader in one term, for example, is the
            // first sign of a cloned directory or of a disk that forgets what it has synced.
            Err(error @ raft::Error::ProtocolViolation { .. }) => {
                violations.inc();
                error!(self.log, "a message violates the Raft protocol"; "error" => %error);
                Ok(())
            }
            Ok(()) | Err(_) => Ok(()),
        }
    }

    /// Counts a tick.
    pub(crate) fn tick(&mut self, context: &Context, out: &mut Outgoing) -> Result<()> {
        if self.stage.takes_messages() && !self.waits_for_own_vote(out) {
            self.node.tick().map_err(at(self.region_id()))?;
        }
        self.lag.tick(&self.node, &context.config);
        self.run_periodic_tasks(context, out);
        self.tick_learners(context);
        Ok(())
    }

    /// Returns a message with its envelope, or `None` if the store of the receiver is unknown.
    fn envelope(&self, message: raft::Message) -> Option<RaftMessage> {
        let to = self.find(message.to)?;
        let region = self.region();
        let may_create = may_create(&message.body);
        let sleep_index = self.hibernation.index_for(&message.body);
        let message: proto::eraftpb::Message = message.into();
        let mut envelope = RaftMessage {
            region_id: region.id,
            from_peer: Some(self.own),
            to_peer: Some(to),
            message: Some(message),
            region_epoch: Some(region.epoch()),
            sleep_index,
            ..RaftMessage::default()
        };
        // The receiving store needs the range, because it creates no peer for keys that another of its regions
        // has.
        if may_create && self.storage().is_initialized() {
            envelope.start_key = region.start_key.clone();
            envelope.end_key = region.end_key.clone();
        }
        Some(envelope)
    }

    fn send_all(&self, messages: Vec<raft::Message>, to: &mut Vec<RaftMessage>) {
        to.extend(messages.into_iter().filter_map(|message| self.envelope(message)));
    }

    /// Publishes the state of the region, if it has changed.
    pub(crate) fn publish(&mut self, context: &Context) {
        let lease_until = self.lease_until(context);
        let term = self.term();
        let leader = self.leader();
        let settled_at = self.settled_at();
        if let Some(known) = &self.published
            && known.term == term
            && known.leader == leader
            && known.lease_until == lease_until
            && known.settled_at == settled_at
            && *known.region == *self.region()
        {
            return;
        }
        // A lease is renewed far more often than a region changes, so the copy of the region is shared.
        let region = match &self.published {
            Some(known) if *known.region == *self.region() => Arc::clone(&known.region),
            Some(_) | None => Arc::new(self.region().clone()),
        };
        if lease_until.is_some() {
            assert!(self.is_leader(), "only a leader has a lease");
            assert_eq!(
                self.storage().applied_term(),
                term,
                "a lease needs an applied entry of the current term"
            );
        }
        let delegate =
            ReadDelegate { region, peer: self.own, term, leader, lease_until, settled_at };
        context.router.publish(self.region_id(), delegate.clone());
        self.published = Some(delegate);
    }

    /// See [`ReadDelegate::settled_at`]. A change is published before the peer acknowledges a new entry.
    fn settled_at(&self) -> Option<u64> {
        let last = self.node.raft().log().last_index();
        let is_applied = self.storage().applied_index() == last;
        let is_merging = self.region().merge.is_some();
        if is_applied && self.stage.is_active() && !is_merging { Some(last) } else { None }
    }

    /// Returns the status of the peer.
    pub(crate) fn status(&self, context: &Context) -> PeerStatus {
        let is_hashing = self.hash_wanted_at > self.hash.map_or(0, |hash| hash.index);
        let status = self.node.status();
        let truncated = self.storage().truncated();
        let last_term = self.node.raft().log().term(status.last_index);
        PeerStatus {
            region: self.region().clone(),
            peer: self.own(),
            leader: self.leader(),
            last_term: last_term.unwrap_or(truncated.term),
            truncated,
            size: self.size(),
            hash: self.hash,
            hash_progress: is_hashing.then(|| context.scan_progress.steps()),
            raft: status,
        }
    }

    /// Returns the number of waiting commands and reads.
    pub(crate) fn waiting(&self) -> usize {
        self.proposals.len() + self.reads.len()
    }
}

/// Maximum number of remembered peers that are not members. A new one replaces the one with the lowest id.
const PEER_CACHE_MAX: usize = 16;

/// Adds the region to an error of its Raft node.
pub(crate) fn at(region: RegionId) -> impl Fn(raft::Error) -> Error {
    move |source| Error::Raft { region, source }
}

/// Whether a message may create its receiver: a vote request, or a heartbeat that expects no entries.
fn may_create(body: &raft::Body) -> bool {
    use raft::Body::{Heartbeat, RequestPreVote, RequestVote};
    matches!(body, RequestVote { .. } | RequestPreVote { .. } | Heartbeat { commit: 0, .. })
}

/// Whether a received message may create its receiver.
pub(crate) fn is_initial(message: &proto::eraftpb::Message) -> bool {
    match MessageType::try_from(message.msg_type) {
        Ok(MessageType::MsgHeartbeat) => message.commit == 0,
        Ok(_) => wants_vote(message),
        Err(_) => false,
    }
}

/// Whether a message requests a vote or a pre-vote.
pub(crate) fn wants_vote(message: &proto::eraftpb::Message) -> bool {
    matches!(
        MessageType::try_from(message.msg_type),
        Ok(MessageType::MsgRequestVote | MessageType::MsgRequestPreVote)
    )
}

/// Returns an empty response to `message`, from the peer for which it was meant.
pub(crate) fn response(message: &RaftMessage, epoch: RegionEpoch) -> RaftMessage {
    RaftMessage {
        region_id: message.region_id,
        from_peer: message.to_peer,
        to_peer: message.from_peer,
        region_epoch: Some(epoch),
        ..RaftMessage::default()
    }
}

fn raft_config(
    context: &Context,
    own: PeerRecord,
    storage: &PeerStorage,
    needs_vote_guard: bool,
) -> raft::Config {
    let config = &context.config;
    let seed =
        context.rng.fork(&format!("peer {} of region {}", own.id, storage.region_id())).seed();
    // A peer without a log and without a term has never responded to a leader, so no lease depends on it.
    let has_history = storage.last_index() > 0 || storage.hard_state().term > 0;
    let restart_wait_ticks =
        if needs_vote_guard && has_history { context.restart_wait_ticks } else { 0 };
    raft::Config {
        id: own.id,
        election_ticks: config.election_ticks,
        heartbeat_ticks: config.heartbeat_ticks,
        applied: storage.applied_index(),
        seed,
        pre_vote: true,
        check_quorum: true,
        restart_wait_ticks,
        lease_duration: u64::try_from(config.lease().as_micros()).unwrap_or(u64::MAX),
        async_persist: true,
        cache_bytes_max: config.entry_cache_size.get(),
        pending_bytes_max: config.proposing_size_max.get(),
        applying_bytes_max: config.applying_size_max.get(),
        inflight_bytes_max: config.in_flight_size_max.get(),
        snapshot_ticks_max: context.ticks.snapshot_max,
        ..raft::Config::default()
    }
}
