//! Tests the client against clusters with failures.
//!
//! - [`scheduler`]: the scheduler client with a real scheduler ([`real`]), behind a proxy that can interrupt
//!   the network ([`gate`]).
//! - [`table`]: every row of the table of failures.
//! - [`raw`], [`txn`], [`reads`], [`one_phase`], [`locks`], [`transact`], [`contention`], [`atomic`],
//!   [`serializable`]: the guarantees of the interfaces.
//! - [`batch`]: the batch stream. The other tests use it as well, because it is the default.
//! - [`budget`]: the limit on the memory of a client.
//! - [`bank`]: many concurrent transactions with random failures.
//!
//! All but the first use a [`mock_cluster`] with real sockets ([`services`], [`streams`]), the
//! handlers of a real store ([`data`]), and failures that the test chooses.

mod data;
mod gate;
mod mock_cluster;
mod real;
mod services;
mod streams;

mod atomic;
mod bank;
mod batch;
mod budget;
mod contention;
mod locks;
mod one_phase;
mod raw;
mod reads;
mod scheduler;
mod serializable;
mod table;
mod transact;
mod txn;

use std::time::Duration;

use tinykv_client::Config;

/// Returns short timeouts for local servers.
pub(crate) fn config() -> Config {
    Config {
        connect: Duration::from_millis(500),
        scheduler_timeout: Duration::from_millis(500),
        scheduler_total: Duration::from_secs(10),
        ..Config::default()
    }
}
