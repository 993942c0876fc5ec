//! The settings of a node. [`server_common::arguments`] reads them from flags, files and environment variables.

pub(crate) mod address;
pub(crate) mod labels;
pub(crate) mod machine;

use std::net::SocketAddr;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use server_common::arguments::{FlagValue, SecurityFlags};
use server_common::listen_address;
use util::units::{ByteSize, Period};

use self::labels::Labels;
use self::machine::Machine;

/// Maximum size of a gRPC message: the largest value with its key and the other fields. Go TinyKV has the
/// same limit.
pub const MESSAGE_BYTES_MAX: usize = 10 << 20;

/// The settings of a node. Every field is a setting of the same name in kebab case.
#[expect(clippy::struct_excessive_bools, reason = "each is a setting of its own")]
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub struct Config {
    /// IP address and port on which the store serves clients and other stores.
    pub addr: String,
    /// Directory for all data of the store. It is created if it does not exist.
    pub path: PathBuf,
    /// Address under which clients and other stores reach this store. Empty means the address of `addr`, or if that is
    /// `0.0.0.0` or `[::]`, the address from which the store reaches the scheduler.
    pub advertise_addr: String,
    /// IP address and port of the status pages: `/metrics`, `/status`, `/readyz` and others. Empty disables them.
    pub status_addr: String,
    /// Address of the scheduler. Several addresses are separated by commas.
    pub scheduler: String,
    /// Location of the store, as in `zone=a,host=h1`. The scheduler keeps the replicas of a region in different zones,
    /// or else on different hosts.
    pub labels: String,
    /// Whether the store belongs to a cluster and replicates its data. `false` means a single node without a scheduler
    /// and without regions.
    pub raft: bool,
    /// Only with `raft = false`: whether each write is synced to disk before the response. `false` makes writes faster,
    /// but a power failure can lose the last ones. A crash of the process loses none.
    pub sync: bool,
    /// Whether the gRPC reflection service is enabled, with which tools list the available RPCs.
    pub reflection: bool,
    /// Size of a file that keeps space free on the disk. If the disk is full when the store starts, the store deletes
    /// the file and can run. New data is rejected while less than four times this size is free, and less than a quarter
    /// of the disk. `0` disables both.
    pub reserve: ByteSize,
    /// How often the engines free the disk space of deleted keys. On an almost full disk they do so every second.
    /// Expired raw keys are deleted as often, but at least once a minute.
    pub reclaim_period: Period,
    /// Pause before each pass of the scrub, which finds corrupt files. A pass reads for a hundredth of the time. `0s`
    /// disables it.
    pub scrub_period: Period,
    /// Memory from which the sizes of caches and buffers are derived. `0` means the memory of the machine, or the limit
    /// of the cgroup if that is lower. Set it if the store shares the machine.
    pub memory: ByteSize,
    /// Number of cores by which all thread pools are sized. `0` means the cores that the process may use.
    pub cores: u8,
    /// Duration from which a request is logged as slow, with the time of each of its phases. `0s` disables that.
    pub slow_threshold: Period,
    /// Time without progress of the Raft log or the apply thread after which the store fails `/livez` and exits. Choose
    /// more than the longest write stall of the engine. `0s` disables the watchdog.
    pub watchdog_timeout: Period,
    /// Simulates a network partition from the scheduler and from all other stores, for failure drills. Clients still
    /// reach the store.
    pub cut_off: bool,
    /// Limits on requests in progress.
    pub limits: Limits,
    /// Detection of hot regions.
    pub hot_regions: HotRegions,
    /// Encryption of connections, and the roles of clients.
    pub security: security::Config,
    /// Logging.
    pub log: util::log::Config,
    /// Storage engines.
    pub engine: engine::Config,
    /// Regions and their replication.
    pub raftstore: raftstore::Config,
}

/// Limits on requests in progress, over all clients. Further requests are rejected, and clients retry them.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case", deny_unknown_fields)]
pub struct Limits {
    /// Maximum number of requests in progress, over all clients. Further requests are rejected, and clients retry them.
    pub requests: u32,
    /// Maximum memory for requests in progress and for responses that clients have not received yet. Further requests
    /// are rejected, and clients retry them. `0` means an eighth of `memory`, and at most 256 MiB.
    pub bytes: ByteSize,
    /// Maximum rate at which the store sends snapshots, in bytes per second over all receivers.
    pub snapshot_bytes: ByteSize,
}

impl Default for Limits {
    fn default() -> Self {
        Limits { requests: 8192, bytes: ByteSize::new(0), snapshot_bytes: ByteSize::mib(100) }
    }
}

/// The measurement of the load of regions.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case", deny_unknown_fields)]
pub struct HotRegions {
    /// Reads and writes per second below which a region is never split for its load. Above this rate, it is split if that
    /// relieves a hot store (`schedule.hot-store-percent`). `0` disables these splits.
    pub qps_threshold: u64,
    /// Time over which the store measures its request rate. A split needs two such periods.
    pub period: Period,
}

