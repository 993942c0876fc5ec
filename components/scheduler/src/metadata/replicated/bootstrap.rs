//! Decides how a supervised etcd starts.
//!
//! | the data directory | etcd |
//! |---|---|
//! | has etcd's log | restarts; the settings `initial-cluster` and `join` do not matter |
//! | is empty, and a scheduler of `join` has a cluster | joins as a learner |
//! | is empty, and *all* schedulers of `join` say that theirs are, too | forms the cluster of `initial-cluster` once all of them run, or [agree](super::agreement) |
//! | is empty otherwise | waits: a scheduler that does not respond may have the cluster |
//! | is that of a single scheduler | forms a cluster of one, which then gets the metadata |
//!
//! A member that has lost its log never starts under its old id, because it would have forgotten its votes.

use std::fs;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use proto::etcdserverpb::StatusRequest;
use proto::etcdserverpb::maintenance_client::MaintenanceClient;
use proto::tinykvext::{MemberStatus, ServerInfoResponse};
use rpc::diagnostics::{InfoError, ServerClient};
use rpc::{SchedulerClient, dial};
use security::Security;
use server_common::{Diagnostics, listen};
use slog::{Discard, Logger, info, o};
use tokio::time::timeout;
use util::Rng;

use super::RETRY_INTERVAL;
use super::agreement::Agreement;
use super::supervisor::{Supervisor, WIPED, cannot_run};
use crate::config::Config;
use crate::environment::Environment;
use crate::error::{Error, NodeError};
use crate::metadata::replicated::endpoints::first_listening;
use crate::metadata::{Backend, EngineMetadataStore};
use crate::time::tso::ms;

/// An election takes two syncs in a row, so this timeout suffices for syncs of 600 ms.
const FLAGS: [&str; 8] = [
    "--data-dir=data",
    "--heartbeat-interval=100",
    "--election-timeout=1500",
    "--pre-vote",
    "--snapshot-count=10000",
    "--enable-grpc-gateway=false",
    "--logger=zap",
    "--log-level=warn",
];

/// The file that names the member whose directory this is.
const IDENTITY: &str = "identity";

/// This file exists from before a new cluster is forced until the timestamps and ids have jumped ahead.
pub(crate) const FORCED: &str = "forced";

/// The file with the last known peer URL of each member.
pub(crate) const PEERS: &str = "peers";

/// etcd creates this directory together with the first file of its log.
const LOG_DIRECTORY: &str = "data/member/wal";

/// Timeout of one attempt to join.
const JOIN_TIMEOUT: Duration = Duration::from_secs(5);

/// How far the clock of the scheduler that forms a cluster may be from those of most others, in milliseconds.
const CLOCK_OFFSET_MAX_MS: u64 = 2000;

/// An etcd that is ready to start.
pub(crate) struct Bootstrap {
    command: Command,
    directory: PathBuf,
}

/// Returns whether the data directory contains the log of a supervised etcd.
pub(crate) fn has_log(config: &Config) -> bool {
    config.etcd_dir().join(LOG_DIRECTORY).exists()
}

/// Without a file in that directory, etcd would form a second cluster from its old database.
fn check_log(config: &Config) -> Result<(), NodeError> {
    let directory = config.etcd_dir().join(LOG_DIRECTORY);
    let mut files = fs::read_dir(&directory)?.flatten();
    if files.any(|file| file.path().extension().is_some_and(|it| it == "wal")) {
        return Ok(());
    }
    Err(NodeError::Corrupt(format!("the log of etcd is missing from {}", directory.display())))
}

