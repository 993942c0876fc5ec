//! The settings of the scheduler. [`server_common::arguments`] reads them from the file, the environment and the
//! command line.

use std::net::SocketAddr;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use server_common::arguments::{FlagValue, SecurityFlags};
use server_common::listen_address;
use util::units::{ByteSize, Period};

use crate::cluster::gc;
use crate::schedule;
use crate::url::{has_host, without_scheme};

/// Maximum size of a message that the scheduler reads.
pub const MESSAGE_BYTES_MAX: usize = 10 << 20;

/// The default port of a supervised etcd for the other members.
const PEER_PORT: u16 = 2380;

/// The settings. Every field is a setting of the same name in kebab case.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub struct Config {
    /// Name of this scheduler. Each scheduler of a cluster needs its own name.
    pub name: String,
    /// Directory for all data of the scheduler. Empty means `default.` followed by the name.
    pub data_dir: PathBuf,
    /// URL on which the scheduler serves stores, clients, and users of etcd's API. Only one URL is supported.
    pub client_urls: String,
    /// URL under which stores, clients and other schedulers reach this scheduler. Empty means the URL of `client-urls`.
    pub advertise_client_urls: String,
    /// IP address and port of the status pages: `/metrics`, `/status`, `/readyz` and others. Empty disables them.
    pub status_addr: String,
    /// IP address and port of the console, which shows the cluster in a browser. Empty disables it.
    pub http_addr: String,
    /// Required id of the cluster. The scheduler does not start with the data of another cluster. `0` accepts any
    /// cluster, and chooses an id for a new one.
    pub cluster_id: u64,
    /// Number of cores by which all thread pools are sized. `0` means the cores that the process may use.
    pub cores: u8,
    /// The schedulers of a new cluster, each as `NAME=PEER-URL`. This setting, `join` and `peer-urls` each make the
    /// scheduler run etcd. Without them and `etcd-endpoints`, it is the only scheduler, and needs no etcd. The first
    /// start waits until all of these schedulers run.
    pub initial_cluster: Vec<String>,
    /// Client URLs of schedulers whose cluster this one joins at its first start. If `initial-cluster` names only this
    /// scheduler, it forms a new cluster once all of these run and have none.
    pub join: Vec<String>,
    /// URL on which this scheduler's etcd serves those of the others. Empty means the advertised URL.
    pub peer_urls: String,
    /// URL under which the others reach this scheduler's etcd. Empty means its URL in `initial-cluster`, or else
    /// `peer-urls`, or else port 2380 of the host of its client URL.
    pub advertise_peer_urls: String,
    /// Make this scheduler the only member after most others are permanently lost, and exit.
    pub force_new_cluster: bool,
    /// URLs of an external etcd, for operators who run their own.
    pub etcd_endpoints: Vec<String>,
    /// Only with etcd: time after which a leading scheduler is replaced if it writes nothing. The lease grows
    /// to at most 8 s while writes are slow.
    pub lease: Period,
    /// Length of the window of timestamps that the scheduler reserves on disk in advance. A longer window means fewer
    /// writes. After a restart, timestamps continue after the window.
    pub tso_save_interval: Period,
    /// Pause between two passes that compare the replicas of all regions in the background. A pass takes about a
    /// hundredth of one core of a store. `0s` disables the comparisons.
    pub check_period: Period,
    /// Rebuild lost metadata from these files of `tinykv-ctl inventory`, one per store, and exit.
    pub rebuild: Vec<PathBuf>,
    /// Ids of the stores that are permanently lost, and have no inventory for the rebuild.
    pub lost: Vec<String>,
    /// Use of etcd.
    pub etcd: Etcd,
    /// Replication of regions.
    pub replication: Replication,
    /// Balancing and repair.
    pub schedule: schedule::config::Config,
    /// Garbage collection.
    pub gc: gc::Config,
    /// Limits on requests in progress.
    pub limits: Limits,
    /// Encryption of connections, and the roles of clients.
    pub security: security::Config,
    /// Logging.
    pub log: util::log::Config,
    /// Storage engine.
    pub engine: engine::Config,
}

