//! A controller. It writes its plan into the registry before it begins, so any controller can finish the plan.
//!
//! Each step of a move may be repeated at any time, and by several controllers at once.

use std::collections::{BTreeMap, BTreeSet};

use judge::shards::{Change, GroupId, Id, Input, Io, Layout, SHARDS, Shard, Tag};

use crate::client::RETRY_TICKS;
use crate::message::{Epoch, Message, Protocol};
use crate::service::Sharded;

/// What the registry holds.
#[derive(Clone, Debug)]
pub struct Metadata {
    epoch: Epoch,
    /// The holder of each shard once the moves have ended. Each member has at least one.
    pub(crate) layout: Layout,
    /// The shards that move, each with the group that it leaves.
    moves: BTreeMap<Shard, GroupId>,
}

impl From<Layout> for Metadata {
    fn from(layout: Layout) -> Self {
        Metadata { epoch: 0, layout, moves: BTreeMap::new() }
    }
}

impl Metadata {
    fn has_made(&self, change: Change) -> bool {
        match change {
            Change::Join(group) => self.layout.contains(&group),
            Change::Leave(group) => !self.layout.contains(&group),
        }
    }

    /// Plans a change with as few moves as possible.
    fn after(&self, change: Change) -> Metadata {
        let mut layout = self.layout;
        let load = |layout: &Layout, group| layout.iter().filter(|it| **it == group).count();
        match change {
            Change::Join(new) => {
                let members = BTreeSet::from(layout).len() + 1;
                for _ in 0..SHARDS / members {
                    let shard = (0..SHARDS).max_by_key(|shard| load(&layout, layout[*shard]));
                    layout[shard.expect("there are shards")] = new;
                }
            }
            Change::Leave(old) => {
                while let Some(shard) = layout.iter().position(|group| *group == old) {
                    let others = layout.into_iter().filter(|group| *group != old);
                    layout[shard] =
                        others.min_by_key(|it| load(&layout, *it)).expect("some group remains");
                }
            }
        }
        let moving = (0..SHARDS).filter(|shard| layout[*shard] != self.layout[*shard]);
        let moves = moving.map(|shard| (shard, self.layout[shard])).collect();
        Metadata { epoch: self.epoch + 1, layout, moves }
    }
}

#[derive(Default)]
pub struct Controller {
    /// The newest metadata that it has seen, with its version.
    known: Option<(u64, Metadata)>,
    /// The moves of that metadata that have ended.
    moved: BTreeSet<Shard>,
    /// The change in progress, with the tag of its first request. An earlier response may show what another controller has undone.
    change: Option<(Change, Tag)>,
    ticks: u64,
}

impl Controller {
    /// Begins or repeats each move that has not ended, or records that all have.
    fn drive_moves<P: Protocol>(&self, io: &mut Io<Sharded<P>>) {
        let Some((version, metadata)) = &self.known else { return };
        for (&shard, &source) in metadata.moves.iter().filter(|(it, _)| !self.moved.contains(it)) {
            io.send(source, Message::Freeze { shard, epoch: metadata.epoch });
        }
        if !metadata.moves.is_empty() && self.moved.len() == metadata.moves.len() {
            io.write_metadata(*version, Metadata { moves: BTreeMap::new(), ..metadata.clone() });
        }
    }

    fn on_metadata<P: Protocol>(
        &mut self,
        io: &mut Io<Sharded<P>>,
        tag: Tag,
        version: u64,
        metadata: Metadata,
    ) {
        if self.known.as_ref().is_none_or(|(known, _)| version > *known) {
            self.known = Some((version, metadata));
            self.moved.clear();
            self.drive_moves(io);
        }
        let Some((change, _)) = self.change.filter(|(_, first_tag)| tag >= *first_tag) else {
            return;
        };
        // One plan ends before the next begins, so a shard is always where the last plan has put it.
        let Some((version, metadata)) = self.known.as_ref().filter(|(_, it)| it.moves.is_empty())
        else {
            return;
        };
        if metadata.has_made(change) {
            self.change = None;
            io.return_from_change();
        } else {
            io.write_metadata(*version, metadata.after(change));
        }
    }

    fn on_response<P: Protocol>(&mut self, io: &mut Io<Sharded<P>>, response: Message<P>) {
        let Some((_, metadata)) = &self.known else { return };
        match response {
            Message::Frozen { shard, epoch, data: Some(data) } if epoch == metadata.epoch => {
                io.send(metadata.layout[shard], Message::Install { shard, epoch, data });
            }
            Message::Installed { shard, epoch } if epoch == metadata.epoch => {
                if let Some(source) = metadata.moves.get(&shard) {
                    io.send(*source, Message::Delete { shard, epoch });
                }
            }
            Message::Frozen { shard, epoch, data: None } | Message::Deleted { shard, epoch }
                if epoch == metadata.epoch =>
            {
                let is_new = self.moved.insert(shard);
                if is_new && self.moved.len() == metadata.moves.len() {
                    self.drive_moves(io);
                }
            }
            // It belongs to an earlier plan.
            Message::Frozen { .. } | Message::Installed { .. } | Message::Deleted { .. } => {}
            Message::Execute { .. }
            | Message::Executed { .. }
            | Message::Shard(..)
            | Message::Client(_)
            | Message::WrongGroup
            | Message::Freeze { .. }
            | Message::Install { .. }
            | Message::Delete { .. } => {
                unreachable!("a controller gets only the responses of moves")
            }
        }
    }
}

impl<P: Protocol> judge::shards::Controller<Sharded<P>> for Controller {
    fn new(_: Id) -> Self {
        Controller::default()
    }

    fn begin(&mut self, io: &mut Io<Sharded<P>>, change: Change) {
        self.change = Some((change, io.read_metadata()));
    }

    fn step(&mut self, io: &mut Io<Sharded<P>>, input: Input<Sharded<P>>) {
        match input {
            Input::Tick => {
                self.ticks += 1;
                // Even an idle controller looks, because the plan of a dead one may reach the registry at any time.
                if self.ticks.is_multiple_of(2 * RETRY_TICKS) {
                    io.read_metadata();
                    self.drive_moves(io);
                }
            }
            Input::Message { message, .. } => self.on_response(io, message),
            Input::Metadata { tag, version, metadata } => {
                self.on_metadata(io, tag, version, metadata);
            }
            Input::Timestamp { .. } => {}
        }
    }
}
