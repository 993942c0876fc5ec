//! Atomic operations: conditions, reads and writes that the store evaluates. The course does not have this.
//!
//! ```text
//!   gather (`arrivals`)  ->  latch, and form a group (`groups`)  ->  load, timestamps, evaluate, write (`command`)
//!                                    ^------ queue (here) <------ a key is locked ------'
//! ```
//!
//! `bounds` saves a blind write its seek. `docs/internals/atomic.md` explains each rule.

mod arrivals;
mod bounds;
mod command;
mod groups;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use proto::tinykvext::{AtomicOperation, AtomicResult};
use proto::{RegionId, Timestamp};
use util::reply::{Abandoned, Reply};

pub use self::arrivals::Arrivals;
use self::arrivals::Gathered;
pub(crate) use self::bounds::Bounds;
use self::command::Group;
pub(crate) use self::groups::Groups;
use self::groups::Member;
use super::pessimistic::blocking_lock;
use super::pessimistic::waits::LockWaits;
use crate::budget::RequestContext;
use crate::error::{Error, RegionError, Result};
use crate::phases::RequestPhase;
use crate::pipeline::Pipeline;

/// How long an operation waits for locks. Only its client can detect that the holder of a lock has died.
const LOCK_WAIT: Duration = Duration::from_millis(250);

/// An atomic operation on keys of one region.
#[derive(Clone, Debug, PartialEq)]
pub struct Atomic {
    /// A timestamp that nothing else uses. The commit records have it as their start timestamp. Reads need none.
    pub id: Timestamp,
    /// The conditions, reads and writes.
    pub operation: AtomicOperation,
}

/// The result of an atomic operation.
#[derive(Clone, Debug, PartialEq)]
pub enum Evaluated {
    /// The operation has written its keys, unless a condition has failed.
    Done {
        /// What it has found.
        result: AtomicResult,
        /// An id for the client's next operation. Zero if this one had no writes.
        next_id: Timestamp,
    },
    /// The store has no suitable commit timestamp, and has written nothing. The client runs a transaction instead.
    Declined,
}

/// What a group has made of one of its members.
enum Verdict {
    Ended(Result<Evaluated>),
    /// Nothing was written, for a reason that may concern only another member.
    Retry,
}

impl From<Error> for Verdict {
    fn from(error: Error) -> Self {
        Verdict::Ended(Err(error))
    }
}

impl Abandoned for Verdict {
    fn abandoned() -> Self {
        Error::from(RegionError::StaleCommand).into()
    }
}

/// Executes atomic operations.
#[derive(Clone, Copy)]
pub(crate) struct Atomics<'a> {
    pub(crate) pipeline: &'a Pipeline,
    pub(crate) waits: &'a LockWaits,
    pub(crate) groups: &'a Groups,
    pub(crate) bounds: &'a Arc<Bounds>,
}

impl Atomics<'_> {
    /// Executes an atomic operation, and waits for the locks of transactions.
    pub(crate) async fn run(
        self,
        context: RequestContext<'_>,
        atomic: Atomic,
        arrivals: Option<&Arrivals>,
    ) -> Result<Evaluated> {
        let atomic = Arc::new(atomic);
        self.pipeline.admit(&mut self.group(context, vec![Arc::clone(&atomic)])).await?;
        self.bounds.advance(self.pipeline, context.region).await;
        // An operation without writes would wait for the log entry of the others.
        let arrivals = arrivals.filter(|_| !atomic.operation.writes.is_empty());
        let mut result = self.attempt(context, &atomic, arrivals).await;
        let mut ticket = None;
        let mut queued_for: Option<Bytes> = None;
        let mut may_wait = true;
        while may_wait && let Some((key, holder)) = result.as_ref().err().and_then(blocking_lock) {
            let ticket = ticket.get_or_insert_with(|| self.waits.ticket(atomic.id, LOCK_WAIT));
            ticket.enter(key, Some(holder))?;
            // The lock may have ended before the ticket was in its queue, and then nothing would
            // wake the ticket. So the first retry for a key does not wait.
            let previous_key = queued_for.replace(key.clone());
            let was_queued = previous_key.as_ref() == Some(key);
            if was_queued {
                util::mark!("an atomic operation waits for a lock");
                may_wait = ticket.woken().await?;
            }
            result = self.attempt(context, &atomic, None).await;
        }
        if let Some(key) = queued_for
            && result.is_ok()
        {
            // Waiters that wake together can form a group. If they were woken one by one, each
            // waiter would need a log entry of its own.
            self.waits.wake_all(&key);
        }
        result
    }

    /// Executes the operation once, in its own group or in that of another one.
    async fn attempt(
        &self,
        context: RequestContext<'_>,
        atomic: &Arc<Atomic>,
        mut arrivals: Option<&Arrivals>,
    ) -> Result<Evaluated> {
        loop {
            let (reply, verdict) = Reply::new();
            let member = Member { atomic: Arc::clone(atomic), reply };
            // Only the first try gathers. After a region error, each member would otherwise lead the same group once more.
            let leader = match arrivals.take() {
                Some(arrivals) => arrivals.gather(context.region, member).await,
                None => Some((member, Gathered::default())),
            };
            if let Some((own, gathered)) = leader {
                // Most operations of a message lead no group, and their futures should stay small.
                Box::pin(self.lead(context, own, gathered)).await?;
            }
            // Only the leader of a group sees its steps. For the others, all of them count as the write.
            RequestPhase::Write.begin();
            if let Verdict::Ended(result) = verdict.await {
                return result;
            }
        }
    }

    /// Forms a group and executes it, unless another leader takes the operation first.
    async fn lead(
        &self,
        context: RequestContext<'_>,
        own: Member,
        gathered: Gathered,
    ) -> Result<()> {
        let formed = self.groups.form(&self.pipeline.latches, own, gathered).await?;
        let Some((latches, members)) = formed else { return Ok(()) };
        let (members, replies): (Vec<_>, Vec<_>) =
            members.into_iter().map(|member| (member.atomic, member.reply)).unzip();
        match self.pipeline.perform_latched(context, self.group(context, members), latches).await {
            Ok(verdicts) => respond(replies, verdicts),
            // Dropping the replies tells the others that their outcome is unknown, too.
            Err(error) if error.is_undetermined() => return Err(error),
            Err(error) => {
                // Nothing was written, and the error may concern only one member. So only the
                // leader fails, and the other members try again.
                respond(replies, std::iter::repeat_with(|| Verdict::Retry));
                return Err(error);
            }
        }
        Ok(())
    }

    fn group(&self, context: RequestContext<'_>, members: Vec<Arc<Atomic>>) -> Group {
        let region = RegionId::new(context.region.region_id);
        Group { members, region, bounds: Arc::clone(self.bounds) }
    }
}

fn respond(replies: Vec<Reply<Verdict>>, verdicts: impl IntoIterator<Item = Verdict>) {
    for (reply, verdict) in replies.into_iter().zip(verdicts) {
        reply.respond(verdict);
    }
}