/// The use of etcd.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case", deny_unknown_fields)]
pub struct Etcd {
    /// Binary of a supervised etcd, version 3.4 or newer. A name without a directory is looked up in `PATH`.
    pub binary: PathBuf,
    /// PEM file with the CA certificate of etcd, which must not be the CA of the cluster.
    pub ca: PathBuf,
    /// PEM file with the certificate of a supervised etcd, or the one that the scheduler presents to an external etcd.
    pub certificate: PathBuf,
    /// PEM file with the private key of `etcd.certificate`.
    pub key: PathBuf,
    /// How long etcd keeps old revisions of all its keys at most. With `0s` the schedulers neither compact nor
    /// defragment it, which suits an external etcd that also serves other applications.
    pub history: Period,
    /// Size of the data in etcd, including its history, above which the puts of clients are rejected. The history is
    /// compacted early when it has grown by half of this size.
    pub quota: ByteSize,
}

/// The replication of regions.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case", deny_unknown_fields)]
pub struct Replication {
    /// Number of replicas of each region. It applies to a new cluster; `tinykv-ctl config set` changes it later.
    pub max_replicas: u32,
}

/// Limits on requests in progress, over all clients. Further requests are rejected, and clients retry them.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case", deny_unknown_fields)]
pub struct Limits {
    /// Maximum number of requests in progress, over all clients. Further requests are rejected, and clients retry them.
    pub requests: u32,
    /// Maximum memory for requests in progress and for responses that clients have not received yet. Further requests
    /// are rejected, and clients retry them.
    pub bytes: ByteSize,
    /// Maximum number of open streams for timestamps and heartbeats.
    pub streams: u32,
}

impl Default for Limits {
    fn default() -> Self {
        Limits { requests: 8192, bytes: ByteSize::mib(64), streams: 8192 }
    }
}

impl Default for Etcd {
    fn default() -> Self {
        Etcd {
            binary: "etcd".into(),
            ca: PathBuf::new(),
            certificate: PathBuf::new(),
            key: PathBuf::new(),
            history: Period::secs(300),
            quota: ByteSize::mib(16),
        }
    }
}

impl Default for Replication {
    fn default() -> Self {
        Replication { max_replicas: 3 }
    }
}

impl Default for Config {
    fn default() -> Self {
        // The scheduler stores little data: a few store records and a few etcd keys.
        let mut engine =
            engine::Config { block_cache: ByteSize::mib(16), ..engine::Config::default() };
        // A small WAL is recycled soon. Syncing a recycled file is cheaper than syncing one that grows.
        engine.raft.write_buffer = ByteSize::kib(256);
        engine.raft.log_size = ByteSize::mib(64);
        Config {
            name: "tinyscheduler".to_owned(),
            data_dir: PathBuf::new(),
            client_urls: "http://127.0.0.1:2379".to_owned(),
            advertise_client_urls: String::new(),
            status_addr: "127.0.0.1:2381".to_owned(),
            http_addr: "127.0.0.1:2382".to_owned(),
            cluster_id: 0,
            cores: 0,
            initial_cluster: Vec::new(),
            join: Vec::new(),
            peer_urls: String::new(),
            advertise_peer_urls: String::new(),
            force_new_cluster: false,
            etcd_endpoints: Vec::new(),
            lease: Period::secs(2),
            check_period: Period::secs(300),
            tso_save_interval: Period::secs(3),
            rebuild: Vec::new(),
            lost: Vec::new(),
            etcd: Etcd::default(),
            replication: Replication::default(),
            schedule: schedule::config::Config::default(),
            gc: gc::Config::default(),
            limits: Limits::default(),
            security: security::Config::default(),
            log: util::log::Config::default(),
            engine,
        }
    }
}

