//! The driver of each node, as the documentation of the crate `raft` describes it. It takes each
//! `Ready`, writes, sends and applies at different times, and reports the results.

use prost::Message as _;
use proto::eraftpb::{self, ConfChange, Entry, EntryType, HardState, Snapshot};
use raft::{Message, Position, RawNode, Ready, Storage};
use test_support::rules::{self, Entries};

use super::check::lease::DriverLease;
use super::check::{CORE, Verdict, durable, expect_normal, lease, quorum_holds};
use super::disk::Disk;
use super::machine::{ConfirmedRead, Job, Machine, slot};
use super::simulation::Simulation;
use super::state::{State, digest};

/// The maximum number of writes in progress. At the limit, the driver completes some of them first.
const WRITES_MAX: usize = 32;

impl Simulation {
    /// Returns whether the driver must first finish a `Ready`, because writes are not asynchronous.
    fn is_busy(&self, idx: usize) -> bool {
        !self.params.async_persist && !self.machines[idx].writing.is_empty()
    }

    pub(crate) fn finish_if_busy(&mut self, idx: usize) -> Verdict {
        if self.is_busy(idx) { self.finish_writes(idx, 1) } else { Ok(()) }
    }

    /// Takes the next `Ready`, if there is one, and carries out the steps that need no waiting.
    pub(crate) fn take_ready(&mut self, idx: usize) -> Verdict {
        if self.is_busy(idx) {
            return Ok(());
        }
        if self.machines[idx].writing.len() >= WRITES_MAX {
            self.finish_writes(idx, WRITES_MAX / 2)?;
        }
        let machine = &mut self.machines[idx];
        let Some(node) = machine.node.as_mut().filter(|node| node.has_ready()) else {
            return Ok(());
        };
        machine.inputs = 0;
        machine.batch = 1 + self.rng.below(self.params.batch_max);
        let mut ready = expect_normal(node.ready())?.unwrap_or_default();
        // The driver must ask for the lease before it sends the messages, because a message may end
        // the lease.
        let lease = node.lease();
        self.observe(idx)?;
        self.update_lease(idx, lease)?;
        for message in std::mem::take(&mut ready.messages) {
            self.trace.work(4, || format!("leaves: {message}"));
            self.send(message)?;
        }
        let machine = &mut self.machines[idx];
        for read in std::mem::take(&mut ready.read_states) {
            let name = u64::from_be_bytes(*read.context.first_chunk().unwrap_or(&[0; 8]));
            if let Some(known) =
                machine.pending_reads.iter().position(|pending| pending.name == name)
            {
                let floor = machine.pending_reads.swap_remove(known).floor;
                machine.confirmed.push(ConfirmedRead { index: read.index, floor });
            }
        }
        if self.params.async_persist {
            queue_committed(machine, &mut ready);
        }
        machine.writing.push_back(ready);
        // Most disks are fast.
        if self.rng.chance(1, 2) { self.finish_writes(idx, 1) } else { Ok(()) }
    }

    fn update_lease(&mut self, idx: usize, lease: Option<raft::Lease>) -> Verdict {
        let machine = &mut self.machines[idx];
        machine.lease = lease.and_then(|lease| {
            let sent = machine.sent_at(lease.round)?;
            Some(DriverLease { term: lease.term, sent })
        });
        let machine = &self.machines[idx];
        match self.running_lease(machine) {
            Some(current) => {
                lease::check(machine.id, &current, self.checks.history.leaders.last_term())
            }
            None => Ok(()),
        }
    }

    pub(crate) fn write_on_some_machine(&mut self) -> Verdict {
        let Some(idx) = self.some_machine(|m| m.is_up() && !m.writing.is_empty()) else {
            return self.deliver();
        };
        let count = 1 + self.below(4);
        self.finish_writes(idx, count)
    }

    /// Completes up to `count` writes of a machine, and reports them together.
    pub(crate) fn finish_writes(&mut self, idx: usize, count: usize) -> Verdict {
        let mut number = 0;
        for _ in 0..count {
            let machine = &mut self.machines[idx];
            let (Some(mut ready), Some(node)) = (machine.writing.pop_front(), &mut machine.node)
            else {
                break;
            };
            number = ready.number;
            if ready.must_sync || !self.params.is_lazy {
                write(node, &ready, &mut self.checks.entries)?;
            }
            self.trace.event(ready.number, || format!("node {} wrote {number}", idx + 1));
            let machine = &mut self.machines[idx];
            if let Some(snapshot) = ready.snapshot.take() {
                // The snapshot contains the entries that were not applied yet.
                machine.applying.clear();
                machine.applying.push_back(Job::Snapshot(Box::new(snapshot)));
            }
            queue_committed(machine, &mut ready);
            for message in std::mem::take(&mut ready.messages_after_persist) {
                self.trace.work(5, || format!("leaves: {message}"));
                self.send(message)?;
            }
        }
        if number == 0 {
            return Ok(());
        }
        self.call(idx, |node| node.on_persisted(number))?;
        self.after_input(idx)
    }

    pub(crate) fn apply_on_some_machine(&mut self) -> Verdict {
        let Some(idx) = self.some_machine(|m| m.is_up() && !m.applying.is_empty()) else {
            return self.deliver();
        };
        let count = 1 + self.rng.below(self.params.apply_max);
        self.apply(idx, count)
    }

