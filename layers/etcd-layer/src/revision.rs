//! Revisions are timestamps. Those below the floor or the GC safe point are compacted.

use std::time::Duration;

use proto::etcdserverpb::{CompactionRequest, CompactionResponse};
use tinykv_client::error::Cause;
use tinykv_client::{Client, Environment, Timestamp};

use crate::{Error, Layer, Result, keys};

/// Returns the revision of a timestamp.
pub(crate) fn revision(at: Timestamp) -> i64 {
    i64::try_from(at.get()).unwrap_or(i64::MAX)
}

/// Returns the timestamp of a revision. A negative one is before all.
pub(crate) fn timestamp(revision: i64) -> Timestamp {
    Timestamp::new(u64::try_from(revision).unwrap_or(0))
}

/// Raises the floor. Returns the commit timestamp, or `None` if the floor is that high already.
pub(crate) async fn raise_floor<E: Environment>(
    client: &Client<E>,
    to: i64,
) -> tinykv_client::Result<Option<Timestamp>> {
    let raise = async move |txn: &mut tinykv_client::Transaction<E>| {
        let floor = txn.get(keys::floor()).await?;
        // A malformed floor is replaced.
        let floor = floor.and_then(|floor| keys::number(b"", &floor).ok());
        if floor < Some(to) { txn.put(keys::floor(), to.to_string()) } else { Ok(()) }
    };
    let ((), committed) =
        client.transact_committed(tinykv_client::Options::default(), raise).await?;
    Ok(committed.at())
}

impl<E: Environment> Layer<E> {
    /// Rejects reads before a revision from now on. Only GC frees their space.
    pub async fn compact(&self, request: CompactionRequest) -> Result<CompactionResponse> {
        if request.revision < 0 {
            return Err(Error::Compacted);
        }
        if timestamp(request.revision) > self.client.timestamp().await? {
            return Err(Error::FutureRevision);
        }
        let at = raise_floor(&self.client, request.revision).await?.ok_or(Error::Compacted)?;
        Ok(CompactionResponse { header: Some(self.header(at)) })
    }

    /// Returns the revision of the last Compact.
    pub(crate) async fn floor(&self) -> Result<i64> {
        let floor = self.client.get(keys::floor()).await?;
        floor.map_or(Ok(0), |floor| keys::number(&floor.key, &floor.value))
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
