//! The identity of a client, and its share of the limits.
//!
//! A store gives each connection a share. That would not suffice here, because a transaction outlives its connections.
//! Without TLS, clients have no identity, and so the limits are not divided.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use security::Identity;
use server_common::limiter::{Limiter, Permit, Share};

use crate::problem::Problem;

/// The sender of a request.
#[derive(Clone)]
pub(crate) struct Caller {
    pub(crate) identity: Option<Arc<Identity>>,
    share: Option<Arc<Share>>,
    limiter: Arc<Limiter>,
    all: Arc<Mutex<Shares>>,
}

/// The shares of all identities. A share lasts as long as a request or a permit uses it.
type Shares = BTreeMap<Arc<Identity>, Weak<Share>>;

impl Caller {
    /// Returns the caller without an identity.
    pub(crate) fn new(limiter: Arc<Limiter>) -> Self {
        Caller { identity: None, share: None, limiter, all: Arc::default() }
    }

    /// Sets the identity of this caller, under the same limits.
    pub(crate) fn identify(&mut self, identity: Arc<Identity>) {
        let mut all = self.all.lock();
        let share = all.get(&identity).and_then(Weak::upgrade).unwrap_or_else(|| {
            all.retain(|_, share| share.strong_count() > 0);
            let share = Arc::<Share>::default();
            all.insert(Arc::clone(&identity), Arc::downgrade(&share));
            share
        });
        self.identity = Some(identity);
        self.share = Some(share);
    }

    /// Returns the permit of a request whose body has not arrived.
    pub(crate) fn expect_call(&self) -> Result<Permit, Problem> {
        self.limiter.expect_call(self.share.as_ref()).ok_or_else(Problem::busy)
    }

    /// Returns the permit of an open transaction, which the limiter counts as a stream of requests.
    pub(crate) fn acquire_transaction(&self) -> Option<Permit> {
        self.limiter.acquire_stream(self.share.as_ref())
    }
}
