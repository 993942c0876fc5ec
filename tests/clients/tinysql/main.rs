//! Sends the requests of TinySQL to the real binaries, without TinySQL.
//!
//! TinySQL depends on many details of the responses. For example, its reads fail after 99 seconds without the
//! scheduler's etcd keys, and it reads an integer in a float column as the bits of a float. So these tests take the
//! same steps as TinySQL, with the same requests, and check what TinySQL reads from the responses.
//!
//! The files build on each other, from the bottom up:
//!
//! | file | what TinySQL needs | builds on |
//! |---|---|---|
//! | `other_modes` | no locks that it does not understand | transactions, query plans |
//! | `coprocessor` | query plans | reads of a region, locks |
//! | `transactions` | transactions | timestamps, routing |
//! | `regions` | regions that split, and leaders that move | epochs, leaders, errors that name the right store |
//! | `lifecycle` | the first start, and long idle times | all of the others |
//! | `scheduler` | timestamps, routing | one scheduler, one store |
//! | `etcd` | the safe point | the scheduler's etcd keys |
//! | `connections` | connections | pings, large messages |
//!
//! [`tinysql`] behaves as TinySQL's client does: its start, its cache of regions, and its reaction to each error. The
//! tests do not use the crate `client`, which would hide mistakes.

#![expect(
    clippy::result_large_err,
    reason = "the tests look at the errors of the wire as they are"
)]

mod connections;
mod coprocessor;
mod etcd;
mod lifecycle;
mod other_modes;
mod regions;
mod scheduler;
mod tinysql;
mod transactions;

use bytes::Bytes;
use test_support::cluster::{Cluster, Settings};

use crate::tinysql::TinySql;

/// Starts a scheduler and a store, and connects TinySQL.
async fn one_store() -> (Cluster, TinySql) {
    let cluster = Cluster::start(1, &quick());
    let sql = TinySql::connect(cluster.address()).await;
    (cluster, sql)
}

/// Settings with short heartbeat periods, so that the scheduler learns of changes early.
fn quick() -> Settings {
    Settings {
        scheduler: vec![],
        store: vec![
            "raftstore.region-heartbeat-period=200ms",
            "raftstore.store-heartbeat-period=200ms",
            "raftstore.split-check-period=200ms",
        ],
        ..Settings::default()
    }
}

fn bytes(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}
