//! The replication progress of one follower, and the limits on what the leader sends to it.
//!
//! The follower's log is equal to the leader's up to `match_index`, and is on the follower's disk
//! up to there. `next_index` is the next entry to send. The entries in between are in flight. How
//! far `next_index` may be ahead depends on the state of the follower:
//!
//! ```text
//!                 accepted                      the leader has deleted the entries
//!      ┌─────────────────────────► Replicate ───────────────┐
//!    Probe ◄───────────────────────────┘                     ▼
//!      ▲     rejected, or unreachable                     Snapshot
//!      └──────────────────────────────────────────────────────┘
//!          accepted (next state: Replicate), failed, or no response for too long
//! ```
//!
//! - *Probe*: the leader does not know up to which index the logs are equal. It sends one append,
//!   and waits for a response before it sends another. The probing ends when an acknowledgement
//!   advances `match_index`, or when a follower that has the whole log responds to a heartbeat.
//! - *Replicate*: the logs are equal, so the leader sends appends without waiting, and each append
//!   advances `next_index`. The number and the bytes of the appends in flight are limited, so a
//!   follower that does not respond costs the leader a bounded amount of memory.
//! - *Snapshot*: the follower needs a snapshot, and the leader sends no appends until the follower
//!   has it.
//!
//! Invariants:
//!
//! - **Index order:** `match_index < next_index`, and `match_index` never decreases.
//! - **Bounded inflights:** the appends in flight end between the two indexes, and are within the limits.

use std::collections::VecDeque;

use proto::eraftpb::Entry;
use util_core::mark;

use crate::deferred::Deferred;
use crate::message::Position;
use crate::unstable::entry_bytes;
use crate::{Config, Index, NodeId};

/// The replication progress of one voter. The leader has one for itself as well.
#[expect(clippy::struct_excessive_bools, reason = "any of them may go with any other")]
#[derive(Clone, Debug)]
pub struct Progress {
    /// The id of the voter.
    pub id: NodeId,
    /// The last index up to which the voter's log is known to be equal to the leader's.
    pub match_index: Index,
    /// The next entry to send to the voter.
    pub next_index: Index,
    /// The state, which limits what the leader may send.
    pub state: ProgressState,
    /// The leader has received a message from the voter since the last check of the quorum.
    pub(crate) is_active: bool,
    /// Ticks since the last message from the voter, or since the leader was elected or the voter
    /// added.
    pub(crate) idle_ticks: u32,
    /// The factor by which the voter may exceed the limits on the bytes of appends.
    pub(crate) window_factor: u64,
    /// The latest heartbeat round that the voter has acknowledged.
    pub(crate) round: u64,
    /// The lease duration in that response.
    pub(crate) lease_duration: u64,
    /// The leader has sent a snapshot, and the voter has not reported yet that its state machine
    /// has installed it.
    pub(crate) is_installing: bool,
    /// The highest commit index that the leader has sent to the voter in this state.
    sent_commit: Index,
    /// The entries whose commit is piggybacked on a later message, instead of getting an append of its own.
    pub(crate) deferred: Deferred,
    /// The voter needs a snapshot because it does not know the voters of the group, even if the
    /// leader still has the whole log.
    pub(crate) needs_snapshot: bool,
    /// The leader must send an append even if it contains nothing new. The response shows whether
    /// an earlier append was lost.
    is_append_required: bool,
}

/// The state of replication to a follower. See the [module](self) for the transitions.
#[derive(Clone, Debug, PartialEq)]
pub enum ProgressState {
    /// The leader sends one append at a time.
    Probe {
        /// The leader waits for a response to an append.
        is_waiting: bool,
    },
    /// The leader sends appends without waiting for responses.
    Replicate {
        /// The appends in flight.
        inflights: Inflights,
    },
    /// The leader sends no appends until the follower has the snapshot.
    Snapshot {
        /// The last index that the snapshot covers.
        index: Index,
        /// Ticks since the leader sent the snapshot, or since the last report of its progress.
        ticks: u32,
    },
}

/// The appends in flight to one follower, each with its last index and its bytes.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Inflights {
    appends: VecDeque<(Index, u64)>,
    bytes: u64,
}

impl Inflights {
    fn is_full(&self, config: &Config, factor: u64) -> bool {
        self.appends.len() >= config.inflight_messages_max
            || self.bytes / factor >= config.inflight_bytes_max
    }

    fn add(&mut self, last_index: Index, bytes: u64) {
        self.appends.push_back((last_index, bytes));
        self.bytes += bytes;
    }

    /// Removes the appends that end at or before `index`. A response to one append acknowledges all
    /// earlier appends.
    fn free_to(&mut self, index: Index) {
        while let Some((_, bytes)) = self.appends.pop_front_if(|(last, _)| *last <= index) {
            self.bytes -= bytes;
        }
    }

