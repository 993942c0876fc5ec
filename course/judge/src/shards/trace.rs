//! Tells a run of project 7. Its page has a lane for each group and for each shard, and the state of each group.

use std::fmt::Debug;

use test_support::trace::Kind;

use super::event::{CONTROLLERS, Event};
use super::io::REGISTRY;
use super::members::holders;
use super::service::{GroupId, Id, SHARDS, Service, Transaction};
use super::system::System;
use crate::network::Address;
use crate::node::Node;
use crate::simulation::Simulation as _;
use crate::trace::Trace;

pub(super) fn name(id: Id) -> String {
    match id {
        ..REGISTRY => format!("group {id}"),
        REGISTRY => "the registry".to_owned(),
        _ if CONTROLLERS.contains(&id) => format!("controller {id}"),
        _ => format!("client {id}"),
    }
}

/// A command usually repeats the message that has caused it, so only the page has its text.
pub(super) fn record_commit(trace: &mut Trace, id: GroupId, commands: &[impl Debug]) {
    for command in commands {
        trace.recording.text(Kind::Note, format!("group {id} applies {command:?}"));
    }
    match commands.len() {
        0 => {}
        1 => trace.add_to_line("applies a command".to_owned()),
        count => trace.add_to_line(format!("applies {count} commands")),
    }
}

impl<S: Service, N: Node + 'static> System<S, N> {
    pub(super) fn record_event(&mut self, event: Event) {
        if self.trace.is_none() {
            return;
        }
        let position = self.events.len() - 1;
        let (kind, text) = match event {
            Event::Begin => return,
            Event::Deliver(address) => return self.record_delivery(address),
            Event::Tick(id) => (Kind::Work, format!("a timer of {} expires", name(id))),
            Event::Timeout(id) => (Kind::Note, format!("a timer of {} expires", name(id))),
            Event::Invoke(id, operation) => {
                (Kind::Note, format!("client {id} begins {operation:?}"))
            }
            Event::Transact(id, keys) => {
                let Transaction { id: number, keys, writes } = self.next_transaction(keys);
                (
                    Kind::Note,
                    format!(
                        "client {id} begins T{number}, which reads {keys:?} and writes {writes:?}"
                    ),
                )
            }
            Event::Change(id, change) => (Kind::Note, format!("controller {id} begins {change:?}")),
            Event::Start(id) => (Kind::Note, format!("{} starts", name(id))),
            Event::Crash(id) if self.groups.contains_key(&id) => {
                (Kind::Fault, format!("all replicas of group {id} stop"))
            }
            Event::Crash(id) => (Kind::Fault, format!("{} crashes for good", name(id))),
            Event::Stall(id) => (Kind::Work, format!("the next commit of group {id} takes time")),
            Event::Commit(id) => (Kind::Work, format!("group {id} commits")),
            Event::Elect(id, _) => (Kind::Fault, format!("another replica leads group {id}")),
            Event::Compact(id) => (Kind::Note, format!("group {id} makes a snapshot")),
        };
        self.record(|trace| {
            // The page cannot retract a tick that turns out to have no effect.
            let on_page = if let Event::Tick(id) = event {
                format!("{}: tick", name(id))
            } else {
                text.clone()
            };
            trace.recording.text(kind, on_page);
            trace.add_line(position, text);
        });
    }

    fn record_delivery(&mut self, address: Address) {
        let position = self.events.len() - 1;
        let text = self.text_of(address);
        let is_duplicate = self.network.get(address).is_some_and(|it| it.is_delivered);
        self.record(|trace| {
            let again = if is_duplicate { " (a duplicate)" } else { "" };
            trace.recording.text(Kind::Note, format!("{text}{again}"));
            trace.add_delivery(position, address.cause, &text, is_duplicate);
        });
    }

    pub(super) fn record_loss(&mut self, address: Address) {
        if self.trace.is_some() {
            let text = format!("lost: {}", self.text_of(address));
            self.record(|trace| trace.recording.text(Kind::Note, text));
        }
    }

    fn text_of(&self, address: Address) -> String {
        let content = &self.network.get(address).expect("it was sent").content;
        format!("{} -> {}: {}", name(address.from), name(address.to), content.text())
    }

    /// Adds to the line of the current event what the page shows in another way.
    pub(super) fn record_effect(&mut self, text: impl FnOnce() -> String) {
        self.record(|trace| trace.add_to_line(text()));
    }

    pub(super) fn record_return(&mut self, id: Id, text: impl FnOnce() -> String) {
        self.record(|trace| {
            let text = text();
            trace.recording.text(Kind::Note, format!("{} {text}", name(id)));
            trace.add_to_line(text);
        });
    }

    /// Shows the state of a group or of the registry.
    pub(super) fn draw_state(&mut self, id: Id) {
        let Some(trace) = &mut self.trace else { return };
        match self.groups.get(&id) {
            Some(group) => {
                trace.recording.key(&name(id), format!("{:?}", group.witness.snapshot()));
            }
            None => trace.recording.key("registry", format!("{:?}", self.registry.metadata)),
        }
    }

    pub(super) fn draw(&mut self) {
        if self.trace.is_none() {
            return;
        }
        let mut lanes = Vec::new();
        for (id, group) in &self.groups {
            let (look, label) = match (group.is_up, group.is_stalled) {
                (false, _) => ("down".to_owned(), String::new()),
                (true, true) => ("follower".to_owned(), "stalled".to_owned()),
                (true, false) => (format!("group-{id}"), format!("replica {}", group.leader + 1)),
            };
            lanes.push((name(*id), look, label));
        }
        let holdings = self.holdings();
        for shard in 0..SHARDS {
            let (look, label) = match holders(&holdings, shard)[..] {
                [] => ("down".to_owned(), String::new()),
                [group] => (format!("group-{group}"), name(group)),
                ref groups => ("fault".to_owned(), format!("groups {groups:?}")),
            };
            lanes.push((format!("shard {shard}"), look, label));
        }
        self.record(|trace| {
            for (name, look, label) in lanes {
                trace.recording.lane(name, look, label);
            }
        });
    }
}
