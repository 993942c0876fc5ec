//! The address that a store registers, and under which clients and other stores reach it.

use std::net::SocketAddr;

use server_common::local_ip;
use slog::{Logger, warn};

use crate::config::Config;
use crate::error::NodeError;

/// Returns the address to register. `bound` is the address on which the store listens.
///
/// A store can listen on all addresses of its machine, such as `0.0.0.0`. No other machine could use that address, so
/// the store registers the one from which it reaches the scheduler.
pub(crate) fn registered(
    config: &Config,
    bound: SocketAddr,
    logger: &Logger,
) -> Result<String, NodeError> {
    if !config.advertise_addr.is_empty() {
        return Ok(config.advertise_addr.clone());
    }
    if !bound.ip().is_unspecified() || !config.raft {
        return Ok(bound.to_string());
    }
    let ip = local_ip(&config.scheduler, bound.ip()).ok_or_else(|| {
        NodeError::Unreachable(format!(
            "the store listens on {bound}, and no address of this machine leads to the scheduler {}; set \
             advertise-addr to the address at which other machines reach the store",
            config.scheduler
        ))
    })?;
    let address = SocketAddr::new(ip, bound.port());
    if ip.is_loopback() {
        warn!(logger, "other machines cannot reach this store; set advertise-addr if there are any";
            "addr" => %address);
    }
    Ok(address.to_string())
}

/// Returns the address at which others reach a status port. One on all interfaces has the host of the store's address.
pub(crate) fn of_status_port(bound: SocketAddr, store: &str) -> String {
    match store.rsplit_once(':') {
        Some((host, _)) if bound.ip().is_unspecified() => format!("{host}:{}", bound.port()),
        Some(_) | None => bound.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use slog::{Discard, o};

    use super::*;

    #[test]
    fn a_wildcard_is_never_registered() {
        let logger = Logger::root(Discard, o!());
        let address = |bound: &str, advertised: &str, scheduler: &str| {
            let advertise_addr = advertised.to_owned();
            let scheduler = scheduler.to_owned();
            let config = Config { advertise_addr, scheduler, ..Config::default() };
            registered(&config, bound.parse().unwrap(), &logger)
        };
        let scheduler = "http://127.0.0.1:2379/";
        assert_eq!(address("10.0.0.2:1", "", scheduler).unwrap(), "10.0.0.2:1");
        assert_eq!(address("0.0.0.0:1", "db1:7", scheduler).unwrap(), "db1:7");
        assert_eq!(address("0.0.0.0:1", "", scheduler).unwrap(), "127.0.0.1:1");
        assert_eq!(address("[::]:1", "", scheduler).unwrap(), "127.0.0.1:1");
        assert_eq!(address("0.0.0.0:1", "", "nowhere, 127.0.0.1:2379").unwrap(), "127.0.0.1:1");
        for scheduler in ["nowhere", "[::1]:2379"] {
            let rejected = address("0.0.0.0:1", "", scheduler).unwrap_err().to_string();
            assert!(rejected.contains("set advertise-addr"), "{rejected}");
        }
    }
}
