//! The encoding of log entries.
//!
//! The first byte of a normal entry names the kind of its command, so a replica can tell commands apart
//! without decoding them:
//!
//! | first byte | command | content |
//! |---|---|---|
//! | none | | the leader's first entry in its term is empty |
//! | `01` | write | the region's version and the changes; see [`write`](super::write) |
//! | `02` | administration | `raft_cmdpb.RaftCmdRequest`, a protobuf message |
//! | `03` | read through the log | the region's version and the keys; see [`read`](super::read) |
//!
//! An entry that changes the peers has a type of its own. It contains an `eraftpb.ConfChange`, whose context is a
//! `raft_cmdpb.RaftCmdRequest`.

use bytes::Bytes;
use codec::varint;
use prost::Message;
use proto::eraftpb::{ConfChange, ConfChangeType, Entry};
use proto::metapb::Peer;
use proto::raft_cmdpb::{
    AdminCmdType, AdminRequest, ChangePeerRequest, CompactLogRequest, MergeRequest, MergeStep,
    RaftCmdRequest, RaftRequestHeader, SplitRequest,
};

use crate::message::{Admin, Header};

/// The first byte of a write.
pub(super) const WRITE: u8 = 0x01;
/// The first byte of an administration command.
pub(super) const ADMIN: u8 = 0x02;
/// The first byte of a read through the log.
pub(super) const READ: u8 = 0x03;

/// Maximum size of the first byte and the version.
pub(crate) const HEAD_BYTES_MAX: usize = 11;

/// Begins an entry that is checked against the version of the region.
pub(super) fn begin(kind: u8, version: u64, capacity: usize) -> Vec<u8> {
    let mut data = Vec::with_capacity(HEAD_BYTES_MAX + capacity);
    data.push(kind);
    varint::encode_uvarint(&mut data, version);
    data
}

/// Returns the version at the beginning of an entry, and the rest of the entry.
pub(super) fn split_version(data: &[u8]) -> Option<(u64, &[u8])> {
    let mut rest = data.get(1..)?;
    let version = varint::decode_uvarint(&mut rest).ok()?;
    Some((version, rest))
}

/// Whether an entry may change the region, and thereby which data belongs to it.
pub(crate) fn changes_region(entry: &Entry) -> bool {
    entry.is_conf_change() || entry.data.first() == Some(&ADMIN)
}

/// Encodes an administration command as the data of an entry. Returns `None` for membership changes, which have
/// another form, and for leader transfers, which have no entry.
pub(crate) fn encode_admin(header: &Header, peer: Peer, admin: &Admin) -> Option<Bytes> {
    let mut request = AdminRequest::default();
    match admin {
        Admin::Split { key, new_region, new_peers } => {
            request.cmd_type = AdminCmdType::Split.into();
            request.split = Some(SplitRequest {
                // All versions of a user key stay in one region.
                split_key: key.slice_ref(codec::boundary::shorten(key)),
                new_region_id: new_region.get(),
                new_peer_ids: new_peers.iter().map(|id| id.get()).collect(),
            });
        }
        Admin::PrepareMerge { target } => {
            request.cmd_type = AdminCmdType::Merge.into();
            let partner = Some((**target).clone());
            request.merge = Some(MergeRequest { step: MergeStep::Prepare.into(), partner });
        }
        Admin::ContinueMerge(step) => {
            request.cmd_type = AdminCmdType::Merge.into();
            request.merge = Some((**step).clone());
        }
        Admin::CompactLog { index, term } => {
            request.cmd_type = AdminCmdType::CompactLog.into();
            request.compact_log =
                Some(CompactLogRequest { compact_index: *index, compact_term: *term });
        }
        Admin::ComputeHash => request.cmd_type = AdminCmdType::ComputeHash.into(),
        Admin::ChangePeer { .. } | Admin::ReplacePeer { .. } | Admin::TransferLeader { .. } => {
            return None;
        }
    }
    let mut data = vec![ADMIN];
    data.extend(command(header, peer, request).encode_to_vec());
    Some(data.into())
}

/// Encodes a membership change. Raft reads only the id of the peer; the replicas read the context.
pub(crate) fn encode_change_peer(
    header: &Header,
    own: Peer,
    change: ConfChangeType,
    peer: Peer,
) -> ConfChange {
    let request = AdminRequest {
        cmd_type: AdminCmdType::ChangePeer.into(),
        change_peer: Some(ChangePeerRequest { change_type: change.into(), peer: Some(peer) }),
        ..AdminRequest::default()
    };
    let context = command(header, own, request).encode_to_vec().into();
    ConfChange { context, ..ConfChange::new(change, peer.id) }
}

fn command(header: &Header, peer: Peer, request: AdminRequest) -> RaftCmdRequest {
    let header = RaftRequestHeader {
        region_id: header.region.get(),
        peer: Some(peer),
        region_epoch: Some(header.epoch),
        term: header.term,
    };
    RaftCmdRequest { header: Some(header), requests: Vec::new(), admin_request: Some(request) }
}
