//! Charges what a client holds to a limit on memory.
//!
//! A proxy such as the gateway gives each of its requests a [`Budget`]. All responses of the stores pass through
//! [`Requests`](crate::request::Requests), which charges their keys and values to that budget. The charge is a part of the
//! [`Bytes`] that the caller gets, so it lasts exactly as long as the caller keeps the data, and no caller can forget it.
//!
//! ```text
//!   store ──► response ──► charge ──► Bytes ──► ... ──► the last clone is dropped: released
//!                            └──► no room: the response is dropped, and the read fails as busy
//! ```
//!
//! Nothing waits for memory, because two requests that each hold a part of it would wait for each other.

use std::sync::Arc;

use bytes::Bytes;
use proto::kvrpcpb::{self, KeyError, KvPair};
use proto::{coprocessor, tikvpb, tinykvext};
use util_core::memory::{Charge, Charged, MemoryQuota};

use crate::error::{Cause, Error};

/// The memory of a key or a value beyond its length: two allocations, and its place in a list.
const OVERHEAD_BYTES: usize = 128;

/// The memory that the operations of a client may hold. The default has no limit, and counts nothing.
#[derive(Clone, Default)]
pub struct Budget(Option<Arc<MemoryQuota>>);

/// A [`Budget`] has no room.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OutOfMemory;

impl From<OutOfMemory> for Cause {
    fn from(_: OutOfMemory) -> Self {
        Cause::Busy
    }
}

impl From<OutOfMemory> for Error {
    fn from(_: OutOfMemory) -> Self {
        Error::without_attempts("keep the data", Cause::Busy)
    }
}

impl Budget {
    /// Returns a budget that takes its memory from a quota.
    pub fn new(quota: Arc<MemoryQuota>) -> Self {
        Budget(Some(quota))
    }

    /// Charges this many bytes until the result is dropped.
    pub fn charge(&self, bytes: usize) -> Result<Option<Charge>, OutOfMemory> {
        let Some(quota) = &self.0 else { return Ok(None) };
        let mut charge = quota.charge();
        if charge.grow_to(bytes) { Ok(Some(charge)) } else { Err(OutOfMemory) }
    }

    /// Returns the same data, which is charged until its last clone is dropped.
    pub fn hold(&self, data: Bytes) -> Result<Bytes, OutOfMemory> {
        self.hold_with(data, 0)
    }

    /// Like [`hold`](Self::hold), for data that causes `extra` bytes elsewhere.
    pub fn hold_with(&self, data: Bytes, extra: usize) -> Result<Bytes, OutOfMemory> {
        match self.charge(size(&data) + extra)? {
            Some(charge) => Ok(Bytes::from_owner(Charged::new(data, charge))),
            None => Ok(data),
        }
    }

    /// Charges each key and each value of a response separately, because callers often keep only some of them.
    pub fn hold_response(&self, response: &mut impl Payload) -> Result<(), OutOfMemory> {
        if self.0.is_none() {
            return Ok(());
        }
        response.try_for_each(&mut |data| {
            if !data.is_empty() {
                *data = self.hold(std::mem::take(data))?;
            }
            Ok(())
        })
    }
}

fn size(data: &[u8]) -> usize {
    OVERHEAD_BYTES + data.len()
}

type Visited = Result<(), OutOfMemory>;

/// The data in the response of a store.
///
/// "Busy" tells the caller that nothing was written. So a response that reports a write must name no data here, and
/// neither must one that a commit, a rollback or the resolution of a lock needs in order to finish.
pub trait Payload {
    /// Calls `visit` for each key and value that counts against a budget.
    fn try_for_each(&mut self, _visit: &mut impl FnMut(&mut Bytes) -> Visited) -> Visited {
        Ok(())
    }
}

impl Payload for KeyError {
    /// A read keeps a lock while it waits for the lock's transaction.
    fn try_for_each(&mut self, visit: &mut impl FnMut(&mut Bytes) -> Visited) -> Visited {
        let Some(lock) = &mut self.locked else { return Ok(()) };
        visit(&mut lock.key)?;
        visit(&mut lock.primary_lock)
    }
}

impl Payload for KvPair {
    fn try_for_each(&mut self, visit: &mut impl FnMut(&mut Bytes) -> Visited) -> Visited {
        if let Some(error) = &mut self.error {
            error.try_for_each(visit)?;
        }
        visit(&mut self.key)?;
        visit(&mut self.value)
    }
}

