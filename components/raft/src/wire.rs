//! Conversion between a [`Message`] and its protobuf form, [`eraftpb::Message`].
//!
//! The record has the fields of all types of messages, and a peer could send any combination. This
//! file rejects invalid records, so that the rest of the crate can rely on the fields of a
//! [`Message`]. Messages of correct nodes meet all conditions.

use bytes::Bytes;
use proto::eraftpb::{self, Entry, EntryType, MessageType};

use crate::error::{Error, Result};
use crate::message::{Body, Message, Position};

/// The maximum of terms and indexes, so that no sum of them overflows. At a million entries per
/// second, a group would need two hundred thousand years to reach it.
const NUMBER_MAX: u64 = u64::MAX / 4;

/// The maximum size of the context of a read. The leader keeps the context until the read is
/// confirmed. Together with the limit on pending reads, this limits the memory that other nodes can
/// use.
pub const CONTEXT_BYTES_MAX: usize = 64;

impl TryFrom<eraftpb::Message> for Message {
    type Error = Error;

    fn try_from(wire: eraftpb::Message) -> Result<Self> {
        require(wire.from != 0, "no sender")?;
        require(wire.to != 0, "no receiver")?;
        let numbers = [wire.term, wire.log_term, wire.index, wire.commit, wire.reject_hint];
        require(numbers.iter().all(|n| *n <= NUMBER_MAX), "a number is out of range")?;
        let from = wire.from;
        let to = wire.to;
        let term = wire.term;
        let kind = MessageType::try_from(wire.msg_type);
        let body = read_body(kind.map_err(|_| Error::Malformed("unknown type of message"))?, wire)?;
        require(from != to || body.has_no_term(), "a message to oneself")?;
        require(
            body.has_no_term() == (term == 0),
            "the term must be 0 for TransferLeader and ReadIndex, and only for them",
        )?;
        Ok(Message { from, to, term, body })
    }
}

fn read_body(kind: MessageType, wire: eraftpb::Message) -> Result<Body> {
    let eraftpb::Message { index, log_term, commit, context, .. } = wire;
    let position = Position { term: log_term, index };
    let granted = !wire.reject;
    require(context.len() <= CONTEXT_BYTES_MAX, "the context is too long")?;
    Ok(match kind {
        MessageType::MsgHup | MessageType::MsgBeat | MessageType::MsgPropose => {
            return Err(Error::Malformed("a local message came from another node"));
        }
        MessageType::MsgTransferLeader => Body::TransferLeader,
        MessageType::MsgReadIndex => Body::ReadIndex { context },
        MessageType::MsgReadIndexResponse => Body::ReadIndexResponse { index, context },
        MessageType::MsgRequestPreVote => Body::RequestPreVote { last: position },
        MessageType::MsgRequestPreVoteResponse => Body::PreVoteResponse { granted },
        MessageType::MsgRequestVote => Body::RequestVote { last: position, force: wire.force },
        MessageType::MsgRequestVoteResponse => Body::VoteResponse { granted },
        MessageType::MsgAppend => {
            check_entries(position, &wire.entries, wire.term)?;
            Body::Append { base: position, entries: wire.entries, commit }
        }
        MessageType::MsgAppendResponse if granted => Body::AppendAccept { match_index: index },
        MessageType::MsgAppendResponse => {
            let hint = Position { term: log_term, index: wire.reject_hint };
            Body::AppendReject { base_index: index, hint }
        }
        MessageType::MsgSnapshot => {
            let snapshot =
                wire.snapshot.ok_or(Error::Malformed("a snapshot message without a snapshot"))?;
            let covered = Position::of_snapshot(&snapshot);
            // The core trusts these numbers, so a snapshot that no correct leader can send is rejected here.
            require(covered.index > 0 && covered.term > 0, "an empty snapshot")?;
            require(covered.index <= NUMBER_MAX, "a number is out of range")?;
            require(covered.term <= wire.term, "a snapshot from a later term")?;
            let conf_state = snapshot.metadata.as_ref().and_then(|m| m.conf_state.as_ref());
            let has_zero = conf_state.is_some_and(|conf_state| conf_state.contains(0));
            require(!has_zero, "a voter with id zero")?;
            Body::Snapshot { snapshot: Box::new(snapshot) }
        }
        MessageType::MsgHeartbeat => Body::Heartbeat { commit, round: read_round(&context)? },
        MessageType::MsgHeartbeatResponse => {
            let round = read_round(&context)?;
            Body::HeartbeatResponse { round, is_installing: !granted, lease_duration: index }
        }
        MessageType::MsgTimeoutNow => Body::TimeoutNow,
        MessageType::MsgCommit => Body::Commit { position },
    })
}