    fn free_one(&mut self) {
        if let Some((_, bytes)) = self.appends.pop_front() {
            self.bytes -= bytes;
        }
    }

    /// Returns the number of appends in flight.
    pub fn len(&self) -> usize {
        self.appends.len()
    }

    /// Returns whether no append is in flight.
    pub fn is_empty(&self) -> bool {
        self.appends.is_empty()
    }
}

impl Progress {
    /// Creates the progress of a voter whose log is unknown. The leader first assumes that the log
    /// is as long as its own.
    pub(crate) fn new(id: NodeId, next_index: Index) -> Self {
        Progress {
            id,
            match_index: 0,
            next_index,
            state: ProgressState::Probe { is_waiting: false },
            is_active: false,
            idle_ticks: 0,
            window_factor: 1,
            round: 0,
            lease_duration: 0,
            is_installing: false,
            sent_commit: 0,
            deferred: Deferred::default(),
            needs_snapshot: false,
            is_append_required: true,
        }
    }

    fn mark_active(&mut self) {
        self.is_active = true;
        self.idle_ticks = 0;
    }

    /// Handles the acknowledgement that the voter has the log up to `match_index` on disk. Returns
    /// whether the index is higher than before.
    pub(crate) fn accepted(&mut self, match_index: Index) -> bool {
        self.mark_active();
        let has_advanced = match_index > self.match_index;
        self.match_index = self.match_index.max(match_index);
        self.next_index = self.next_index.max(match_index + 1);
        match &mut self.state {
            ProgressState::Replicate { inflights } => inflights.free_to(match_index),
            // The response belongs to an append that was sent before the snapshot.
            ProgressState::Snapshot { index, .. } if match_index < *index => {}
            ProgressState::Probe { .. } if has_advanced => self.replicate(),
            // The acceptance of a probe advances the match index, so this response belongs to an
            // earlier append. If it ended the probing, the leader would send all unacknowledged
            // entries again, and the next old rejection would restart the probing. The responses
            // to one window of appends would then cause many windows, and so on.
            ProgressState::Probe { .. } => {}
            ProgressState::Snapshot { .. } => {
                self.is_installing = true;
                self.replicate();
            }
        }
        has_advanced
    }

    /// Handles the rejection of an append after `base_index`. The logs may be equal up to `hint`.
    pub(crate) fn rejected(&mut self, base_index: Index, hint: Position) {
        self.mark_active();
        match &mut self.state {
            // The rejection is old: the voter has accepted a later append since.
            ProgressState::Replicate { .. } if base_index <= self.match_index => {
                mark!("stale rejection while replicating");
            }
            ProgressState::Replicate { .. } => {
                self.next_index = self.match_index + 1;
                self.probe();
            }
            ProgressState::Probe { .. } if base_index + 1 != self.next_index => {
                mark!("stale rejection while probing");
            }
            ProgressState::Probe { .. } => {
                // An append after index 0 fits every log. The voter rejects it only if it does not
                // know the voters.
                self.needs_snapshot = base_index == 0;
                let next_index = base_index.min(hint.index + 1).max(self.match_index + 1);
                if next_index == self.next_index && !self.needs_snapshot {
                    // The voter rejects entries that it has acknowledged. It would reject the same
                    // append again, so the leader waits for the next heartbeat response before it
                    // repeats the append.
                    mark!("rejection of accepted entries");
                    self.wait();
                } else {
                    self.next_index = next_index;
                    self.probe();
                }
            }
            ProgressState::Snapshot { .. } => mark!("rejection while a snapshot is in flight"),
        }
    }

    /// Handles a heartbeat response. The voter is active, even if earlier appends were lost.
    pub(crate) fn on_heartbeat_response(&mut self, last_index: Index, config: &Config) {
        self.mark_active();
        match &mut self.state {
            // The voter has the whole log, so there is nothing to search for. No probe could
            // advance its match index, and the next proposal would wait behind an empty one.
            ProgressState::Probe { .. } if self.match_index == last_index => self.replicate(),
            ProgressState::Probe { is_waiting } => {
                *is_waiting = false;
                // The response to a message of an earlier term looks like a request for a snapshot, and the storage may
                // never have one. A voter that does need it rejects the next append again.
                self.needs_snapshot = false;
            }
            // If the responses to all appends in flight were lost, the leader could never send
            // again. So one append is removed.
            ProgressState::Replicate { inflights }
                if inflights.is_full(config, self.window_factor) =>
            {
                inflights.free_one();
            }
            ProgressState::Replicate { .. } | ProgressState::Snapshot { .. } => {}
        }
        if self.match_index < last_index {
            self.require_append();
        }
    }