impl Bootstrap {
    /// Waits until the members of etcd are known, if the scheduler supervises one.
    pub(crate) async fn prepare(
        config: &Config,
        environment: &Environment,
        security: &Security,
        diagnostics: &Diagnostics,
    ) -> Result<Option<Self>, NodeError> {
        if !config.supervises_etcd() {
            return Ok(None);
        }
        let directory = config.etcd_dir();
        let storage = EngineMetadataStore::new(Arc::clone(&environment.engine));
        let backend = storage.owner()?.map(|(_, backend)| backend);
        if backend == Some(Backend::External) {
            return Err(rejected("the data directory belongs to a cluster with --etcd-endpoints"));
        }
        let mut command = command(config, environment)?;
        fs::DirBuilder::new().recursive(true).mode(0o700).create(&directory)?;
        check_identity(config, &directory.join(IDENTITY))?;
        if config.force_new_cluster {
            check_is_last(config).await?;
            // The timestamps must jump ahead after a forced start, even if this process crashes before it has done that.
            fs::File::create(directory.join(FORCED))?;
            fs::File::open(&directory)?.sync_all()?;
            command.arg("--force-new-cluster");
        }
        if has_log(config) {
            check_log(config)?;
            command.arg(initial_cluster(&[config.own_member()]));
        } else {
            command.args(first_start(config, environment, security, diagnostics, backend).await?);
        }
        Ok(Some(Bootstrap { command, directory }))
    }

    /// Starts etcd. It advertises the URL of its scheduler, so that its member list also names schedulers that are down.
    pub(crate) fn start(
        mut self,
        client_url: &str,
        environment: &Environment,
    ) -> Result<Supervisor, NodeError> {
        self.command.arg(format!("--advertise-client-urls={client_url}"));
        Ok(Supervisor::start(self.command, &self.directory, environment)?)
    }
}

fn rejected(reason: impl Into<String>) -> NodeError {
    Error::invalid(reason).into()
}

fn initial_cluster(members: &[String]) -> String {
    format!("--initial-cluster={}", members.join(","))
}

/// Returns the command with the flags that every start has.
fn command(config: &Config, environment: &Environment) -> Result<Command, NodeError> {
    // etcd runs in another working directory.
    let binary = &config.etcd.binary;
    let is_path = binary.components().count() > 1;
    let mut command =
        Command::new(if is_path { std::path::absolute(binary)? } else { binary.clone() });
    // etcd reads its settings from variables, too.
    for (name, _) in
        std::env::vars_os().filter(|(name, _)| name.as_encoded_bytes().starts_with(b"ETCD_"))
    {
        command.env_remove(name);
    }
    let advertised = config.advertised_peer_url();
    let (scheme, _) = advertised.split_once("://").expect("the settings were validated");
    let addr = config.peer_addr().expect("the settings were validated");
    config.security.check_exposure(addr).map_err(NodeError::Exposed)?;
    command.args(FLAGS).arg(format!("--name={}", config.name));
    command.arg(format!("--listen-peer-urls={scheme}://{addr}"));
    command.arg(format!("--initial-advertise-peer-urls={advertised}"));
    let etcd = config.etcd_security();
    if etcd.is_on() {
        // The peer port of etcd 3.4 also serves all keys.
        let as_attacker = security::Config { ca: etcd.ca.clone(), ..config.security.clone() };
        let clock = Arc::clone(&environment.clock);
        if Security::of_client(&as_attacker, clock, Logger::root(Discard, o!())).is_ok() {
            return Err(NodeError::EtcdExposed(advertised));
        }
        command.arg("--peer-client-cert-auth");
        for (flag, file) in [("trusted-ca", etcd.ca), ("cert", etcd.certificate), ("key", etcd.key)]
        {
            command.arg(format!("--peer-{flag}-file={}", std::path::absolute(file)?.display()));
        }
    }
    Ok(command)
}

/// Rejects the directory of another member. etcd would accept it, and one member would then vote twice.
fn check_identity(config: &Config, file: &Path) -> Result<(), NodeError> {
    let own = config.own_member();
    if !has_log(config) {
        fs::write(file, own)?;
        return Ok(fs::File::open(file)?.sync_all()?);
    }
    let unreadable = |error| NodeError::Corrupt(format!("cannot read {}: {error}", file.display()));
    let found = fs::read_to_string(file).map_err(unreadable)?;
    if found == own {
        return Ok(());
    }
    Err(rejected(format!(
        "the data directory is that of the scheduler {found}, or a clone of it, and this is {own}; start a new \
         scheduler on an empty directory, with -join"
    )))
}

