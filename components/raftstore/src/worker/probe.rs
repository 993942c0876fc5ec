//! Liveness probes, which prove that a store makes progress.
//!
//! Heartbeats need no disk, and an idle store writes nothing. So nothing would reveal a hung disk until a region
//! depends on it. A *probe* is a write without effect that follows the path of every entry:
//!
//! ```text
//!   tick ──► synced write of the Raft log ──► apply worker: synced write of the kv engine ──► response
//! ```
//!
//! All waiting requests share one probe, and at most one begins at a tick. So clients cannot keep the disks busy.

use std::collections::VecDeque;

use engine::Cf;
use proto::RegionId;
use proto::tinykvext::ListReplicasResponse;
use util::reply::Reply;

use super::peers::Peers;
use crate::context::{Context, Outgoing};
use crate::keys;
use crate::message::Probed;
use crate::peer::progress::replica_progress;

/// Maximum number of requests that wait for the next probe. Beyond it the oldest one fails, whose client has probably
/// given up.
const WAITING_MAX: usize = 256;

/// Maximum number of replicas in a response. The raft thread does nothing else while it lists them.
const PAGE: usize = 2048;

/// The requests for probes. One that arrives during a probe waits for the next, because the disk may have failed since.
#[derive(Debug, Default)]
pub(super) struct Probes {
    waiting: VecDeque<Reply<Probed>>,
    running: VecDeque<Reply<Probed>>,
}

impl Probes {
    pub(super) fn request(&mut self, reply: Reply<Probed>) {
        if self.waiting.len() >= WAITING_MAX {
            self.waiting.pop_front();
        }
        self.waiting.push_back(reply);
    }

    pub(super) fn finish(&mut self) {
        for reply in self.running.drain(..) {
            reply.respond(Probed(true));
        }
    }

    /// Begins a probe, if one is requested and none is in progress.
    pub(super) fn tick(&mut self, out: &mut Outgoing) {
        if self.running.is_empty() && !self.waiting.is_empty() {
            self.running = std::mem::take(&mut self.waiting);
            out.batch.delete(Cf::Local, keys::PROBE);
            out.unpersisted.next.has_probe = true;
        }
    }
}

/// Returns a page of the replicas, from the region `start` on.
pub(super) fn list_replicas(
    peers: &Peers,
    context: &Context,
    start: RegionId,
) -> ListReplicasResponse {
    let mut peers = peers.range(start..);
    let page = peers.by_ref().take(PAGE);
    let replicas = page.filter_map(|peer| replica_progress(peer, context)).collect();
    ListReplicasResponse { replicas, next_id: peers.next().map_or(0, |peer| peer.region().id) }
}
