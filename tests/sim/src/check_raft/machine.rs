//! A machine of the model: the real node, with the laziest driver and disk that the contract of a
//! [`Ready`] allows.
//!
//! - The driver writes only what must be synced.
//! - The driver saves the state machine only when it compacts the log. So a restarted node applies
//!   everything since then again, and until then it knows only the old members.
//! - The driver may apply a membership change at any later time. It applies other entries immediately,
//!   because the time of applying them makes no difference for other nodes.
//! - A machine that is down looks like a machine that receives no messages. Therefore a crash and
//!   the restart are one event.
//!
//! Without asynchronous writes, a node does nothing until its `Ready` is on disk. No other node can
//! see whether the write or the later messages took long. Therefore an event includes its write.
//! But the power may fail in between, after the first messages are sent: the event is then *cut
//! short*.

use std::collections::VecDeque;

use prost::Message as _;
use proto::eraftpb::{ConfChange, Entry, EntryType};
use raft::{Index, Lease, Message, NodeId, RawNode, Ready, Term};
use slog::Logger;
use test_support::rules::ONE_VOTE;

use crate::raft::check::vote_up_to_date::VoteRequests;
use crate::raft::check::{CORE, Verdict, durable, expect_normal};
use crate::raft::disk::Disk;
use crate::raft::state::State;

use super::event::{Event, Step};
use super::scope::Scope;
use super::table::Table;

/// A machine; see the [module](self).
#[derive(Clone, Debug)]
pub(crate) struct Machine {
    pub(crate) node: RawNode<Disk>,
    /// `Ready`s that are not on disk yet.
    writing: VecDeque<Ready>,
    /// Entries that are not applied yet. The first one is a membership change.
    applying: VecDeque<Entry>,
    pub(crate) state: State,
    saved: State,
    /// The current lease of the driver.
    pub(crate) lease: Option<Lease>,
    /// The node's last vote that was sent, until its disk has a later term.
    voted: Option<(Term, NodeId)>,
}

/// The effect of an event.
pub(crate) struct Effect {
    pub(crate) machine: Machine,
    pub(crate) sent: Vec<Message>,
    /// The state of the node that others have observed, if the node crashed during the event.
    pub(crate) seen: Option<Box<RawNode<Disk>>>,
}

impl Machine {
    /// Creates a new machine with the state from which all machines start.
    pub(crate) fn first(id: NodeId, state: State, scope: &Scope) -> Verdict<Self> {
        Machine::start(id, Disk::first(&state), state, scope, true)
    }

    fn start(
        id: NodeId,
        mut disk: Disk,
        saved: State,
        scope: &Scope,
        is_new: bool,
    ) -> Verdict<Self> {
        disk.start(&saved);
        let mut config = scope.config(id, is_new);
        config.applied = saved.index;
        let node = RawNode::new(config, disk, Logger::root(slog::Discard, slog::o!()));
        Ok(Machine {
            node: expect_normal(node)?.expect("a new node rejects nothing"),
            writing: VecDeque::new(),
            applying: VecDeque::new(),
            state: saved,
            saved,
            lease: None,
            voted: None,
        })
    }

    pub(crate) fn saved_index(&self) -> Index {
        self.saved.index
    }

    pub(crate) fn id(&self) -> NodeId {
        self.node.raft().id()
    }

    /// Returns the term on disk. The node never returns to an earlier term.
    pub(crate) fn disk_term(&self) -> Term {
        self.node.storage().hard_state().term
    }

    pub(crate) fn committed(&self) -> Index {
        self.node.raft().log().committed()
    }

    /// Returns whether a membership change is waiting to be applied.
    pub(crate) fn has_change(&self) -> bool {
        !self.applying.is_empty()
    }

    pub(crate) fn is_writing(&self) -> bool {
        !self.writing.is_empty()
    }

    /// Returns the machine after `event`, with the messages that it sends, or `None` if the event
    /// cannot be cut short.
    pub(crate) fn after(
        &self,
        Step { event, is_cut_short, .. }: Step,
        scope: &Scope,
        messages: &Table<Message>,
    ) -> Verdict<Option<Effect>> {
        let mut machine = self.clone();
        let mut sent = Vec::new();
        let mut vote_requests = VoteRequests::default();
        match event {
            Event::Arrives(number) => {
                let message = messages.get(number);
                let last = expect_normal(machine.node.raft().log().last().map_err(Into::into))?;
                vote_requests.arrives(message, last.unwrap_or_default());
                expect_normal(machine.node.step(message.clone()))?;
            }
            Event::Write => machine.write(&mut sent, scope)?,
            Event::Apply => machine.apply()?,
            Event::Crash => machine.crash(scope)?,
            Event::Campaign
            | Event::Command
            | Event::Change(_)
            | Event::Transfer(_)
            | Event::Beat
            | Event::Removal(_)
            | Event::Compact => machine.call_node(event, scope)?,
        }
        let mut seen = None;
        while machine.node.has_ready() {
            machine.node.check_invariants();
            let mut ready = expect_normal(machine.node.ready())?.unwrap_or_default();
            machine.lease = machine.node.lease();
            ready.soft_state = None;
            ready.read_states = Vec::new();
            for message in ready.messages.iter().chain(&ready.messages_after_persist) {
                vote_requests.leaves(message)?;
            }
            machine.send(std::mem::take(&mut ready.messages), &mut sent)?;
            if is_cut_short && ready.must_sync {
                seen = Some(Box::new(machine.node.clone()));
                machine.crash(scope)?;
                break;
            }
            if scope.async_persist {
                machine.queue_committed(&mut ready)?;
            }
            let is_light = !ready.must_sync && machine.writing.is_empty();
            machine.writing.push_back(ready);
            if !scope.async_persist || is_light {
                machine.write(&mut sent, scope)?;
            }
        }
        machine.node.check_invariants();
        if is_cut_short && (seen.is_none() || sent.is_empty()) {
            // This is equal to a crash before the event.
            return Ok(None);
        }
        let disk_term = machine.disk_term();
        machine.voted = machine.voted.filter(|(term, _)| *term >= disk_term);
        Ok(Some(Effect { machine, sent, seen }))
    }