impl Default for HotRegions {
    fn default() -> Self {
        HotRegions { qps_threshold: 50, period: Period::secs(10) }
    }
}

impl Default for Config {
    fn default() -> Self {
        Config {
            addr: "127.0.0.1:20160".to_owned(),
            path: PathBuf::from("data"),
            advertise_addr: String::new(),
            status_addr: "127.0.0.1:20180".to_owned(),
            scheduler: "127.0.0.1:2379".to_owned(),
            labels: String::new(),
            raft: true,
            sync: true,
            reflection: false,
            reserve: ByteSize::mib(256),
            reclaim_period: Period::secs(20),
            scrub_period: Period::secs(60),
            memory: ByteSize::new(0),
            cores: 0,
            // A put waits a little longer than this for a lock, before its client has to try again.
            slow_threshold: Period::millis(200),
            watchdog_timeout: Period::secs(60),
            cut_off: false,
            limits: Limits::default(),
            hot_regions: HotRegions::default(),
            security: security::Config::default(),
            log: util::log::Config::default(),
            engine: engine::Config {
                block_cache: ByteSize::new(0),
                write_buffer_total: ByteSize::new(0),
                kv: engine::RocksConfig { open_files: 0, ..engine::RocksConfig::default() },
                ..engine::Config::default()
            },
            raftstore: raftstore::Config::default(),
        }
    }
}

impl Config {
    /// Returns a message for each invalid setting, which starts with the name of the setting.
    pub fn validate(&self) -> Vec<String> {
        let mut problems = Vec::new();
        if listen_address(&self.addr).is_none() {
            problems.push(format!(
                "addr must be an IP address and a port, such as 127.0.0.1:20160, not {:?}",
                self.addr
            ));
        }
        let advertised = self.advertise_addr.parse::<SocketAddr>();
        if advertised.is_ok_and(|address| address.ip().is_unspecified()) {
            problems.push(format!(
                "advertise-addr must be an address that other machines can reach, not {:?}",
                self.advertise_addr
            ));
        }
        if !self.status_addr.is_empty() && listen_address(&self.status_addr).is_none() {
            problems.push("status-addr must be an IP address and a port, or empty".to_owned());
        }
        problems.extend(Labels::parse(&self.labels).err());
        // The scheduler expects to see the load of a new leader after 20 seconds.
        if !(Period::secs(1)..=Period::secs(10)).contains(&self.hot_regions.period) {
            problems.push("hot-regions.period must be between 1s and 10s".to_owned());
        }
        if self.reclaim_period < Period::secs(1) {
            problems.push("reclaim-period must be at least 1s".to_owned());
        }
        if self.limits.requests == 0 {
            problems.push("limits.requests must not be zero".to_owned());
        }
        if self.memory.get() != 0 && self.memory < ByteSize::mib(256) {
            problems
                .push("memory must be at least 256MiB, or 0 for that of the machine".to_owned());
        }
        let fitted = Machine::ASSUMED.fit(self);
        if fitted.limits.bytes.as_usize() < MESSAGE_BYTES_MAX {
            problems.push("limits.bytes must be at least 10MiB, which is one message".to_owned());
        }
        if self.limits.snapshot_bytes < ByteSize::mib(1) {
            problems.push("limits.snapshot-bytes must be at least 1MiB".to_owned());
        }
        if self.path.as_os_str().is_empty() {
            problems.push("path must name a directory".to_owned());
        }
        if self.raft && self.scheduler.trim().is_empty() {
            problems.push("scheduler must name an address, such as 127.0.0.1:2379".to_owned());
        }
        problems
            .extend(self.security.validate().into_iter().map(|text| format!("security.{text}")));
        let regions = self.raftstore.validate();
        problems.extend(regions.into_iter().map(|text| format!("raftstore.{text}")));
        problems.extend(fitted.engine.validate().into_iter().map(|text| format!("engine.{text}")));
        problems
    }
}

impl server_common::arguments::Config for Config {
    const PROGRAM: &'static str = "tinykv-server";
    const ABOUT: &'static str = "A TinyKV store: serves replicas of regions over gRPC.\n\n\
         Without arguments, the store listens on 127.0.0.1:20160, keeps its data in ./data, and \
         joins the cluster of the scheduler at 127.0.0.1:2379. Long flags may also be written with \
         one dash: -path=data.";
    const VARIABLES: &'static str = "TINYKV_";
    type Flags = Flags;

    fn validate(&self) -> Vec<String> {
        Config::validate(self)
    }

    fn log(&self) -> &util::log::Config {
        &self.log
    }
}

/// The flags of a node.
#[derive(Debug, clap::Args)]
pub struct Flags {
    /// IP address and port to serve clients and other stores on [default: 127.0.0.1:20160].
    #[arg(long, value_name = "IP:PORT", global = true)]
    addr: Option<String>,

    /// Directory for all data; created if it does not exist [default: data].
    #[arg(long, value_name = "DIR", global = true)]
    path: Option<String>,

    /// IP address and port of the status pages, such as /metrics [default: 127.0.0.1:20180].
    #[arg(long, value_name = "IP:PORT", global = true)]
    status_addr: Option<String>,