/// Returns the address of a URL such as `http://127.0.0.1:2379`. The section `security` alone decides about
/// encryption, so that it can be switched on without a change of the URLs.
pub fn address(url: &str) -> Option<SocketAddr> {
    listen_address(without_scheme(url)?)
}

impl Config {
    /// Returns the settings of the connections to etcd.
    pub fn etcd_security(&self) -> security::Config {
        let Etcd { ca, certificate, key, .. } = self.etcd.clone();
        let min_tls = self.security.min_tls;
        security::Config { ca, certificate, key, min_tls, ..security::Config::default() }
    }

    /// Returns the directory for all data.
    pub fn data_dir(&self) -> PathBuf {
        if self.data_dir.as_os_str().is_empty() {
            return PathBuf::from(format!("default.{}", self.name));
        }
        self.data_dir.clone()
    }

    /// Returns the working directory of a supervised etcd.
    pub fn etcd_dir(&self) -> PathBuf {
        self.data_dir().join("etcd")
    }

    /// Returns whether this scheduler runs a member of etcd.
    pub fn supervises_etcd(&self) -> bool {
        let has_members = !self.initial_cluster.is_empty() || !self.join.is_empty();
        let has_urls = !self.peer_urls.is_empty() || !self.advertise_peer_urls.is_empty();
        has_members || has_urls || self.force_new_cluster
    }

    /// Returns the URL under which the other members reach this scheduler's etcd.
    pub fn advertised_peer_url(&self) -> String {
        let prefix = format!("{}=", self.name);
        let listed = self.initial_cluster.iter().find_map(|member| member.strip_prefix(&prefix));
        let given =
            [self.advertise_peer_urls.as_str(), listed.unwrap_or_default(), &self.peer_urls];
        if let Some(url) = given.into_iter().find(|url| !url.is_empty()) {
            return url.trim_end_matches('/').to_owned();
        }
        let client = if self.advertise_client_urls.is_empty() {
            &self.client_urls
        } else {
            &self.advertise_client_urls
        };
        let (host, _) =
            without_scheme(client).and_then(|it| it.rsplit_once(':')).unwrap_or_default();
        let scheme = if self.etcd_security().is_on() { "https" } else { "http" };
        format!("{scheme}://{host}:{PEER_PORT}")
    }

    /// Returns the address on which this scheduler's etcd serves the other members.
    pub fn peer_addr(&self) -> Option<SocketAddr> {
        if self.peer_urls.is_empty() {
            address(&self.advertised_peer_url())
        } else {
            address(&self.peer_urls)
        }
    }

    /// Returns this scheduler as an item of `initial-cluster`.
    pub fn own_member(&self) -> String {
        format!("{}={}", self.name, self.advertised_peer_url())
    }

    /// Checks the settings of a supervised etcd.
    fn validate_peers(&self, require: &mut impl FnMut(bool, &str)) {
        require(
            self.etcd_endpoints.is_empty(),
            "etcd-endpoints cannot be combined with initial-cluster, join or peer-urls",
        );
        require(!self.name.contains(['=', ',']), "name must not contain = or a comma");
        let is_member = |item: &String| item.split_once('=').is_some_and(|(_, url)| has_host(url));
        let listed = &self.initial_cluster;
        require(
            listed.iter().all(is_member),
            "initial-cluster must be a list such as a=http://10.0.0.1:2380,b=...",
        );
        require(
            listed.is_empty() || listed.contains(&self.own_member()),
            "initial-cluster must contain this scheduler's name with its advertised peer URL",
        );
        require(
            listed.len() <= 1 || self.join.is_empty(),
            "join cannot be combined with other schedulers in initial-cluster",
        );
        require(
            self.join.iter().all(|url| has_host(url)),
            "join must be URLs, such as http://10.0.0.1:2379",
        );
        require(
            self.peer_addr().is_some(),
            "peer-urls must be one URL with an IP address, such as http://0.0.0.0:2380",
        );
        let advertised = self.advertised_peer_url();
        require(
            has_host(&advertised)
                && address(&advertised)
                    .is_none_or(|addr| !addr.ip().is_unspecified() && addr.port() != 0),
            "advertise-peer-urls must be one URL that other machines can reach",
        );
        let is_https = advertised.starts_with("https://");
        require(
            is_https || !self.security.is_on() || self.security.accept_plain,
            "peer-urls of an encrypted cluster must begin with https, and need etcd.ca, etcd.certificate and etcd.key",
        );
        require(
            !is_https || self.etcd_security().is_on(),
            "peer-urls with https need etcd.ca, etcd.certificate and etcd.key; see docs/operate/security.md",
        );
    }

