//! The setup and the events of a run of project 6, and their text.

use std::fmt;
use std::ops::Range;

use crate::clock::RATES;
use crate::network::Address;
use crate::node::NodeId;
use crate::service::{ClientId, Operation};
use crate::simulation::{AnyEvent, AnySetup, Cause};

/// A group has at most nine nodes, so the ids from here on are free for clients.
const FIRST_CLIENT: ClientId = 11;

pub(crate) fn is_client(id: u64) -> bool {
    id >= FIRST_CLIENT
}

/// What a node must be able to do. Each stage includes the earlier ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Stage {
    /// It elects a leader.
    Elections,
    /// It commits commands.
    Replication,
    /// It restarts from its disk.
    Persistence,
    /// It compacts its log.
    Snapshots,
    /// The commands come from a service, which has clients.
    Service,
    /// It confirms reads without a log entry. It may get several calls before a `Ready`, and its service may lag.
    Reads,
    /// It has a clock, and confirms most reads without a message.
    Leases,
}

const STAGES: [Stage; 7] = [
    Stage::Elections,
    Stage::Replication,
    Stage::Persistence,
    Stage::Snapshots,
    Stage::Service,
    Stage::Reads,
    Stage::Leases,
];

/// What a run begins with.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Setup {
    pub(crate) stage: Stage,
    /// The number of nodes.
    pub(crate) size: u64,
    /// The number of clients. Without any, the judge itself proposes and reads.
    pub(crate) clients: u64,
    pub(crate) seed: u64,
}

impl Setup {
    pub(crate) fn nodes(self) -> Range<NodeId> {
        1..self.size + 1
    }

    pub(crate) fn clients(self) -> Range<ClientId> {
        FIRST_CLIENT..FIRST_CLIENT + self.clients
    }
}

impl AnySetup for Setup {
    fn size(self) -> u64 {
        self.size
    }

    fn has_clocks(self) -> bool {
        self.stage >= Stage::Leases
    }

    fn with_only(self, members: &[u64]) -> Option<Self> {
        // A smaller group is a special case, which would hide what the failure is about.
        (members.len() >= 3).then_some(Setup { size: members.len() as u64, ..self })
    }

    fn to_numbers(self) -> Vec<u64> {
        vec![self.stage as u64, self.size, self.clients, self.seed]
    }

    fn from_numbers(numbers: &[u64]) -> Option<Self> {
        let &[stage, size, clients, seed] = numbers else { return None };
        let stage = *STAGES.get(usize::try_from(stage).ok()?)?;
        Some(Setup { stage, size, clients, seed })
    }
}

/// What happens to a node or a client. Any list of events is a run that a correct group survives.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Event {
    /// All nodes start. It is the first event of a run.
    Begin,
    /// A tick without a visible effect.
    Tick(u64),
    /// As many ticks as it takes to get a visible effect.
    Timeout(u64),
    Deliver(Address),
    Propose(NodeId),
    Crash(NodeId),
    Start(NodeId),
    Compact(NodeId),
    /// A client begins an operation.
    Invoke(ClientId, Operation),
    Read(NodeId),
    /// The true time advances to this millisecond. It is absolute, so that the removal of an event moves no other one.
    Time(u64),
    /// The clock of a node changes its rate, which is in percent of the true time.
    Drift(NodeId, u32),
    /// The judge takes no `Ready` of a node until [`Event::Ready`].
    Busy(NodeId),
    Ready(NodeId),
    /// The inputs of a service begin to queue up.
    Lag(NodeId),
    /// A service that lags gets its next input. The lag ends when there is no further one.
    Apply(NodeId),
}

impl AnyEvent for Event {
    const BEGIN: Self = Event::Begin;

    fn deliver(address: Address) -> Self {
        Event::Deliver(address)
    }

    fn cause(self) -> Cause {
        match self {
            Event::Deliver(address) => Cause::Message(address),
            Event::Tick(_) => Cause::Tick,
            Event::Timeout(_) => Cause::Timeout,
            Event::Begin
            | Event::Propose(_)
            | Event::Crash(_)
            | Event::Start(_)
            | Event::Compact(_)
            | Event::Invoke(..)
            | Event::Read(_)
            | Event::Time(_)
            | Event::Drift(..)
            | Event::Busy(_)
            | Event::Ready(_)
            | Event::Lag(_)
            | Event::Apply(_) => Cause::Outside,
        }
    }

