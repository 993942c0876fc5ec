//! A demo workload: a few clients that write and read their own keys, so that the console has something to show.

use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tinykv_client::Client;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

/// The number of clients.
const CLIENTS: u32 = 4;

/// The number of keys of each client.
const KEYS: u32 = 250;

/// The value of all keys.
const VALUE: &str = "a value of the playground's load";

/// The pause of a client between two keys. The stores share this machine with the user's other processes.
const PAUSE: Duration = Duration::from_millis(20);

/// How long the load runs, unless somebody stops it earlier.
const RUN_MAX: Duration = Duration::from_mins(5);

/// The clients. They stop when this is dropped.
#[derive(Default)]
pub(crate) struct Load(Mutex<JoinSet<()>>);

impl Load {
    /// Starts the clients, unless they run already.
    pub(crate) fn start(&self, client: &Client, is_raw: bool) {
        let mut clients = self.clients();
        if !clients.is_empty() {
            return;
        }
        for number in 1..=CLIENTS {
            let client = client.clone();
            clients.spawn(async move {
                // The timeout is how this task ends.
                let _ = timeout(RUN_MAX, use_keys(&client, number, is_raw)).await;
            });
        }
    }

    /// Stops the clients.
    pub(crate) fn stop(&self) {
        *self.clients() = JoinSet::new();
    }

    /// Returns whether the clients run.
    pub(crate) fn is_running(&self) -> bool {
        !self.clients().is_empty()
    }

    /// Returns the clients that still run.
    fn clients(&self) -> MutexGuard<'_, JoinSet<()>> {
        let mut clients = self.0.lock();
        while clients.try_join_next().is_some() {}
        clients
    }
}

/// Writes and reads one key after the other, forever.
async fn use_keys(client: &Client, number: u32, is_raw: bool) {
    for key in (0..KEYS).cycle() {
        let key = format!("load/{number}/{key:03}");
        // An error means that the user has stopped too many stores. The charts show it.
        let _ = if is_raw { use_raw(client, &key).await } else { use_txn(client, &key).await };
        sleep(PAUSE).await;
    }
}

async fn use_raw(client: &Client, key: &str) -> tinykv_client::Result<()> {
    client.raw().put(key, VALUE).await?;
    client.raw().get(key).await?;
    Ok(())
}

async fn use_txn(client: &Client, key: &str) -> tinykv_client::Result<()> {
    let mut txn = client.begin().await?;
    txn.put(key, VALUE)?;
    txn.commit().await?;
    client.begin().await?.get(key).await?;
    Ok(())
}
