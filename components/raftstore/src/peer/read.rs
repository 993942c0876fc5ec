//! Reads without a log entry.
//!
//! A leader with a *lease* serves a read immediately. Usually the [router](crate::router) does so, without the
//! peer. A leader without a lease confirms its leadership by a round of heartbeats. All reads of an iteration share
//! one round.
//!
//! A peer serves a read only while it is leader in the term in which the read arrived. After that term,
//! another leader may have served a later read from an older state, and a client would see the data go back
//! in time.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use proto::RegionId;
use util::clock::Instant;
use util::reply::Reply;

use super::Peer;
use crate::context::Context;
use crate::error::RegionError;
use crate::message::{CommandResponse, CommandResult, RegionSnapshot};

/// The waiting reads of a region.
#[derive(Debug, Default)]
pub(crate) struct Reads {
    /// Reads that arrived in this iteration.
    arrived: Vec<Reply<CommandResult>>,
    /// Reads that wait for the confirmation, or for the applying of earlier entries.
    waiting: VecDeque<Batch>,
    /// The number of the last batch, by which Raft identifies it.
    number: u64,
}

#[derive(Debug)]
struct Batch {
    number: u64,
    term: u64,
    /// The index that must be applied first. Raft sets it when the leadership is confirmed.
    index: Option<u64>,
    replies: Vec<Reply<CommandResult>>,
}

impl Reads {
    pub(crate) fn len(&self) -> usize {
        self.arrived.len() + self.waiting.iter().map(|batch| batch.replies.len()).sum::<usize>()
    }

    fn reject_all(&mut self, error: &RegionError) {
        let waiting = self.waiting.drain(..).flat_map(|batch| batch.replies);
        for reply in waiting.chain(self.arrived.drain(..)) {
            reply.respond(CommandResult(Err(error.clone())));
        }
    }
}

/// The times at which the unacknowledged rounds of heartbeats were sent.
#[derive(Debug, Default)]
pub(crate) struct Leases {
    term: u64,
    rounds: VecDeque<(u64, Instant)>,
    /// The end of the last confirmed lease.
    until: Option<Instant>,
}

/// Maximum number of remembered rounds. A response to an older round does not renew the lease.
const ROUNDS_MAX: usize = 64;

impl Leases {
    fn record(&mut self, term: u64, round: u64, sent: Instant) {
        assert!(self.term <= term, "rounds are in the order of their terms");
        if self.term != term {
            *self = Leases { term, ..Leases::default() };
        }
        // A round is reported many times. Only its first time is kept, because a later time would make the lease
        // longer than the followers have promised.
        let is_new = match self.rounds.back() {
            Some((latest, _)) => round > *latest,
            None => round > 0,
        };
        if !is_new {
            return;
        }
        if self.rounds.len() >= ROUNDS_MAX {
            self.rounds.pop_front();
        }
        self.rounds.push_back((round, sent));
    }

    /// Returns the time at which a round was sent, if it is remembered, and forgets older rounds.
    fn sent_at(&mut self, round: u64) -> Option<Instant> {
        while self.rounds.front().is_some_and(|(known, _)| *known < round) {
            self.rounds.pop_front();
        }
        let (known, sent) = self.rounds.front()?;
        if *known == round { Some(*sent) } else { None }
    }
}

impl Peer {
    /// Adds a read that was admitted.
    pub(crate) fn read(&mut self, reply: Reply<CommandResult>) {
        if self.reads.len() >= READS_MAX {
            let why = "too many reads wait for a confirmation of the leadership";
            return reply.respond(CommandResult(Err(RegionError::Busy(why))));
        }
        self.reads.arrived.push(reply);
    }

    /// Requests a confirmation of the leadership for the reads of this iteration.
    pub(crate) fn request_read_index(&mut self) {
        if self.reads.arrived.is_empty() {
            return;
        }
        self.reads.number += 1;
        let number = self.reads.number;
        // Raft returns these bytes with its confirmation, which is how `on_read_states` finds the batch.
        let context = Bytes::copy_from_slice(&number.to_be_bytes());
        if let Err(error) = self.node.read_index(context) {
            let rejection = self.rejection(&error);
            for reply in self.reads.arrived.drain(..) {
                reply.respond(CommandResult(Err(rejection.clone())));
            }
            return;
        }
        let replies = std::mem::take(&mut self.reads.arrived);
        let term = self.term();
        self.reads.waiting.push_back(Batch { number, term, index: None, replies });
    }

