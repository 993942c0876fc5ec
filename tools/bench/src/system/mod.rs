//! The systems that the benchmark measures.
//!
//! | system | what it is | operations |
//! |---|---|---|
//! | [`tinykv`] | a TinyKV cluster, used through the crate `client` | all |
//! | [`etcd`] | etcd with three members | get, put, scan |
//! | `bare` | a server that serves etcd's API and stores nothing: the cost of the transport | get, put |
//! | `http` | a TinyKV cluster with raw keys, used through a gateway | get, put |
//!
//! All systems get the same keys and values, from the same clients in the same threads.

pub(crate) mod bare;
pub mod etcd;
pub(crate) mod http;
mod outcome;
pub mod tinykv;

use std::sync::Arc;

use security::Security;
use util::Rng;

use self::http::Address;
pub use self::outcome::{ConnectError, Done, Failure};
use crate::keys::Values;
use crate::workload::{Kind, Operation, Workload};

/// One client of a system.
pub trait Perform: Send + 'static {
    /// Runs an operation, and waits until it has finished.
    fn perform(
        &mut self,
        operation: Operation,
        rng: &mut Rng,
    ) -> impl Future<Output = Result<Done, Failure>> + Send;
}

/// A connection to a system.
#[derive(Clone)]
pub enum System {
    TinyKv(tinykv::TinyKv),
    Etcd(etcd::Etcd),
    Http(Address),
}

impl System {
    /// Connects to an address: `etcd://` with one or more members, `http://` of a gateway, or else the address of a
    /// TinyKV scheduler. The TinyKV client does not batch its requests.
    pub async fn connect(
        address: &str,
        security: &Security,
        values: &Arc<Values>,
        transactions: bool,
    ) -> Result<Self, ConnectError> {
        Ok(match address.split_once("://") {
            Some(("etcd", hosts)) => System::Etcd(etcd::Etcd::connect(hosts, values).await?),
            Some(("http", host)) => System::Http(Address::new(host, values)),
            Some(_) | None => {
                let connected =
                    tinykv::TinyKv::connect(address, security, values, transactions, false);
                System::TinyKv(connected.await?)
            }
        })
    }

    /// Returns why the system cannot run a workload, or `None` if it can.
    pub(crate) fn unsupported(
        &self,
        workload: Workload,
        transactions: bool,
    ) -> Option<&'static str> {
        let only = |kinds: &[Kind]| workload.kinds().all(|kind| kinds.contains(&kind));
        let simple = [Kind::Get, Kind::Put, Kind::Insert];
        let scans = [Kind::Get, Kind::Put, Kind::Insert, Kind::Scan, Kind::ShortScan];
        match self {
            System::TinyKv(_) => None,
            System::Etcd(_) => (!only(&scans)).then_some("it supports gets, puts and scans only"),
            System::Http(_) if transactions => Some("the benchmark has no transactions over HTTP"),
            System::Http(_) => (!only(&simple)).then_some("it supports gets and puts only"),
        }
    }

    /// Creates a client of the system.
    pub async fn session(&self) -> Result<Session, ConnectError> {
        Ok(match self {
            System::TinyKv(tinykv) => Session::TinyKv(tinykv.clone()),
            System::Etcd(etcd) => Session::Etcd(etcd.clone()),
            System::Http(address) => Session::Http(http::Http::connect(address).await?),
        })
    }
}

/// One client of one system.
pub enum Session {
    TinyKv(tinykv::TinyKv),
    Etcd(etcd::Etcd),
    Http(http::Http),
}

impl Perform for Session {
    async fn perform(&mut self, operation: Operation, rng: &mut Rng) -> Result<Done, Failure> {
        match self {
            Session::TinyKv(tinykv) => tinykv.perform(operation, rng).await,
            Session::Etcd(etcd) => etcd.perform(operation, rng).await,
            Session::Http(http) => http.perform(operation, rng).await,
        }
    }
}
