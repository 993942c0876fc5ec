//! The states in which searches start. Some violations need a long history that a search from the
//! beginning could not reach. Therefore a part of the history has already happened.

use raft::{Message, NodeId, Position};

use crate::raft::check::Verdict;
use crate::raft::state::{Members, State};
use crate::raft::{FIRST_INDEX, FIRST_TERM};

use super::event::{Event, Step};
use super::history::History;
use super::machine::Machine;
use super::message_set::MessageSet;
use super::scope::{FOUNDERS, Scope, Start};
use super::world::{MACHINES_MAX, Possibilities, Situation, World};
use super::worlds::Worlds;

impl Worlds {
    /// Creates the tables for `scope`, and its first state.
    pub(crate) fn begin(scope: &Scope) -> Verdict<(Self, World)> {
        let mut worlds = Worlds::new(scope);
        let members = Members::of(1..=FOUNDERS);
        let state = State { index: FIRST_INDEX, members, ..State::default() };
        let mut machines = [0; MACHINES_MAX];
        for (place, id) in (1..=scope.machines).enumerate() {
            machines[place] = worlds.machines.number(Machine::first(id.into(), state, scope)?);
        }
        let mut history = History::default();
        history.committed.start(Position { term: FIRST_TERM, index: FIRST_INDEX });
        let history = worlds.histories.number(history);
        let situation = Situation { machines, history, changes: 0 };
        let possible = Possibilities { left: scope.limits, in_transit: MessageSet::default() };
        let mut world = World { situation, possible };
        worlds.first = machines[0];
        match scope.start {
            Start::Fresh => {}
            Start::Led => worlds.lead(&mut world)?,
            Start::Divided => {
                worlds.elect_and_crash(&mut world, 0)?;
                worlds.elect_and_crash(&mut world, 1)?;
            }
            Start::Joined => {
                worlds.lead(&mut world)?;
                worlds.apply_event(&mut world, 0, Event::Change(0))?;
                worlds.exchange(&mut world, 0, |_| true, Machine::has_change)?;
                worlds.apply_event(&mut world, 0, Event::Apply)?;
            }
        }
        world.possible.left = scope.limits;
        let present = &world.situation.machines[..usize::from(scope.machines)];
        let terms = present.iter().map(|machine| worlds.machines.get(*machine).disk_term());
        worlds.last_term = terms.max().unwrap_or_default() + scope.terms;
        let mut silent = world;
        silent.possible.in_transit = MessageSet::default();
        worlds.respond(&mut world, &silent, 0, &mut Vec::new())?;
        Ok((worlds, world))
    }

    /// Elects node 1, and delivers all messages.
    fn lead(&mut self, world: &mut World) -> Verdict {
        self.apply_event(world, 0, Event::Campaign)?;
        self.exchange(world, 0, |_| true, |_| false)?;
        world.possible.in_transit = MessageSet::default();
        Ok(())
    }

    /// Elects the node at `place` with the vote of node 3. The node crashes before any other node
    /// learns of it.
    fn elect_and_crash(&mut self, world: &mut World, place: u8) -> Verdict {
        let id = NodeId::from(place) + 1;
        let is_leader = |machine: &Machine| machine.node.raft().is_leader();
        while !is_leader(self.machines.get(world.situation.machines[usize::from(place)])) {
            self.apply_event(world, place, Event::Campaign)?;
            let is_between =
                |message: &Message| [(id, 3), (3, id)].contains(&(message.from, message.to));
            self.exchange(world, place, is_between, is_leader)?;
        }
        world.possible.left.crashes = 1;
        self.apply_event(world, place, Event::Crash)?;
        world.possible.in_transit = MessageSet::default();
        Ok(())
    }

    fn apply_event(&mut self, world: &mut World, place: u8, event: Event) -> Verdict {
        let step = Step { place, event, is_cut_short: false };
        *world = self.after(world, step)?.unwrap_or(*world);
        Ok(())
    }

    /// Delivers the messages for which `passes` returns true, until nothing changes any more, or
    /// until `is_ready` returns true for the machine at `place`.
    fn exchange(
        &mut self,
        world: &mut World,
        place: u8,
        passes: impl Fn(&Message) -> bool,
        is_ready: impl Fn(&Machine) -> bool,
    ) -> Verdict {
        loop {
            let before = *world;
            for message_id in before.possible.in_transit.iter() {
                if passes(self.messages.get(message_id)) {
                    let arrives = self.arrives(message_id);
                    *world = self.after(world, arrives)?.unwrap_or(*world);
                }
                let machine = world.situation.machines[usize::from(place)];
                if is_ready(self.machines.get(machine)) {
                    return Ok(());
                }
            }
            if *world == before {
                return Ok(());
            }
        }
    }
}
