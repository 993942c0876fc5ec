//! The parameters of a run, which the seed determines (swarm testing).
//!
//! A simulation with fixed probabilities would always lead to similar runs. Therefore each seed
//! first draws the probabilities. In some runs a third of all messages is lost. In others the links
//! are perfect and the disks are slow, or the members change all the time.

use raft::{Config, NodeId};
use util::Rng;

/// The parameters of one run.
#[derive(Clone, Debug)]
#[expect(clippy::struct_excessive_bools, reason = "each is a switch of its own")]
pub struct Params {
    /// The number of members at the start.
    pub nodes: u64,
    /// The number of steps in the safety phase.
    pub steps: u64,
    /// See [`Config::election_ticks`].
    pub election_ticks: u32,
    /// See [`Config::heartbeat_ticks`].
    pub heartbeat_ticks: u32,
    /// See [`Config::pre_vote`].
    pub pre_vote: bool,
    /// See [`Config::check_quorum`]. It also enables leases, and therefore bounds the clock drift.
    pub check_quorum: bool,
    /// See [`Config::async_persist`].
    pub async_persist: bool,
    /// The nodes that serve reads.
    pub reads: Reads,
    /// The percentage of messages that are lost.
    pub loss_percent: u64,
    /// The percentage of messages that arrive again later.
    pub duplicate_percent: u64,
    /// The number of oldest messages on a link from which the next one is chosen.
    pub reorder_window: u64,
    /// The maximum number of calls before a driver takes a `Ready`.
    pub batch_max: u64,
    /// The maximum number of entries that a state machine applies in one step.
    pub apply_max: u64,
    /// The number of applied entries after which a log is compacted.
    pub compact_every: u64,
    /// See [`Config::message_bytes_max`].
    pub message_bytes_max: u64,
    /// See [`Config::inflight_messages_max`].
    pub inflight_messages_max: usize,
    /// See [`Config::cache_bytes_max`].
    pub cache_bytes_max: u64,
    /// See [`Config::applying_bytes_max`].
    pub applying_bytes_max: u64,
    /// The maximum time that passes in one step, in thousandths of a tick.
    pub pace: u64,
    /// The weight of each action.
    weights: [u64; ACTIONS.len()],
    /// Drivers do only what the contract of [`raft::Ready`] requires: they write only what must be
    /// synced, and write a snapshot and the entries after it separately.
    pub is_lazy: bool,
}

/// The nodes that serve reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reads {
    /// Only leaders serve reads, and discard pending reads when they step down. In their term, no
    /// client has seen a state that the leader has not applied. So a leader can serve lease reads
    /// immediately.
    AtLeaders,
    /// Followers serve reads as well, with an index from the leader, and may have applied more
    /// than the leader. So a leader must apply everything up to its commit index before it serves
    /// a read under a lease.
    Anywhere,
}

/// The type of a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Action {
    /// Delivers or loses a message.
    Deliver,
    /// Lets time pass, which causes ticks.
    PassTime,
    /// Completes a write.
    Write,
    /// Lets a state machine apply entries.
    Apply,
    /// A client writes.
    Propose,
    /// A client requests a read that a round of heartbeats must confirm.
    ReadIndex,
    /// A client reads under a lease.
    ReadUnderLease,
    /// Saves a state machine, and may compact its log.
    Save,
    /// Adds or removes a member.
    ChangeMembers,
    /// Requests a leader transfer or a campaign.
    Transfer,
    /// Crashes a machine.
    Crash,
    /// Restarts a machine.
    Restart,
    /// Changes the network.
    Disturb,
    /// Delivers an old message again.
    Replay,
    /// A transport sends a report about a peer, which may be wrong.
    Report,
}