    /// Returns the gRPC address. The settings must be valid.
    pub fn client_addr(&self) -> SocketAddr {
        address(&self.client_urls).expect("the settings were validated")
    }
}

impl server_common::arguments::Config for Config {
    const PROGRAM: &'static str = "tinyscheduler-server";
    const ABOUT: &'static str = "The scheduler of a TinyKV cluster: assigns timestamps and ids, \
         balances regions, and serves etcd's API.\n\n\
         Without arguments, the scheduler listens on http://127.0.0.1:2379 and keeps its data in \
         ./default.tinyscheduler. Long flags may also be written with one dash: -data-dir=sched.";
    const VARIABLES: &'static str = "TINYSCHEDULER_";
    type Flags = Flags;

    fn validate(&self) -> Vec<String> {
        let mut problems = Vec::new();
        let mut require = |holds: bool, problem: &str| {
            if !holds {
                problems.push(problem.to_owned());
            }
        };
        require(!self.name.is_empty(), "name must not be empty");
        if self.supervises_etcd() {
            self.validate_peers(&mut require);
        }
        let serves = address(&self.client_urls);
        require(serves.is_some(), "client-urls must be one URL, such as http://127.0.0.1:2379");
        let own = [&self.client_urls, &self.advertise_client_urls];
        let is_https = |url: &String| url.starts_with("https://");
        require(
            self.security.is_on() || !own.into_iter().any(is_https),
            "https needs certificates; set security.ca, security.certificate and security.key",
        );
        let advertised = self.advertise_client_urls.as_str();
        require(
            advertised.is_empty() || has_host(advertised),
            "advertise-client-urls must be one URL, such as http://192.168.1.7:2379",
        );
        require(
            address(advertised).is_none_or(|addr| !addr.ip().is_unspecified()),
            "advertise-client-urls must be a URL that other machines can reach",
        );
        require(
            serves.is_none_or(|addr| !addr.ip().is_unspecified()) || !advertised.is_empty(),
            "advertise-client-urls must be set if client-urls listens on all addresses",
        );
        let is_port = |addr: &str| addr.is_empty() || listen_address(addr).is_some();
        let status = is_port(&self.status_addr);
        require(status, "status-addr must be an IP address and a port, or empty");
        require(is_port(&self.http_addr), "http-addr must be an IP address and a port, or empty");
        let etcd = self.etcd_endpoints.iter().all(|url| has_host(url));
        require(etcd, "etcd-endpoints must be URLs, such as http://127.0.0.1:12379");
        let to_etcd = self.etcd_security();
        require(
            to_etcd.is_on() || !self.etcd_endpoints.iter().any(is_https),
            "etcd-endpoints with https need etcd.ca, etcd.certificate and etcd.key, from a \
             certificate authority that only etcd uses; see docs/operate/security.md",
        );
        require(self.lost.is_empty() || !self.rebuild.is_empty(), "lost needs rebuild");
        require(self.lease >= Period::secs(1), "lease must be at least 1s");
        let window = Period::millis(100)..=Period::secs(60);
        require(window.contains(&self.tso_save_interval), "tso-save-interval must be 100ms to 1m");
        require(self.replication.max_replicas > 0, "replication.max-replicas must not be zero");
        require(self.gc.life_time >= Period::secs(1), "gc.life-time must be at least 1s");
        require(self.gc.period >= Period::millis(100), "gc.period must be at least 100ms");
        let Limits { requests, bytes, streams } = &self.limits;
        require(*requests > 0, "limits.requests must not be zero");
        let message = bytes.as_usize() >= MESSAGE_BYTES_MAX;
        require(message, "limits.bytes must be at least 10MiB, which is one message");
        require(*streams > 0, "limits.streams must not be zero");
        problems.extend(self.security.validate().iter().map(|text| format!("security.{text}")));
        problems.extend(self.schedule.validate().iter().map(|text| format!("schedule.{text}")));
        problems.extend(to_etcd.validate().iter().map(|text| format!("etcd.{text}")));
        problems.extend(self.engine.validate().iter().map(|text| format!("engine.{text}")));
        problems
    }

