//! `proxy`: serves a TLS cluster to local applications that do not support TLS.

use std::net::SocketAddr;
use std::sync::Arc;

use clap::Args;
use rpc::Cluster as _;
use server_common::{Signals, listen};
use util::clock::SystemClock;
use util::log::{self, Log, RepeatLimit};
use util::units::Period;

use crate::error::CtlError;
use crate::output::Output;
use crate::{Progress, Report, Result, Session};

/// The arguments of `proxy`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Args)]
pub struct Proxy {
    /// Address of the proxy. Only an address that other machines cannot reach is allowed.
    #[arg(
        long,
        default_value = "127.0.0.1:2379",
        value_name = "ADDR",
        value_parser = parse_address
    )]
    pub listen: SocketAddr,
}

fn parse_address(text: &str) -> Result<SocketAddr, String> {
    match text.parse::<SocketAddr>() {
        Ok(address) if address.ip().is_loopback() => Ok(address),
        Ok(_) => Err("other machines could reach this address, and would get the rights of your \
                      certificate; choose one such as 127.0.0.1:2389"
            .to_owned()),
        Err(_) => Err("write an address with a port, such as 127.0.0.1:2389".to_owned()),
    }
}

/// Runs until the first signal.
pub(crate) async fn run(session: &Session, args: Proxy, progress: Progress<'_>) -> Result<Output> {
    if session.files.token.is_some() {
        return Err(CtlError::failed(
            "a proxy needs a certificate; it cannot add a token to requests",
        ));
    }
    // Applications keep retrying a store that is down, so the log is rate-limited.
    let repeats = RepeatLimit { count: 5, period: Period::secs(60) };
    let log = log::Config { repeats, ..log::Config::default() };
    let log = Log::open(&log, Arc::new(SystemClock));
    // The certificates of the session have no log, and may have to be replaced while the proxy runs.
    let security = session.files.open(log.logger().clone())?;
    let listening = listen(args.listen, "--listen").await;
    let (listener, address) = listening.map_err(|error| CtlError::failed(error.to_string()))?;
    let mut signals = Signals::listen().map_err(|error| CtlError::system(&error))?;
    progress(Report::Notice(banner(address)));
    let scheduler = session.client.scheduler().clone();
    tokio::select! {
        ended = super::serve(listener, scheduler, &security, log.logger()) => {
            let reason = ended.map_or_else(|error| error.to_string(), |()| "it ended".to_owned());
            Err(CtlError::failed(format!("the proxy cannot serve: {reason}")))
        }
        _ = signals.next() => Ok(Output::Text("stopped".to_owned())),
    }
}

/// Returns what the user can do now.
fn banner(address: SocketAddr) -> String {
    format!(
        "Local applications reach the cluster at {address}, with the rights of your \
         certificate:\n\n  \
         tidb-server -host 127.0.0.1 -status-host 127.0.0.1 --store=tikv --path={address}\n  \
         etcdctl --endpoints {address} get --prefix /tidb/\n\n\
         Ctrl-c stops the proxy."
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_this_machine_is_served() {
        for address in ["127.0.0.1:2379", "127.0.0.2:1", "[::1]:2379"] {
            assert_eq!(parse_address(address), Ok(address.parse().unwrap()));
        }
        for address in ["0.0.0.0:2379", "10.0.0.1:2379", "[::]:2379", "[::ffff:10.0.0.1]:2379"] {
            let error = parse_address(address).unwrap_err();
            assert!(error.contains("other machines could reach"), "{error}");
        }
        assert!(parse_address("2379").unwrap_err().contains("such as 127.0.0.1"));
    }
}
