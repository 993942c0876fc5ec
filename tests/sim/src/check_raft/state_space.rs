//! Computes the state that follows from a state and a step.
//!
//! Many states have a machine in common, and the effect of an event on a machine does not depend on
//! the other machines. Therefore tables store machines, messages and histories, and the search
//! calls the real core only once for each machine and event.

use raft::{Body, Index, Message, RawNode, Term};

use crate::outcome::catch_panic;
use crate::raft::check::lease::{self, DriverLease};
use crate::raft::check::{CORE, Verdict, quorum_holds};
use crate::raft::disk::Disk;
use crate::raft::machine::slot;

use super::event::{Event, Step};
use super::machine::{Effect, Machine};
use super::message_set::{MESSAGES_MAX, MessageSet};
use super::scope::Scope;
use super::state::{ClusterState, State};
use super::table::{Map, Table};
use crate::raft::check::history::History;

/// The effect of an event on a machine.
struct Outcome {
    machine: u32,
    sent: Vec<u32>,
    /// The change that other nodes can observe, if there is one.
    observation: Option<Box<Observation>>,
    /// Whether the state machine has just applied everything up to its commit index.
    is_settled: bool,
    /// Whether the disk has reached a later term.
    is_later: bool,
}

struct Observation {
    node: RawNode<Disk>,
    commit_before: Index,
    is_new_leader: bool,
}

/// The tables of one search.
pub(crate) struct StateSpace {
    pub(crate) scope: Scope,
    /// The last term for which a node may campaign.
    pub(crate) last_term: Term,
    /// The interned id of node 1's initial state.
    pub(crate) first: u32,
    pub(crate) machines: Table<Machine>,
    pub(crate) messages: Table<Message>,
    pub(crate) histories: Table<History>,
    outcomes: Vec<Option<Outcome>>,
    /// The known outcomes, by machine and step.
    known_outcomes: Map<(u32, Step), u32>,
    /// The known histories, by previous history and outcome.
    known_histories: Map<(u32, u32), u32>,
}

impl StateSpace {
    pub(crate) fn new(scope: &Scope) -> Self {
        StateSpace {
            scope: scope.clone(),
            last_term: 0,
            first: 0,
            machines: Table::new(),
            messages: Table::new(),
            histories: Table::new(),
            outcomes: Vec::new(),
            known_outcomes: Map::default(),
            known_histories: Map::default(),
        }
    }

    pub(crate) fn arrives(&self, message_id: u32) -> Step {
        let idx = u8::try_from(self.messages.get(message_id).to - 1).expect("nodes are few");
        Step { idx, event: Event::Arrives(message_id), is_cut_short: false }
    }

    /// Returns all possible next steps in `state`.
    pub(crate) fn steps(&self, state: &State, steps: &mut Vec<Step>) {
        let State { cluster, enabled } = state;
        steps.clear();
        steps.extend(enabled.in_transit.iter().map(|message_id| self.arrives(message_id)));
        for idx in 0..self.scope.machines {
            let machine = self.machines.get(cluster.machines[usize::from(idx)]);
            let raft = machine.node.raft();
            let mut may = |holds: bool, event: Event| {
                let mut left = enabled.left;
                if holds && left.take(event) {
                    steps.push(Step { idx, event, is_cut_short: false });
                }
            };
            // By symmetry, it is sufficient that node 1 campaigns
            // first.
            let has_begun = idx == 0 || cluster.machines[0] != self.first;
            let is_leader = raft.is_leader();
            let may_campaign = !is_leader && raft.term() < self.last_term && has_begun;
            may(may_campaign, Event::Campaign);
            may(is_leader, Event::Command);
            let has_change = usize::from(cluster.changes) < self.scope.changes.len();
            may(is_leader && has_change, Event::Change(cluster.changes));
            (1..=self.scope.machines)
                .for_each(|transferee| may(is_leader, Event::Transfer(transferee)));
            may(is_leader, Event::Beat);
            may(machine.has_change(), Event::Apply);
            for other in 1..=self.scope.machines {
                let is_reported =
                    self.scope.reports_removals && self.has_missed_removal(cluster, machine, other);
                may(is_reported, Event::Removal(other));
            }
            may(machine.is_writing(), Event::Write);
            may(machine.state.index >= raft.log().first_index(), Event::Compact);
            may(true, Event::Crash);
        }
        // With asynchronous writes, any crash loses the writes in progress.
        if enabled.left.crashes > 0 && !self.scope.async_persist {
            for whole in 0..steps.len() {
                if steps[whole].event != Event::Crash {
                    steps.push(Step { is_cut_short: true, ..steps[whole] });
                }
            }
        }
    }