    /// Handles the report that the transport could not reach the voter. The appends in flight may
    /// be lost.
    pub(crate) fn unreachable(&mut self) {
        if let ProgressState::Replicate { .. } = self.state {
            self.next_index = self.match_index + 1;
            self.wait();
        }
    }

    /// Handles the report whether the transport has delivered the snapshot. After a failure, or if
    /// the response is lost, the leader tries again at the next heartbeat response.
    pub(crate) fn snapshot_reported(&mut self, delivered: bool) {
        if let ProgressState::Snapshot { index, .. } = self.state {
            let next_index = if delivered { index + 1 } else { 0 };
            self.next_index = next_index.max(self.match_index + 1);
            self.wait();
        }
    }

    /// Handles the report that the snapshot is still in flight.
    pub(crate) fn snapshot_progressed(&mut self) {
        if let ProgressState::Snapshot { ticks, .. } = &mut self.state {
            *ticks = 0;
        }
    }

    /// Advances the time by one tick. A snapshot without progress is considered lost after a limit.
    pub(crate) fn tick(&mut self, config: &Config) {
        self.idle_ticks = self.idle_ticks.saturating_add(1);
        if let ProgressState::Snapshot { ticks, .. } = &mut self.state {
            *ticks += 1;
            if *ticks >= config.snapshot_ticks_max {
                mark!("snapshot considered lost");
                self.snapshot_reported(false);
            }
        }
    }

    /// Makes the leader send an append as soon as the state allows it, even without anything new.
    pub(crate) fn require_append(&mut self) {
        self.is_append_required = true;
    }

    /// Returns whether the leader should send an append now, and may do so.
    pub(crate) fn wants_append(&self, last_index: Index, commit: Index, config: &Config) -> bool {
        let has_news = self.is_append_required || self.sent_commit < self.deferred.urgent(commit);
        match &self.state {
            ProgressState::Probe { is_waiting } => {
                !is_waiting && (has_news || self.next_index <= last_index)
            }
            ProgressState::Replicate { inflights } => {
                has_news
                    || (self.next_index <= last_index
                        && !inflights.is_full(config, self.window_factor))
            }
            ProgressState::Snapshot { .. } => false,
        }
    }

    /// Returns whether that append may contain entries, and not only the commit index.
    pub(crate) fn may_send_entries(&self, config: &Config) -> bool {
        match &self.state {
            ProgressState::Probe { .. } => true,
            ProgressState::Replicate { inflights } => {
                !inflights.is_full(config, self.window_factor)
            }
            ProgressState::Snapshot { .. } => false,
        }
    }

    /// Returns the maximum bytes of entries in that append.
    pub(crate) fn append_bytes_max(&self, config: &Config) -> u64 {
        let in_flight = match &self.state {
            ProgressState::Replicate { inflights } => inflights.bytes,
            ProgressState::Probe { .. } | ProgressState::Snapshot { .. } => 0,
        };
        let widened = |bytes: u64| bytes.saturating_mul(self.window_factor);
        widened(config.message_bytes_max)
            .min(widened(config.inflight_bytes_max).saturating_sub(in_flight))
    }

    /// Records that the leader has sent an append with these entries and this commit index.
    pub(crate) fn sent_append(&mut self, entries: &[Entry], commit: Index) {
        self.sent_commit = commit;
        self.is_append_required = false;
        match &mut self.state {
            ProgressState::Probe { is_waiting } => *is_waiting = true,
            ProgressState::Replicate { inflights } => {
                if let Some(last) = entries.last() {
                    inflights.add(last.index, entries.iter().map(entry_bytes).sum());
                    self.next_index = last.index + 1;
                }
            }
            ProgressState::Snapshot { .. } => {
                unreachable!("nothing is sent during a snapshot")
            }
        }
    }

    /// Records that the leader has sent a snapshot that covers the log up to `index`.
    pub(crate) fn sent_snapshot(&mut self, index: Index) {
        self.is_append_required = false;
        self.needs_snapshot = false;
        self.state = ProgressState::Snapshot { index, ticks: 0 };
    }

    /// Sends nothing until the next heartbeat response.
    pub(crate) fn wait(&mut self) {
        self.state = ProgressState::Probe { is_waiting: true };
    }

    fn probe(&mut self) {
        self.sent_commit = 0;
        self.state = ProgressState::Probe { is_waiting: false };
    }

    fn replicate(&mut self) {
        self.next_index = self.match_index + 1;
        self.state = ProgressState::Replicate { inflights: Inflights::default() };
    }

