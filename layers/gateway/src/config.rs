//! The settings of a gateway. [`server_common::arguments`] reads them from flags, files and environment variables.

use std::net::IpAddr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use server_common::arguments::{FlagValue, SecurityFlags};
use server_common::limiter::Limiter;
use server_common::listen_address;
use util::units::{ByteSize, Period};

/// The settings of a gateway. Every field is a setting of the same name in kebab case.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case", deny_unknown_fields)]
pub struct Config {
    /// IP address and port on which the gateway serves HTTP.
    pub addr: String,
    /// Name or IP address under which other machines reach the gateway. It appears in `status` and in etcd's member list. Empty
    /// means the address on which the gateway listens, or else the one from which it reaches the scheduler.
    pub advertise_host: String,
    /// Address of the scheduler. Several addresses are separated by commas.
    pub scheduler: String,
    /// Number of cores by which all thread pools are sized. `0` means the cores that the process may use.
    pub cores: u8,
    /// Limits on connections and requests in progress.
    pub limits: Limits,
    /// etcd's API.
    pub etcd: Etcd,
    /// TLS, and the roles of clients.
    pub security: security::Config,
    /// Logging.
    pub log: util::log::Config,
}

/// Limits over all clients. The HTTP port and etcd's port share them, except for `connections`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case", deny_unknown_fields)]
pub struct Limits {
    /// Maximum number of connections to the HTTP port, of which one IP address gets two thirds. Each watch needs one. At the
    /// limit, a new connection evicts an unauthenticated one, or is closed.
    pub connections: u32,
    /// Maximum number of requests in progress. Further ones are rejected. `0` means one for each 32 KiB of `limits.bytes`,
    /// which is about what each takes in addition to that limit.
    pub requests: u32,
    /// Maximum number of watches, streams, open transactions, and requests that wait for a lock. `0` means one for each 16 KiB
    /// of `limits.bytes`, which is about what each takes in addition to that limit.
    pub streams: u32,
    /// Maximum memory for the keys and values of requests, responses, open transactions and watches. Further requests are
    /// rejected.
    pub bytes: ByteSize,
    /// An open transaction is rolled back after this time without a request.
    pub transaction_idle: Period,
    /// An open transaction is rolled back at this age, because it holds garbage collection back for the whole cluster.
    pub transaction_age: Period,
}

/// The port of etcd's API.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case", deny_unknown_fields)]
pub struct Etcd {
    /// IP address and port on which the gateway serves etcd's API. If it is empty, the gateway does not.
    pub addr: String,
    /// URLs for the member list, separated by commas. Set them only if clients reach this gateway at another port, or through a
    /// proxy. The other gateways are listed anyway.
    pub advertise_urls: String,
}

/// Lower bound of `limits.bytes`: the largest request and its response, with some headroom.
const BYTES_MIN: ByteSize = ByteSize::mib(64);

/// The approximate memory of a small request in progress, and of an idle stream or watcher.
const REQUEST_BYTES: usize = 32 << 10;
const STREAM_BYTES: usize = 16 << 10;

impl Default for Limits {
    fn default() -> Self {
        Limits {
            connections: 1024,
            requests: 0,
            streams: 0,
            bytes: ByteSize::mib(256),
            transaction_idle: Period::secs(60),
            transaction_age: Period::secs(600),
        }
    }
}

impl Limits {
    /// Returns the limiter for both ports.
    pub(crate) fn limiter(&self) -> Arc<Limiter> {
        let bytes = self.bytes.as_usize();
        let limit = |setting: u32, each| if setting == 0 { bytes / each } else { setting as usize };
        let requests = limit(self.requests, REQUEST_BYTES);
        Limiter::with_streams(requests, bytes, limit(self.streams, STREAM_BYTES))
    }
}

impl Default for Config {
    fn default() -> Self {
        Config {
            addr: "127.0.0.1:2383".to_owned(),
            advertise_host: String::new(),
            scheduler: "127.0.0.1:2379".to_owned(),
            cores: 0,
            limits: Limits::default(),
            etcd: Etcd::default(),
            security: security::Config::default(),
            log: util::log::Config::default(),
        }
    }
}

impl server_common::arguments::Config for Config {
    const PROGRAM: &'static str = "tinykv-gateway";
    const ABOUT: &'static str = "An HTTP gateway for a TinyKV cluster: reads and writes keys with curl, and from any \
         language.\n\n\
         Without arguments, the gateway listens on 127.0.0.1:2383, and connects to the cluster of the scheduler at \
         127.0.0.1:2379. Long flags may also be written with one dash: -addr=127.0.0.1:80.";
    const VARIABLES: &'static str = "TINYGATEWAY_";
    type Flags = Flags;