    /// Returns whether another machine has applied the removal of `removed`, which `machine` would apply
    /// next. The members tell this, because no scope adds a removed node again.
    fn has_missed_removal(&self, cluster: &ClusterState, machine: &Machine, removed: u8) -> bool {
        let known = machine.state;
        if !known.members.contains(removed.into()) {
            return false;
        }
        let remaining = known.members.with(removed.into(), false);
        cluster.machines[..usize::from(self.scope.machines)].iter().any(|other| {
            let other = self.machines.get(*other).state;
            other.index > known.index && other.members == remaining
        })
    }

    /// Returns the state after `step`, or `None` if the step changes nothing.
    pub(crate) fn after(&mut self, state: &State, step: Step) -> Verdict<Option<State>> {
        let idx = usize::from(step.idx);
        let machine = state.cluster.machines[idx];
        let number = match self.known_outcomes.get(&(machine, step)) {
            Some(number) => *number,
            None => self.compute_outcome(machine, step)?,
        };
        let Some(outcome) = &self.outcomes[number as usize] else { return Ok(None) };
        let State { mut cluster, mut enabled } = *state;
        cluster.machines[idx] = outcome.machine;
        cluster.changes += u8::from(matches!(step.event, Event::Change(_)));
        enabled.left.take(step.event);
        enabled.left.crashes -= u8::from(step.is_cut_short);
        outcome.sent.iter().for_each(|message_id| enabled.in_transit.insert(*message_id));
        if outcome.is_later || !outcome.sent.is_empty() {
            self.remove_obsolete(&cluster, &mut enabled.in_transit);
        }
        if let Some(Observation { node, commit_before, is_new_leader }) =
            outcome.observation.as_deref()
        {
            let key = (cluster.history, number);
            cluster.history = if let Some(known) = self.known_histories.get(&key) {
                *known
            } else {
                let mut history = self.histories.get(cluster.history).clone();
                let commit = node.raft().log().committed();
                history.add(node.raft(), *commit_before, commit, *is_new_leader)?;
                let history = self.histories.number(history);
                self.known_histories.insert(key, history);
                history
            };
        }
        if outcome.is_settled {
            self.check_quorums(&cluster, outcome.machine)?;
        }
        if self.scope.has_leases {
            self.check_leases(&cluster)?;
        }
        let next = State { cluster, enabled };
        Ok((next != *state).then_some(next))
    }

    /// Delivers all messages that only cause a response and do not change their receiver. This
    /// prevents no other event, so the search need not try the states without it. The same was
    /// already done in `before`, from which `state` follows by an event at `idx`. Records the
    /// steps.
    pub(crate) fn respond(
        &mut self,
        state: &mut State,
        before: &State,
        idx: u8,
        steps: &mut Vec<Step>,
    ) -> Verdict {
        steps.clear();
        let new = state.enabled.in_transit.without(&before.enabled.in_transit);
        let mut waiting: Vec<Step> =
            new.iter().map(|message_id| self.arrives(message_id)).collect();
        let old = before.enabled.in_transit.iter().map(|message_id| self.arrives(message_id));
        waiting.extend(old.filter(|arrives| arrives.idx == idx));
        while let Some(arrives) = waiting.pop() {
            steps.push(arrives);
            match self.after(state, arrives)? {
                Some(next) if next.cluster == state.cluster => {
                    let new = next.enabled.in_transit.without(&state.enabled.in_transit);
                    waiting.extend(new.iter().map(|message_id| self.arrives(message_id)));
                    *state = next;
                }
                Some(_) | None => {
                    steps.pop();
                }
            }
        }
        Ok(())
    }

