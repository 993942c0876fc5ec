//! The identity of a client, and its quota.
//!
//! A store gives each connection a quota. That would not suffice here, because a transaction outlives its connections.
//! Without TLS, clients have no identity, and so the limits are not divided.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use security::Identity;
use server_common::limiter::{ConnectionQuota, Limiter, Permit};

use crate::problem::Problem;

/// The sender of a request.
#[derive(Clone)]
pub(crate) struct Caller {
    pub(crate) identity: Option<Arc<Identity>>,
    quota: Option<Arc<ConnectionQuota>>,
    limiter: Arc<Limiter>,
    all: Arc<Mutex<Quotas>>,
}

/// The quotas of all identities. A quota lasts as long as a request or a permit uses it.
type Quotas = BTreeMap<Arc<Identity>, Weak<ConnectionQuota>>;

impl Caller {
    /// Returns the caller without an identity.
    pub(crate) fn new(limiter: Arc<Limiter>) -> Self {
        Caller { identity: None, quota: None, limiter, all: Arc::default() }
    }

    /// Sets the identity of this caller, under the same limits.
    pub(crate) fn identify(&mut self, identity: Arc<Identity>) {
        let mut all = self.all.lock();
        let quota = all.get(&identity).and_then(Weak::upgrade).unwrap_or_else(|| {
            all.retain(|_, quota| quota.strong_count() > 0);
            let quota = Arc::<ConnectionQuota>::default();
            all.insert(Arc::clone(&identity), Arc::downgrade(&quota));
            quota
        });
        self.identity = Some(identity);
        self.quota = Some(quota);
    }

    /// Returns the permit of a request whose body has not arrived.
    pub(crate) fn admit_request(&self) -> Result<Permit, Problem> {
        self.limiter.admit_rpc(self.quota.as_ref()).ok_or_else(Problem::busy)
    }

    /// Returns the permit of an open transaction, which the limiter counts as a stream of requests.
    pub(crate) fn acquire_transaction(&self) -> Option<Permit> {
        self.limiter.acquire_stream(self.quota.as_ref())
    }
}
