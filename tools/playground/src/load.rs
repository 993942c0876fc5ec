//! A demo workload: a few clients that write and read their own keys, so that the console has something to show.

use std::time::Duration;

use ctl::{Command, Data, Session};
use parking_lot::{Mutex, MutexGuard};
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
    pub(crate) fn start(&self, session: &Session, is_raw: bool) {
        let mut clients = self.clients();
        if !clients.is_empty() {
            return;
        }
        for number in 1..=CLIENTS {
            let session = session.clone();
            clients.spawn(async move {
                // The timeout is how this task ends.
                let _ = timeout(RUN_MAX, use_keys(&session, number, is_raw)).await;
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
async fn use_keys(session: &Session, number: u32, is_raw: bool) {
    for key in (0..KEYS).cycle() {
        let key = format!("load/{number}/{key:03}");
        // An error means that the user has stopped too many stores. The charts show it.
        let _ = use_key(session, key, is_raw).await;
        sleep(PAUSE).await;
    }
}

/// Writes and reads a key, with the commands of the prompt.
async fn use_key(session: &Session, key: String, is_raw: bool) -> ctl::Result<()> {
    let put = Data::Put { key: key.clone(), value: VALUE.to_owned(), ttl: None };
    let get = Data::Get { key, at: None };
    for data in [put, get] {
        let command = if is_raw { Command::Raw(data) } else { Command::Txn(data) };
        session.run(&command, &mut |_| ()).await?;
    }
    Ok(())
}
