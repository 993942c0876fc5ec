//! What services, clients and controllers get from the judge, and what they ask of it.

use super::service::{Id, Service};
use crate::service::Value;

/// The registry, as the sender and receiver of messages.
pub(super) const REGISTRY: Id = 10;

/// Names a request to the registry, and is repeated in its response. A later request has a higher tag.
pub type Tag = u64;

/// A tick, or something that has come through the network.
pub enum Input<S: Service> {
    /// The time has advanced by one tick. Different machines get their ticks at unrelated rates.
    Tick,
    /// A message of a group, a client or a controller.
    Message {
        /// The sender.
        from: Id,
        /// The message.
        message: S::Message,
    },
    /// The response to [`Io::read_metadata`] or [`Io::write_metadata`]: what the registry held after that request.
    Metadata {
        /// The tag of the request.
        tag: Tag,
        /// The number of writes that the registry had accepted.
        version: u64,
        /// The value.
        metadata: S::Metadata,
    },
    /// The response to [`Io::request_timestamp`].
    Timestamp {
        /// The tag of the request.
        tag: Tag,
        /// It is higher than all that the registry has issued before, and says nothing about the time in ticks.
        timestamp: u64,
    },
}

/// The content of a message in the network.
pub(super) enum Content<S: Service> {
    Message(S::Message),
    ReadMetadata(Tag),
    WriteMetadata { tag: Tag, version: u64, metadata: S::Metadata },
    RequestTimestamp(Tag),
    Metadata { tag: Tag, version: u64, metadata: S::Metadata },
    Timestamp { tag: Tag, timestamp: u64 },
}

impl<S: Service> Content<S> {
    pub(super) fn text(&self) -> String {
        match self {
            Content::Message(message) => format!("{message:?}"),
            Content::ReadMetadata(_) => "read the metadata".to_owned(),
            Content::WriteMetadata { version, metadata, .. } => {
                format!("replace version {version} by {metadata:?}")
            }
            Content::RequestTimestamp(_) => "a timestamp, please".to_owned(),
            Content::Metadata { version, .. } => format!("version {version} of the metadata"),
            Content::Timestamp { timestamp, .. } => format!("timestamp {timestamp}"),
        }
    }
}

/// How an operation, a transaction or a change ends.
#[derive(Debug)]
pub(super) enum Return {
    Value(Value),
    Reads(Vec<Value>),
    Change,
}

/// Collects the effects of a call, which the judge carries out afterwards.
pub struct Io<S: Service> {
    pub(super) messages: Vec<(Id, Content<S>)>,
    pub(super) proposals: Vec<S::Command>,
    pub(super) returns: Vec<Return>,
    pub(super) last_tag: Tag,
}

impl<S: Service> Io<S> {
    pub(super) fn new(last_tag: Tag) -> Self {
        Io { messages: Vec::new(), proposals: Vec::new(), returns: Vec::new(), last_tag }
    }

    /// Sends a message. One for a group reaches whichever replica leads when it arrives. A group may also send to itself.
    pub fn send(&mut self, to: Id, message: S::Message) {
        self.messages.push((to, Content::Message(message)));
    }

    /// Appends a command to the log of this group. It is applied later, or lost if the leader changes first. Only for a service.
    pub fn propose(&mut self, command: S::Command) {
        self.proposals.push(command);
    }

    /// Asks the registry for its metadata.
    pub fn read_metadata(&mut self) -> Tag {
        self.ask(Content::ReadMetadata)
    }

    /// Asks the registry to replace its metadata, which it does only if it still has this version. Only for a controller.
    pub fn write_metadata(&mut self, version: u64, metadata: S::Metadata) -> Tag {
        self.ask(|tag| Content::WriteMetadata { tag, version, metadata })
    }

    /// Asks the registry for a new timestamp.
    pub fn request_timestamp(&mut self) -> Tag {
        self.ask(Content::RequestTimestamp)
    }

    /// Ends the operation of this client, with the value that its key has after it.
    pub fn return_value(&mut self, value: Value) {
        self.returns.push(Return::Value(value));
    }

    /// Ends the transaction of this client, which has committed, with the values that its keys had before it.
    pub fn return_reads(&mut self, values: Vec<Value>) {
        self.returns.push(Return::Reads(values));
    }

    /// Ends the change of this controller.
    pub fn return_from_change(&mut self) {
        self.returns.push(Return::Change);
    }

    fn ask(&mut self, request: impl FnOnce(Tag) -> Content<S>) -> Tag {
        self.last_tag += 1;
        self.messages.push((REGISTRY, request(self.last_tag)));
        self.last_tag
    }
}
