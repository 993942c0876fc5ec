//! Writes the keys that must exist before a measurement.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use tokio::task::JoinSet;
use util::Rng;

use crate::system::{ConnectError, Failure, Perform as _, System};
use crate::workload::Operation;

/// Number of concurrent clients.
const CLIENTS: u64 = 128;

/// How often a client tries to write a key. A region may have no leader for a moment.
const TRIES: u32 = 5;

/// Why the keys could not be written.
#[derive(Debug, thiserror::Error)]
pub enum FillError {
    /// There is no connection to the system.
    #[error(transparent)]
    Connect(#[from] ConnectError),
    /// A key could not be written.
    #[error("cannot write the keys: {0}")]
    Failed(#[from] Failure),
}

/// Writes the first `keys` keys.
pub async fn fill(system: &System, keys: u64, seed: u64) -> Result<(), FillError> {
    let next = Arc::new(AtomicU64::new(0));
    let seed = Rng::new(seed).fork("fill");
    let mut clients = JoinSet::new();
    for client in 0..CLIENTS.min(keys) {
        let mut session = system.session().await?;
        let next = Arc::clone(&next);
        let mut rng = seed.fork(&client.to_string());
        clients.spawn(async move {
            loop {
                let key = next.fetch_add(1, Relaxed);
                if key >= keys {
                    return Ok(());
                }
                let mut tries = 1;
                // A second write of the same key does no harm, even if the first one succeeded.
                while let Err(failure) = session.perform(Operation::Put { key }, &mut rng).await {
                    if tries == TRIES {
                        return Err(failure);
                    }
                    tries += 1;
                }
            }
        });
    }
    while let Some(filled) = clients.join_next().await {
        filled.expect("a client does not panic")?;
    }
    Ok(())
}