    fn log(&self) -> &util::log::Config {
        &self.log
    }
}

/// The flags of the scheduler.
#[derive(Debug, clap::Args)]
pub struct Flags {
    /// Name of this scheduler [default: tinyscheduler].
    #[arg(long, value_name = "NAME", global = true)]
    name: Option<String>,

    /// Directory for all data; created if it does not exist [default: default.NAME].
    #[arg(long, value_name = "DIR", global = true)]
    data_dir: Option<String>,

    /// URL to serve stores and clients on [default: <http://127.0.0.1:2379>].
    #[arg(long, value_name = "URL", global = true)]
    client_urls: Option<String>,

    /// URL under which others reach this scheduler [default: that of --client-urls].
    #[arg(long, value_name = "URL", global = true)]
    advertise_client_urls: Option<String>,

    /// IP address and port of the status pages, such as /metrics [default: 127.0.0.1:2381].
    #[arg(long, value_name = "IP:PORT", global = true)]
    status_addr: Option<String>,

    /// IP address and port of the console, which shows the cluster in a browser [default: 127.0.0.1:2382].
    #[arg(long, value_name = "IP:PORT", global = true)]
    http_addr: Option<String>,

    /// The schedulers of a new cluster, each as NAME=PEER-URL. Each scheduler then runs a member of etcd.
    #[arg(long, value_name = "LIST", global = true)]
    initial_cluster: Option<String>,

    /// Client URLs of schedulers whose cluster this one joins.
    #[arg(long, value_name = "URLS", global = true)]
    join: Option<String>,

    /// URL on which this scheduler's etcd serves those of the others [default: the advertised URL].
    #[arg(long, value_name = "URL", global = true)]
    peer_urls: Option<String>,

    /// URL under which the others reach this scheduler's etcd [default: from --initial-cluster or --peer-urls].
    #[arg(long, value_name = "URL", global = true)]
    advertise_peer_urls: Option<String>,

    /// Make this scheduler the only member after most others are permanently lost, and exit.
    #[arg(long, global = true)]
    force_new_cluster: bool,

    /// URLs of an external etcd, for operators who run their own.
    #[arg(long, value_name = "URLS", global = true)]
    etcd_endpoints: Option<String>,

    /// Rebuild lost metadata from these files of `tinykv-ctl inventory`, one per store, and exit.
    #[arg(long, value_name = "FILES", global = true)]
    rebuild: Option<String>,

    /// Ids of the stores that are permanently lost, and have no inventory for the rebuild.
    #[arg(long, value_name = "IDS", global = true)]
    lost: Option<String>,

    #[command(flatten)]
    security: SecurityFlags,
}

