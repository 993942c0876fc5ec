//! The reference of the second track: an adapter around the crate `raft`. It shows that the judge can be satisfied.

// The adapter is also compiled inside that crate, where the lessons of the first track use it.
extern crate raft;

#[path = "../../../components/raft/src/tests/judged/driver.rs"]
mod driver;

use std::collections::VecDeque;
use std::time::Duration;

use judge::{
    Clock, Command, Config, DRIFT_PERCENT, ELECTION_TICKS, Node, NodeId, Read, ReadId, Ready,
    Status, TICK,
};

use crate::driver::{Disk, Driver, Message, config_of};

/// The driver of the first track, with reads and a lease.
///
/// The parameters show what each technique is worth in the score. A leader has at most `WINDOW` appends in flight to a
/// follower. With `SENDS_FIRST`, it sends new entries before it saves them.
pub struct Raft<const WINDOW: usize = 256, const SENDS_FIRST: bool = true> {
    driver: Driver,
    lease: Option<Lease>,
    /// The reads that the lease has confirmed.
    confirmed: Vec<Read>,
}

/// When a leader has sent its recent rounds of heartbeats.
struct Lease {
    clock: Clock,
    /// The term and the number of each round, with its time. The oldest one comes first.
    rounds: VecDeque<((u64, u64), Duration)>,
}

impl Lease {
    /// A voter respects the lease for `ELECTION_TICKS` ticks, of which the first may come at once. Its clock may be fast
    /// while that of the leader is slow.
    fn duration() -> Duration {
        TICK * (ELECTION_TICKS - 1) * (100 - DRIFT_PERCENT) / (100 + DRIFT_PERCENT)
    }

    /// Notes the latest round, before its heartbeats leave the node.
    fn note(&mut self, round: (u64, u64)) {
        let now = self.clock.now();
        if self.rounds.back().is_none_or(|(last, _)| *last != round) {
            self.rounds.pop_front_if(|(_, sent_at)| *sent_at + Self::duration() <= now);
            self.rounds.push_back((round, now));
        }
    }

    /// Returns whether a round that a majority has acknowledged still proves that the node leads.
    fn is_valid(&self, raft::Lease { term, round, .. }: raft::Lease) -> bool {
        let sent = self.rounds.iter().find(|(noted, _)| *noted == (term, round));
        sent.is_some_and(|(_, sent_at)| self.clock.now() < *sent_at + Self::duration())
    }
}

impl<const WINDOW: usize, const SENDS_FIRST: bool> Node for Raft<WINDOW, SENDS_FIRST> {
    type Message = Message;
    type Disk = Disk;

    fn start(config: Config, disk: Disk) -> Self {
        let mut driver = Driver::start(config, disk);
        // A round of heartbeats writes nothing, and must not wait for the next tick.
        driver.is_slow = |ready, rng| ready.must_sync && rng.chance(1, 8);
        Raft { driver, lease: None, confirmed: Vec::new() }
    }

    fn start_with_clock(config: Config, disk: Disk, clock: Clock) -> Self {
        let config = raft::Config {
            check_quorum: true,
            restart_wait_ticks: ELECTION_TICKS,
            message_bytes_max: 1 << 20,
            inflight_messages_max: WINDOW,
            ..config_of(config)
        };
        let mut driver = Driver::new(config, disk);
        // Only a leader has messages that need not wait for its entries.
        driver.is_slow = |ready, _| {
            let mut bodies = ready.messages.iter().map(|message| &message.body);
            SENDS_FIRST && bodies.any(|body| matches!(body, raft::Body::Append { .. }))
        };
        let lease = Lease { clock, rounds: VecDeque::new() };
        Raft { driver, lease: Some(lease), confirmed: Vec::new() }
    }

    fn tick(&mut self) {
        self.driver.tick();
    }

    fn step(&mut self, from: NodeId, message: Message) {
        self.driver.step(from, message);
    }

    fn propose(&mut self, command: Command) -> bool {
        let is_accepted = self.driver.propose(command);
        // Only the stage with a clock has a score, in which the messages for a commit index would count.
        if is_accepted && self.lease.is_some() {
            self.driver.node.defer_commit();
        }
        is_accepted
    }

    fn read(&mut self, id: ReadId) -> bool {
        let node = &mut self.driver.node;
        if let (Some(lease), Some(acknowledged)) = (&self.lease, node.lease())
            && lease.is_valid(acknowledged)
        {
            self.confirmed.push(Read { id, index: node.raft().log().committed() });
            return true;
        }
        // A follower would forward the read. The client does better to find the leader, which it needs for its writes.
        node.raft().is_leader() && node.read_index(id.to_be_bytes().to_vec()).is_ok()
    }

    fn compact(&mut self, index: u64, state: Vec<u8>) {
        self.driver.compact(index, state);
    }

    fn ready(&mut self) -> Ready<Self> {
        let Ready { save, messages, apply } = self.driver.ready();
        if let Some(lease) = &mut self.lease {
            lease.note((self.driver.node.raft().term(), self.driver.node.round()));
        }
        Ready { save, messages, apply }
    }

    fn confirmed_reads(&mut self) -> Vec<Read> {
        for raft::ReadState { index, context } in self.driver.read_states.drain(..) {
            let id = context[..].try_into().expect("`read` has written the context");
            self.confirmed.push(Read { id: ReadId::from_be_bytes(id), index });
        }
        std::mem::take(&mut self.confirmed)
    }

    fn status(&self) -> Status {
        // The node hands out a committed entry only when the entry is on its own disk.
        Status { commit: self.driver.node.status().applied, ..self.driver.status() }
    }

    fn term_at(&self, index: u64) -> Option<u64> {
        self.driver.term_at(index)
    }
}