    pub(crate) fn check_invariants(&self, config: &Config) {
        assert!(
            self.match_index < self.next_index,
            "match index must be below next index: {self:?}"
        );
        if let ProgressState::Replicate { inflights } = &self.state {
            assert!(
                inflights.len() <= config.inflight_messages_max,
                "too many appends in flight: {self:?}"
            );
            let mut lasts = inflights.appends.iter().map(|(last, _)| *last);
            assert!(
                lasts.all(|last| self.match_index < last && last < self.next_index),
                "appends in flight must end between match and next index: {self:?}"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(index: Index) -> Entry {
        Entry { index, term: 1, ..Entry::default() }
    }

    fn config() -> Config {
        Config { id: 1, inflight_messages_max: 2, snapshot_ticks_max: 3, ..Config::default() }
    }

    /// Returns the progress of a follower that matches up to index 5.
    fn replicating() -> Progress {
        let mut progress = Progress::new(2, 6);
        progress.accepted(5);
        progress
    }

    #[test]
    fn probe_sends_one_append_and_waits() {
        let mut progress = Progress::new(2, 6);
        assert!(progress.wants_append(5, 0, &config()));
        progress.sent_append(&[], 0);
        assert!(!progress.wants_append(9, 3, &config()));
        progress.on_heartbeat_response(5, &config());
        assert!(progress.wants_append(5, 0, &config()));
    }

    #[test]
    fn replicate_stops_at_inflight_limit() {
        let mut progress = replicating();
        progress.sent_append(&[entry(6)], 5);
        progress.sent_append(&[entry(7), entry(8)], 5);
        assert_eq!(progress.next_index, 9);
        assert!(!progress.wants_append(9, 5, &config()), "two appends are in flight");
        assert!(progress.wants_append(9, 6, &config()), "a new commit index is still sent");
        assert!(!progress.may_send_entries(&config()));
        progress.accepted(6);
        assert!(progress.may_send_entries(&config()));
        progress.check_invariants(&config());
    }

    #[test]
    fn rejection_lowers_next_index_to_hint_above_match_index() {
        let mut probing = Progress::new(2, 9);
        probing.rejected(8, Position { index: 3, term: 1 });
        assert_eq!(probing.next_index, 4);
        let mut replicating = replicating();
        replicating.sent_append(&[entry(6)], 0);
        replicating.rejected(6, Position { index: 1, term: 1 });
        assert_eq!(replicating.next_index, 6);
        assert_eq!(replicating.state, ProgressState::Probe { is_waiting: false });
    }

    #[test]
    fn an_old_rejection_has_no_effect() {
        let mut replicating = replicating();
        replicating.rejected(4, Position::default());
        assert_eq!(replicating.state, ProgressState::Replicate { inflights: Inflights::default() });
        let mut probing = Progress::new(2, 4);
        probing.rejected(8, Position::default());
        assert_eq!(probing.next_index, 4);
        assert_eq!(mark::hits("stale rejection while replicating"), 1);
        assert_eq!(mark::hits("stale rejection while probing"), 1);
    }

    #[test]
    fn a_follower_with_the_whole_log_needs_no_probe() {
        let mut progress = replicating();
        progress.unreachable();
        progress.on_heartbeat_response(5, &config());
        progress.sent_append(&[], 5);
        assert!(progress.wants_append(6, 5, &config()), "a proposal waits for no response");
    }

    #[test]
    fn any_response_resets_idle_ticks() {
        let responses: [fn(&mut Progress); 3] = [
            |progress| _ = progress.accepted(5),
            |progress| progress.rejected(5, Position::default()),
            |progress| progress.on_heartbeat_response(5, &config()),
        ];
        for respond in responses {
            let mut progress = Progress::new(2, 6);
            progress.tick(&config());
            progress.tick(&config());
            assert_eq!(progress.idle_ticks, 2);
            respond(&mut progress);
            assert_eq!(progress.idle_ticks, 0);
        }
    }

    #[test]
    fn a_snapshot_without_a_response_is_considered_lost() {
        let mut progress = Progress::new(2, 1);
        progress.sent_snapshot(7);
        progress.rejected(3, Position::default());
        (0..2).for_each(|_| progress.tick(&config()));
        progress.snapshot_progressed();
        (0..2).for_each(|_| progress.tick(&config()));
        assert!(!progress.wants_append(9, 9, &config()), "the snapshot is in flight");
        progress.tick(&config());
        assert_eq!((progress.next_index, mark::hits("snapshot considered lost")), (1, 1));
        progress.on_heartbeat_response(9, &config());
        assert!(progress.wants_append(9, 9, &config()));
        assert_eq!(mark::hits("rejection while a snapshot is in flight"), 1);
    }

    #[test]
    fn snapshot_state_ends_only_when_acknowledged() {
        let mut progress = Progress::new(2, 1);
        progress.sent_snapshot(7);
        progress.accepted(3);
        assert_eq!(progress.state, ProgressState::Snapshot { index: 7, ticks: 0 });
        progress.accepted(7);
        assert_eq!(progress.next_index, 8);
        assert!(matches!(progress.state, ProgressState::Replicate { .. }));
    }
}
