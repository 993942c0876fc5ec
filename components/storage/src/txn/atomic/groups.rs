//! Forms a group of the atomic operations that have arrived together, or wait for the same latches.
//!
//! An operation that gets its latches is the *leader* of a group. It takes over the latches of those behind it, and
//! executes them all. So a hot key takes one log entry for many writes. [Status checks](super::checks) take part in the same way.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use proto::Timestamp;
use proto::kvrpcpb::Context;
use util::reply::Reply;

use super::arrivals::Gathered;
use super::checks::{Check, Status};
use super::{Atomic, Evaluated, Verdict};
use crate::error::Result;
use crate::pipeline::latches::{CommandId, LatchGuard, Latches};

/// Maximum number of operations in a group.
const MEMBERS_MAX: usize = 256;

/// Maximum size of a group with several members. Its write must fit into a log entry if that of each member does.
const GROUP_BYTES_MAX: usize = 128 << 10;

/// The region and the peer that a request names. A group runs with the context of its leader, so all members must agree in these.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Target {
    region: u64,
    version: u64,
    store: u64,
    peer: u64,
}

impl Target {
    pub(super) fn of(context: &Context) -> Self {
        let version = context.region_epoch.unwrap_or_default().version;
        let peer = context.peer.unwrap_or_default();
        Target { region: context.region_id, version, store: peer.store_id, peer: peer.id }
    }
}

/// An operation or a check, and the request that waits for it.
pub(super) enum Member {
    Operation(Arc<Atomic>, Reply<Verdict<Evaluated>>),
    Check(Check, Reply<Verdict<Status>>),
}

impl Member {
    /// Tells the request that nothing was written for it.
    pub(super) fn retry(self) {
        match self {
            Member::Operation(_, reply) => reply.respond(Verdict::Retry),
            Member::Check(_, reply) => reply.respond(Verdict::Retry),
        }
    }

    fn id(&self) -> Timestamp {
        match self {
            Member::Operation(atomic, _) => atomic.id,
            Member::Check(check, _) => check.id,
        }
    }

    fn size(&self) -> usize {
        match self {
            Member::Operation(atomic, _) => atomic.operation.size(),
            Member::Check(check, _) => check.primary.len(),
        }
    }

    fn keys(&self) -> impl Iterator<Item = &Bytes> + Clone {
        let (of_operation, of_check) = match self {
            Member::Operation(atomic, _) => (Some(atomic.operation.keys()), None),
            Member::Check(check, _) => (None, Some(&check.primary)),
        };
        of_operation.into_iter().flatten().chain(of_check)
    }
}

/// The members of a group so far.
#[derive(Default)]
struct Members {
    list: Vec<Member>,
    bytes: usize,
    ids: BTreeSet<Timestamp>,
}

impl Members {
    fn has_room_for(&self, member: &Member) -> bool {
        // An operation and the check of its id must see each other, and both look only at the snapshot. So whichever comes
        // second belongs to the next group.
        let is_reused = !member.id().is_zero() && self.ids.contains(&member.id());
        let bytes = self.bytes + member.size();
        self.list.len() < MEMBERS_MAX && bytes <= GROUP_BYTES_MAX && !is_reused
    }

    fn push(&mut self, member: Member) {
        self.bytes += member.size();
        self.ids.insert(member.id());
        self.list.push(member);
    }
}

/// The operations that wait for latches, and belong to no group yet.
#[derive(Default)]
pub(crate) struct Groups(Mutex<BTreeMap<CommandId, (Target, Member)>>);

/// Removes an operation from the waiting ones if its request is dropped.
struct Waiting<'a>(&'a Groups, CommandId);

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.0.0.lock().remove(&self.1);
    }
}

impl Groups {
    /// Waits for the latches of an operation. Returns them with the group that it leads, in which it is the first, or
    /// `None` if another leader has taken it. Of the `gathered` operations, those join the group that need not wait.
    pub(super) async fn form(
        &self,
        latches: &Arc<Latches>,
        target: Target,
        own: Member,
        mut gathered: Gathered,
    ) -> Result<Option<(LatchGuard, Vec<Member>)>> {
        let acquire = latches.acquire(own.keys().cloned())?;
        if !acquire.is_granted() {
            // The leader has to wait for a latch, and must not delay the operations that arrived
            // with it. Dropping them lets each of them run by itself.
            gathered = Gathered::default();
        }
        let id = acquire.id();
        // While the operation waits, the holder of its latches can take it out of this table and
        // execute it. The wait then ends too, and the operation is no longer in the table.
        self.0.lock().insert(id, (target, own));
        let _waiting = Waiting(self, id);
        let guard = acquire.await;
        let mut waiting = self.0.lock();
        let Some((_, own)) = waiting.remove(&id) else { return Ok(None) };
        let mut members = Members::default();
        members.push(own);
        for member in std::mem::take(&mut gathered.0) {
            if members.has_room_for(&member) && guard.try_extend(member.keys()) {
                util::mark!("an atomic operation joins those that have arrived with it");
                members.push(member);
            } else {
                gathered.0.push(member);
            }
        }
        guard.absorb(|command| {
            let Entry::Occupied(next) = waiting.entry(command) else { return false };
            let (its_target, member) = next.get();
            if *its_target != target || !members.has_room_for(member) {
                return false;
            }
            util::mark!("an atomic operation joins a group");
            members.push(next.remove().1);
            true
        });
        Ok(Some((guard, members.list)))
    }
}
