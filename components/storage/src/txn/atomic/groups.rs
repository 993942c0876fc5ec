//! Gathers the atomic operations that wait for the same latches.
//!
//! An operation that gets its latches is the *leader* of a group. It takes over the latches of those behind it, and
//! executes them all. So a hot key takes one log entry for many writes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use parking_lot::Mutex;
use util::reply::Reply;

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
    /// `None` if another leader has taken it.
    pub(super) async fn form(
        &self,
        latches: &Arc<Latches>,
        own: Member,
    ) -> Result<Option<(LatchGuard, Vec<Member>)>> {
        let acquire = latches.acquire(own.atomic.operation.keys().cloned())?;
        let id = acquire.id();
        self.0.lock().insert(id, own);
        let _waiting = Waiting(self, id);
        let guard = acquire.await;
        let mut waiting = self.0.lock();
        let Some(own) = waiting.remove(&id) else { return Ok(None) };
        let mut bytes = own.atomic.operation.size();
        let mut ids = BTreeSet::from([own.atomic.id]);
        let mut members = vec![own];
        guard.absorb(|command| {
            let Some(next) = waiting.get(&command) else { return false };
            let size = next.atomic.operation.size();
            let fits = members.len() < MEMBERS_MAX && bytes + size <= GROUP_BYTES_MAX;
            // The check for a reused id sees only the snapshot.
            if !fits || !(next.atomic.id.is_zero() || ids.insert(next.atomic.id)) {
                return false;
            }
            util::mark!("an atomic operation joins a group");
            bytes += size;
            members.extend(waiting.remove(&command));
            true
        });
        Ok(Some((guard, members)))
    }
}
