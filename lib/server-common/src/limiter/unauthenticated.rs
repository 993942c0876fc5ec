//! The connections whose clients have not authenticated yet.
//!
//! Everybody who reaches a port can open such connections, so they must not lock anybody out. They only borrow the
//! capacity that authenticated connections leave. If the port is full, a new connection evicts the oldest of them:
//!
//! ```text
//!   accept ──► unauthenticated ── certificate or token ──► authenticated, within the quota of its address
//!                   └── the port is full ──► evicted
//! ```
//!
//! An address with many of these connections evicts its own, so that a flood leaves others the time for a handshake.

use std::collections::BTreeMap;
use std::net::IpAddr;

use tokio::sync::oneshot;

/// An address has many connections if it has more than `1 / MANY_PART` of all, and more than `MANY_MIN`.
const MANY_PART: usize = 16;
const MANY_MIN: usize = 4;

/// The unauthenticated connections of a port.
#[derive(Debug, Default)]
pub(super) struct Unauthenticated {
    /// By their ids, which increase. Dropping a sender tells its connection to close.
    connections: BTreeMap<u64, (IpAddr, oneshot::Sender<()>)>,
    last_id: u64,
}

impl Unauthenticated {
    pub(super) fn len(&self) -> usize {
        self.connections.len()
    }

    /// Adds a connection. Returns its id, and a future that completes when the connection is evicted.
    pub(super) fn add(&mut self, address: IpAddr) -> (u64, oneshot::Receiver<()>) {
        let (sender, evicted) = oneshot::channel();
        self.last_id += 1;
        self.connections.insert(self.last_id, (address, sender));
        (self.last_id, evicted)
    }

    /// Removes a connection. Returns `false` if it was evicted before.
    pub(super) fn remove(&mut self, id: u64) -> bool {
        self.connections.remove(&id).is_some()
    }

    /// Makes room for a connection from this address. Returns `false` if there is nothing to evict.
    pub(super) fn evict_for(&mut self, address: IpAddr) -> bool {
        let own = || self.connections.iter().filter(move |(_, (from, _))| *from == address);
        let has_many = own().nth((self.len() / MANY_PART).max(MANY_MIN)).is_some();
        let oldest = if has_many { own().next() } else { self.connections.first_key_value() };
        let Some((&id, _)) = oldest else { return false };
        self.remove(id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_connection_is_evicted_but_not_by_a_flood() {
        let [slow, flood, other] = [1, 2, 3].map(|last| IpAddr::from([10, 0, 0, last]));
        let mut pool = Unauthenticated::default();
        assert!(!pool.evict_for(slow));
        let (oldest, _) = pool.add(slow);
        for _ in 0..1000 {
            assert!(pool.len() < 64 || pool.evict_for(flood));
            drop(pool.add(flood));
        }
        assert!(pool.connections.contains_key(&oldest));
        assert!(pool.evict_for(other) && !pool.remove(oldest));
    }
}
