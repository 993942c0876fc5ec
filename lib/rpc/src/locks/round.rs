//! One round of a [phase](super::phase): each batch is sent at most once, and all at the same time.
//!
//! In an async commit, the prewrites [decide the outcome](PhaseRequest::decides_outcome). A round keeps track of that too, so
//! that the loop around it is the same for all phases.

use futures_util::future::join_all;
use proto::kvrpcpb::{KeyError, LockInfo};

use super::phase::{Batch, PhaseRequest};
use crate::backoff::Reason;
use crate::environment::Environment;
use crate::error::Cause;
use crate::failure::{Failure, Outcome, locks_of};
use crate::request::{Operation, Requests};

/// Maximum number of concurrent requests of a phase.
const CONCURRENCY: usize = 16;

/// What has become of a batch.
pub(super) enum Reply {
    /// The store has executed the request for all its keys.
    Done,
    /// It was not sent, because another batch must be done first.
    Postponed,
    /// Other transactions have locked some of its keys, so the store has written none.
    Locked(Vec<LockInfo>),
    /// The store has rejected the request, or has not responded. The region cache is already corrected, as far as that is
    /// possible, and the reason says how long to wait.
    Failed(Reason),
}

/// A request with its result.
type Attempted<P> = (Batch<<P as PhaseRequest>::Item>, Result<Vec<KeyError>, Failure>);

/// Sends the batches, and returns the items of each with its reply, in no particular order. Fails if another round could not
/// succeed either, for example after a write conflict.
pub(super) async fn send<P: PhaseRequest>(
    requests: &Requests<impl Environment>,
    operation: &mut Operation,
    phase: &P,
    mut batches: Vec<Batch<P::Item>>,
) -> Result<Vec<(Vec<P::Item>, Reply)>, Cause> {
    let postponed = postpone(requests, phase, &mut batches).into_iter();
    let mut replies: Vec<_> = postponed.map(|batch| (batch.items, Reply::Postponed)).collect();
    // If an earlier round has an unknown outcome, a rejection in this round does not prove that a key has no lock.
    let is_all_known = !operation.is_unknown();
    operation.set_in_flight(phase.decides_outcome());
    let attempts = attempt_all(requests, phase, batches).await;
    operation.set_in_flight(false);
    for (Batch { route, items }, result) in attempts {
        let reply = match result {
            Ok(errors) if errors.is_empty() => Reply::Done,
            Ok(errors) => Reply::Locked(locks_of(errors)?),
            Err(failure) => {
                if phase.decides_outcome() && failure.outcome() == Outcome::Unknown {
                    operation.set_unknown();
                }
                let reason = requests.handle_failure::<P::Request>(operation, &route, &failure)?;
                let is_missing = is_all_known && failure.outcome() == Outcome::NotDone;
                if phase.decides_outcome() && is_missing && requests.is_failing(&route) {
                    // These keys have no locks, so the transaction is not committed. From now on the phase
                    // decides nothing, because a timeout during any retry would leave the outcome unknown.
                    phase.fall_back();
                    operation.set_known();
                }
                Reply::Failed(reason)
            }
        };
        replies.push((items, reply));
    }
    Ok(replies)
}

/// Removes the batches that must wait for the others, and returns them.
fn postpone<P: PhaseRequest>(
    requests: &Requests<impl Environment>,
    phase: &P,
    batches: &mut Vec<Batch<P::Item>>,
) -> Vec<Batch<P::Item>> {
    let mut postponed = Vec::new();
    // In a two-phase commit, the primary key is locked first. A reader that found another lock before could roll
    // the transaction back.
    let goes_first = |batch: &Batch<P::Item>| batch.items.iter().any(|item| phase.is_alone(item));
    if let Some(index) = batches.iter().position(goes_first) {
        batches.swap(0, index);
        postponed.extend(batches.drain(1..));
    }
    // The failing regions are tried first, because locks in the healthy regions could not be resolved without them.
    if phase.decides_outcome() && batches.iter().any(|batch| requests.is_failing(&batch.route)) {
        postponed.extend(batches.extract_if(.., |batch| !requests.is_failing(&batch.route)));
    }
    postponed
}

async fn attempt_all<P: PhaseRequest>(
    requests: &Requests<impl Environment>,
    phase: &P,
    mut batches: Vec<Batch<P::Item>>,
) -> Vec<Attempted<P>> {
    let mut sent = Vec::with_capacity(batches.len());
    while !batches.is_empty() {
        let count = batches.len().min(CONCURRENCY);
        let running = join_all(batches.drain(..count).map(|batch| attempt(requests, phase, batch)));
        sent.extend(running.await);
    }
    sent
}

async fn attempt<P: PhaseRequest>(
    requests: &Requests<impl Environment>,
    phase: &P,
    batch: Batch<P::Item>,
) -> Attempted<P> {
    let request = phase.request(&batch.items);
    let outcome = requests.attempt(&batch.route, &request, &[]).await;
    (batch, outcome.map(|response| phase.on_response(response)))
}