    /// Handles the confirmations from Raft.
    pub(crate) fn on_read_states(&mut self, states: &[raft::ReadState]) {
        for state in states {
            let Ok(number) = <[u8; 8]>::try_from(state.context.as_ref()) else { continue };
            let number = u64::from_be_bytes(number);
            // A confirmation also covers all earlier reads.
            for batch in &mut self.reads.waiting {
                if batch.number <= number && batch.index.is_none() {
                    batch.index = Some(state.index);
                }
            }
        }
    }

    /// Serves the confirmed reads whose earlier entries are applied.
    pub(crate) fn serve_reads(&mut self, context: &Context) -> crate::Result<()> {
        if self.reads.waiting.is_empty() {
            return Ok(());
        }
        let term = self.term();
        // It is not enough that the peer leads now. If it was elected again since a read arrived, another leader
        // may have served newer data in between.
        let has_led_throughout =
            self.is_leader() && self.reads.waiting.iter().all(|batch| batch.term == term);
        if !has_led_throughout {
            let region = self.region().id;
            let error =
                RegionError::NotLeader { region: RegionId::new(region), leader: self.leader() };
            self.reads.reject_all(&error);
            return Ok(());
        }
        let applied = self.storage().applied_index();
        let is_due = |batch: &mut Batch| match batch.index {
            // The read must see every write that was committed when it arrived.
            Some(index) => index <= applied,
            // The followers have not confirmed the leadership yet.
            None => false,
        };
        // All due batches share one snapshot of the engine, which is taken only if there is such a batch.
        let mut snapshot = None;
        while let Some(batch) = self.reads.waiting.pop_front_if(is_due) {
            let snapshot = match &snapshot {
                Some(snapshot) => Arc::clone(snapshot),
                None => Arc::clone(snapshot.insert(context.engines.kv.snapshot()?)),
            };
            let region = Arc::new(self.region().clone());
            let data = RegionSnapshot { region, term, snapshot };
            for reply in batch.replies {
                reply.respond(CommandResult(Ok(CommandResponse::Read(data.clone()))));
            }
        }
        Ok(())
    }

    /// Rejects all reads, because the peer is removed or no longer the leader.
    pub(crate) fn reject_reads(&mut self, error: &RegionError) {
        self.reads.reject_all(error);
    }

    /// Records the time of a new round of heartbeats. The round was not sent before `now`.
    pub(crate) fn record_round(&mut self, now: Instant) {
        self.leases.record(self.node.raft().term(), self.node.round(), now);
    }

    /// Ends the lease until the next round of heartbeats that the present members have confirmed.
    pub(super) fn end_lease(&mut self) {
        self.leases.until = None;
    }

    /// Returns the end of the lease, as far as it is confirmed.
    pub(crate) fn lease_until(&mut self, context: &Context) -> Option<Instant> {
        // A frozen region is about to hand its keys to the target of a merge, which may then write them.
        let is_frozen = self.region().is_frozen();
        let lease = if is_frozen { None } else { self.node.lease() };
        // A new leader may not have applied all writes of earlier leaders. It has once it has applied an entry of
        // its own term, because that entry follows them in the log.
        let has_applied_own = self.storage().applied_term() == self.term();
        // The lease does not cover the right part of a split, which may elect its own leader.
        let is_split = self.pending_split.is_some();
        if !context.config.lease_reads || !self.is_leader() || !has_applied_own || is_split {
            self.leases.until = None;
            return None;
        }
        let Some(lease) = lease else {
            // A leader transfer or a merge is in progress, or the leadership was never confirmed.
            self.leases.until = None;
            return None;
        };
        // The lease counts from the time when the heartbeats were sent, because no follower can have made its
        // promise earlier. If that time is forgotten, the previous lease remains.
        if let Some(sent) = self.leases.sent_at(lease.round) {
            // The shortest lease that a follower has granted applies, because stores may have different settings.
            self.leases.until = Some(sent + Duration::from_micros(lease.duration));
        }
        self.leases.until
    }
}

/// Maximum number of waiting reads of a region. Further reads are rejected as busy.
const READS_MAX: usize = 16_384;