    /// Lets the state machine process up to `count` jobs.
    pub(crate) fn apply(&mut self, idx: usize, count: u64) -> Verdict {
        self.finish_if_busy(idx)?;
        for _ in 0..count {
            match self.machines[idx].applying.pop_front() {
                Some(Job::Entry(entry)) => self.apply_entry(idx, &entry)?,
                Some(Job::Snapshot(snapshot)) => self.install(idx, &snapshot)?,
                None => break,
            }
        }
        let state = self.machines[idx].state;
        self.machines[idx].disk_mut().offer(state);
        self.call(idx, |node| {
            node.on_applied(state.index);
            Ok(())
        })?;
        self.check_quorums(idx)?;
        self.respond(idx)?;
        self.after_input(idx)
    }

    fn apply_entry(&mut self, idx: usize, entry: &Entry) -> Verdict {
        let machine = &self.machines[idx];
        durable::check_applied(machine.id, machine.disk(), entry.index)?;
        self.trace
            .event(entry.index, || format!("node {} applies {}", idx + 1, Position::of(entry)));
        let change = match entry.entry_type() {
            EntryType::EntryConfChange => ConfChange::decode(entry.data.clone()).ok(),
            EntryType::EntryNormal => None,
        };
        self.counts.applied += 1;
        let machine = &mut self.machines[idx];
        machine.state.apply(entry, change.as_ref());
        let state = machine.state;
        let is_first = self.checks.applied.reached(machine.id, state)?;
        if let Some(change) = change {
            // After a snapshot has arrived, the node uses its members, even if earlier changes are
            // still being applied.
            let raft = self.machines[idx].node.as_ref().map(RawNode::raft);
            let replaced = raft.filter(|raft| raft.log().first_index() > entry.index + 1);
            let expected = replaced.map_or(state.members.to_vec(), |raft| raft.voters().to_vec());
            let members = self.call(idx, |node| node.apply_conf_change(&change))?;
            let members = members.unwrap_or_default().nodes;
            CORE.require(members == expected, || {
                format!("the core has the members {members:?} instead of {expected:?}")
            })?;
            if is_first {
                self.counts.changes += 1;
                self.counts.joints += u64::from(state.joint.is_some());
                self.start_new_members(state.group())?;
            }
        }
        Ok(())
    }

    fn install(&mut self, idx: usize, snapshot: &Snapshot) -> Verdict {
        self.counts.snapshots += 1;
        let machine = &mut self.machines[idx];
        machine.state = State::of_snapshot(snapshot);
        machine.saved = machine.state;
        let state = machine.state;
        self.trace.event(6, || format!("node {} installs {state:?}", idx + 1));
        self.checks.applied.reached(machine.id, state).map(|_| ())
    }

    /// Checks the quorums of a state machine that has applied everything up to its commit index.
    /// Only such a state machine knows the members for that index.
    fn check_quorums(&self, idx: usize) -> Verdict {
        let machine = &self.machines[idx];
        if machine.state.index != machine.observed.commit {
            return Ok(());
        }
        let Some(committed) = self.checks.history.committed_at(machine.state.index) else {
            return Ok(());
        };
        quorum_holds::check(machine.id, committed, machine.state.voters(), |id| {
            self.machines[slot(id)].disk().holds(committed)
        })
    }
}

/// Adds committed entries to the queue of the state machine.
fn queue_committed(machine: &mut Machine, ready: &mut Ready) {
    let entries = std::mem::take(&mut ready.committed_entries);
    machine.applying.extend(entries.into_iter().map(Job::Entry));
}

/// Returns the part of `ready` that is on disk if a driver writes the snapshot and the entries
/// separately, and crashes in between.
pub(crate) fn without_entries(ready: &Ready) -> Option<Ready> {
    let snapshot = ready.snapshot.clone()?;
    let commit = snapshot.index();
    let hard_state = ready.hard_state.map(|state| HardState { commit, ..state });
    Some(Ready { snapshot: Some(snapshot), hard_state, must_sync: true, ..Ready::default() })
}

/// Performs step 2 of a `Ready`.
pub(crate) fn write(node: &mut RawNode<Disk>, ready: &Ready, entries: &mut Entries) -> Verdict {
    let id = node.raft().id();
    let disk = node.storage_mut();
    expect_normal(disk.write(ready).map_err(Into::into))?;
    for entry in &ready.entries {
        let Entry { index, term, .. } = *entry;
        let Ok(term_before) = disk.term(index - 1) else { continue };
        entries.add(id, rules::Entry { index, term, term_before, digest: digest(entry) })?;
    }
    durable::check_written(id, disk)
}

/// Checks that a message survives encoding and decoding.
pub(crate) fn check_wire(message: &Message) -> Verdict {
    let bytes = eraftpb::Message::from(message.clone()).encode_to_vec();
    let wire = eraftpb::Message::decode(&bytes[..]).map_err(|e| CORE.violated(e.to_string()))?;
    let received = expect_normal(Message::try_from(wire))?;
    CORE.require(received.as_ref() == Some(message), || {
        format!("encoding and decoding changed {message}")
    })
}
