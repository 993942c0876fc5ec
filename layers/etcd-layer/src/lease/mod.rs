//! Grants, renews and describes leases. `revoke` ends one, and `expiry` decides when.

mod checkpoint;
mod deadlines;
mod expiry;
mod repair;
mod revoke;

use std::time::Duration;

use futures_util::TryStreamExt as _;
use proto::etcdserverpb::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse,
    LeaseLeasesResponse, LeaseStatus, LeaseTimeToLiveRequest, LeaseTimeToLiveResponse,
};
use tinykv_client::{Atomic, Environment, Executed, KeyRange, Timestamp};
use util_core::clock::Instant;

pub(crate) use self::revoke::CLOSED;
use crate::revision::revision;
use crate::{Error, Layer, Result, keys};

/// Maximum number of keys of a lease.
const ATTACHMENTS_MAX: usize = 10_000;

/// A lease with long keys has fewer of them: a key joins only while this many bytes would hold all, if they were as long.
const ATTACHED_BYTES_MAX: usize = 2 << 20;

/// The shortest and the longest TTL in seconds, as in etcd by default.
const TTL_MIN: i64 = 2;
const TTL_MAX: i64 = 9_000_000_000;

/// Returns the number of keys at which a lease has no room for this one.
pub(crate) fn attachments_max(key: &[u8]) -> u64 {
    ATTACHMENTS_MAX.min(ATTACHED_BYTES_MAX / key.len().max(1)) as u64
}

impl<E: Environment> Layer<E> {
    /// Creates a lease.
    pub async fn lease_grant(&self, request: LeaseGrantRequest) -> Result<LeaseGrantResponse> {
        let owner = self.scope.prefix();
        self.scope.check_lease(owner)?;
        if request.id != 0 {
            // The id may be that of another application's expired lease, whose keep-alives would then succeed again.
            self.scope.check_unlimited()?;
        }
        if request.ttl > TTL_MAX {
            return Err(Error::TtlTooLarge);
        }
        let ttl = request.ttl.max(TTL_MIN);
        loop {
            let id = match request.id {
                0 => revision(self.client.timestamp().await?),
                id => id,
            };
            let start = self.client.now();
            let grant = Atomic::new()
                .if_missing(keys::renewal(id))
                .put(keys::open(id), owner)
                .put(keys::renewal(id), ttl.to_string());
            let executed = self.client.atomic(grant).await?;
            if executed.failed.is_none() {
                let renewal = self.lease_keep_alive(LeaseKeepAliveRequest { id });
                let ttl = match self.left(ttl, start) {
                    Some(ttl) => ttl,
                    None => renewal.await.map_err(Error::after_a_write)?.ttl,
                };
                let header = Some(self.header(executed.version)?);
                return Ok(LeaseGrantResponse { header, id, ttl, error: String::new() });
            }
            if request.id != 0 && self.finish_revoke(id).await?.is_none() {
                return Err(Error::LeaseExists);
            }
        }
    }

    /// Renews a lease. The TTL of the response is zero if the lease is gone.
    pub async fn lease_keep_alive(
        &self,
        LeaseKeepAliveRequest { id }: LeaseKeepAliveRequest,
    ) -> Result<LeaseKeepAliveResponse> {
        loop {
            let start = self.client.now();
            // Adding zero gives the renewal a new version, and returns its TTL.
            let executed = self.if_open(id, Atomic::new().add(keys::renewal(id), 0)).await?;
            let Some(&ttl) = executed.sums.first() else {
                self.finish_revoke(id).await?;
                let header = Some(self.header(self.client.timestamp().await?)?);
                return Ok(LeaseKeepAliveResponse { header, id, ttl: 0 });
            };
            if ttl == 0 {
                // A recovery has lost a write of one of the lease's two keys. The repair would close it, too.
                self.close(id, Atomic::new().if_value(keys::renewal(id), CLOSED)).await?;
            } else if let Some(ttl) = self.left(ttl, start) {
                let header = Some(self.header(executed.version)?);
                return Ok(LeaseKeepAliveResponse { header, id, ttl });
            }
        }
    }