/// Checks that a new cluster can be forced. Two clusters with the same metadata would issue unordered timestamps.
async fn check_is_last(config: &Config) -> Result<(), NodeError> {
    if !has_log(config) {
        return Err(rejected(
            "-force-new-cluster needs the data directory of a scheduler with etcd",
        ));
    }
    // The list is missing if the scheduler has never served.
    let peers = fs::read_to_string(config.etcd_dir().join(PEERS)).unwrap_or_default();
    match first_listening(peers.lines()).await {
        Some(url) => Err(rejected(format!(
            "a scheduler still runs at {url}; stop it, and move its data away"
        ))),
        None => Ok(()),
    }
}

/// Returns the flags for an etcd without a log.
async fn first_start(
    config: &Config,
    environment: &Environment,
    security: &Security,
    diagnostics: &Diagnostics,
    backend: Option<Backend>,
) -> Result<Vec<String>, NodeError> {
    // A missing etcd is reported before the wait for the others.
    installed_version(config).map_err(rejected)?;
    let is_alone = config.initial_cluster.len() <= 1;
    let may_form = config.join.is_empty() || !config.initial_cluster.is_empty();
    let mut rng = Rng::new(environment.clock.seed());
    let mut agreement = Agreement::open(&config.etcd_dir())?;
    let is_blank = backend.is_none();
    let report = |activity: String, agreement: &Agreement| {
        let creation = agreement.creation();
        let info = ServerInfoResponse { activity, is_blank, creation, ..Default::default() };
        diagnostics.set_info(info);
    };
    report("waits for the other schedulers".to_owned(), &agreement);
    loop {
        let Survey { running, mut obstacle, blank } =
            survey(config, environment, security, diagnostics.incarnation()).await;
        if !may_form {
            agreement.accept(&blank)?;
        } else if is_blank && is_alone && running.is_none() && obstacle.is_none() {
            obstacle = agreement.propose(&blank, &mut rng)?;
        }
        let forms = may_form && running.is_none() && obstacle.is_none();
        match backend {
            Some(Backend::Local) if running.is_some() || !is_alone => {
                return Err(rejected(
                    "the data directory has the metadata of a single scheduler; start it with -peer-urls alone, \
                     and then the others, on empty directories, with -join",
                ));
            }
            Some(Backend::Supervised) if config.join.is_empty() => return Err(rejected(WIPED)),
            Some(Backend::Local) | None if is_alone && (forms || backend.is_some()) => {
                // With another token, the members of an earlier cluster at these addresses reject this one.
                let token = format!("--initial-cluster-token={}", rng.next_u64());
                return Ok(vec![initial_cluster(&[config.own_member()]), token]);
            }
            None if forms => {
                wait_for_all(config, &environment.logger).await?;
                return Ok(vec![initial_cluster(&config.initial_cluster)]);
            }
            Some(_) | None => {}
        }
        let reason = match running {
            None => obstacle.unwrap_or_else(|| "no scheduler of -join has a cluster".to_owned()),
            Some(url) => match add_member(config, url, security, rng.fork("join")).await {
                Ok(members) => return join_flags(config, &members),
                Err(error) => error.to_string(),
            },
        };
        report(format!("waits to join: {reason}"), &agreement);
        info!(environment.logger, "waiting to join the other schedulers"; "reason" => reason);
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}

/// What the other schedulers of `join` say.
struct Survey<'a> {
    /// The URL of one that has a cluster.
    running: Option<&'a str>,
    /// Why no new cluster may be formed otherwise.
    obstacle: Option<String>,
    /// The URLs of the blank ones, each with the creation to which it has agreed.
    blank: Vec<(&'a str, u64)>,
}

async fn survey<'a>(
    config: &'a Config,
    environment: &Environment,
    security: &Security,
    own: u64,
) -> Survey<'a> {
    let mut obstacle = None;
    let mut running = Vec::new();
    let mut blank = Vec::new();
    let mut wrong_clocks = 0;
    for url in &config.join {
        match ServerClient::new(url, security).info().await {
            Ok(info) if info.incarnation == own => {}
            Ok(info) if info.is_blank => {
                let offset_ms = info.wall_ms.abs_diff(ms(environment.clock.wall()));
                wrong_clocks += usize::from(offset_ms > CLOCK_OFFSET_MAX_MS);
                blank.push((url.as_str(), info.creation));
            }
            Ok(info) => running.push((!info.servers.is_empty(), url.as_str())),
            Err(InfoError::Rejected(_)) => running.push((false, url.as_str())),
            Err(error) => obstacle = Some(format!("{url} does not respond ({error})")),
        }
    }
    if wrong_clocks > config.join.len() / 2 {
        obstacle = Some("the clock of this machine differs from those of most others".to_owned());
    }
    // A scheduler that knows no servers is still starting, and cannot add a member.
    let running = running.into_iter().max().map(|(_, url)| url);
    Survey { running, obstacle, blank }
}

