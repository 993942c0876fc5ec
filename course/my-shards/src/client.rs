//! A client. It sends its request to the group that holds the shard, until it gets a response.

use judge::shards::{GroupId, Id, Input, Io, Layout, Operation, Shard, Tag, Transaction, shard_of};

use crate::controller::Metadata;
use crate::message::{Driver as _, Message, Progress, Protocol, Request};
use crate::service::Sharded;

/// After so many ticks without a response, a request is sent again.
pub(crate) const RETRY_TICKS: u64 = 3;

/// The newest layout that a machine has seen.
pub(crate) struct Routes {
    version: u64,
    layout: Layout,
}

impl Routes {
    pub(crate) fn new(layout: Layout) -> Self {
        Routes { version: 0, layout }
    }

    pub(crate) fn group(&self, shard: Shard) -> GroupId {
        self.layout[shard]
    }

    /// Takes the layout unless it is old, and returns whether it is new.
    pub(crate) fn learn(&mut self, version: u64, metadata: &Metadata) -> bool {
        let is_new = version > self.version;
        if is_new {
            *self = Routes { version, layout: metadata.layout };
        }
        is_new
    }
}

enum Work<P: Protocol> {
    Operation(Operation),
    Transaction(P::Driver),
}

pub struct Client<P: Protocol> {
    routes: Routes,
    /// The number of the last operation.
    number: u64,
    work: Option<Work<P>>,
    /// The ticks since the last request.
    waited: u64,
    /// The request for a timestamp that the transaction waits for. The response to an earlier one could be too low.
    timestamp_tag: Option<Tag>,
}

impl<P: Protocol> Client<P> {
    fn send(&mut self, io: &mut Io<Sharded<P>>) {
        self.waited = 0;
        match &self.work {
            Some(Work::Operation(operation)) => {
                let (Operation::Get(key) | Operation::Put(key, _) | Operation::Add(key, _)) =
                    *operation;
                let message = Message::Execute { number: self.number, operation: *operation };
                io.send(self.routes.group(shard_of(key)), message);
            }
            Some(Work::Transaction(driver)) => match driver.request() {
                Request::Shard(shard, message) => {
                    io.send(self.routes.group(shard), Message::Shard(shard, message));
                }
                Request::Timestamp => self.timestamp_tag = Some(io.request_timestamp()),
            },
            None => {}
        }
    }

    fn on_response(&mut self, io: &mut Io<Sharded<P>>, response: P::Message) {
        let Some(Work::Transaction(driver)) = &mut self.work else { return };
        let mut notices = Vec::new();
        let progress = driver.on_response(response, &mut notices);
        for (shard, notice) in notices {
            io.send(self.routes.group(shard), Message::Shard(shard, notice));
        }
        match progress {
            Progress::None => {}
            Progress::Advanced => self.send(io),
            Progress::Committed(reads) => {
                self.work = None;
                io.return_reads(reads);
            }
        }
    }
}

impl<P: Protocol> judge::shards::Client<Sharded<P>> for Client<P> {
    fn new(_: Id, layout: Layout) -> Self {
        Client {
            routes: Routes::new(layout),
            number: 0,
            work: None,
            waited: 0,
            timestamp_tag: None,
        }
    }

    fn begin(&mut self, io: &mut Io<Sharded<P>>, operation: Operation) {
        self.number += 1;
        self.work = Some(Work::Operation(operation));
        self.send(io);
    }

    fn transact(&mut self, io: &mut Io<Sharded<P>>, transaction: Transaction) {
        self.work = Some(Work::Transaction(P::Driver::new(transaction)));
        self.send(io);
    }

    fn step(&mut self, io: &mut Io<Sharded<P>>, input: Input<Sharded<P>>) {
        let Some(work) = &mut self.work else { return };
        match input {
            Input::Tick => {
                self.waited += 1;
                if self.waited >= RETRY_TICKS {
                    // A group that has left may be switched off, and so never says that it is the wrong one.
                    io.read_metadata();
                    self.send(io);
                }
            }
            Input::Metadata { version, metadata, .. } => {
                if self.routes.learn(version, &metadata) {
                    self.send(io);
                }
            }
            Input::Timestamp { tag, timestamp } => {
                if let Work::Transaction(driver) = work
                    && self.timestamp_tag.take_if(|awaited| *awaited == tag).is_some()
                {
                    driver.on_timestamp(timestamp);
                    self.send(io);
                }
            }
            Input::Message { message: Message::Executed { number, value }, .. }
                if number == self.number =>
            {
                self.work = None;
                io.return_value(value);
            }
            Input::Message { message: Message::Client(response), .. } => {
                self.on_response(io, response);
            }
            Input::Message { message: Message::WrongGroup, .. } => _ = io.read_metadata(),
            // It is the response to an earlier operation.
            Input::Message { .. } => {}
        }
    }
}
