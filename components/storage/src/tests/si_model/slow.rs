//! A storage that behaves like a replicated one: calls take some time and complete in any order,
//! responses are lost, and the leader changes.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context as TaskContext, Poll};

use bytes::Bytes;
use engine::{Cf, Cursor, KeyRange, Op};
use parking_lot::Mutex;
use proto::RegionId;
use proto::Timestamp;
use proto::kvrpcpb::Context;
use util::Rng;
use util::reply::{Abandoned, Reply};

use super::super::fixture::wait;
use crate::backend::{Changes, Pending, Reader, Storage, TermEpoch};
use crate::mvcc::{Write, WriteKind, decode_user_key, split_key};
use crate::testing::Wrapper;
use crate::{Error, RegionError, Result, Standalone, Timestamps};

/// A future that is pending a few times.
pub(super) struct Delay(pub(super) u64);

impl Future for Delay {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, _context: &mut TaskContext<'_>) -> Poll<()> {
        if self.0 == 0 {
            return Poll::Ready(());
        }
        self.0 -= 1;
        Poll::Pending
    }
}

/// A storage with slow calls and changing leaders.
pub(super) struct Slow {
    pub(super) inner: Standalone,
    pub(super) state: Mutex<SlowState>,
}

pub(super) struct SlowState {
    pub(super) rng: Rng,
    pub(super) term: u64,
    clock: u64,
    pub(super) in_flight: Vec<(Changes, Reply<WriteOutcome>)>,
    /// All records that were ever written, except late rollbacks.
    pub(super) records: Vec<(Bytes, u64, Write)>,
}

/// The outcome of a write.
pub(super) struct WriteOutcome(std::result::Result<(), RegionError>);

impl Abandoned for WriteOutcome {
    fn abandoned() -> Self {
        WriteOutcome(Err(RegionError::StaleCommand))
    }
}

impl Slow {
    pub(super) fn new(rng: Rng) -> Arc<Self> {
        let state =
            SlowState { rng, term: 1, clock: 0, in_flight: Vec::new(), records: Vec::new() };
        Arc::new(Slow { inner: Standalone::in_memory(), state: Mutex::new(state) })
    }

    /// Returns a new timestamp, one millisecond after the last one.
    pub(super) fn next_ts(&self) -> u64 {
        let mut state = self.state.lock();
        state.clock += 1;
        state.clock * Timestamp::PER_MS
    }

    pub(super) fn delay(&self) -> Delay {
        let rng = &mut self.state.lock().rng;
        Delay(if rng.chance(1, 2) { 0 } else { rng.below(6) })
    }

    /// Executes one of the pending writes.
    pub(super) fn apply_one(&self) {
        let mut state = self.state.lock();
        let count = state.in_flight.len();
        if count == 0 {
            return;
        }
        let index = usize::try_from(state.rng.below(count as u64)).unwrap();
        let (changes, reply) = state.in_flight.swap_remove(index);
        for op in changes.batch.ops() {
            if let Op::Put { cf: Cf::Write, key, value } = op {
                let user_key = decode_user_key(key).unwrap().into();
                let ts = split_key(key).unwrap().1;
                let write = Write::parse(value).unwrap();
                let is_late = write.start_ts <= self.inner.safe_point();
                // A client may check the status of a transaction after GC has deleted its records.
                // Then it gets the response that the transaction was rolled back. `txn::gc` explains
                // why this has no effect.
                if !(is_late && write.kind == WriteKind::Rollback) {
                    state.records.push((user_key, ts.get(), write));
                }
            }
        }
        wait(self.inner.write(&Context::default(), changes)).unwrap();
        let has_response = !state.rng.chance(1, 15);
        drop(state);
        reply.respond(if has_response { WriteOutcome(Ok(())) } else { WriteOutcome::abandoned() });
    }

    /// Changes the leader. Some of the pending writes are executed before, and the others never.
    pub(super) fn change_leader(&self) {
        let count = self.state.lock().in_flight.len() as u64;
        let arrive = self.state.lock().rng.below(count + 1);
        (0..arrive).for_each(|_| self.apply_one());
        let mut state = self.state.lock();
        state.term += 1;
        let lost = std::mem::take(&mut state.in_flight);
        drop(state);
        drop(lost); // their replies report an unknown outcome
    }
}

impl Timestamps for Slow {
    fn now_ms(&self) -> u64 {
        self.state.lock().clock
    }

    fn next(&self) -> Pending<'_, Timestamp> {
        Box::pin(async move {
            self.delay().await;
            let ts = self.next_ts();
            self.delay().await;
            let is_lost = self.state.lock().rng.chance(1, 10);
            if is_lost {
                Err(RegionError::Busy("the scheduler is unreachable").into())
            } else {
                Ok(ts.into())
            }
        })
    }
}

/// The storage of one leader. After the next leader has taken over, all its calls fail.
pub(super) struct Leader {
    pub(super) slow: Arc<Slow>,
    pub(super) term: u64,
}

impl Leader {
    pub(super) fn check_term(&self, term: u64) -> Result<()> {
        if term == self.term {
            return Ok(());
        }
        Err(RegionError::NotLeader { region: RegionId::new(1), leader: None }.into())
    }
}

impl Wrapper for Leader {
    fn inner(&self) -> &dyn Storage {
        &self.slow.inner
    }

    fn snapshot<'a>(&'a self, context: &'a Context) -> Pending<'a, Arc<dyn Reader>> {
        Box::pin(async move {
            self.slow.delay().await;
            let stamped = {
                let mut state = self.slow.state.lock();
                self.check_term(state.term)?;
                if state.rng.chance(1, 40) {
                    return Err(RegionError::Busy("injected fault").into());
                }
                let reader = wait(self.slow.inner.snapshot(context))?;
                InTerm { reader, term_epoch: TermEpoch { term: state.term, ..TermEpoch::NONE } }
            };
            self.slow.delay().await;
            Ok(Arc::new(stamped) as Arc<dyn Reader>)
        })
    }

    fn write<'a>(&'a self, _context: &'a Context, changes: Changes) -> Pending<'a, ()> {
        Box::pin(async move {
            self.slow.delay().await;
            let (reply, response) = Reply::new();
            {
                let mut state = self.slow.state.lock();
                assert_eq!(
                    changes.term_epoch.term, self.term,
                    "a write must carry the term of its snapshot"
                );
                self.check_term(state.term)?;
                state.in_flight.push((changes, reply));
            }
            response.await.0.map_err(Error::from)
        })
    }
}

pub(crate) struct InTerm {
    pub(crate) reader: Arc<dyn Reader>,
    pub(crate) term_epoch: TermEpoch,
}

impl Reader for InTerm {
    fn term_epoch(&self) -> TermEpoch {
        self.term_epoch
    }

    fn check(&self, region_key: &[u8]) -> Result<()> {
        self.reader.check(region_key)
    }

    fn get(&self, cf: Cf, key: &[u8]) -> Result<Option<Bytes>> {
        self.reader.get(cf, key)
    }

    fn cursor<'a>(&'a self, cf: Cf, range: KeyRange<'_>) -> Result<Box<dyn Cursor + 'a>> {
        self.reader.cursor(cf, range)
    }
}
