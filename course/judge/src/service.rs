//! The interface between a student's key-value service and the judge. It is stable, so a solution keeps compiling.

use std::convert::Infallible;
use std::fmt::Debug;

use crate::node::{Command, NodeId, Read, ReadId, Status};

/// The id of a client. No node has the same one, and it is below 256.
pub type ClientId = u64;

/// A key of the service.
pub type Key = u8;

/// The value of a key. It is zero at first.
pub type Value = u64;

/// What a client is asked to do. Each operation returns the value that the key has after it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operation {
    /// Reads a key.
    Get(Key),
    /// Replaces the value of a key.
    Put(Key, u16),
    /// Adds to the value of a key.
    Add(Key, u16),
}

impl Operation {
    /// Encodes the operation in one half of a [`Command`].
    pub fn encode(self) -> u32 {
        let (kind, key, operand) = match self {
            Operation::Get(key) => (0, key, 0),
            Operation::Put(key, value) => (1, key, value),
            Operation::Add(key, amount) => (2, key, amount),
        };
        let [high, low] = operand.to_be_bytes();
        u32::from_be_bytes([kind, key, high, low])
    }

    /// Decodes a result of [`Operation::encode`].
    pub fn decode(bits: u32) -> Self {
        let [kind, key, high, low] = bits.to_be_bytes();
        let operand = u16::from_be_bytes([high, low]);
        match kind {
            0 => Operation::Get(key),
            1 => Operation::Put(key, operand),
            2 => Operation::Add(key, operand),
            _ => panic!("{bits:#010x} is no encoded operation"),
        }
    }
}

/// The state machine of a node, and its side of the protocol with the clients. It lives in memory: after a crash, the judge
/// begins with the default again.
pub trait Service: Default {
    /// What a client sends. The network may lose, duplicate, delay and reorder requests.
    type Request: Clone + Debug;

    /// What a service sends to a client, through the same network.
    type Response: Clone + Debug;

    /// The other side of the protocol.
    type Client: Client<Self>;

    /// Handles a request, and may respond at once.
    fn request(
        &mut self,
        node: &mut dyn LocalNode,
        from: ClientId,
        request: Self::Request,
    ) -> Option<Self::Response>;

    /// Applies a committed command, and may respond to a client.
    fn apply(&mut self, command: Command) -> Option<(ClientId, Self::Response)>;

    /// Returns the state after the last applied command.
    fn snapshot(&self) -> Vec<u8>;

    /// Replaces the state by a result of [`Service::snapshot`] on this or another node.
    fn restore(&mut self, state: &[u8]);

    /// Takes the reads that the node has just confirmed, and returns the responses to all reads that can be served now.
    /// The service has applied the log up to the index `applied`, which may be behind the node. The judge calls this after
    /// each `Ready`, and whenever the service catches up. Stage 6F requires it.
    fn serve_reads(
        &mut self,
        _confirmed: Vec<Read>,
        _applied: u64,
    ) -> Vec<(ClientId, Self::Response)> {
        Vec::new()
    }
}

/// The Raft node on the machine of a service.
pub trait LocalNode {
    /// Calls [`Node::propose`](crate::Node::propose).
    fn propose(&mut self, command: Command) -> bool;

    /// Calls [`Node::status`](crate::Node::status).
    fn status(&self) -> Status;

    /// Calls [`Node::read`](crate::Node::read) with a new id, and returns the id if the node has accepted the read.
    fn read(&mut self) -> Option<ReadId> {
        None
    }
}

/// A client of the service `S`. It performs one operation at a time, and never crashes.
pub trait Client<S: Service> {
    /// Creates a client of these nodes.
    fn new(id: ClientId, nodes: Vec<NodeId>) -> Self;

    /// Begins an operation. The previous one has returned.
    fn begin(&mut self, operation: Operation) -> Action<S::Request>;

    /// Advances the time by one tick.
    fn tick(&mut self) -> Action<S::Request>;

    /// Handles a response, which may also arrive between two operations.
    fn step(&mut self, from: NodeId, response: S::Response) -> Action<S::Request>;
}

/// What the judge does for a client.
#[derive(Clone, Debug)]
pub enum Action<R> {
    /// Nothing.
    Wait,
    /// Sends a request to a node.
    Send(NodeId, R),
    /// Ends the current operation with its result.
    Return(Value),
}

/// Stands for the service and its clients in the stages in which the judge itself proposes commands.
#[derive(Debug, Default)]
pub struct NoService;

impl Service for NoService {
    type Request = Infallible;
    type Response = Infallible;
    type Client = NoService;

    fn request(&mut self, _: &mut dyn LocalNode, _: ClientId, _: Infallible) -> Option<Infallible> {
        None
    }

    fn apply(&mut self, _: Command) -> Option<(ClientId, Infallible)> {
        None
    }

    fn snapshot(&self) -> Vec<u8> {
        Vec::new()
    }

    fn restore(&mut self, _: &[u8]) {}
}

impl Client<NoService> for NoService {
    fn new(_: ClientId, _: Vec<NodeId>) -> Self {
        NoService
    }

    fn begin(&mut self, _: Operation) -> Action<Infallible> {
        Action::Wait
    }

    fn tick(&mut self) -> Action<Infallible> {
        Action::Wait
    }

    fn step(&mut self, _: NodeId, _: Infallible) -> Action<Infallible> {
        Action::Wait
    }
}
