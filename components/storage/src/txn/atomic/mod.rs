//! Atomic operations: conditions, reads and writes that the store evaluates. The course does not have this.
//!
//! ```text
//!   gather (`arrivals`)  ->  latch, and form a group (`groups`)  ->  load, timestamps, evaluate, write (`command`)
//!                                    ^------ queue (here) <------ a key is locked ------'
//! ```
//!
//! `bounds` saves a blind write its seek, and `checks` lets the status checks after lost responses join the groups.
//! `docs/internals/atomic.md` explains each rule.

mod arrivals;
mod bounds;
mod checks;
mod command;
mod groups;

use std::iter::repeat_with;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use proto::tinykvext::{AtomicOperation, AtomicResult};
use proto::{RegionId, Timestamp};
use util::reply::{Abandoned, Reply};

pub use self::arrivals::Arrivals;
use self::arrivals::Gathered;
pub(crate) use self::bounds::Bounds;
use self::checks::{Check, Status};
use self::command::Group;
pub(crate) use self::groups::Groups;
use self::groups::{Member, Target};
use super::CheckStatus;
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
enum Verdict<T> {
    Ended(Result<T>),
    /// Nothing was written, for a reason that may concern only another member.
    Retry,
}

impl<T> From<Error> for Verdict<T> {
    fn from(error: Error) -> Self {
        Verdict::Ended(Err(error))
    }
}

impl<T> Abandoned for Verdict<T> {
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
        let member = |reply| Member::Operation(Arc::clone(&atomic), reply);
        self.bounds.advance(self.pipeline, context.region).await;
        // An operation without writes would wait for the log entry of the others.
        let arrivals = arrivals.filter(|_| !atomic.operation.writes.is_empty());
        let mut result = self.attempt(context, &member, arrivals).await;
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
            result = self.attempt(context, &member, None).await;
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

    /// Executes a status check that rolls a transaction back unless it has committed. Returns `None` if the transaction has a
    /// lock on the key. Then nothing was written.
    pub(crate) async fn check(
        self,
        context: RequestContext<'_>,
        check: &mut CheckStatus,
        arrivals: Option<&Arrivals>,
    ) -> Result<Status> {
        self.pipeline.admit(check).await?;
        let check = Check { id: check.lock_ts, primary: check.primary.clone() };
        self.attempt(context, &|reply| Member::Check(check.clone(), reply), arrivals).await
    }

    /// Executes a member once, in its own group or in that of another one.
    async fn attempt<T: Send>(
        &self,
        context: RequestContext<'_>,
        member: &impl Fn(Reply<Verdict<T>>) -> Member,
        mut arrivals: Option<&Arrivals>,
    ) -> Result<T> {
        loop {
            let (reply, verdict) = Reply::new();
            let member = member(reply);
            // Only the first try gathers, or the members of a group that has failed would form the same group again.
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
        let formed = self
            .groups
            .form(&self.pipeline.latches, Target::of(context.region), own, gathered)
            .await?;
        let Some((latches, members)) = formed else { return Ok(()) };
        let mut group = self.group(context, Vec::new());
        group.is_led_by_check = matches!(members.first(), Some(Member::Check(..)));
        let mut to_operations = Vec::new();
        let mut to_checks = Vec::new();
        for member in members {
            match member {
                Member::Operation(atomic, reply) => {
                    group.operations.push(atomic);
                    to_operations.push(reply);
                }
                Member::Check(check, reply) => {
                    group.checks.push(check);
                    to_checks.push(reply);
                }
            }
        }
        match self.pipeline.perform_latched(context, group, latches).await {
            Ok(verdicts) => {
                respond(to_operations, verdicts.operations);
                respond(to_checks, verdicts.checks);
            }
            // Dropping the replies tells the others that their outcome is unknown, too.
            Err(error) if error.is_undetermined() => return Err(error),
            // All members have the same target, so this applies to each of them. If they learned it only by leading a group, a
            // thousand waiters would form a thousand groups during a transfer.
            Err(Error::Region(error)) => {
                respond(to_operations, repeat_with(|| Error::Region(error.clone()).into()));
                respond(to_checks, repeat_with(|| Error::Region(error.clone()).into()));
            }
            Err(error) => {
                // Nothing was written, and the error may concern only one member. So only the
                // leader fails, and the other members try again.
                respond(to_operations, repeat_with(|| Verdict::Retry));
                respond(to_checks, repeat_with(|| Verdict::Retry));
                return Err(error);
            }
        }
        Ok(())
    }

    fn group(&self, context: RequestContext<'_>, operations: Vec<Arc<Atomic>>) -> Group {
        let region = RegionId::new(context.region.region_id);
        let bounds = Arc::clone(self.bounds);
        Group { operations, checks: Vec::new(), is_led_by_check: false, region, bounds }
    }
}

fn respond<T>(replies: Vec<Reply<Verdict<T>>>, verdicts: impl IntoIterator<Item = Verdict<T>>) {
    for (reply, verdict) in replies.into_iter().zip(verdicts) {
        reply.respond(verdict);
    }
}
