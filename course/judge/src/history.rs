//! A run as a list of events, and its text.

use std::fmt;
use std::ops::Range;

use crate::network::Address;
use crate::node::NodeId;
use crate::service::{ClientId, Operation};

/// The clients of a service. A group has at most nine nodes.
pub(crate) const CLIENTS: Range<ClientId> = 11..14;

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
}

const STAGES: [Stage; 5] =
    [Stage::Elections, Stage::Replication, Stage::Persistence, Stage::Snapshots, Stage::Service];

/// What a run begins with.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Setup {
    pub(crate) stage: Stage,
    /// The number of nodes.
    pub(crate) size: u64,
    pub(crate) seed: u64,
}

impl Setup {
    pub(crate) fn nodes(self) -> Range<NodeId> {
        1..self.size + 1
    }

    pub(crate) fn clients(self) -> Range<ClientId> {
        if self.stage == Stage::Service { CLIENTS } else { 0..0 }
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
}

impl Event {
    /// Replaces the ids of nodes and clients. Returns `None` if `rename` does so for one of them.
    pub(crate) fn renamed(self, rename: impl Fn(u64) -> Option<u64>) -> Option<Event> {
        Some(match self {
            Event::Begin | Event::Invoke(..) => self,
            Event::Tick(id) => Event::Tick(rename(id)?),
            Event::Timeout(id) => Event::Timeout(rename(id)?),
            Event::Deliver(address) => {
                let from = rename(address.from)?;
                let to = rename(address.to)?;
                Event::Deliver(Address { from, to, ..address })
            }
            Event::Propose(id) => Event::Propose(rename(id)?),
            Event::Crash(id) => Event::Crash(rename(id)?),
            Event::Start(id) => Event::Start(rename(id)?),
            Event::Compact(id) => Event::Compact(rename(id)?),
        })
    }

    fn parse(line: &str) -> Option<Event> {
        let (name, numbers) = split(line)?;
        Some(match (name, &numbers[..]) {
            ("begin", []) => Event::Begin,
            ("tick", &[id]) => Event::Tick(id),
            ("timeout", &[id]) => Event::Timeout(id),
            ("deliver", &[from, to, cause, ordinal]) => {
                let cause = cause.try_into().ok()?;
                let ordinal = ordinal.try_into().ok()?;
                Event::Deliver(Address { from, to, cause, ordinal })
            }
            ("propose", &[id]) => Event::Propose(id),
            ("crash", &[id]) => Event::Crash(id),
            ("start", &[id]) => Event::Start(id),
            ("compact", &[id]) => Event::Compact(id),
            ("invoke", &[id, bits]) => Event::Invoke(id, Operation::decode(bits.try_into().ok()?)),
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
            Event::Deliver(Address { from, to, cause, ordinal }) => {
                write!(f, "deliver {from} {to} {cause} {ordinal}")
            }
            Event::Propose(id) => write!(f, "propose {id}"),
            Event::Crash(id) => write!(f, "crash {id}"),
            Event::Start(id) => write!(f, "start {id}"),
            Event::Compact(id) => write!(f, "compact {id}"),
            Event::Invoke(id, operation) => write!(f, "invoke {id} {}", operation.encode()),
        }
    }
}

/// A run that can be replayed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct History {
    pub(crate) setup: Setup,
    pub(crate) events: Vec<Event>,
    /// Whether all faults end after the events, and the group must then work again.
    pub(crate) has_recovery: bool,
}

impl History {
    /// Reads the text that `Display` writes.
    pub(crate) fn parse(text: &str) -> Option<History> {
        let mut lines = text.lines();
        let (_, numbers) = split(lines.next()?)?;
        let [stage, size, seed, has_recovery] = numbers[..] else { return None };
        Some(History {
            setup: Setup { stage: *STAGES.get(usize::try_from(stage).ok()?)?, size, seed },
            events: lines.map(Event::parse).collect::<Option<_>>()?,
            has_recovery: has_recovery == 1,
        })
    }
}

impl fmt::Display for History {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Setup { stage, size, seed } = self.setup;
        writeln!(f, "setup {} {size} {seed} {}", stage as u8, u8::from(self.has_recovery))?;
        self.events.iter().try_for_each(|event| writeln!(f, "{event}"))
    }
}

/// Splits a line into a word and numbers.
fn split(line: &str) -> Option<(&str, Vec<u64>)> {
    let mut words = line.split(' ');
    let name = words.next()?;
    let numbers = words.map(|word| word.parse().ok()).collect::<Option<_>>()?;
    Some((name, numbers))
}

#[cfg(test)]
mod tests {
    use super::*;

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
        ];
        for stage in STAGES {
            let setup = Setup { stage, size: 5, seed: u64::MAX };
            let history = History { setup, events: events.clone(), has_recovery: true };
            assert_eq!(History::parse(&history.to_string()), Some(history));
        }
        assert_eq!(History::parse("setup 0 3 1 0\nfly 1\n"), None);
    }
}
