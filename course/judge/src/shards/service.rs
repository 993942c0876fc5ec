//! The interface between a student's sharded service and the judge.

use std::fmt::Debug;

use super::io::{Input, Io};
use crate::service::{Key, Operation, Value};

/// The id of a group, a controller or a client. No two of them have the same one, and none is ever used again.
pub type Id = u64;

/// The id of a group, from 1 to 5.
pub type GroupId = Id;

/// A part of the keys, from 0 to `SHARDS - 1`.
pub type Shard = usize;

/// The number of shards.
pub const SHARDS: usize = 6;

/// The group of each shard.
pub type Layout = [GroupId; SHARDS];

/// Returns the shard of a key.
pub fn shard_of(key: Key) -> Shard {
    usize::from(key) % SHARDS
}

/// One replica of a group. It lives in memory: after a restart, the judge begins with `new` again.
pub trait Service: Sized {
    /// What groups, clients and controllers send to each other. The network may lose, duplicate, delay and reorder messages.
    type Message: Clone + Debug;

    /// What a group has in its log.
    type Command: Clone + Debug;

    /// The replicated state. It must be equal on all replicas that have applied the same commands. Its size is that of its text.
    type Snapshot: Clone + Debug + PartialEq;

    /// What the registry holds. At first that is made from the layout with which the run begins.
    type Metadata: Clone + Debug + From<Layout>;

    /// The clients of this service.
    type Client: Client<Self>;

    /// What moves its shards.
    type Controller: Controller<Self>;

    /// Creates a replica with an empty log. `layout` is that from the beginning of the run, in which the group may have no shard.
    fn new(group: GroupId, layout: Layout) -> Self;

    /// Handles a tick or a message. Only the leader of a group gets these, but it may not have applied the whole log yet.
    fn step(&mut self, io: &mut Io<Self>, input: Input<Self>);

    /// Applies a committed command. All replicas do that, but only the leader's `io` has any effect.
    fn apply(&mut self, io: &mut Io<Self>, command: Self::Command);

    /// Returns the state after the last applied command.
    fn snapshot(&self) -> Self::Snapshot;

    /// Replaces the state by a result of [`Service::snapshot`] on this or another replica of the group.
    fn restore(&mut self, snapshot: Self::Snapshot);

    /// Returns the shards whose operations the group executes, after the last applied command.
    fn shards(&self) -> Vec<Shard>;
}

/// A client of the service `S`. It performs one operation or one transaction at a time.
pub trait Client<S: Service> {
    /// Creates a client. `layout` is that from the beginning of the run, and may be long out of date.
    fn new(id: Id, layout: Layout) -> Self;

    /// Begins an operation, which ends with [`Io::return_value`].
    fn begin(&mut self, io: &mut Io<S>, operation: Operation);

    /// Begins a transaction, which ends with [`Io::return_reads`]. Stage 7C requires it.
    fn transact(&mut self, _io: &mut Io<S>, _transaction: Transaction) {
        panic!("A client performs transactions, but this one has no method `transact`.");
    }

    /// Handles a tick or a message, also between two operations.
    fn step(&mut self, io: &mut Io<S>, input: Input<S>);
}

/// Moves shards when groups join and leave. It performs one change at a time, and has no disk.
pub trait Controller<S: Service> {
    /// Creates a controller, which knows nothing of earlier ones.
    fn new(id: Id) -> Self;

    /// Begins a change, which ends with [`Io::return_from_change`].
    fn begin(&mut self, io: &mut Io<S>, change: Change);

    /// Handles a tick or a message, also without a change in progress.
    fn step(&mut self, io: &mut Io<S>, input: Input<S>);
}

/// What an administrator asks of a controller. Some group always remains a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    /// The group becomes a member, and gets its share of the shards.
    Join(GroupId),
    /// The group gives all its shards away. It may be switched off as soon as the change has returned.
    Leave(GroupId),
}

/// Reads some keys and writes some of them, all at one instant. It returns the values that the keys had before.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Transaction {
    /// The transactions of a run are numbered from 1 on, in the order in which they begin.
    pub id: u64,
    /// The keys that it reads, in the order of its results. They differ from each other, and are not sorted.
    pub keys: Vec<Key>,
    /// Those of them that it also writes.
    pub writes: Vec<Key>,
}

impl Transaction {
    /// A value lists its last writers, with two digits for each. So a run has at most 99 transactions.
    pub(super) const BASE: u64 = 100;

    /// The number of writers for which a value has room.
    pub(super) const WRITERS_MAX: u32 = 9;

    /// Returns what the transaction writes to a key that has the value `old`. Transaction 12 turns 307 into 30712.
    pub fn write(&self, old: Value) -> Value {
        old % Self::BASE.pow(Self::WRITERS_MAX - 1) * Self::BASE + self.id
    }
}
