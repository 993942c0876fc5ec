//! The states in which searches start. Some violations need a long history that a search from the
//! beginning could not reach. Therefore a part of the history has already happened.

use raft::{Message, NodeId};

use crate::raft::FIRST_INDEX;
use crate::raft::check::Verdict;
use crate::raft::state::{Members, State as MachineState};

use super::event::{Event, Step};
use super::machine::Machine;
use super::message_set::MessageSet;
use super::scope::{FOUNDERS, Scope, Start};
use super::state::{ClusterState, EnabledEvents, MACHINES_MAX, State};
use super::state_space::StateSpace;
use crate::raft::check::history::History;

impl StateSpace {
    /// Creates the tables for `scope`, and its first state.
    pub(crate) fn begin(scope: &Scope) -> Verdict<(Self, State)> {
        let mut space = StateSpace::new(scope);
        let members = Members::of(1..=FOUNDERS);
        let initial = MachineState { index: FIRST_INDEX, members, ..MachineState::default() };
        let mut machines = [0; MACHINES_MAX];
        for (idx, id) in (1..=scope.machines).enumerate() {
            machines[idx] = space.machines.number(Machine::first(id.into(), initial, scope)?);
        }
        let history = space.histories.number(History::default());
        let cluster = ClusterState { machines, history, changes: 0 };
        let enabled = EnabledEvents { left: scope.limits, in_transit: MessageSet::default() };
        let mut state = State { cluster, enabled };
        space.first = machines[0];
        match scope.start {
            Start::Fresh => {}
            Start::Led => space.lead(&mut state)?,
            Start::Divided => {
                space.elect_and_crash(&mut state, 0)?;
                space.elect_and_crash(&mut state, 1)?;
            }
            Start::Joined => space.join(&mut state)?,
            Start::Rivals => {
                space.join(&mut state)?;
                space.propose_to(&mut state, 0, 4)?;
                state.enabled.in_transit = MessageSet::default();
                space.apply_event(&mut state, 1, Event::Campaign)?;
                space.propose_to(&mut state, 1, 3)?;
            }
        }
        state.enabled.left = scope.limits;
        let present = &state.cluster.machines[..usize::from(scope.machines)];
        let terms = present.iter().map(|machine| space.machines.get(*machine).disk_term());
        space.last_term = terms.max().unwrap_or_default() + scope.terms;
        let mut unchanged = state;
        unchanged.enabled.in_transit = MessageSet::default();
        space.respond(&mut state, &unchanged, 0, &mut Vec::new())?;
        Ok((space, state))
    }

    /// Elects node 1, and delivers all messages.
    fn lead(&mut self, state: &mut State) -> Verdict {
        self.apply_event(state, 0, Event::Campaign)?;
        self.exchange(state, 0, |_| true, |_| false)?;
        state.enabled.in_transit = MessageSet::default();
        Ok(())
    }

    /// Elects node 1, which commits and applies the first membership change.
    fn join(&mut self, state: &mut State) -> Verdict {
        self.lead(state)?;
        self.apply_event(state, 0, Event::Change(0))?;
        self.exchange(state, 0, |_| true, Machine::has_change)?;
        self.apply_event(state, 0, Event::Apply)
    }

    /// Lets the node at `idx` talk only to `follower`, until both have applied the first membership change and have the
    /// next one in their logs.
    fn propose_to(&mut self, state: &mut State, idx: u8, follower: u8) -> Verdict {
        let pair = [NodeId::from(idx) + 1, follower.into()];
        let is_between =
            |message: &Message| pair.contains(&message.from) && pair.contains(&message.to);
        self.exchange(state, idx, is_between, |_| false)?;
        self.apply_event(state, idx, Event::Apply)?;
        self.apply_event(state, idx, Event::Change(state.cluster.changes))?;
        self.exchange(state, idx, is_between, |_| false)?;
        self.apply_event(state, follower - 1, Event::Apply)
    }

    /// Elects the node at `idx` with the vote of node 3. The node crashes before any other node
    /// learns of it.
    fn elect_and_crash(&mut self, state: &mut State, idx: u8) -> Verdict {
        let id = NodeId::from(idx) + 1;
        let is_leader = |machine: &Machine| machine.node.raft().is_leader();
        while !is_leader(self.machines.get(state.cluster.machines[usize::from(idx)])) {
            self.apply_event(state, idx, Event::Campaign)?;
            let is_between =
                |message: &Message| [(id, 3), (3, id)].contains(&(message.from, message.to));
            self.exchange(state, idx, is_between, is_leader)?;
        }
        state.enabled.left.crashes = 1;
        self.apply_event(state, idx, Event::Crash)?;
        state.enabled.in_transit = MessageSet::default();
        Ok(())
    }

    fn apply_event(&mut self, state: &mut State, idx: u8, event: Event) -> Verdict {
        let step = Step { idx, event, is_cut_short: false };
        *state = self.after(state, step)?.unwrap_or(*state);
        Ok(())
    }

    /// Delivers the messages for which `passes` returns true, until nothing changes any more, or
    /// until `is_ready` returns true for the machine at `idx`.
    fn exchange(
        &mut self,
        state: &mut State,
        idx: u8,
        passes: impl Fn(&Message) -> bool,
        is_ready: impl Fn(&Machine) -> bool,
    ) -> Verdict {
        loop {
            let before = *state;
            for message_id in before.enabled.in_transit.iter() {
                if passes(self.messages.get(message_id)) {
                    let arrives = self.arrives(message_id);
                    *state = self.after(state, arrives)?.unwrap_or(*state);
                }
                let machine = state.cluster.machines[usize::from(idx)];
                if is_ready(self.machines.get(machine)) {
                    return Ok(());
                }
            }
            if *state == before {
                return Ok(());
            }
        }
    }
}