/// Checks that the entries have no gap, that their terms never decrease, and that no term is later
/// than `term`.
fn check_entries(base: Position, entries: &[Entry], term: u64) -> Result<()> {
    require(base.term <= term, "the log term exceeds the message's term")?;
    require((base.index == 0) == (base.term == 0), "a base that has only an index or only a term")?;
    let mut last = base;
    for entry in entries {
        require(entry.index == last.index + 1, "entries with a gap")?;
        require(entry.term >= last.term && entry.term <= term, "entries with impossible terms")?;
        require(EntryType::try_from(entry.entry_type).is_ok(), "unknown type of entry")?;
        last = Position::of(entry);
    }
    require(last.index <= NUMBER_MAX, "a number is out of range")
}

fn require(holds: bool, why: &'static str) -> Result<()> {
    if holds { Ok(()) } else { Err(Error::Malformed(why)) }
}

/// Reads the number of a round, which is eight bytes in `context`, or none if the number is zero.
fn read_round(context: &Bytes) -> Result<u64> {
    if context.is_empty() {
        return Ok(0);
    }
    let bytes = <[u8; 8]>::try_from(&context[..]);
    bytes
        .map(u64::from_be_bytes)
        .map_err(|_| Error::Malformed("a round number that is not eight bytes long"))
}

fn write_round(round: u64) -> Bytes {
    if round == 0 { Bytes::new() } else { Bytes::copy_from_slice(&round.to_be_bytes()) }
}

impl From<Message> for eraftpb::Message {
    fn from(message: Message) -> Self {
        let Message { from, to, term, body } = message;
        let mut wire = eraftpb::Message { from, to, term, ..eraftpb::Message::default() };
        let kind = write_body(&mut wire, body);
        wire.set_msg_type(kind);
        wire
    }
}

fn write_body(wire: &mut eraftpb::Message, body: Body) -> MessageType {
    match body {
        Body::Campaign => MessageType::MsgHup,
        Body::Beat => MessageType::MsgBeat,
        Body::Propose { entries } => {
            wire.entries = entries;
            MessageType::MsgPropose
        }
        Body::TransferLeader => MessageType::MsgTransferLeader,
        Body::ReadIndex { context } => {
            wire.context = context;
            MessageType::MsgReadIndex
        }
        Body::ReadIndexResponse { index, context } => {
            wire.index = index;
            wire.context = context;
            MessageType::MsgReadIndexResponse
        }
        Body::RequestPreVote { last } => {
            wire.index = last.index;
            wire.log_term = last.term;
            MessageType::MsgRequestPreVote
        }
        Body::PreVoteResponse { granted } => {
            wire.reject = !granted;
            MessageType::MsgRequestPreVoteResponse
        }
        Body::RequestVote { last, force } => {
            wire.index = last.index;
            wire.log_term = last.term;
            wire.force = force;
            MessageType::MsgRequestVote
        }
        Body::VoteResponse { granted } => {
            wire.reject = !granted;
            MessageType::MsgRequestVoteResponse
        }
        Body::Append { base, entries, commit } => {
            wire.index = base.index;
            wire.log_term = base.term;
            wire.entries = entries;
            wire.commit = commit;
            MessageType::MsgAppend
        }
        Body::AppendAccept { match_index } => {
            wire.index = match_index;
            MessageType::MsgAppendResponse
        }
        Body::AppendReject { base_index, hint } => {
            wire.index = base_index;
            wire.reject = true;
            wire.reject_hint = hint.index;
            wire.log_term = hint.term;
            MessageType::MsgAppendResponse
        }
        Body::Snapshot { snapshot } => {
            wire.snapshot = Some(*snapshot);
            MessageType::MsgSnapshot
        }
        Body::Heartbeat { commit, round } => {
            wire.commit = commit;
            wire.context = write_round(round);
            MessageType::MsgHeartbeat
        }
        Body::HeartbeatResponse { round, is_installing, lease_duration } => {
            wire.context = write_round(round);
            // The course's wire has no fields for these two, so they take fields that this message does not use.
            wire.reject = is_installing;
            wire.index = lease_duration;
            MessageType::MsgHeartbeatResponse
        }
        Body::TimeoutNow => MessageType::MsgTimeoutNow,
        Body::Commit { position } => {
            wire.index = position.index;
            wire.log_term = position.term;
            MessageType::MsgCommit
        }
    }
}
