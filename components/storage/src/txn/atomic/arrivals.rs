//! Gathers the atomic operations that arrive together, so that they can enter one [group](super::groups).
//!
//! The requests of one message start one after the other, in the same task. So the first operation for a region only has to
//! yield once, and meanwhile the others add themselves to its list.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use parking_lot::Mutex;
use proto::kvrpcpb::Context;

use super::groups::{Member, Target};
use crate::pipeline::YieldNow;

/// The target and the timeout that an operation names. A group has those of its leader.
type Kind = (Target, u64);

/// The operations of one stream that have just arrived. Streams do not share this, because a leader that is dropped
/// leaves the outcome unknown for its whole group.
#[derive(Default)]
pub struct Arrivals(Mutex<BTreeMap<Kind, Gathered>>);

/// Operations that have neither latches nor a group. Those that are left when this is dropped try again, each by itself.
#[derive(Default)]
pub(super) struct Gathered(pub(super) Vec<Member>);

impl Drop for Gathered {
    fn drop(&mut self) {
        self.0.drain(..).for_each(Member::retry);
    }
}

/// Closes a list if the request of its leader is dropped.
struct Open<'a>(&'a Arrivals, Kind);

impl Open<'_> {
    fn close(&self) -> Gathered {
        self.0.0.lock().remove(&self.1).unwrap_or_default()
    }
}

impl Drop for Open<'_> {
    fn drop(&mut self) {
        drop(self.close());
    }
}

impl Arrivals {
    /// Returns an operation with those that have arrived with it, or `None` if it has joined the list of another one.
    pub(super) async fn gather(
        &self,
        context: &Context,
        own: Member,
    ) -> Option<(Member, Gathered)> {
        let kind = (Target::of(context), context.max_execution_duration_ms);
        match self.0.lock().entry(kind) {
            Entry::Occupied(mut open) => {
                open.get_mut().0.push(own);
                return None;
            }
            Entry::Vacant(vacant) => vacant.insert(Gathered::default()),
        };
        let open = Open(self, kind);
        YieldNow::default().await;
        // Another thread may open the next list at once, so this one must be closed only once.
        Some((own, std::mem::ManuallyDrop::new(open).close()))
    }
}
