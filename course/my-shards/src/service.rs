//! A group. It proposes each message that it gets, and decides everything in `apply`.

use judge::shards::{
    GroupId, Id, Input, Io, Layout, Operation, SHARDS, Service, Shard, Value, shard_of,
};

use crate::client::{Client, RETRY_TICKS, Routes};
use crate::controller::{Controller, Metadata};
use crate::message::{Data, Epoch, Message, Protocol, To};

/// What a group knows about a shard.
#[derive(Clone, Debug, PartialEq)]
pub struct Slot<P> {
    /// The epoch of the last move in which the group has taken part. It outlives the data, because a late `Install` may still come.
    epoch: Epoch,
    state: State<P>,
}

#[derive(Clone, Debug, PartialEq)]
enum State<P> {
    Absent,
    Serving(Data<P>),
    /// The data no longer changes, and stays until the next holder has it.
    Frozen(Data<P>),
}

/// A replica of a service whose transactions use the protocol `P`.
pub struct Sharded<P> {
    slots: [Slot<P>; SHARDS],
    // The rest is not replicated.
    routes: Routes,
    ticks: u64,
}

impl<P: Protocol> Sharded<P> {
    fn serving(&mut self, shard: Shard) -> Option<&mut Data<P>> {
        let State::Serving(data) = &mut self.slots[shard].state else { return None };
        Some(data)
    }

    fn send_all(&self, io: &mut Io<Self>, messages: Vec<(To, P::Message)>) {
        for (to, message) in messages {
            match to {
                To::Requester(group, shard) => io.send(group, Message::Shard(shard, message)),
                To::Holder(shard) => {
                    io.send(self.routes.group(shard), Message::Shard(shard, message));
                }
                To::Client(client) => io.send(client, Message::Client(message)),
            }
        }
    }

    /// Repeats what the shards have sent in vain. The receiver may have moved, so this also asks for the layout.
    fn retry(&self, io: &mut Io<Self>) {
        let mut messages = Vec::new();
        for slot in &self.slots {
            if let State::Serving(data) = &slot.state {
                messages.extend(data.transactions.unanswered());
            }
        }
        if !messages.is_empty() {
            io.read_metadata();
        }
        self.send_all(io, messages);
    }

    fn execute(&mut self, client: Id, number: u64, operation: Operation) -> Option<Message<P>> {
        let (Operation::Get(key) | Operation::Put(key, _) | Operation::Add(key, _)) = operation;
        let Some(data) = self.serving(shard_of(key)) else { return Some(Message::WrongGroup) };
        let session = data.sessions.entry(client).or_default();
        if number > session.0 {
            let value = data.values.entry(key).or_default();
            match operation {
                Operation::Get(_) => {}
                Operation::Put(_, new) => *value = new.into(),
                Operation::Add(_, amount) => *value += Value::from(amount),
            }
            *session = (number, *value);
        }
        let (last, value) = *session;
        (last == number).then_some(Message::Executed { number, value })
    }

    fn freeze(&mut self, shard: Shard, epoch: Epoch) -> Option<Message<P>> {
        let slot = &mut self.slots[shard];
        if epoch < slot.epoch {
            return None;
        }
        slot.epoch = epoch;
        let data = match std::mem::replace(&mut slot.state, State::Absent) {
            State::Serving(data) | State::Frozen(data) => Some(data),
            State::Absent => None,
        };
        slot.state = data.clone().map_or(State::Absent, State::Frozen);
        Some(Message::Frozen { shard, epoch, data })
    }

    fn install(&mut self, shard: Shard, epoch: Epoch, data: Data<P>) -> Message<P> {
        // A second install of the same move would undo the writes since the first one.
        if epoch > self.slots[shard].epoch {
            self.slots[shard] = Slot { epoch, state: State::Serving(data) };
        }
        Message::Installed { shard, epoch }
    }

    fn delete(&mut self, shard: Shard, epoch: Epoch) -> Message<P> {
        if epoch == self.slots[shard].epoch {
            self.slots[shard].state = State::Absent;
        }
        Message::Deleted { shard, epoch }
    }
}

impl<P: Protocol> Service for Sharded<P> {
    type Message = Message<P>;
    type Command = (Id, Message<P>);
    type Snapshot = [Slot<P>; SHARDS];
    type Metadata = Metadata;
    type Client = Client<P>;
    type Controller = Controller;

    fn new(group: GroupId, layout: Layout) -> Self {
        let slot = |holder| {
            let state =
                if holder == group { State::Serving(Data::default()) } else { State::Absent };
            Slot { epoch: 0, state }
        };
        Sharded { slots: layout.map(slot), routes: Routes::new(layout), ticks: 0 }
    }

    fn step(&mut self, io: &mut Io<Self>, input: Input<Self>) {
        match input {
            Input::Tick => {
                self.ticks += 1;
                if self.ticks.is_multiple_of(RETRY_TICKS) {
                    self.retry(io);
                }
            }
            // The next retry finds the right group.
            Input::Message { message: Message::WrongGroup, .. } | Input::Timestamp { .. } => {}
            Input::Message { from, message } => io.propose((from, message)),
            Input::Metadata { version, metadata, .. } => _ = self.routes.learn(version, &metadata),
        }
    }

    fn apply(&mut self, io: &mut Io<Self>, (from, message): (Id, Message<P>)) {
        let response = match message {
            Message::Execute { number, operation } => self.execute(from, number, operation),
            Message::Shard(shard, message) => match self.serving(shard) {
                Some(Data { values, transactions, .. }) => {
                    let messages = transactions.apply(values, from, message);
                    return self.send_all(io, messages);
                }
                None => Some(Message::WrongGroup),
            },
            Message::Freeze { shard, epoch } => self.freeze(shard, epoch),
            Message::Install { shard, epoch, data } => Some(self.install(shard, epoch, data)),
            Message::Delete { shard, epoch } => Some(self.delete(shard, epoch)),
            Message::Executed { .. }
            | Message::Client(_)
            | Message::WrongGroup
            | Message::Frozen { .. }
            | Message::Installed { .. }
            | Message::Deleted { .. } => unreachable!("a group proposes no response"),
        };
        if let Some(response) = response {
            io.send(from, response);
        }
    }

    fn snapshot(&self) -> Self::Snapshot {
        self.slots.clone()
    }

    fn restore(&mut self, snapshot: Self::Snapshot) {
        self.slots = snapshot;
    }

    fn shards(&self) -> Vec<Shard> {
        (0..SHARDS).filter(|shard| matches!(self.slots[*shard].state, State::Serving(_))).collect()
    }
}