    /// Calls the real core.
    fn compute_outcome(&mut self, number: u32, step: Step) -> Verdict<u32> {
        let before = self.machines.get(number);
        let effect = catch_panic(&CORE, || before.after(step, &self.scope, &self.messages))?;
        let outcome = if let Some(Effect { machine, sent, seen }) = effect {
            let node = seen.as_deref().unwrap_or(&machine.node);
            let was = before.node.raft();
            let is = node.raft();
            // After a crash, the node learns the commit index again.
            let has_crashed = step.event == Event::Crash;
            let commit_before =
                if has_crashed { machine.saved_index() } else { before.committed() };
            let is_new_leader = is.is_leader() && !(was.is_leader() && was.term() == is.term());
            let is_observed = is_new_leader || is.log().committed() > commit_before;
            let observation = Observation { node: node.clone(), commit_before, is_new_leader };
            let observation = is_observed.then(|| Box::new(observation));
            let state = machine.state;
            let is_settled = state.index == machine.committed() && state.index > before.state.index;
            let is_later = machine.disk_term() > before.disk_term();
            let sent = sent.into_iter().map(|message| self.messages.number(message)).collect();
            let machine = self.machines.number(machine);
            Some(Outcome { machine, sent, observation, is_settled, is_later })
        } else {
            None
        };
        let idx = u32::try_from(self.outcomes.len()).expect("ids fit a u32");
        self.outcomes.push(outcome.filter(|o| o.machine != number || !o.sent.is_empty()));
        self.known_outcomes.insert((number, step), idx);
        Ok(idx)
    }

    /// Removes the messages that can no longer have an effect.
    fn remove_obsolete(&self, cluster: &ClusterState, in_transit: &mut MessageSet) {
        for message_id in in_transit.iter() {
            let message = self.messages.get(message_id);
            let receiver = self.machines.get(cluster.machines[slot(message.to)]);
            if is_over(message, receiver.disk_term()) {
                in_transit.remove(message_id);
            }
        }
    }

    /// Checks the quorums of a state machine that has applied everything up to its commit index.
    fn check_quorums(&self, cluster: &ClusterState, machine: u32) -> Verdict {
        let machine = self.machines.get(machine);
        let history = self.histories.get(cluster.history);
        let Some(committed) = history.committed_at(machine.state.index) else { return Ok(()) };
        quorum_holds::check(machine.id(), committed, machine.state.voters(), |id| {
            self.machines.get(cluster.machines[slot(id)]).node.storage().holds(committed)
        })
    }

    /// Checks the leases. The model has no time, so a lease ends only when its leader gives it up.
    fn check_leases(&self, cluster: &ClusterState) -> Verdict {
        let last_term = self.histories.get(cluster.history).leaders.last_term();
        for machine in &cluster.machines[..usize::from(self.scope.machines)] {
            let machine = self.machines.get(*machine);
            if let Some(lease) = machine.lease {
                lease::check(machine.id(), &DriverLease { term: lease.term, sent: 0 }, last_term)?;
            }
        }
        Ok(())
    }

    /// Returns whether the number of different messages is close to its limit.
    pub(crate) fn is_full(&self) -> bool {
        self.messages.len() + 64 > MESSAGES_MAX
    }
}

/// Returns whether `message` can no longer have an effect on a receiver that never returns to a
/// term before `term`. Messages of old leaders and candidates can have an effect, because the
/// receiver responds with its term.
fn is_over(message: &Message, term: Term) -> bool {
    let is_question = message.body.is_from_leader()
        || matches!(
            message.body,
            Body::RequestVote { .. } | Body::RequestPreVote { .. } | Body::Commit { .. }
        );
    message.term < term && !is_question && !message.body.has_no_term()
}
