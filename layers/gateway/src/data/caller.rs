//! The identity of a client, the keys that it may use, and its share of the limits.
//!
//! A store gives each connection a quota. That would not suffice here, because an application can open more connections.
//! Without TLS, clients have no identity, and so the limits are not divided.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::http::StatusCode;
use bytes::Bytes;
use etcd_layer::{Access, Scope};
use parking_lot::Mutex;
use security::Identity;
use server_common::limiter::{ConnectionQuota, Limiter, Permit};
use tinykv_client::{Client, MemoryQuota};

use crate::config::Config;
use crate::problem::Problem;

/// The limits of a gateway, and the share that each identity has of them on both ports together. Identities are never removed,
/// because only an administrator can create one.
pub struct Shares {
    pub(crate) limiter: Arc<Limiter>,
    known: ByIdentity<Caller>,
}

type ByIdentity<T> = Mutex<BTreeMap<Option<Arc<Identity>>, T>>;

impl Shares {
    /// Returns the limits of these settings, of which nothing is in use.
    pub fn new(config: &Config) -> Arc<Self> {
        Arc::new(Shares { limiter: config.limits.limiter(), known: Mutex::default() })
    }

    fn caller(&self, identity: Option<Arc<Identity>>) -> Caller {
        let new = |identity: &Option<_>| Caller::new(Arc::clone(&self.limiter), identity.clone());
        self.known.lock().entry(identity).or_insert_with_key(new).clone()
    }
}

/// The callers of one port, each with a client whose watches share their feeds.
pub(crate) struct Callers {
    shares: Arc<Shares>,
    client: Client,
    known: ByIdentity<(Caller, Client)>,
}

impl Callers {
    pub(crate) fn new(shares: Arc<Shares>, client: Client) -> Arc<Self> {
        Arc::new(Callers { shares, client, known: Mutex::default() })
    }

    /// Returns a caller, and a client whose watches count against the caller's share.
    pub(crate) fn of(&self, identity: Option<Arc<Identity>>) -> (Caller, Client) {
        let mut known = self.known.lock();
        let entry = known.entry(identity).or_insert_with_key(|identity| {
            let caller = self.shares.caller(identity.clone());
            let client = self.client.clone().with_watch_memory(Arc::clone(&caller.watch_memory));
            (caller, client)
        });
        entry.clone()
    }
}

/// The sender of a request.
#[derive(Clone)]
pub(crate) struct Caller {
    pub(crate) identity: Option<Arc<Identity>>,
    pub(crate) scope: Scope,
    pub(crate) quota: Option<Arc<ConnectionQuota>>,
    watch_memory: Arc<MemoryQuota>,
    limiter: Arc<Limiter>,
}

impl Caller {
    pub(crate) fn new(limiter: Arc<Limiter>, identity: Option<Arc<Identity>>) -> Self {
        let prefix = identity.as_deref().and_then(Identity::prefix);
        let scope = prefix.map_or_else(Scope::default, |prefix| {
            let access = if prefix.may_write { Access::Write } else { Access::Read };
            Scope::new(prefix.text.clone().into(), access)
        });
        let quota = identity.is_some().then(Arc::default);
        let watch_memory = limiter.watch_quota(quota.clone());
        Caller { identity, scope, quota, watch_memory, limiter }
    }

    /// Returns a key if the caller may use it.
    pub(crate) fn key(&self, access: Access, key: Bytes) -> Result<Bytes, Problem> {
        if self.scope.has_key(access, &key) { Ok(key) } else { Err(self.denied()) }
    }

    /// Fails unless the caller may read a whole range.
    pub(crate) fn check_range(&self, start: &[u8], end: &[u8]) -> Result<(), Problem> {
        if self.scope.has_range(Access::Read, start, end) { Ok(()) } else { Err(self.denied()) }
    }

    fn denied(&self) -> Problem {
        let prefix = self.scope.prefix();
        let verb = if self.scope.has_key(Access::Write, prefix) { "use" } else { "read" };
        let detail = format!(
            "the token may only {verb} the keys with the prefix \"{}\"",
            prefix.escape_ascii()
        );
        Problem::new(StatusCode::FORBIDDEN, "not-permitted", detail)
    }

    /// Gives one small request a quota of its own. The limiter guarantees every quota a little, so the request gets through.
    pub(crate) fn exempt(&mut self) -> Arc<ConnectionQuota> {
        Arc::clone(self.quota.insert(Arc::default()))
    }

    /// Returns the permit of a request whose body has not arrived.
    pub(crate) fn admit_request(&self) -> Result<Arc<Permit>, Problem> {
        self.limiter.admit_rpc(self.quota.as_ref()).map(Arc::new).ok_or_else(Problem::busy)
    }

    /// Returns a permit that takes only memory.
    pub(crate) fn memory_permit(&self) -> Permit {
        self.limiter.memory_permit(self.quota.clone())
    }

    /// Returns the permit of a watch or of an open transaction, which lasts as long as its client wants.
    pub(crate) fn admit_stream(&self) -> Result<Permit, Problem> {
        self.limiter.acquire_stream(self.quota.as_ref()).ok_or_else(|| {
            let detail = "the gateway has too many watches and open transactions; end some of \
                          yours, or raise limits.streams of the gateway";
            Problem::new(StatusCode::SERVICE_UNAVAILABLE, "busy", detail)
        })
    }
}