    fn renamed(self, rename: impl Fn(u64) -> Option<u64>) -> Option<Event> {
        Some(match self {
            Event::Begin | Event::Invoke(..) | Event::Time(_) => self,
            Event::Tick(id) => Event::Tick(rename(id)?),
            Event::Timeout(id) => Event::Timeout(rename(id)?),
            Event::Deliver(address) => Event::Deliver(address.renamed(rename)?),
            Event::Propose(id) => Event::Propose(rename(id)?),
            Event::Crash(id) => Event::Crash(rename(id)?),
            Event::Start(id) => Event::Start(rename(id)?),
            Event::Compact(id) => Event::Compact(rename(id)?),
            Event::Drift(id, rate) => Event::Drift(rename(id)?, rate),
            Event::Read(id) => Event::Read(rename(id)?),
            Event::Busy(id) => Event::Busy(rename(id)?),
            Event::Ready(id) => Event::Ready(rename(id)?),
            Event::Lag(id) => Event::Lag(rename(id)?),
            Event::Apply(id) => Event::Apply(rename(id)?),
        })
    }

    fn parse(name: &str, numbers: &[u64]) -> Option<Event> {
        Some(match (name, numbers) {
            ("begin", []) => Event::Begin,
            ("tick", &[id]) => Event::Tick(id),
            ("timeout", &[id]) => Event::Timeout(id),
            ("deliver", _) => Event::Deliver(Address::parse(numbers)?),
            ("propose", &[id]) => Event::Propose(id),
            ("crash", &[id]) => Event::Crash(id),
            ("start", &[id]) => Event::Start(id),
            ("compact", &[id]) => Event::Compact(id),
            ("invoke", &[id, bits]) => Event::Invoke(id, Operation::decode(bits.try_into().ok()?)),
            ("time", &[millis]) => Event::Time(millis),
            ("drift", &[id, rate]) => {
                Event::Drift(id, rate.try_into().ok().filter(|rate| RATES.contains(rate))?)
            }
            ("read", &[id]) => Event::Read(id),
            ("busy", &[id]) => Event::Busy(id),
            ("ready", &[id]) => Event::Ready(id),
            ("lag", &[id]) => Event::Lag(id),
            ("apply", &[id]) => Event::Apply(id),
            _ => return None,
        })
    }
}

impl fmt::Display for Event {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Event::Begin => write!(f, "begin"),
            Event::Tick(id) => write!(f, "tick {id}"),
            Event::Timeout(id) => write!(f, "timeout {id}"),
            Event::Deliver(address) => write!(f, "deliver {address}"),
            Event::Propose(id) => write!(f, "propose {id}"),
            Event::Crash(id) => write!(f, "crash {id}"),
            Event::Start(id) => write!(f, "start {id}"),
            Event::Compact(id) => write!(f, "compact {id}"),
            Event::Invoke(id, operation) => write!(f, "invoke {id} {}", operation.encode()),
            Event::Time(millis) => write!(f, "time {millis}"),
            Event::Drift(id, rate) => write!(f, "drift {id} {rate}"),
            Event::Read(id) => write!(f, "read {id}"),
            Event::Busy(id) => write!(f, "busy {id}"),
            Event::Ready(id) => write!(f, "ready {id}"),
            Event::Lag(id) => write!(f, "lag {id}"),
            Event::Apply(id) => write!(f, "apply {id}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    type History = crate::simulation::History<Setup, Event>;

    #[test]
    fn a_history_is_read_as_it_was_written() {
        let events = vec![
            Event::Begin,
            Event::Tick(1),
            Event::Timeout(2),
            Event::Deliver(Address { from: 2, to: 3, cause: 2, ordinal: 1 }),
            Event::Propose(3),
            Event::Crash(4),
            Event::Start(5),
            Event::Compact(1),
            Event::Invoke(11, Operation::Add(1, 300)),
            Event::Time(250),
            Event::Drift(2, 90),
            Event::Read(3),
            Event::Busy(3),
            Event::Ready(3),
            Event::Lag(3),
            Event::Apply(3),
        ];
        for stage in STAGES {
            let setup = Setup { stage, size: 5, clients: 3, seed: u64::MAX };
            let history = History { setup, events: events.clone(), has_recovery: true };
            assert_eq!(History::parse(&history.to_string()), Some(history));
        }
        assert_eq!(History::parse("setup 0 3 0 1 0\nfly 1\n"), None);
    }

    #[test]
    fn a_history_keeps_to_the_bound_of_the_clocks() {
        let with_rate = |rate| History::parse(&format!("setup 6 3 0 1 0\ndrift 1 {rate}\n"));
        assert_eq!(
            [89, 90, 110, 111].map(|it| with_rate(it).is_some()),
            [false, true, true, false]
        );
    }
}