impl Payload for kvrpcpb::GetResponse {
    fn try_for_each(&mut self, visit: &mut impl FnMut(&mut Bytes) -> Visited) -> Visited {
        visit(&mut self.value)
    }
}

impl Payload for kvrpcpb::RawGetResponse {
    fn try_for_each(&mut self, visit: &mut impl FnMut(&mut Bytes) -> Visited) -> Visited {
        visit(&mut self.value)
    }
}

impl Payload for tinykvext::CountResponse {
    fn try_for_each(&mut self, visit: &mut impl FnMut(&mut Bytes) -> Visited) -> Visited {
        self.locked_keys.iter_mut().try_for_each(visit)
    }
}

impl Payload for tikvpb::PessimisticLockResponse {
    /// The transaction releases the lock if it cannot keep the value.
    fn try_for_each(&mut self, visit: &mut impl FnMut(&mut Bytes) -> Visited) -> Visited {
        self.results.iter_mut().try_for_each(|result| visit(&mut result.value))
    }
}

impl Payload for tikvpb::RawCasResponse {
    fn try_for_each(&mut self, visit: &mut impl FnMut(&mut Bytes) -> Visited) -> Visited {
        let may_have_written = self.succeed || !self.error.is_empty();
        if may_have_written {
            return Ok(());
        }
        visit(&mut self.previous_value)
    }
}

impl Payload for tinykvext::AtomicResponse {
    fn try_for_each(&mut self, visit: &mut impl FnMut(&mut Bytes) -> Visited) -> Visited {
        let Some(result) = &mut self.result else { return Ok(()) };
        let has_written = result.version != 0;
        if has_written {
            return Ok(());
        }
        let mut entries = result.failed.iter_mut().chain(&mut result.reads);
        entries.try_for_each(|entry| visit(&mut entry.value))
    }
}

/// Implements [`Payload`] for responses with a list of pairs.
macro_rules! with_pairs {
    ($($response:ty => $pairs:ident,)+) => {
        $(impl Payload for $response {
            fn try_for_each(&mut self, visit: &mut impl FnMut(&mut Bytes) -> Visited) -> Visited {
                self.$pairs.iter_mut().try_for_each(|pair| pair.try_for_each(visit))
            }
        })+
    };
}

with_pairs! {
    kvrpcpb::ScanResponse => pairs,
    tikvpb::BatchGetResponse => pairs,
    tikvpb::RawBatchGetResponse => pairs,
    tikvpb::RawBatchScanResponse => kvs,
    tikvpb::RawScanResponse => kvs,
}

/// Implements [`Payload`] for responses that are never charged.
macro_rules! uncharged {
    ($($response:ty,)+) => {
        $(impl Payload for $response {})+
    };
}

uncharged! {
    // Writes, and the steps of commits, rollbacks and lock resolutions.
    kvrpcpb::BatchRollbackResponse,
    kvrpcpb::CommitResponse,
    kvrpcpb::RawDeleteResponse,
    kvrpcpb::RawPutResponse,
    kvrpcpb::ResolveLockResponse,
    tikvpb::CheckSecondaryLocksResponse,
    tikvpb::CheckTxnStatusResponse,
    tikvpb::CleanupResponse,
    tikvpb::DeleteRangeResponse,
    tikvpb::FlushResponse,
    tikvpb::PessimisticRollbackResponse,
    tikvpb::PrewriteResponse,
    tikvpb::RawBatchDeleteResponse,
    tikvpb::RawBatchPutResponse,
    tikvpb::RawDeleteRangeResponse,
    tikvpb::ScanLockResponse,
    tikvpb::TxnHeartBeatResponse,
    tinykvext::ValidateResponse,
    // The feeds of watches serve many requests, and have a quota of their own.
    tinykvext::AwaitChangesResponse,
    tinykvext::ReadValuesResponse,
    tinykvext::ScanChangesResponse,
    // Requests that a client with a budget does not send.
    coprocessor::Response,
    tikvpb::BufferBatchGetResponse,
    tikvpb::SplitRegionResponse,
    tinykvext::ChangePeerResponse,
    tinykvext::ComputeHashResponse,
    tinykvext::CountRangeDeletesResponse,
    tinykvext::TransferLeaderResponse,
}
