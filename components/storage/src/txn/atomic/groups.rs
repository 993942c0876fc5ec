//! Forms a group of the atomic operations that have arrived together, or wait for the same latches.
//!
//! An operation that gets its latches is the *leader* of a group. It takes over the latches of those behind it, and
//! executes them all. So a hot key takes one log entry for many writes.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use parking_lot::Mutex;
use proto::Timestamp;
use util::reply::Reply;

use super::arrivals::Gathered;
use super::{Atomic, Verdict};
use crate::error::Result;
use crate::pipeline::latches::{CommandId, LatchGuard, Latches};

/// Maximum number of operations in a group.
const MEMBERS_MAX: usize = 256;

/// Maximum size of a group with several members. Its write must fit into a log entry if that of each member does.
const GROUP_BYTES_MAX: usize = 128 << 10;

/// An operation, and the request that waits for it.
pub(super) struct Member {
    pub(super) atomic: Arc<Atomic>,
    pub(super) reply: Reply<Verdict>,
}

/// The members of a group so far.
#[derive(Default)]
struct Members {
    list: Vec<Member>,
    bytes: usize,
    ids: BTreeSet<Timestamp>,
}

impl Members {
    fn has_room_for(&self, Member { atomic, .. }: &Member) -> bool {
        // The check for a reused id sees only the snapshot.
        let is_reused = !atomic.id.is_zero() && self.ids.contains(&atomic.id);
        let bytes = self.bytes + atomic.operation.size();
        self.list.len() < MEMBERS_MAX && bytes <= GROUP_BYTES_MAX && !is_reused
    }

    fn push(&mut self, member: Member) {
        self.bytes += member.atomic.operation.size();
        self.ids.insert(member.atomic.id);
        self.list.push(member);
    }
}

/// The operations that wait for latches, and belong to no group yet.
#[derive(Default)]
pub(crate) struct Groups(Mutex<BTreeMap<CommandId, Member>>);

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
        own: Member,
        mut gathered: Gathered,
    ) -> Result<Option<(LatchGuard, Vec<Member>)>> {
        let acquire = latches.acquire(own.atomic.operation.keys().cloned())?;
        if !acquire.is_granted() {
            // The leader has to wait for a latch, and must not delay the operations that arrived
            // with it. Dropping them lets each of them run by itself.
            gathered = Gathered::default();
        }
        let id = acquire.id();
        // While the operation waits, the holder of its latches can take it out of this table and
        // execute it. The wait then ends too, and the operation is no longer in the table.
        self.0.lock().insert(id, own);
        let _waiting = Waiting(self, id);
        let guard = acquire.await;
        let mut waiting = self.0.lock();
        let Some(own) = waiting.remove(&id) else { return Ok(None) };
        let mut members = Members::default();
        members.push(own);
        for member in std::mem::take(&mut gathered.0) {
            if members.has_room_for(&member) && guard.try_extend(member.atomic.operation.keys()) {
                util::mark!("an atomic operation joins those that have arrived with it");
                members.push(member);
            } else {
                gathered.0.push(member);
            }
        }
        guard.absorb(|command| {
            let Entry::Occupied(next) = waiting.entry(command) else { return false };
            if !members.has_room_for(next.get()) {
                return false;
            }
            util::mark!("an atomic operation joins a group");
            members.push(next.remove());
            true
        });
        Ok(Some((guard, members.list)))
    }
}
