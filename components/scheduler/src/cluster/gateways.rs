//! The gateways that have registered.
//!
//! The scheduler only lists them, and makes no decision by them. A gateway stays registered until an administrator forgets it,
//! because a cluster whose gateways have all stopped must not look like one that has never had any.

use std::collections::BTreeMap;
use std::time::Duration;

use proto::tinykvext::{Gateway, GatewayStatus, MemberState, ServerInfoResponse};
use rpc::dial;
use util::clock::Instant;

use crate::error::{Error, Result};
use crate::url::has_host;

/// A gateway is down after this long without a heartbeat.
const DOWN_AFTER: Duration = Duration::from_secs(10);

const GATEWAYS_MAX: usize = 256;
const URL_BYTES_MAX: usize = 300;

/// The gateways, by address.
#[derive(Debug, Default)]
pub struct Gateways(BTreeMap<String, Registered>);

#[derive(Debug)]
struct Registered {
    gateway: Gateway,
    /// The time of the last heartbeat, or else the time at which the record was loaded.
    seen: Instant,
    info: Option<ServerInfoResponse>,
}

impl Registered {
    fn state(&self, now: Instant) -> MemberState {
        if now.since(self.seen) > DOWN_AFTER {
            MemberState::Down
        } else if self.info.is_some() {
            MemberState::Up
        } else {
            MemberState::Joining
        }
    }
}

impl Gateways {
    /// Checks a gateway before its record is written.
    pub fn check(&self, gateway: &Gateway) -> Result<()> {
        let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b".-_:/[]".contains(&byte);
        let is_text = |text: &str| text.len() <= URL_BYTES_MAX && text.bytes().all(is_plain);
        let Gateway { address, etcd_url } = gateway;
        // The shell command of a rolling restart gets the host, and must not take it for an option.
        let is_host =
            dial::host(address).starts_with(|first: char| first.is_alphanumeric() || first == ':');
        if !(is_host
            && has_host(&format!("http://{address}"))
            && is_text(address)
            && is_text(etcd_url))
        {
            return Err(Error::invalid("the addresses of a gateway consist of a host and a port"));
        }
        if self.0.len() >= GATEWAYS_MAX && !self.0.contains_key(address) {
            return Err(Error::invalid(
                "there are too many gateways; remove old ones with `tinykv-ctl gateways forget`",
            ));
        }
        Ok(())
    }

    /// Returns whether exactly this record is on disk.
    pub fn contains(&self, gateway: &Gateway) -> bool {
        self.0.get(&gateway.address).is_some_and(|known| known.gateway == *gateway)
    }

    /// Adds a gateway whose record is on disk.
    pub fn put(&mut self, gateway: Gateway, now: Instant) {
        self.0.insert(gateway.address.clone(), Registered { gateway, seen: now, info: None });
    }

    /// Notes a heartbeat.
    pub fn on_heartbeat(&mut self, address: &str, mut info: ServerInfoResponse, now: Instant) {
        // These texts end up in the terminal of an administrator.
        for text in info.problems.iter_mut().map(|it| &mut it.text).chain([&mut info.version]) {
            text.retain(|letter| !letter.is_control());
        }
        if let Some(known) = self.0.get_mut(address) {
            known.seen = now;
            known.info = Some(info);
        }
    }

    /// Removes a gateway whose record is deleted. If it still runs, its next heartbeat registers it again.
    pub fn remove(&mut self, address: &str) {
        self.0.remove(address);
    }

    /// Returns all gateways.
    pub fn statuses(&self, now: Instant) -> Vec<GatewayStatus> {
        let status = |known: &Registered| GatewayStatus {
            gateway: Some(known.gateway.clone()),
            state: known.state(now).into(),
            info: known.info.clone().filter(|_| known.state(now) == MemberState::Up),
        };
        self.0.values().map(status).collect()
    }
}

#[cfg(test)]
mod tests {
    use util::clock::{Clock as _, ManualClock};

    use super::*;

    fn at(address: &str) -> Gateway {
        Gateway { address: address.to_owned(), etcd_url: String::new() }
    }

    #[test]
    fn a_gateway_is_up_only_after_a_recent_heartbeat() {
        let clock = ManualClock::new();
        let state = |gateways: &Gateways| gateways.statuses(clock.now())[0].state();
        let mut gateways = Gateways::default();
        gateways.put(at("a:1"), clock.now());
        assert_eq!(state(&gateways), MemberState::Joining);
        for _ in 0..2 {
            clock.advance(2 * DOWN_AFTER);
            assert_eq!(state(&gateways), MemberState::Down);
            gateways.on_heartbeat("a:1", ServerInfoResponse::default(), clock.now());
            assert_eq!(state(&gateways), MemberState::Up);
        }
    }

    #[test]
    fn addresses_and_their_number_are_checked() {
        let mut gateways = Gateways::default();
        for address in
            ["", "a", "a b:1", "-oProxyCommand:1", "a://-b:1", "[-b]:1", "[]:1", "$(a):1"]
        {
            assert!(gateways.check(&at(address)).is_err(), "{address}");
        }
        let behind_a_proxy = Gateway { etcd_url: "https://example.org".to_owned(), ..at("a:1") };
        assert!(gateways.check(&behind_a_proxy).is_ok());
        for port in 0..GATEWAYS_MAX {
            gateways.put(at(&format!("[::1]:{port}")), Instant::default());
        }
        assert!(gateways.check(&at("[::1]:1")).is_ok());
        assert!(gateways.check(&at("a:1")).is_err());
    }
}
