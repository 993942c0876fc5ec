//! The interface between a student's Raft and the judge. It is stable, so a solution keeps compiling.

use std::fmt::Debug;

use crate::clock::Clock;

/// The id of a node, from 1 on.
pub type NodeId = u64;

/// A command for the state machine. The judge never proposes the same one twice, but a service may.
pub type Command = u64;

/// The id of a read. The judge never uses the same one twice.
pub type ReadId = u64;

/// The shortest election timeout that the judge expects. A message usually takes less than a third of a tick.
pub const ELECTION_TICKS: u32 = 10;

/// What a node is told at its start.
#[derive(Clone, Debug)]
pub struct Config {
    /// The id of this node.
    pub id: NodeId,
    /// All nodes, with this one. They never change.
    pub voters: Vec<NodeId>,
    /// The seed for [`Rng::new`](crate::Rng::new). With another source of random numbers, no run can be replayed.
    pub seed: u64,
}

/// One node of a group. It has no thread, socket or file, and before stage 6F no clock: the judge calls it, and then takes its [`Ready`].
pub trait Node: Sized {
    /// What the nodes send to each other. The network may lose, duplicate, delay and reorder messages.
    type Message: Clone + Debug;

    /// What survives a crash. The default is the disk of a new node.
    type Disk: Clone + Debug + Default;

    /// Starts a node from the disk that it has saved last. Its state machine is empty.
    fn start(config: Config, disk: Self::Disk) -> Self;

    /// Advances the time by one tick.
    fn tick(&mut self);

    /// Handles a message from another node.
    fn step(&mut self, from: NodeId, message: Self::Message);

    /// Appends a command if this node believes that it leads, and returns whether it has done so.
    fn propose(&mut self, command: Command) -> bool;

    /// Takes the state of the state machine after the applied entry `index`. The node discards its log up to there.
    /// The index is always after that of the node's last snapshot.
    fn compact(&mut self, index: u64, state: Vec<u8>);

    /// Returns the effects of all calls since the last `Ready`, each once.
    fn ready(&mut self) -> Ready<Self>;

    /// Describes the node.
    fn status(&self) -> Status;

    /// Returns the term of an entry from `first_index` to `last_index`. With it, the judge finds a mistake where it happens, and draws the logs.
    /// Stage 6B requires it.
    fn term_at(&self, _index: u64) -> Option<u64> {
        None
    }

    /// Like [`Node::start`], for a node that gets a clock. In a run of stage 6F, either all starts have one, or none.
    fn start_with_clock(config: Config, disk: Self::Disk, _clock: Clock) -> Self {
        Self::start(config, disk)
    }

    /// Begins a read without a log entry, and returns whether this node has accepted it. Stage 6F requires it.
    fn read(&mut self, _id: ReadId) -> bool {
        false
    }

    /// Returns the reads that were confirmed since the last call, each once. The judge calls this after each [`Node::ready`].
    /// A node that stops leading may drop the reads that it has not confirmed.
    fn confirmed_reads(&mut self) -> Vec<Read> {
        Vec::new()
    }
}

/// A confirmed read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Read {
    /// The argument of [`Node::read`].
    pub id: ReadId,
    /// A state machine that has applied this index has all that was committed when the read began.
    pub index: u64,
}

/// What the judge does for a node, in this order.
pub struct Ready<N: Node> {
    /// The whole disk, if it has changed.
    pub save: Option<N::Disk>,
    /// Messages, each with its receiver.
    pub messages: Vec<(NodeId, N::Message)>,
    /// What is committed, in the order of the log.
    pub apply: Vec<Apply>,
}

impl<N: Node> Default for Ready<N> {
    fn default() -> Self {
        Ready { save: None, messages: Vec::new(), apply: Vec::new() }
    }
}

/// An input of the state machine.
#[derive(Clone, Debug)]
pub enum Apply {
    /// A committed command.
    Command {
        /// The index of its entry. A node skips entries without a command.
        index: u64,
        /// The command.
        command: Command,
    },
    /// The arguments of [`Node::compact`] on this or another node. They replace the state machine.
    Snapshot {
        /// The last entry that it covers.
        index: u64,
        /// The state.
        state: Vec<u8>,
    },
}

impl Apply {
    pub(crate) fn index(&self) -> u64 {
        let (Apply::Command { index, .. } | Apply::Snapshot { index, .. }) = self;
        *index
    }
}

/// The role of a node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Role {
    /// It follows a leader, or waits for one.
    #[default]
    Follower,
    /// It requests votes.
    Candidate,
    /// It believes that it leads.
    Leader,
}

/// The state of a node. The role and the term are required. The other fields may be zero until there is a log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Status {
    /// Its role.
    pub role: Role,
    /// Its current term.
    pub term: u64,
    /// The index of the first entry in its log, or of the next one if the log is empty.
    pub first_index: u64,
    /// The index of the last one, or of the snapshot if no entry follows it.
    pub last_index: u64,
    /// Its commit index. Before stage 6F, only the page of a failure uses it. From there on, a `Ready` must leave no
    /// command up to this index for later.
    pub commit: u64,
}
