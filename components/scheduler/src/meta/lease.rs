//! Leases: keys that are deleted if a client does not renew its lease in time.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use util::clock::Instant;

use super::error::MetaError;

/// The shortest time to live in seconds, one and a half of etcd's election timeouts. etcd grants it to requests
/// for a shorter one.
pub const TTL_MIN: i64 = 2;

/// The longest time to live in seconds.
pub const TTL_MAX: i64 = 9_000_000_000;

/// The longest time to live in seconds that a new lease gets while more than half of the leases are in use. So the
/// leases of a client that creates too many are soon gone.
pub const TTL_CROWDED: i64 = 60;

/// All leases.
#[derive(Debug, Default)]
pub struct Leases {
    all: BTreeMap<i64, Lease>,
    /// The ids in the order in which the leases expire.
    by_end: BTreeSet<(Instant, i64)>,
}

/// A lease, with the keys that are attached to it.
#[derive(Debug)]
struct Lease {
    ttl: i64,
    ends: Instant,
    keys: BTreeSet<Bytes>,
}

fn duration(ttl: i64) -> Duration {
    Duration::from_secs(u64::try_from(ttl).unwrap_or_default())
}

impl Leases {
    /// Returns whether a lease with this id exists.
    pub fn contains(&self, id: i64) -> bool {
        self.all.contains_key(&id)
    }

    /// Returns the number of leases.
    pub fn len(&self) -> usize {
        self.all.len()
    }

    /// Returns whether there are no leases.
    pub fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    /// Returns the ids of all leases.
    pub fn ids(&self) -> impl Iterator<Item = i64> {
        self.all.keys().copied()
    }

    /// Returns the time to live that a request gets, in seconds.
    pub fn granted_ttl(id: i64, ttl: i64) -> Result<i64, MetaError> {
        match (id, ttl) {
            (0, _) => Err(MetaError::LeaseNotFound),
            (_, ttl) if ttl > TTL_MAX => Err(MetaError::LeaseTtlTooLarge),
            (_, ttl) => Ok(ttl.max(TTL_MIN)),
        }
    }

    /// Adds a lease.
    pub fn insert(&mut self, id: i64, ttl: i64, now: Instant) {
        let lease = Lease { ttl, ends: now + duration(ttl), keys: BTreeSet::new() };
        self.by_end.insert((lease.ends, id));
        let old = self.all.insert(id, lease);
        assert!(old.is_none(), "E3: lease {id} began twice, and lost its keys");
    }

    /// Removes a lease, and returns its keys.
    pub fn remove(&mut self, id: i64) -> Option<BTreeSet<Bytes>> {
        let lease = self.all.remove(&id)?;
        self.by_end.remove(&(lease.ends, id));
        Some(lease.keys)
    }

    /// Renews a lease, and returns its time to live in seconds. Returns `None` if the lease does not exist or
    /// has expired.
    pub fn renew(&mut self, id: i64, now: Instant) -> Option<i64> {
        let lease = self.all.get_mut(&id)?;
        // An expired lease cannot be renewed, because a client may have seen that it has expired.
        if lease.ends <= now {
            return None;
        }
        self.by_end.remove(&(lease.ends, id));
        lease.ends = now + duration(lease.ttl);
        self.by_end.insert((lease.ends, id));
        Some(lease.ttl)
    }

    /// Returns the remaining and the granted time to live in seconds, and the keys of a lease.
    pub fn describe(
        &self,
        id: i64,
        now: Instant,
    ) -> Option<(i64, i64, impl Iterator<Item = &Bytes>)> {
        let lease = self.all.get(&id)?;
        let left = i64::try_from(lease.ends.since(now).as_secs()).unwrap_or(i64::MAX);
        Some((left, lease.ttl, lease.keys.iter()))
    }

    /// Attaches a key to an existing lease.
    pub fn attach(&mut self, id: i64, key: Bytes) {
        let lease = self.all.get_mut(&id).expect("E3: it was checked before the key was written");
        lease.keys.insert(key);
    }

    /// Detaches a key.
    pub fn detach(&mut self, id: i64, key: &Bytes) {
        if let Some(lease) = self.all.get_mut(&id) {
            lease.keys.remove(key);
        }
    }

    /// Returns at most `limit` expired leases, the oldest first. The other leases cost nothing.
    pub fn expired(&self, now: Instant, limit: usize) -> Vec<i64> {
        let is_over = |(ends, _): &&(Instant, i64)| *ends <= now;
        self.by_end.iter().take_while(is_over).map(|&(_, id)| id).take(limit).collect()
    }
}
