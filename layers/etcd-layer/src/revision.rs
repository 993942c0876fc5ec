//! Revisions are timestamps in a shorter form. Those below the floor or the GC safe point are compacted.
//!
//! Many clients keep a revision in a double, which has 53 bits:
//!
//! ```text
//!   timestamp   46 bits: milliseconds since 1970    18 bits: counter
//!   revision    41 bits: milliseconds since 2024    12 bits: counter
//! ```
//!
//! The scheduler gives our clients and stores only counters below 4,095. That last counter of a revision stands for the
//! whole rest of its millisecond, so that every timestamp belongs to a revision.

use std::time::Duration;

use proto::etcdserverpb::{CompactionRequest, CompactionResponse};
use tinykv_client::error::Cause;
use tinykv_client::{Client, Environment, Timestamp};

use crate::{Error, Layer, Result, keys};

/// The start of 2024, in milliseconds since 1970. Revisions stay below 2⁵³ until 2093.
pub const EPOCH_MS: u64 = 1_704_067_200_000;

const LAST_COUNTER: u64 = Timestamp::SMALL_REQUEST_MAX as u64;
const PER_MS: u64 = LAST_COUNTER + 1;

/// Returns the first revision that includes a timestamp.
pub fn revision(at: Timestamp) -> i64 {
    let Some(ms) = at.physical_ms().checked_sub(EPOCH_MS) else { return 1 };
    (ms * PER_MS + at.logical().min(LAST_COUNTER)).cast_signed().max(1)
}

/// Returns the last timestamp that a revision includes.
pub fn timestamp(revision: i64) -> Timestamp {
    let Ok(revision @ 1..) = u64::try_from(revision) else { return Timestamp::ZERO };
    let start = Timestamp::from_physical_ms(EPOCH_MS + revision / PER_MS);
    match revision % PER_MS {
        LAST_COUNTER => start.plus_ms(1).prev(),
        counter => Timestamp::new(start.get().saturating_add(counter)),
    }
}

/// Returns the revision that ends at a timestamp. With any other one, a client that resumes there would miss commits.
pub(crate) fn exact(at: Timestamp) -> Result<i64> {
    let revision = revision(at);
    if timestamp(revision) == at { Ok(revision) } else { Err(Error::NoRevision(at)) }
}

/// Raises the floor. Returns the commit timestamp, or `None` if the floor is that high already.
pub(crate) async fn raise_floor<E: Environment>(
    client: &Client<E>,
    to: Timestamp,
) -> tinykv_client::Result<Option<Timestamp>> {
    let raise = async move |txn: &mut tinykv_client::Transaction<E>| {
        let floor = txn.get(keys::floor()).await?;
        // A malformed floor is replaced.
        let floor = floor.and_then(|floor| parse_floor(&floor).ok());
        if floor < Some(to) { txn.put(keys::floor(), to.to_string()) } else { Ok(()) }
    };
    let ((), committed) =
        client.transact_committed(tinykv_client::Options::default(), raise).await?;
    Ok(committed.at())
}

fn parse_floor(value: &[u8]) -> Result<Timestamp> {
    Ok(Timestamp::new(keys::number(&keys::floor(), value)?.max(0).cast_unsigned()))
}

impl<E: Environment> Layer<E> {
    /// Rejects reads before a revision from now on. Only GC frees their space.
    pub async fn compact(&self, request: CompactionRequest) -> Result<CompactionResponse> {
        self.scope.check_unlimited()?;
        if request.revision < 0 {
            return Err(Error::Compacted);
        }
        if timestamp(request.revision) > self.client.timestamp().await? {
            return Err(Error::FutureRevision);
        }
        let at = raise_floor(&self.client, timestamp(request.revision))
            .await?
            .ok_or(Error::Compacted)?;
        Ok(CompactionResponse { header: Some(self.header(at)?) })
    }

    /// Returns the revision of the last Compact.
    pub(crate) async fn floor(&self) -> Result<i64> {
        let floor = self.client.get(keys::floor()).await?;
        floor.map_or(Ok(0), |floor| parse_floor(&floor.value).map(revision))
    }

    pub(crate) async fn safe_point(&self) -> Result<Timestamp> {
        // This removes a service safe point that does not exist.
        let asked = self.client.set_service_safe_point("etcd", Timestamp::ZERO, Duration::ZERO);
        Ok(asked.await?)
    }

    /// Fails unless a client may read at a revision.
    pub(crate) async fn check_revision(&self, revision: i64, now: Timestamp) -> Result<()> {
        if timestamp(revision) > now {
            return Err(Error::FutureRevision);
        }
        if revision < self.floor().await? {
            return Err(Error::Compacted);
        }
        Ok(())
    }

    /// Returns etcd's error for a read at a timestamp that GC has overtaken, and any other error as it is.
    pub(crate) async fn explain(&self, error: Error, at: Timestamp) -> Error {
        let Error::Cluster(cluster) = &error else { return error };
        if !matches!(cluster.cause(), Cause::Rejected(_)) {
            return error;
        }
        match self.safe_point().await {
            Ok(safe_point) if at < safe_point => Error::Compacted,
            Ok(_) => error,
            Err(unavailable) => unavailable,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn revisions_fit_into_a_double_and_keep_the_order_of_timestamps() {
        let start = Timestamp::from_physical_ms(EPOCH_MS + (1 << 41) - 2);
        let first = revision(start);
        let cases = [(0, 0, true), (4094, 4094, true), (4095, 4095, false), (9000, 4095, false)];
        let ends = [(Timestamp::PER_MS - 1, 4095, true), (Timestamp::PER_MS, 4096, true)];
        for (counter, offset, is_exact) in cases.into_iter().chain(ends) {
            let at = Timestamp::new(start.get() + counter);
            assert_eq!((revision(at) - first, exact(at).is_ok()), (offset, is_exact));
            assert!(timestamp(revision(at) - 1) < at && at <= timestamp(revision(at)));
            assert!(revision(at) < 1 << 53);
        }
        assert!(exact(Timestamp::from_physical_ms(EPOCH_MS - 1)).is_err());
        assert!(timestamp(i64::MAX) > start && timestamp(-1).is_zero());
    }
}
