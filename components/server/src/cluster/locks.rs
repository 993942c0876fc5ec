//! Gives the [recovery of transactions](storage::Recovery) its access to other regions, through the client library.

use proto::Timestamp;
use proto::kvrpcpb::LockInfo;
use rpc::Environment;
use rpc::locks::Recoverer;
use slog::{Logger, warn};
use storage::{Pending, Recovery, RegionError, Undecided};
use tinykv_client::Client;

use crate::respond::lock_info;

/// Recovers transactions as a client of the store's own cluster.
pub struct ClusterRecovery<E> {
    /// The client.
    pub client: Client<E>,
    /// Gets the failures, which the store's own clients see only as *busy*.
    pub log: Logger,
}

impl<E: Environment> Recovery for ClusterRecovery<E> {
    fn recover(&self, lock: Undecided, current_ts: Timestamp) -> Pending<'_, ()> {
        Box::pin(async move {
            let recoverer = Recoverer { requests: self.client.as_ref(), current_ts };
            let result = match lock {
                Undecided::AsyncPrimary(locked, secondaries) => {
                    recoverer.async_primary(LockInfo { secondaries, ..lock_info(&locked) }).await
                }
                Undecided::NotPrimary(locked) => recoverer.not_primary(lock_info(&locked)).await,
                Undecided::Aborted(locked) => recoverer.abort(lock_info(&locked)).await,
            };
            result.map_err(|error| {
                warn!(self.log, "cannot recover a transaction"; "error" => %error);
                RegionError::Busy("the store cannot reach all keys of the transaction").into()
            })
        })
    }
}