/// Each action with its minimum and maximum weight, in ten thousandths.
const ACTIONS: [(Action, u64, u64); 15] = [
    (Action::Deliver, 5000, 7000),
    (Action::PassTime, 300, 1500),
    (Action::Write, 200, 3000),
    (Action::Apply, 100, 2000),
    (Action::Propose, 2, 1500),
    (Action::ReadIndex, 0, 200),
    (Action::ReadUnderLease, 20, 200),
    (Action::Save, 10, 300),
    (Action::ChangeMembers, 0, 30),
    (Action::Transfer, 0, 30),
    (Action::Crash, 0, 40),
    (Action::Restart, 20, 80),
    (Action::Disturb, 0, 60),
    (Action::Replay, 0, 200),
    (Action::Report, 0, 30),
];

impl Params {
    /// Draws the parameters of a seed.
    pub fn draw(rng: &mut Rng, steps: u64) -> Self {
        let election_ticks = small(rng.range(5..21));
        Params {
            nodes: pick(rng, &[1, 2, 3, 3, 3, 4, 5, 5, 6, 7]),
            steps,
            election_ticks,
            heartbeat_ticks: small(rng.range(1..1 + u64::from(election_ticks) / 3)),
            pre_vote: rng.chance(1, 2),
            check_quorum: rng.chance(1, 2),
            async_persist: rng.chance(1, 2),
            reads: if rng.chance(1, 2) { Reads::AtLeaders } else { Reads::Anywhere },
            loss_percent: pick(rng, &[0, 0, 1, 5, 10, 20, 30]),
            duplicate_percent: pick(rng, &[0, 0, 1, 5, 10, 25, 50]),
            reorder_window: pick(rng, &[1, 1, 2, 4, 8, 32]),
            batch_max: pick(rng, &[1, 1, 2, 4, 16, 64]),
            apply_max: pick(rng, &[1, 2, 8, 64]),
            compact_every: pick(rng, &[1, 5, 20, 60, 200]),
            message_bytes_max: pick(rng, &[1, 150, 400, 2000, 1 << 20]),
            inflight_messages_max: size(pick(rng, &[1, 2, 4, 16, 256])),
            cache_bytes_max: pick(rng, &[0, 300, 2000, 10_000]),
            applying_bytes_max: pick(rng, &[1, 1000, 1 << 20]),
            pace: pick(rng, &[100, 250, 500, 1000]),
            weights: ACTIONS.map(|(_, least, most)| {
                // In some runs, some actions almost never occur. If clients hardly write, for
                // example, a machine that receives nothing has a current log and may be elected.
                let drawn = rng.range(least..most + 1);
                if rng.chance(1, 3) { least } else { drawn }
            }),
            is_lazy: rng.chance(1, 2),
        }
    }

    /// Returns the configuration with which the node `id` starts or restarts.
    pub(crate) fn config(&self, id: NodeId, seed: u64, is_new: bool) -> Config {
        Config {
            id,
            election_ticks: self.election_ticks,
            heartbeat_ticks: self.heartbeat_ticks,
            seed,
            pre_vote: self.pre_vote,
            check_quorum: self.check_quorum,
            restart_wait_ticks: if self.check_quorum && !is_new { self.election_ticks } else { 0 },
            async_persist: self.async_persist,
            message_bytes_max: self.message_bytes_max,
            inflight_messages_max: self.inflight_messages_max,
            inflight_bytes_max: self.message_bytes_max.max(4000),
            cache_bytes_max: self.cache_bytes_max,
            pending_bytes_max: 20_000,
            applying_bytes_max: self.applying_bytes_max,
            pending_reads_max: 64,
            snapshot_ticks_max: 2 * self.election_ticks,
            ..Config::default()
        }
    }

    /// Draws the action of the next step.
    pub(crate) fn draw_action(&self, rng: &mut Rng) -> Action {
        let mut idx = rng.below(self.weights.iter().sum());
        for ((action, ..), weight) in ACTIONS.iter().zip(self.weights) {
            if idx < weight {
                return *action;
            }
            idx -= weight;
        }
        unreachable!("the draw is below the sum of all weights")
    }
}

fn pick(rng: &mut Rng, values: &[u64]) -> u64 {
    *rng.pick(values).expect("the lists above are not empty")
}

fn small(value: u64) -> u32 {
    u32::try_from(value).expect("ticks are few")
}

fn size(value: u64) -> usize {
    usize::try_from(value).expect("a window is small")
}