/// Waits until every member of `initial-cluster` has listened at its peer URL.
///
/// etcd derives its ids from this list. So two wiped members would form a cluster that the third mistakes for its own.
/// etcd prevents that only if it reaches the third.
async fn wait_for_all(config: &Config, logger: &Logger) -> Result<(), NodeError> {
    let addr = config.peer_addr().expect("the settings were validated");
    let (listener, _) = listen(addr, "-peer-urls").await?;
    let own = config.own_member();
    let wait = async {
        for member in config.initial_cluster.iter().filter(|member| **member != own) {
            let (name, url) = member.split_once('=').expect("the settings were validated");
            while first_listening([url].into_iter()).await.is_none() {
                info!(logger, "a new cluster waits for all of -initial-cluster"; "missing" => name);
                tokio::time::sleep(RETRY_INTERVAL).await;
            }
        }
    };
    // The etcd of another member would wait for a response on an open connection.
    let close_connections = async { while listener.accept().await.is_ok() {} };
    tokio::select! {
        () = wait => Ok(()),
        () = close_connections => Err(rejected(format!("cannot accept connections at {addr}"))),
    }
}

/// Returns the output of `etcd --version`.
fn installed_version(config: &Config) -> Result<String, String> {
    let output = Command::new(&config.etcd.binary).arg("--version").output();
    let output = output.map_err(|error| cannot_run(config.etcd.binary.as_os_str(), &error))?;
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Adds this scheduler as a learner, if its etcd is compatible with that of the scheduler at `url`.
async fn add_member(
    config: &Config,
    url: &str,
    security: &Security,
    rng: Rng,
) -> Result<Vec<MemberStatus>, Box<dyn std::error::Error + Send + Sync>> {
    let own = installed_version(config)?;
    let channel =
        dial::connect(&url.replace("https:", "http:"), JOIN_TIMEOUT, JOIN_TIMEOUT, security)
            .await?;
    let mut running = MaintenanceClient::new(channel);
    let status = timeout(JOIN_TIMEOUT, running.status(StatusRequest {})).await?;
    let theirs = status.map_err(|status| status.message().to_owned())?.into_inner().version;
    // A much newer member proposes entries on which the others panic.
    if minor_version(&own).abs_diff(minor_version(&theirs)) > 1 {
        return Err(format!(
            "the others run etcd {theirs}; install a version within one minor version of it"
        )
        .into());
    }
    let security = security.clone();
    let settings = rpc::Config { security, scheduler_total: JOIN_TIMEOUT, ..Default::default() };
    let client = SchedulerClient::connect(&[&config.join.join(",")], settings, rng).await?;
    Ok(client.add_member(&config.advertised_peer_url(), &config.name).await?)
}

/// Returns 4 for a text such as `etcd Version: 3.4.23`.
fn minor_version(text: &str) -> u32 {
    text.split('.').nth(1).and_then(|minor| minor.parse().ok()).unwrap_or_default()
}

fn join_flags(config: &Config, members: &[MemberStatus]) -> Result<Vec<String>, NodeError> {
    let own_url = config.advertised_peer_url();
    let mut list = vec![config.own_member()];
    for (index, member) in members.iter().enumerate() {
        if member.etcd_url != own_url {
            // etcd matches the other members by their URLs.
            list.push(format!("{}-other{index}={}", config.name, member.etcd_url));
        } else if !member.client_url.is_empty() {
            return Err(rejected(WIPED));
        }
    }
    Ok(vec![initial_cluster(&list), "--initial-cluster-state=existing".to_owned()])
}
