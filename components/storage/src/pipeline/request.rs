//! What a request tells the pipeline.

use bytes::Bytes;
use engine::{Cf, WriteBatch};
use proto::Timestamp;

use super::{Keys, Writer};
use crate::backend::Reader;
use crate::budget::Budget;
use crate::error::Result;
use crate::limits::Limits;
use crate::lock_table::StagedLocks;

/// Everything that a request can access during its read phase. It gives no way to write.
#[derive(Clone, Copy)]
pub struct View<'a> {
    /// The snapshot.
    pub reader: &'a dyn Reader,
    /// The pessimistic locks, which are only in memory.
    pub locks: &'a StagedLocks<'a>,
    /// The safe point, which was read after the snapshot was taken.
    pub safe_point: Timestamp,
    /// The maximum sizes of requests and responses.
    pub limits: Limits,
    /// The memory budget of the response.
    pub budget: &'a dyn Budget,
}

impl View<'_> {
    /// Returns whether GC may have deleted records of the transaction with this start timestamp.
    pub(crate) fn may_be_collected(&self, ts: Timestamp) -> bool {
        !self.safe_point.is_zero() && ts <= self.safe_point
    }
}

/// How much a read phase may have to read from the disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadKind {
    /// A few blocks, as for the value of one key.
    Short,
    /// Any amount.
    Long,
}

/// The part of a request that reads a snapshot. It gets only `&self` and a [`View`], so it cannot change anything, and
/// is safe to retry.
pub trait ReadPhase: Send + Sync + 'static {
    /// The response of a [`Query`], or the [`Decision`] of a [`Command`].
    type Output: Send + 'static;

    /// Short reads share the threads of the read pool with each other.
    const KIND: ReadKind = ReadKind::Long;

    /// Reads the snapshot. It does not wait, but yields regularly, so that other requests can run.
    fn execute(&self, view: &View<'_>) -> impl Future<Output = Result<Self::Output>> + Send;
}

/// A function is a read phase that is too short to need to yield.
impl<T, F> ReadPhase for F
where
    T: Send + 'static,
    F: Fn(&View<'_>) -> Result<T> + Send + Sync + 'static,
{
    type Output = T;

    fn execute(&self, view: &View<'_>) -> impl Future<Output = Result<T>> + Send {
        std::future::ready(self(view))
    }
}

/// The read phase of a raw get.
pub(super) struct ReadKey {
    pub(super) cf: Cf,
    pub(super) key: Bytes,
}

impl ReadPhase for ReadKey {
    type Output = Option<Bytes>;

    const KIND: ReadKind = ReadKind::Short;

    fn execute(&self, view: &View<'_>) -> impl Future<Output = Result<Self::Output>> + Send {
        std::future::ready(view.reader.get(self.cf, &self.key))
    }
}

/// A request that reads transactional keys.
pub trait Query: ReadPhase {
    /// Validates the request before it is executed.
    fn check(&self, limits: &Limits) -> Result<()>;

    /// Returns the timestamp that must not be below the safe point.
    fn version(&self) -> Timestamp;

    /// Returns the keys that the request may read, and the newest commit timestamp that it sees.
    fn reads(&self) -> (Keys<'_>, Timestamp);
}

/// A request that reads some keys, makes a decision, and writes them. After an error nothing is written.
pub trait Command: ReadPhase<Output: Decision<Self>> + Sized {
    /// Whether requests that wait for locks on its keys should try again after it.
    const MAY_RELEASE_LOCKS: bool = true;

    /// Validates the request before it is executed.
    fn check(&self, limits: &Limits) -> Result<()>;

    /// Returns the keys that the command may write. It holds their latches.
    fn latches(&self) -> Latched;

    /// Returns the newest timestamp that the command may write. It must not be in the future.
    fn newest_ts(&self) -> Timestamp {
        Timestamp::ZERO
    }

    /// Returns the start timestamp and the time to live of the locks that the command writes. The store may lower it.
    fn lock_ttl(&mut self) -> Option<(Timestamp, &mut u64)> {
        None
    }

    /// Returns the start timestamp of the transaction whose pessimistic locks on these keys this command releases.
    fn unlocks(&self, _decision: &Self::Output) -> Option<Timestamp> {
        None
    }
}

/// The response to a command, after its changes are written.
pub type Response<C> = <<C as ReadPhase>::Output as Decision<C>>::Response;

/// The keys that a command latches.
#[derive(Debug)]
pub enum Latched {
    /// Transactional keys.
    Keys(Vec<Bytes>),
    /// The transactional keys from a start to an end, exclusive.
    Range(Bytes, Bytes),
    /// Raw keys.
    RawKeys(Vec<Bytes>),
}

impl Latched {
    /// Returns the keys on which requests may wait for locks.
    pub(crate) fn into_lock_keys(self) -> Vec<Bytes> {
        match self {
            Latched::Keys(keys) => keys,
            Latched::Range(..) | Latched::RawKeys(_) => Vec::new(),
        }
    }
}

/// What the read phase of a command has decided. Usually that is already the [`Outcome`]. A command whose writes depend
/// on a new timestamp has a type of its own, which fetches it.
pub trait Decision<C> {
    /// The response after the changes are written.
    type Response: Send + 'static;

    /// The timestamp step. It runs once, may wait, and reads nothing.
    fn finish(
        self,
        command: &C,
        writer: &mut Writer<'_>,
    ) -> impl Future<Output = Result<Outcome<Self::Response>>> + Send;
}

/// The result of a command.
#[derive(Debug)]
pub struct Outcome<T> {
    /// The changes, which are written atomically. They may be empty.
    pub writes: WriteBatch,
    /// The response after the changes are written.
    pub response: T,
}

impl<T> Outcome<T> {
    /// Creates a result without changes.
    pub fn unchanged(response: T) -> Self {
        Outcome { writes: WriteBatch::new(), response }
    }
}

impl<C, T: Send + 'static> Decision<C> for Outcome<T> {
    type Response = T;

    fn finish(self, _: &C, _: &mut Writer<'_>) -> impl Future<Output = Result<Self>> + Send {
        std::future::ready(Ok(self))
    }
}