    fn validate(&self) -> Vec<String> {
        let mut problems = Vec::new();
        if listen_address(&self.addr).is_none() {
            problems.push(format!(
                "addr must be an IP address and a port, such as 127.0.0.1:2383, not {:?}",
                self.addr
            ));
        }
        if !self.advertise_host.is_empty() && !is_host(&self.advertise_host) {
            problems.push("advertise-host must be a name or an IP address that others can reach, without a port".to_owned());
        }
        let is_wildcard =
            listen_address(&self.etcd.addr).is_some_and(|addr| addr.ip().is_unspecified());
        let has_name = !self.advertise_host.is_empty() || !self.etcd.advertise_urls.is_empty();
        if is_wildcard && !has_name {
            problems.push(format!(
                "advertise-host must be set, because etcd's clients cannot use {}",
                self.etcd.addr
            ));
        }
        problems.extend(self.etcd.validate());
        if self.scheduler.trim().is_empty() {
            problems.push("scheduler must name an address, such as 127.0.0.1:2379".to_owned());
        }
        if self.limits.connections == 0 {
            problems.push("limits.connections must not be zero".to_owned());
        }
        if self.limits.transaction_idle.get().min(self.limits.transaction_age.get()).is_zero() {
            problems.push(
                "limits.transaction-idle and limits.transaction-age must not be zero".to_owned(),
            );
        }
        if self.limits.bytes < BYTES_MIN {
            problems.push("limits.bytes must be at least 64MiB".to_owned());
        }
        problems
            .extend(self.security.validate().into_iter().map(|text| format!("security.{text}")));
        problems
    }

    fn log(&self) -> &util::log::Config {
        &self.log
    }
}

/// Returns whether clients could connect to this name or IP address.
pub fn is_host(text: &str) -> bool {
    let is_name = !text.is_empty()
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-_".contains(&byte));
    text.parse::<IpAddr>().map_or(is_name, |ip| !ip.is_unspecified())
}

impl Etcd {
    fn validate(&self) -> Option<String> {
        let is_url =
            |url: &str| url.trim().starts_with("http://") || url.trim().starts_with("https://");
        if !self.advertise_urls.is_empty() && !self.advertise_urls.split(',').all(is_url) {
            return Some("etcd.advertise-urls must be URLs, such as https://host:2384".to_owned());
        }
        match listen_address(&self.addr) {
            None if !self.addr.is_empty() => Some(format!(
                "etcd.addr must be an IP address and a port, such as 127.0.0.1:2384, not {:?}",
                self.addr
            )),
            Some(_) | None => None,
        }
    }
}

/// The flags of a gateway.
#[derive(Debug, clap::Args)]
pub struct Flags {
    /// IP address and port to serve HTTP on [default: 127.0.0.1:2383].
    #[arg(long, value_name = "IP:PORT", global = true)]
    addr: Option<String>,

    /// Address of the scheduler, or a comma-separated list [default: 127.0.0.1:2379].
    #[arg(long, value_name = "HOST:PORT,...", global = true)]
    scheduler: Option<String>,

    /// IP address and port to serve etcd's API on, such as 127.0.0.1:2384 [default: none].
    #[arg(long, value_name = "IP:PORT", global = true)]
    etcd_addr: Option<String>,

    #[command(flatten)]
    security: SecurityFlags,
}

impl server_common::arguments::Flags for Flags {
    fn values(&self) -> Vec<FlagValue> {
        let own = FlagValue::given(&[
            ("addr", "-addr", &self.addr),
            ("scheduler", "-scheduler", &self.scheduler),
            ("etcd.addr", "-etcd-addr", &self.etcd_addr),
        ]);
        [own, self.security.values()].concat()
    }
}

#[cfg(test)]
mod tests {
    use std::ffi::OsString;

    use server_common::arguments::{Action, ArgumentsError, read};

    use super::*;

    fn action(arguments: &[&str]) -> Result<Action<Config>, ArgumentsError> {
        let arguments = std::iter::once("tinykv-gateway").chain(arguments.iter().copied());
        read(arguments.map(OsString::from), [])
    }

    #[test]
    fn flags_change_the_defaults() {
        let config = |arguments: &[&str]| match action(arguments).unwrap() {
            Action::Serve(loaded) => loaded.config,
            Action::Print(text) => panic!("{text}"),
        };
        assert_eq!(config(&[]), Config::default());
        let changed = config(&["-addr=127.0.0.1:0", "--set", "limits.requests=7"]);
        assert_eq!(changed.addr, "127.0.0.1:0");
        assert_eq!(changed.limits.requests, 7);
    }

    #[test]
    fn invalid_settings_are_rejected_with_every_reason() {
        let arguments = [
            "-addr=x",
            "-scheduler=",
            "--set",
            "limits.bytes=1MiB",
            "--set",
            "limits.connections=0",
        ];
        let error = action(&arguments).unwrap_err().to_string();
        for name in ["addr", "scheduler", "limits.bytes", "limits.connections", "security.key"] {
            let is_wrong = name != "security.key";
            assert_eq!(error.contains(&format!("\n  - {name} ")), is_wrong, "{name}: {error}");
        }
    }
}