impl server_common::arguments::Flags for Flags {
    fn values(&self) -> Vec<FlagValue> {
        let force = self.force_new_cluster.then(|| "true".to_owned());
        let own = FlagValue::given(&[
            ("name", "-name", &self.name),
            ("data-dir", "-data-dir", &self.data_dir),
            ("client-urls", "-client-urls", &self.client_urls),
            ("advertise-client-urls", "-advertise-client-urls", &self.advertise_client_urls),
            ("status-addr", "-status-addr", &self.status_addr),
            ("http-addr", "--http-addr", &self.http_addr),
            ("initial-cluster", "-initial-cluster", &self.initial_cluster),
            ("join", "-join", &self.join),
            ("peer-urls", "-peer-urls", &self.peer_urls),
            ("advertise-peer-urls", "-advertise-peer-urls", &self.advertise_peer_urls),
            ("force-new-cluster", "-force-new-cluster", &force),
            ("etcd-endpoints", "--etcd-endpoints", &self.etcd_endpoints),
            ("rebuild", "--rebuild", &self.rebuild),
            ("lost", "--lost", &self.lost),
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
        let arguments = std::iter::once("tinyscheduler-server").chain(arguments.iter().copied());
        read(arguments.map(OsString::from), [])
    }

    fn config(arguments: &[&str]) -> Config {
        match action(arguments).unwrap() {
            Action::Serve(loaded) => loaded.config,
            Action::Print(text) => panic!("{text}"),
        }
    }

    #[test]
    fn defaults_apply_and_are_valid() {
        assert_eq!(config(&[]), Config::default());
        assert_eq!(Config::default().data_dir(), PathBuf::from("default.tinyscheduler"));
    }

    #[test]
    fn go_tinykv_flags_work_with_one_or_two_dashes() {
        let config = config(&[
            "-name=a",
            "--data-dir=d",
            "-client-urls=http://127.0.0.1:1",
            "-advertise-client-urls",
            "http://sched:1",
            "-L",
            "warn",
            "--etcd-endpoints=http://a:2379,http://b:2379",
        ]);
        assert_eq!((config.name.as_str(), config.data_dir()), ("a", PathBuf::from("d")));
        assert_eq!(config.client_addr(), "127.0.0.1:1".parse().unwrap());
        assert_eq!(config.advertise_client_urls, "http://sched:1");
        assert_eq!(config.log.level.as_str(), "warn");
        assert_eq!(config.etcd_endpoints, ["http://a:2379", "http://b:2379"]);
    }

    #[test]
    fn invalid_settings_are_rejected_by_name() {
        let cases: [(&[&str], &str); 13] = [
            (&["--etcd-endpoints=https://a:2379"], "etcd-endpoints with https need etcd.ca"),
            (&["--set", "etcd.ca=ca.pem"], "etcd.certificate and key must name a file"),
            (&["-peer-urls=http://0.0.0.0:2380"], "advertise-peer-urls must be one URL"),
            (&["-peer-urls=https://127.0.0.1:2380"], "peer-urls with https need etcd.ca"),
            (
                &["-join=http://a:2379", "--ca=a", "--certificate=b", "--key=c"],
                "must begin with https",
            ),
            (
                &["-initial-cluster=other=http://127.0.0.1:2380"],
                "must contain this scheduler's name",
            ),
            (&["-join=http://a:2379", "--etcd-endpoints=http://b:2379"], "cannot be combined"),
            (&["-client-urls=127.0.0.1:2379"], "client-urls must be one URL"),
            (&["-client-urls=http://0.0.0.0:2379"], "advertise-client-urls must be set"),
            (
                &["-advertise-client-urls=http://0.0.0.0:2379"],
                "advertise-client-urls must be a URL that other machines can reach",
            ),
            (&["-advertise-client-urls=localhost:2379"], "advertise-client-urls must be one URL"),
            (&["--set", "shedule.min-interval=1s"], "did you mean schedule.min-interval?"),
            (&["--set", "schedule.max-interval=1ms"], "schedule.max-interval must be at least"),
        ];
        for (arguments, message) in cases {
            let error = action(arguments).unwrap_err().to_string();
            assert!(error.contains(message), "{arguments:?}: {error}");
        }
    }

    #[test]
    fn the_effective_settings_are_printed_with_their_origin() {
        let Action::Print(text) = action(&["config", "-name=a"]).unwrap() else {
            panic!("it should print");
        };
        assert!(text.contains("name = \"a\"  # from the flag -name\n"), "{text}");
        assert!(text.contains("[schedule]\n"), "{text}");
    }
}
