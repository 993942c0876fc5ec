//! Adds the messages and the peers of stores to a [`Recording`].

use std::collections::BTreeSet;

use crate::trace::Recording;
use proto::raft_serverpb::RaftMessage;
use raftstore::RaftWorker;

/// Records a message that arrives, or that is lost.
pub(super) fn record_message(recording: &mut Recording, message: &RaftMessage, is_lost: bool) {
    let text = match &message.message {
        None if message.signal != 0 => message.signal().as_str_name().to_owned(),
        None => "you are gone".to_owned(),
        Some(inner) => match raft::Message::try_from(inner.clone()) {
            Ok(inner) => inner.to_string(),
            Err(error) => format!("t{} {:?} is dropped: {error}", inner.term, inner.msg_type()),
        },
    };
    recording.message(message.region_id, super::ends(message), text, is_lost);
}

/// Records those peers of a store that have changed.
pub(super) fn record_peers(recording: &mut Recording, store: u64, worker: &RaftWorker) {
    let mut regions = BTreeSet::new();
    for (region, node) in worker.nodes() {
        let log = node.raft().log();
        let term = |index| log.term(index).ok();
        recording.peer(region.get(), store, node.status().to_string(), log.last_index(), term);
        regions.insert(region.get());
    }
    recording.retain_peers(store, &regions);
}
