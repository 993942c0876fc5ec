//! The messages, and what a protocol for transactions has to provide.

use std::collections::BTreeMap;
use std::fmt::Debug;

use judge::shards::{Id, Key, Operation, Shard, Transaction, Value};

/// Counts the changes of the layout. Each message of a move has the epoch of its change, so that a group can tell a late one.
pub(crate) type Epoch = u64;

pub(crate) type Values = BTreeMap<Key, Value>;

#[derive(Clone, Debug)]
pub enum Message<P: Protocol> {
    /// A client numbers its operations from 1 on.
    Execute {
        number: u64,
        operation: Operation,
    },
    Executed {
        number: u64,
        value: Value,
    },
    /// A message of the protocol for a shard.
    Shard(Shard, P::Message),
    /// A message of the protocol for a client.
    Client(P::Message),
    /// The group does not serve the shard of a request.
    WrongGroup,

    // The three steps of a move, each with its response.
    Freeze {
        shard: Shard,
        epoch: Epoch,
    },
    /// Has no data if an earlier controller has come as far as deleting it.
    Frozen {
        shard: Shard,
        epoch: Epoch,
        data: Option<Data<P>>,
    },
    Install {
        shard: Shard,
        epoch: Epoch,
        data: Data<P>,
    },
    Installed {
        shard: Shard,
        epoch: Epoch,
    },
    Delete {
        shard: Shard,
        epoch: Epoch,
    },
    Deleted {
        shard: Shard,
        epoch: Epoch,
    },
}

/// All that moves with a shard.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Data<P> {
    pub(crate) values: Values,
    /// The number and the result of each client's last operation on this shard.
    pub(crate) sessions: BTreeMap<Id, (u64, Value)>,
    pub(crate) transactions: P,
}

/// The receiver of a message of a protocol.
#[derive(Clone, Copy, Debug)]
pub enum To {
    /// The group that holds a shard, as far as the leader knows.
    Holder(Shard),
    /// A shard at the group from which its request has come. A leader that only responds need not know the layout.
    Requester(Id, Shard),
    Client(Id),
}

/// A protocol for transactions, as the state that it keeps in a shard.
pub trait Protocol: Clone + Debug + Default + PartialEq {
    type Message: Clone + Debug;
    type Driver: Driver<Self::Message>;

    /// Applies a message that is in the log, and returns the messages that it causes.
    fn apply(
        &mut self,
        values: &mut Values,
        from: Id,
        message: Self::Message,
    ) -> Vec<(To, Self::Message)>;

    /// Returns the messages to which the shard still awaits a response.
    fn unanswered(&self) -> Vec<(To, Self::Message)> {
        Vec::new()
    }
}

/// The client's side of one transaction. It has one request at a time, which the client repeats until the driver advances.
pub trait Driver<M> {
    fn new(transaction: Transaction) -> Self;

    fn request(&self) -> Request<M>;

    /// Handles a response, which may be late or a duplicate. Messages that need no response go into `notices`.
    fn on_response(&mut self, response: M, notices: &mut Vec<(Shard, M)>) -> Progress;

    /// Handles the response to [`Request::Timestamp`].
    fn on_timestamp(&mut self, _timestamp: u64) {}
}

pub enum Request<M> {
    Shard(Shard, M),
    Timestamp,
}

pub enum Progress {
    None,
    /// The driver has a new request.
    Advanced,
    Committed(Vec<Value>),
}
