//! The consensus of one group: several nodes agree on one log. They continue to agree while some of
//! the nodes are slow, disconnected or dead.
//!
//! The protocol is Raft, by Diego Ongaro and John Ousterhout. *The paper* below is "In Search of an
//! Understandable Consensus Algorithm (Extended Version)", and *the thesis* is Ongaro's "Consensus:
//! Bridging Theory and Practice"; both are at <https://raft.github.io>. This text explains the
//! protocol as this crate implements it, in the order in which the modules are best read.
//!
//! # Purpose
//!
//! State machines that apply the same commands in the same order reach the same state. To keep a
//! copy of some data on each of several machines, it is therefore enough to keep a copy of the *log*
//! of commands on each machine, and to let each machine apply the log. Raft guarantees:
//!
//! - No two machines ever apply different commands at the same index of the log.
//! - An acknowledged command survives as long as a majority of the disks survives.
//! - The group makes progress while a majority of its voters can exchange messages.
//!
//! Commands are bytes, and the caller provides the state machine. This crate interprets only one kind
//! of entry, the membership changes.
//!
//! # The log
//!
//! ```text
//!    index     1    2    3    4    5    6
//!            ┌────┬────┬────┬────┬────┬────┐
//!    node 1  │ 1  │ 1 a│ 1 b│ 2  │ 2 c│ 2 d│   leader of term 2
//!            ├────┼────┼────┼────┼────┼────┤
//!    node 2  │ 1  │ 1 a│ 1 b│ 2  │ 2 c│    │   has not received d yet
//!            ├────┼────┼────┼────┼────┴────┘
//!    node 3  │ 1  │ 1 a│ 1 b│ 1 x│             led term 1, and did not replicate x
//!            └────┴────┴────┴────┘
//!                                  ▲ committed up to here
//! ```
//!
//! Each entry has an index, the term of the leader that created it, and usually a command. The pair
//! of index and term, a [`Position`], identifies the log up to there: if two logs have the same
//! position, they are equal up to it. To preserve this property, each append names the position just
//! before its new entries, and a follower rejects the append if its log does not have that position.
//! In the diagram, node 3 rejects the entries after 5@2 and responds that the logs may agree at 4@1.
//! The leader then sends the entries after 3@1, and node 3 replaces its x by them.
//!
//! An entry is *committed* once it cannot be lost any more. State machines apply only committed
//! entries. The module [`log`](mod@log) lists the indexes that advance along the log, and their order.
//!
//! # Terms and elections
//!
//! Time is divided into *terms* with increasing numbers. A term has at most one leader, because a
//! node votes at most once in a term, and a leader needs the votes of a majority. Every message
//! carries the term of its sender. A node that receives a later term enters that term as a follower.
//! A node that receives an earlier term responds with its own, so that a leader which missed an
//! election learns of the new term.
//!
//! ```text
//!                                  wins
//!    Follower ───────► Candidate ────────► Leader
//!      ▲    election     │   ▲│              │
//!      │    timeout      │   └┘ no majority  │
//!      └─────────────────┴───────────────────┘
//!          later term, or message from the leader of this term
//! ```
//!
//! A follower waits for a random number of ticks before it campaigns, so usually one follower
//! campaigns before the others. A voter rejects a candidate whose log is behind its own (the order of
//! [`Position`] *is* this comparison). Any two majorities share a voter, so at least one voter of
//! every winner has each committed entry, and this voter rejects a candidate without the entry. So a
//! new leader has every committed entry. It may lack an entry that a majority has stored but that is
//! not committed; see the next section.
//!
//! # Replication
//!
//! A leader appends proposals to its log and sends them to all followers. A follower acknowledges an
//! entry when the entry is on its disk. An entry is committed when a majority of the voters has it,
//! the leader included. There is one exception: a leader does not count the replicas of entries from
//! earlier terms, because a later leader may still overwrite them (Figure 8 of the paper). Instead,
//! a new leader appends an empty entry of its own term. When that entry is committed, all entries
//! before it are committed as well.
//!
//! The leader sends its commit index with the next append. A heartbeat contains it only up to the last
//! entry that the follower has acknowledged, because a heartbeat does not compare the logs. The module
//! [`progress`] decides how much a leader sends to a follower before the follower responds. Usually the
//! leader sends appends without waiting for responses.
//!
//! # Snapshots
//!
//! A log cannot grow forever. When the state of the state machine at some applied index is saved, the
//! storage may delete the entries up to that index. If a follower needs a deleted entry, the leader
//! sends a snapshot of the state instead. The follower installs the snapshot unless its own log
//! contains the last entry that the snapshot covers, with the same index and term. It then continues
//! from there.
//!
//! # Membership
//!
//! The log contains the membership changes. Each change adds or removes one voter, and takes effect
//! when a node *applies* its entry. Any majority before such a change and any majority after it share
//! a voter, so one term cannot have two leaders, and no further protocol is necessary. Four rules
//! preserve this property:
//!
//! - A leader accepts a change only when the previous change is applied.
//! - A new leader assumes that the end of its log contains a change.
//! - A node that does not know the voters accepts no entries. The log contains the changes, but not
//!   the initial voters; a snapshot contains all voters.
//! - A node with a committed change that it has not applied never campaigns, because it would count
//!   the votes of the wrong voters.
//!
//! # Leader transfer
//!
//! A leader that is asked to transfer its leadership accepts no more proposals, waits until the
//! transferee has the whole log, and sends it a message to campaign immediately. The other voters vote
//! for the transferee although they still hear from their leader. If the transfer takes longer than an
//! election timeout, the leader cancels it and accepts proposals again.
//!
//! # Reads
//!
//! A read needs no log entry, but the leader must be certain that it is still the leader. The module
//! [`reads`] explains how a numbered round of heartbeats proves this. The same rounds are the basis
//! of a [`Lease`]: with [`check_quorum`](Config::check_quorum), a voter that acknowledges a round supports
//! no other candidate for an election timeout. During most of that time, the leader can serve reads
//! without another round.
//!
//! # How to drive a node
//!
//! This crate never reads a clock, starts a thread, or uses a file or a socket. The same inputs
//! produce the same outputs, so the simulation can try 11,000 runs a minute and replay each of them.
//! The *driver*, which is the application that owns a node, calls the node and carries out the
//! [`Ready`] that the node returns:
//!
//! ```
//! use raft::{Config, MemoryStorage, RawNode};
//!
//! # let logger = slog::Logger::root(slog::Discard, slog::o!());
//! let config = Config { id: 1, peers: vec![1], ..Config::default() };
//! let mut node = RawNode::new(config, MemoryStorage::new(), logger)?;
//! let mut state_machine = Vec::new();
//!
//! // The driver passes in ticks, messages and requests, one or many ...
//! node.tick()?;
//! node.campaign()?;
//! let position = node.propose("a command")?;
//!
//! // ... and then carries out all their effects together.
//! while node.has_ready() {
//!     let ready = node.ready()?;
//!     // 1. Send ready.messages.
//!     // 2. Write in one atomic step, and sync if ready.must_sync. Otherwise this step is optional.
//!     let storage = node.storage_mut();
//!     if let Some(snapshot) = &ready.snapshot {
//!         storage.apply_snapshot(snapshot.clone())?;
//!     }
//!     storage.append(&ready.entries);
//!     if let Some(hard_state) = ready.hard_state {
//!         storage.set_hard_state(hard_state);
//!     }
//!     // 3. Send ready.messages_after_persist, which confirm what step 2 has written.
//!     // 4. Apply the snapshot, if there is one, and then the entries.
//!     for entry in &ready.committed_entries {
//!         state_machine.push((entry.index, entry.data.clone()));
//!     }
//!     // 5. Report.
//!     node.advance(&ready)?;
//! }
//! assert_eq!(state_machine.last(), Some(&(position.index, "a command".into())));
//! # Ok::<(), raft::Error>(())
//! ```
//!
//! The order of the steps matters; [`Ready`] gives the reasons. The driver makes five decisions:
//!
//! - *Batching.* A driver that makes more calls before it takes a `Ready` gets fewer messages and
//!   syncs: each follower receives one append with all new entries.
//! - *Asynchronous writes.* With [`async_persist`](Config::async_persist), a driver takes the next
//!   `Ready` while it still writes the previous one, and reports the completed write with
//!   [`RawNode::on_persisted`]. The node's own match index and its own vote count from then on. The driver
//!   may also apply entries (step 4) elsewhere and later, and report them with [`RawNode::on_applied`].
//! - *Membership.* The driver passes an entry of type `EntryConfChange` to
//!   [`RawNode::apply_conf_change`] before it reports the entry as applied.
//! - *Snapshots.* [`Storage::snapshot`] may take time. The transport reports with
//!   [`RawNode::report_snapshot`] whether it has delivered a snapshot.
//! - *Transport.* `eraftpb::Message::from` converts a [`Message`] for the network, and
//!   `Message::try_from` converts it back and rejects malformed messages. After an error from
//!   [`RawNode::step`] the message is dropped, and the node is still usable unless the error is
//!   [`Error::Storage`].
//!
//! An [`Error::Storage`] with [`StorageError::Failed`] means that the disk has failed. The driver must
//! not use the node any more.
//!
//! # Structure of the code
//!
//! A [`Raft`] consists of a [`Core`](core::Core), which is the state that all roles need, and a
//! [`Role`], which has the state of one role. A follower, for example, has no replication progress. A
//! role handles a message and returns a transition, and only `Raft::change_role` changes the role.
//! Each role matches all messages, so the compiler asks every role to handle a new message.
//!
//! The imports point in one direction: `raw_node`, `raft`, the three roles, `core`, `log`, `storage`.
//!
//! Invariants have names. The type that holds the state lists them, and assertions enforce them.
//! [`RawNode::check_invariants`] checks all of them; tests and simulations call it after each step. Bad
//! input returns an [`Error`]. Only a broken invariant of this crate stops the process.
//!
//! A [`RaftLog`] combines the [`Storage`] and the end of the log that is not on disk yet.
//!
//! # What is left out
//!
//! - *Changes of several voters in one step.* A change adds or removes one voter, or
//!   [replaces one by another](joint).
//! - *Proposals through a follower.* A follower rejects a proposal and names the leader. If a follower
//!   forwarded proposals, a client could not know whether its command was executed.
//! - *Byzantine voters.* Each node trusts the senders of its messages to be voters that follow the
//!   protocol. A node rejects messages that contradict the protocol if it notices the contradiction.
//! - *Recovery of a lost disk under the same id.* The other voters rely on the votes and
//!   acknowledgements of that id. A node without its disk must return as a new voter.

// In the order in which they are best read.
pub mod message;
pub mod wire;

pub mod config;
pub mod raw_node;

pub mod raft;

pub mod core;
pub mod follower;
mod timer;

pub mod candidate;

pub mod leader;
pub mod progress;
pub mod quorum;
pub mod reads;
mod replicate;

mod deferred;
pub mod joint;
pub mod learners;
pub mod removal;

pub mod log;
pub mod unstable;

pub mod storage;

pub mod status;

pub mod error;

#[cfg(test)]
mod tests;

pub use crate::config::Config;
pub use crate::error::{Error, Result, StorageError};
pub use crate::log::RaftLog;
pub use crate::message::{Body, Index, Message, NodeId, Position, Term};
pub use crate::raft::{Raft, Role};
pub use crate::raw_node::{Lease, RawNode, Ready};
pub use crate::reads::ReadState;
pub use crate::status::{FollowerStatus, SoftState, StateRole, Status};
pub use crate::storage::{MemoryStorage, Storage};
