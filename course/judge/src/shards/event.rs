//! The setup and the events of a run of project 7, and their text.

use std::fmt;
use std::ops::Range;

use super::service::{Change, GroupId, Id, Layout};
use crate::network::Address;
use crate::service::{Key, Operation};
use crate::simulation::{AnyEvent, AnySetup, Cause};

pub(super) const CONTROLLERS: Range<Id> = 11..20;

/// A value has room for more writers than there are clients. So it always shows one whose transaction has returned.
pub(super) const CLIENTS: Range<Id> = 21..27;

/// What a run begins with.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Setup {
    /// The number of groups, with those that are no members at first.
    pub(super) size: u64,
    pub(super) layout: Layout,
    /// Whether the groups run on a Raft, instead of the model of a log.
    pub(super) uses_raft: bool,
    pub(super) seed: u64,
}

impl Setup {
    pub(super) fn groups(self) -> Range<GroupId> {
        1..self.size + 1
    }
}

impl AnySetup for Setup {
    fn size(self) -> u64 {
        self.size
    }

    fn has_clocks(self) -> bool {
        false
    }

    /// The remaining groups keep their shards, so that most messages still go to the right one.
    fn with_only(self, groups: &[GroupId]) -> Option<Self> {
        let new_id = |old| (1..).zip(groups).find(|(_, it)| **it == old).map(|(new, _)| new);
        let mut layout = self.layout.map(new_id);
        while let Some(orphan) = layout.iter().position(Option::is_none) {
            let load = |group: &GroupId| layout.iter().filter(|it| **it == Some(*group)).count();
            layout[orphan] = Some(layout.iter().flatten().copied().min_by_key(load)?);
        }
        let layout = layout.map(|group| group.expect("each shard has got a group"));
        Some(Setup { size: groups.len() as u64, layout, ..self })
    }

    fn to_numbers(self) -> Vec<u64> {
        [&[self.size, self.uses_raft.into(), self.seed][..], &self.layout].concat()
    }

    fn from_numbers(numbers: &[u64]) -> Option<Self> {
        let &[size, uses_raft, seed, ref layout @ ..] = numbers else { return None };
        Some(Setup { size, layout: layout.try_into().ok()?, uses_raft: uses_raft == 1, seed })
    }
}

/// The keys of a transaction, each with whether it is written. They take a byte each, so that an event can be copied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Keys(u64);

impl Keys {
    pub(super) const MAX: usize = 8;

    const WRITTEN: u8 = 0x80;

    pub(super) fn new(keys: &[Key], writes: &[Key]) -> Self {
        assert!(keys.len() <= Self::MAX && keys.iter().all(|key| *key < Self::WRITTEN - 1));
        let mut bytes = [0; Self::MAX];
        for (byte, key) in bytes.iter_mut().zip(keys) {
            *byte = (key + 1) | if writes.contains(key) { Self::WRITTEN } else { 0 };
        }
        Keys(u64::from_le_bytes(bytes))
    }

    pub(super) fn all(self) -> Vec<Key> {
        self.filter(|byte| byte != 0)
    }

    pub(super) fn written(self) -> Vec<Key> {
        self.filter(|byte| byte & Self::WRITTEN != 0)
    }

    fn filter(self, is_chosen: fn(u8) -> bool) -> Vec<Key> {
        let chosen = self.0.to_le_bytes().into_iter().filter(|byte| is_chosen(*byte));
        chosen.map(|byte| (byte & !Self::WRITTEN) - 1).collect()
    }
}