    /// Executes an operation if a lease is open. Fails if the lease belongs to another scope.
    async fn if_open(&self, lease: i64, operation: Atomic) -> Result<Executed> {
        let owner = self.scope.prefix();
        self.scope.check_lease(owner)?;
        let open = keys::open(lease);
        let guarded = if owner.is_empty() {
            operation.if_exists(&open)
        } else {
            operation.if_value(&open, owner)
        };
        let executed = self.client.atomic(guarded).await?;
        let is_foreign = matches!(&executed.failed, Some((key, Some(_))) if *key == open);
        if is_foreign { Err(Error::PermissionDenied) } else { Ok(executed) }
    }

    /// Fails if a lease has a key outside of the scope, which a client without limits may have attached.
    async fn check_attachments(&self, lease: i64, at: Timestamp) -> Result<()> {
        let all = keys::attachments(lease);
        let own = KeyRange::prefix(keys::attachment(lease, self.scope.prefix()));
        let snapshot = self.client.snapshot(at);
        if own != all && snapshot.count(own).await? < snapshot.count(all).await? {
            return Err(Error::PermissionDenied);
        }
        Ok(())
    }

    /// Returns what is left of a TTL that may have begun at `start`, rounded. Clients count it from the arrival of the response.
    fn left(&self, ttl: i64, start: Instant) -> Option<i64> {
        let spent = self.client.now().since(start) + Duration::from_millis(500);
        let spent = i64::try_from(spent.as_secs()).ok()?;
        (spent < ttl).then(|| ttl - spent)
    }

    /// Describes a lease. After an outage it may outlive the TTL of the response, which is then zero.
    pub async fn lease_time_to_live(
        &self,
        request: LeaseTimeToLiveRequest,
    ) -> Result<LeaseTimeToLiveResponse> {
        let id = request.id;
        let now = self.client.timestamp().await?;
        let snapshot = self.client.snapshot(now);
        let header = Some(self.header(now)?);
        let mut response = LeaseTimeToLiveResponse { header, id, ttl: -1, ..Default::default() };
        let Some(renewal) = snapshot.get_versioned(keys::renewal(id)).await? else {
            return Ok(response);
        };
        if renewal.value == CLOSED {
            self.finish_revoke(id).await?;
            response.header = Some(self.header(self.client.timestamp().await?)?);
            return Ok(response);
        }
        response.granted_ttl = keys::number(&renewal.key, &renewal.value)?;
        let spent = now.physical_ms().saturating_sub(renewal.version.physical_ms()) / 1000 + 1;
        response.ttl = response.granted_ttl.saturating_sub_unsigned(spent).max(0);
        if request.keys {
            self.check_attachments(id, now).await?;
            let mut attachments = snapshot.scan(keys::attachments(id)).into_stream();
            while let Some((stored, _)) = attachments.try_next().await? {
                response.keys.push(keys::key_of_attachment(&stored));
            }
        }
        Ok(response)
    }

    /// Lists the leases of the scope. A closed lease no longer has an owner.
    pub async fn lease_leases(&self) -> Result<LeaseLeasesResponse> {
        let now = self.client.timestamp().await?;
        let mut stored = self.client.snapshot(now).scan(keys::leases()).into_stream();
        let mut leases = Vec::new();
        // The list keeps none of the keys that the client has charged.
        let mut _memory = None;
        while let Some((key, value)) = stored.try_next().await? {
            let lease = match &self.scope.prefix()[..] {
                [] => keys::lease_of_renewal(&key),
                owner => keys::lease_of_open(&key).filter(|_| value == owner),
            };
            leases.extend(lease.map(|id| LeaseStatus { id }));
            _memory = self.client.budget().charge(size_of_val(leases.as_slice()))?;
        }
        Ok(LeaseLeasesResponse { header: Some(self.header(now)?), leases })
    }
}