    /// Address of the scheduler; several addresses with commas between them [default: 127.0.0.1:2379].
    #[arg(long, value_name = "HOST:PORT,...", global = true)]
    scheduler: Option<String>,

    /// Location of the store; the scheduler keeps replicas in different zones and on different hosts.
    #[arg(long, value_name = "zone=NAME,host=NAME", global = true)]
    labels: Option<String>,

    /// Run a single node without a scheduler and without replication.
    #[arg(long, global = true)]
    standalone: bool,

    #[command(flatten)]
    security: SecurityFlags,
}

impl server_common::arguments::Flags for Flags {
    fn values(&self) -> Vec<FlagValue> {
        let raft = self.standalone.then(|| "false".to_owned());
        let own = FlagValue::given(&[
            ("addr", "-addr", &self.addr),
            ("path", "-path", &self.path),
            ("status-addr", "-status-addr", &self.status_addr),
            ("scheduler", "-scheduler", &self.scheduler),
            ("labels", "--labels", &self.labels),
            ("raft", "--standalone", &raft),
        ]);
        [own, self.security.values()].concat()
    }
}

#[cfg(test)]
mod tests {
    use std::ffi::OsString;

    use server_common::arguments::{Action, ArgumentsError, read};

    use super::*;

    fn action(
        arguments: &[&str],
        variables: &[(&str, &str)],
    ) -> Result<Action<Config>, ArgumentsError> {
        let arguments = std::iter::once("tinykv-server").chain(arguments.iter().copied());
        let variables = variables.iter().map(|&(n, v)| (n.to_owned(), v.to_owned()));
        read(arguments.map(OsString::from), variables)
    }

    fn config(arguments: &[&str], variables: &[(&str, &str)]) -> Config {
        match action(arguments, variables).unwrap() {
            Action::Serve(loaded) => {
                assert_eq!(loaded.unknown, Vec::<String>::new());
                loaded.config
            }
            Action::Print(text) => panic!("{text}"),
        }
    }

    #[test]
    fn without_arguments_the_defaults_apply() {
        assert_eq!(config(&[], &[]), Config::default());
        assert_eq!(Config::default().validate(), Vec::<String>::new());
    }

    #[test]
    fn flags_override_environment_variables() {
        let variables = [("TINYKV_ADDR", "127.0.0.1:1"), ("TINYKV_SYNC", "false")];
        for path in [["-path=x", "-loglevel=warn"], ["--path=x", "--loglevel=warn"]] {
            let config = config(&[path[0], path[1], "-addr", "127.0.0.1:2"], &variables);
            assert_eq!(config.addr, "127.0.0.1:2");
            assert_eq!(config.path, PathBuf::from("x"));
            assert_eq!(config.log.level.as_str(), "warn");
            assert!(!config.sync && config.raft);
        }
        let config = config(&["--standalone", "--set", "engine.kv.write-buffers=7"], &[]);
        assert!(!config.raft);
        assert_eq!(config.engine.kv.write_buffers, 7);
    }

    #[test]
    fn log_level_falls_back_to_its_environment_variable() {
        let level = |arguments: &[&str], value: &str| {
            config(arguments, &[("LOG_LEVEL", value)]).log.level.as_str().to_owned()
        };
        assert_eq!(level(&[], "warn"), "warn");
        assert_eq!(level(&[], ""), "info");
        assert_eq!(level(&["-loglevel=error"], "warn"), "error");
        let Action::Serve(loaded) = action(&[], &[("TINYKV_SYNCC", "false")]).unwrap() else {
            panic!("it should serve");
        };
        assert_eq!(loaded.unknown, ["TINYKV_SYNCC"]);
    }

    #[test]
    fn the_effective_settings_are_printed_with_their_origin() {
        let Action::Print(text) = action(&["config", "-addr=127.0.0.1:9"], &[]).unwrap() else {
            panic!("it should print");
        };
        assert!(text.contains("addr = \"127.0.0.1:9\"  # from the flag -addr\n"), "{text}");
        assert!(text.contains("path = \"data\"  # default\n"), "{text}");
    }

    #[test]
    fn invalid_settings_are_rejected_with_every_reason() {
        let cases: [(&[&str], &str); 6] = [
            (&["-adr=x"], "--adr"),
            (&["--set", "syn=true"], "did you mean sync?"),
            (&["--set", "sync=perhaps"], "write true or false"),
            (&["--set", "advertise-addr=0.0.0.0:20160"], "advertise-addr must be an address"),
            (&["-loglevel=loud"], "log.level cannot be \"loud\""),
            (
                &["-addr=nowhere", "--set", "engine.kv.write-buffers=1"],
                "\n  - addr must be an IP address and a port, such as 127.0.0.1:20160, not \
                 \"nowhere\"\n  - engine.kv.write-buffers must be at least 2",
            ),
        ];
        for (arguments, message) in cases {
            let error = action(arguments, &[]).unwrap_err().to_string();
            assert!(error.contains(message), "{arguments:?}: {error}");
        }
    }
}