    /// Calls the node for events that do not come from another node or from the disk.
    fn call_node(&mut self, event: Event, scope: &Scope) -> Verdict {
        let node = &mut self.node;
        let result = match event {
            Event::Campaign => node.campaign(),
            Event::Command => node.propose("x").map(|_| ()),
            Event::Change(number) => {
                let change = scope.changes[usize::from(number)].to_record();
                node.propose_conf_change(&change).map(|_| ())
            }
            Event::Transfer(transferee) => node.transfer_leader(transferee.into()),
            Event::Beat => node.tick(),
            Event::Removal(removed) => node.report_removal(removed.into()).map(|_| ()),
            Event::Compact => {
                self.saved = self.state;
                node.storage_mut().compact(self.state.index).map_err(Into::into)
            }
            Event::Arrives(_) | Event::Apply | Event::Write | Event::Crash => Ok(()),
        };
        expect_normal(result).map(|_| ())
    }

    /// Simulates a crash and the restart.
    fn crash(&mut self, scope: &Scope) -> Verdict {
        let mut disk = self.node.storage().clone();
        disk.lose_power(true);
        let installed = disk.snapshot_state().filter(|state| state.index > self.saved.index);
        let saved = installed.unwrap_or(self.saved);
        let voted = self.voted;
        *self = Machine::start(self.id(), disk, saved, scope, false)?;
        self.voted = voted;
        Ok(())
    }

    /// Completes the oldest write, if it must be synced.
    fn write(&mut self, sent: &mut Vec<Message>, scope: &Scope) -> Verdict {
        let Some(mut ready) = self.writing.pop_front() else { return Ok(()) };
        let id = self.id();
        let disk = self.node.storage_mut();
        if scope.writes_old_commit_index
            && let Some(hard_state) = &mut ready.hard_state
        {
            hard_state.commit = disk.hard_state().commit;
        }
        if ready.must_sync {
            expect_normal(disk.write(&ready).map_err(Into::into))?;
            durable::check_written(id, disk)?;
        }
        self.send(std::mem::take(&mut ready.messages_after_persist), sent)?;
        if let Some(snapshot) = ready.snapshot.take() {
            // The snapshot contains the entries that were not applied yet.
            self.applying.clear();
            self.state = State::of_snapshot(&snapshot);
            self.saved = self.state;
            self.has_applied();
        }
        self.queue_committed(&mut ready)?;
        expect_normal(self.node.on_persisted(ready.number)).map(|_| ())
    }

    /// Adds committed entries to the queue of the state machine.
    fn queue_committed(&mut self, ready: &mut Ready) -> Verdict {
        let is_waiting = self.has_change();
        self.applying.extend(std::mem::take(&mut ready.committed_entries));
        if is_waiting { Ok(()) } else { self.apply_commands() }
    }

    /// Applies the next membership change, and the commands after it.
    fn apply(&mut self) -> Verdict {
        if let Some(entry) = self.applying.pop_front() {
            self.apply_entry(&entry)?;
        }
        self.apply_commands()
    }

    /// Applies all commands before the next membership change.
    fn apply_commands(&mut self) -> Verdict {
        let is_command = |entry: &mut Entry| entry.entry_type() == EntryType::EntryNormal;
        while let Some(entry) = self.applying.pop_front_if(is_command) {
            self.apply_entry(&entry)?;
        }
        Ok(())
    }

    fn apply_entry(&mut self, entry: &Entry) -> Verdict {
        durable::check_applied(self.id(), self.node.storage(), entry.index)?;
        CORE.require(entry.index == self.state.index + 1, || {
            format!("{} is applied after {}", entry.index, self.state.index)
        })?;
        if entry.entry_type() == EntryType::EntryConfChange {
            let change = ConfChange::decode(entry.data.clone()).unwrap_or_default();
            self.state.apply(entry, Some(&change));
            expect_normal(self.node.apply_conf_change(&change))?;
        } else {
            self.state.apply(entry, None);
        }
        self.has_applied();
        Ok(())
    }

    fn has_applied(&mut self) {
        self.node.storage_mut().offer(self.state);
        self.node.on_applied(self.state.index);
    }

    /// Sends messages, and checks that the machine's disk has what they acknowledge.
    fn send(&mut self, messages: Vec<Message>, sent: &mut Vec<Message>) -> Verdict {
        for message in messages {
            durable::check_message(&message, self.node.storage())?;
            if let Some(vote) = durable::vote_in(&message) {
                let before = self.voted.replace((message.term, vote));
                let is_kept = before.is_none_or(|(term, to)| term < message.term || to == vote);
                ONE_VOTE.require(is_kept, || format!("{message} after {before:?}"))?;
            }
            sent.push(message);
        }
        Ok(())
    }
}
