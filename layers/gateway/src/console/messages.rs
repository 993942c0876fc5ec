//! Describes Raft messages in plain words for the console.

use proto::StoreId;
use proto::eraftpb::MessageType;
use proto::tinykvext::SentMessage;
use serde::Serialize;

use super::groups::entries;

/// A message from one store to another.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub(super) struct Message {
    /// Microseconds since the Unix epoch.
    at: u64,
    from: StoreId,
    to: StoreId,
    kind: Kind,
    text: String,
}

/// The kind of a message, which selects its style on the page.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
enum Kind {
    /// A leader sends entries or a snapshot.
    Entries,
    /// A leader sends a heartbeat or its commit index.
    Heartbeat,
    /// A message of an election.
    Vote,
    /// A positive response.
    Accepted,
    /// A rejection.
    Rejected,
}

/// Describes a Raft message that a store has sent.
pub(super) fn message(from: StoreId, sent: &SentMessage) -> Message {
    use MessageType::{
        MsgAppend, MsgAppendResponse, MsgBeat, MsgCommit, MsgHeartbeat, MsgHeartbeatResponse,
        MsgHup, MsgPropose, MsgReadIndex, MsgReadIndexResponse, MsgRequestPreVote,
        MsgRequestPreVoteResponse, MsgRequestVote, MsgRequestVoteResponse, MsgSnapshot,
        MsgTimeoutNow, MsgTransferLeader,
    };
    let SentMessage { term, index, commit, .. } = *sent;
    let (kind, text) = match (sent.kind(), sent.reject) {
        (MsgAppend, _) if sent.entries > 0 => {
            (Kind::Entries, entries(index + 1, index + sent.entries))
        }
        (MsgAppend, _) => (Kind::Heartbeat, format!("committed up to entry {commit}")),
        (MsgCommit, _) => (Kind::Heartbeat, format!("committed up to entry {index}")),
        (MsgSnapshot, _) => (Kind::Entries, "a snapshot".to_owned()),
        (MsgHeartbeat, _) => (Kind::Heartbeat, format!("heartbeat in term {term}")),
        (MsgHeartbeatResponse, _) => (Kind::Accepted, "acknowledges the heartbeat".to_owned()),
        (MsgAppendResponse, false) => {
            (Kind::Accepted, format!("has everything up to entry {index}"))
        }
        (MsgAppendResponse, true) => (Kind::Rejected, format!("does not have entry {index}")),
        (MsgRequestPreVote, _) => (Kind::Vote, format!("would you vote for me in term {term}?")),
        (MsgRequestVote, _) => (Kind::Vote, format!("vote for me in term {term}")),
        (MsgRequestPreVoteResponse, false) => (Kind::Accepted, "would vote".to_owned()),
        (MsgRequestVoteResponse, false) => (Kind::Accepted, format!("votes in term {term}")),
        (MsgRequestPreVoteResponse | MsgRequestVoteResponse, true) => {
            (Kind::Rejected, "does not vote".to_owned())
        }
        (MsgTimeoutNow | MsgTransferLeader, _) => (Kind::Vote, "become leader now".to_owned()),
        (MsgReadIndex, _) => (Kind::Heartbeat, "asks what is committed, for a read".to_owned()),
        (MsgReadIndexResponse, _) => (Kind::Accepted, format!("reads may see entry {index}")),
        // Local messages, which are never sent to another peer.
        (MsgHup | MsgBeat | MsgPropose, _) => (Kind::Heartbeat, String::new()),
    };
    Message { at: sent.sent_at, from, to: StoreId::new(sent.to_store), kind, text }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_are_described() {
        let sent = |kind: MessageType, entries, reject| {
            let kind = kind.into();
            let to_store = 4;
            SentMessage {
                kind,
                to_store,
                term: 7,
                index: 40,
                entries,
                reject,
                ..SentMessage::default()
            }
        };
        let cases = [
            (MessageType::MsgAppend, 3, false, Kind::Entries, "entries 41 to 43"),
            (MessageType::MsgAppend, 0, false, Kind::Heartbeat, "committed up to entry 0"),
            (
                MessageType::MsgAppendResponse,
                0,
                false,
                Kind::Accepted,
                "has everything up to entry 40",
            ),
            (MessageType::MsgAppendResponse, 0, true, Kind::Rejected, "does not have entry 40"),
            (MessageType::MsgRequestVote, 0, false, Kind::Vote, "vote for me in term 7"),
            (MessageType::MsgRequestVoteResponse, 0, true, Kind::Rejected, "does not vote"),
        ];
        for (message_type, entries, reject, kind, text) in cases {
            let found = message(StoreId::new(1), &sent(message_type, entries, reject));
            assert_eq!(
                (found.from.get(), found.to.get(), found.kind, &*found.text),
                (1, 4, kind, text)
            );
        }
    }
}