/// What happens to a group, a controller or a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Event {
    /// All groups start.
    Begin,
    /// A tick without a visible effect.
    Tick(Id),
    /// As many ticks as it takes to get a visible effect.
    Timeout(Id),
    Deliver(Address),
    Invoke(Id, Operation),
    Transact(Id, Keys),
    Change(Id, Change),
    /// A group starts again, or a controller for the first time. A client starts with its first operation.
    Start(Id),
    /// All replicas of a group stop, or a controller or a client dies for good.
    Crash(Id),
    /// A group commits nothing until [`Event::Commit`]. Otherwise it commits each proposal in the same event.
    Stall(GroupId),
    Commit(GroupId),
    /// Another replica leads. It has this many of the commands that are not committed.
    Elect(GroupId, u64),
    Compact(GroupId),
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
            | Event::Invoke(..)
            | Event::Transact(..)
            | Event::Change(..)
            | Event::Start(_)
            | Event::Crash(_)
            | Event::Stall(_)
            | Event::Commit(_)
            | Event::Elect(..)
            | Event::Compact(_) => Cause::Outside,
        }
    }

    fn renamed(self, rename: impl Fn(u64) -> Option<u64>) -> Option<Event> {
        Some(match self {
            Event::Begin | Event::Invoke(..) | Event::Transact(..) => self,
            Event::Tick(id) => Event::Tick(rename(id)?),
            Event::Timeout(id) => Event::Timeout(rename(id)?),
            Event::Deliver(address) => Event::Deliver(address.renamed(rename)?),
            Event::Change(id, Change::Join(group)) => {
                Event::Change(id, Change::Join(rename(group)?))
            }
            Event::Change(id, Change::Leave(group)) => {
                Event::Change(id, Change::Leave(rename(group)?))
            }
            Event::Start(id) => Event::Start(rename(id)?),
            Event::Crash(id) => Event::Crash(rename(id)?),
            Event::Stall(id) => Event::Stall(rename(id)?),
            Event::Commit(id) => Event::Commit(rename(id)?),
            Event::Elect(id, kept) => Event::Elect(rename(id)?, kept),
            Event::Compact(id) => Event::Compact(rename(id)?),
        })
    }

    fn parse(name: &str, numbers: &[u64]) -> Option<Event> {
        Some(match (name, numbers) {
            ("begin", []) => Event::Begin,
            ("tick", &[id]) => Event::Tick(id),
            ("timeout", &[id]) => Event::Timeout(id),
            ("deliver", _) => Event::Deliver(Address::parse(numbers)?),
            ("invoke", &[id, bits]) => Event::Invoke(id, Operation::decode(bits.try_into().ok()?)),
            ("transact", &[id, keys]) => Event::Transact(id, Keys(keys)),
            ("join", &[id, group]) => Event::Change(id, Change::Join(group)),
            ("leave", &[id, group]) => Event::Change(id, Change::Leave(group)),
            ("start", &[id]) => Event::Start(id),
            ("crash", &[id]) => Event::Crash(id),
            ("stall", &[id]) => Event::Stall(id),
            ("commit", &[id]) => Event::Commit(id),
            ("elect", &[id, kept]) => Event::Elect(id, kept),
            ("compact", &[id]) => Event::Compact(id),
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
            Event::Invoke(id, operation) => write!(f, "invoke {id} {}", operation.encode()),
            Event::Transact(id, Keys(keys)) => write!(f, "transact {id} {keys}"),
            Event::Change(id, Change::Join(group)) => write!(f, "join {id} {group}"),
            Event::Change(id, Change::Leave(group)) => write!(f, "leave {id} {group}"),
            Event::Start(id) => write!(f, "start {id}"),
            Event::Crash(id) => write!(f, "crash {id}"),
            Event::Stall(id) => write!(f, "stall {id}"),
            Event::Commit(id) => write!(f, "commit {id}"),
            Event::Elect(id, kept) => write!(f, "elect {id} {kept}"),
            Event::Compact(id) => write!(f, "compact {id}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::simulation::History;

    const SETUP: Setup = Setup { size: 4, layout: [1, 2, 3, 1, 2, 3], uses_raft: true, seed: 7 };

    #[test]
    fn a_history_is_read_as_it_was_written() {
        let keys = Keys::new(&[7, 0, 3], &[0, 3]);
        assert_eq!([keys.all(), keys.written()], [vec![7, 0, 3], vec![0, 3]]);
        let events = vec![
            Event::Begin,
            Event::Tick(1),
            Event::Timeout(21),
            Event::Deliver(Address { from: 21, to: 3, cause: 2, ordinal: 1 }),
            Event::Invoke(21, Operation::Add(1, 300)),
            Event::Transact(22, keys),
            Event::Change(11, Change::Join(4)),
            Event::Change(12, Change::Leave(2)),
            Event::Start(13),
            Event::Crash(2),
            Event::Stall(1),
            Event::Elect(1, 2),
            Event::Commit(1),
            Event::Compact(3),
        ];
        let history = History { setup: SETUP, events, has_recovery: false };
        assert_eq!(History::parse(&history.to_string()), Some(history));
    }

    #[test]
    fn a_smaller_setup_is_balanced_and_has_a_member() {
        assert_eq!(SETUP.with_only(&[2, 3, 4]).unwrap().layout, [1, 1, 2, 2, 1, 2]);
        assert_eq!(SETUP.with_only(&[4]), None);
    }
}
