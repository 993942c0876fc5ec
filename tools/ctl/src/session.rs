//! A connection to a cluster, and the commands that run over it.

use std::pin::Pin;
use std::time::Duration;

use clap::CommandFactory as _;
use clap_complete::Shell;
use proto::{RegionId, StoreId};
use rpc::Cluster as _;
use slog::{Discard, Logger, o};
use tinykv_client::{Client, Config, Timestamp, Transaction};

use crate::args::{Command, CommandLine, Files, Options};
use crate::data::Data;
use crate::error::CtlError;
use crate::form::Form;
use crate::moment::Moment;
use crate::output::{Output, Style};
use crate::{
    Progress, Result, backup, certificates, change, check, data, export, garbage, gateways,
    inventory, locks, members, offline, proxy, recover, revert, rolling_restart, safe_point,
    settings, setup, show, status, store, token, watch,
};

/// The timeout for connecting to a scheduler. A running scheduler responds immediately.
const SCHEDULER_TIMEOUT: Duration = Duration::from_secs(10);

/// The future of a request to the cluster.
///
/// It is boxed, so the code behind it is compiled once in this crate, and not again in each binary.
pub type BoxedFuture<'a, T> = Pin<Box<dyn Future<Output = Result<T>> + Send + 'a>>;

/// A connection to a cluster.
#[derive(Clone)]
pub struct Session {
    pub(crate) client: Client,
    pub(crate) form: Form,
    pub(crate) style: Style,
    pub(crate) files: Files,
    /// The options that choose the cluster and the notation.
    arguments: Vec<String>,
}

impl Session {
    /// Connects to a cluster. The caller must be inside an async runtime, because the client starts tasks there.
    pub fn connect(options: &Options) -> BoxedFuture<'_, Self> {
        Box::pin(Self::connect_to(options))
    }

    async fn connect_to(options: &Options) -> Result<Self> {
        let total = options.timeout.get();
        let (scheduler, files) = options.resolve()?;
        let defaults = Config::default();
        let config = Config {
            security: files.open(Logger::root(Discard, o!()))?,
            scheduler_timeout: defaults.scheduler_timeout.min(total),
            scheduler_total: SCHEDULER_TIMEOUT.min(total),
            operation_total: total,
            commit_total: total,
            // The service safe point would outlive the command. Backups and exports have their own.
            holds_safe_point: false,
            ..defaults
        };
        let connected = Client::connect_with(&scheduler, config).await;
        let client = connected.map_err(|error| {
            CtlError::from(error).hint(format!(
                "check that a scheduler runs at {scheduler}, or name another one with --scheduler"
            ))
        })?;
        Ok(Session {
            client,
            form: options.form,
            style: options.output,
            files,
            arguments: options.to_arguments(),
        })
    }

    /// Runs a command. `progress` gets lines about the progress of long commands.
    pub fn run<'a>(
        &'a self,
        command: &'a Command,
        progress: Progress<'a>,
    ) -> BoxedFuture<'a, Output> {
        Box::pin(self.execute(command, progress))
    }

    /// Runs a command on keys inside an open transaction.
    pub fn run_within<'a>(
        &self,
        txn: &'a mut Transaction,
        args: &'a Data,
        progress: Progress<'a>,
    ) -> BoxedFuture<'a, Output> {
        Box::pin(data::within(self.form, txn, args, progress))
    }

    /// Commits an open transaction. Returns its commit timestamp, if it has written anything.
    pub fn commit(txn: Transaction) -> BoxedFuture<'static, Option<Timestamp>> {
        Box::pin(async { Ok(txn.commit().await.map_err(failed_commit)?.at()) })
    }

    async fn execute(&self, command: &Command, progress: Progress<'_>) -> Result<Output> {
        match command {
            Command::Raw(args) => data::raw(self, args, progress).await,
            Command::Keys(args) | Command::Txn(args) => data::txn(self, args, progress).await,
            Command::Watch(args) => watch::run(self, args).await,
            Command::Regions(regions) => show::regions(self, regions).await,
            Command::Region(region) => show::region(self, region).await,
            Command::Stores { all } => show::stores(self, *all).await,
            Command::Store(command) => store::run(self, *command, progress).await,
            Command::Token(command) => token::run(self, command).await,
            Command::RollingRestart(args) => rolling_restart::run(self, args, progress).await,
            Command::Config(command) => settings::run(self, command).await,
            Command::Status => status::run(self).await,
            Command::Members { change } => members::run(self, change.as_ref()).await,
            Command::Gateways { change } => gateways::run(self, change.as_ref()).await,
            Command::Operators { region } => show::operators(self, *region).await,
            Command::Split { key, raw } => change::split(self, key, *raw).await,
            Command::Merge { region } => change::merge(self, *region).await,
            Command::TransferLeader(location) => change::transfer_leader(self, *location).await,
            Command::AddPeer(location) => change::add_peer(self, *location).await,
            Command::RemovePeer(location) => change::remove_peer(self, *location).await,
            Command::MovePeer(args) => change::move_peer(self, *args).await,
            Command::Check => check::replicas(self, progress).await,
            Command::Gc(args) => garbage::collect(self, args, progress).await,
            Command::Locks(args) => locks::run(self, args, progress).await,
            Command::SafePoint(command) => safe_point::run(self, command).await,
            Command::Backup(args) => backup::save(self, args, progress).await,
            Command::Restore(args) if !args.check => backup::restore(self, args, progress).await,
            Command::Revert(args) => revert::run(self, args, progress).await,
            Command::Export(args) => export::write(self, args, progress).await,
            Command::Import(args) => export::read(self, args, progress).await,
            Command::Proxy(args) => proxy::run(self, *args, progress).await,
            Command::Restore(_)
            | Command::Offline { .. }
            | Command::Inventory { .. }
            | Command::Recover { .. }
            | Command::Setup(_)
            | Command::Cert(_)
            | Command::Completion { .. } => unreachable!("`run_locally` runs it"),
        }
    }

    /// Returns the timestamp that an argument stands for.
    pub(crate) async fn timestamp_of(&self, moment: Moment) -> Result<Timestamp> {
        match moment {
            Moment::Timestamp(timestamp) => Ok(Timestamp::new(timestamp)),
            Moment::TimeOfDay(wall_ms) => Ok(self.client.scheduler().timestamp_at(wall_ms).await?),
        }
    }

    pub(crate) async fn optional_timestamp(
        &self,
        moment: Option<Moment>,
    ) -> Result<Option<Timestamp>> {
        let Some(moment) = moment else { return Ok(None) };
        self.timestamp_of(moment).await.map(Some)
    }

    /// Returns a command for the same cluster, which the user can paste into a shell.
    pub(crate) fn command_line(&self, arguments: &[&str]) -> String {
        let options = self.arguments.iter().map(String::as_str);
        let words = ["tinykv-ctl"].into_iter().chain(options).chain(arguments.iter().copied());
        shlex::try_join(words).expect("an argument has no zero byte")
    }

    /// Returns the client of the cluster.
    pub fn client(&self) -> &Client {
        &self.client
    }

    /// Returns the id and the address of each store.
    pub fn store_addresses(&self) -> BoxedFuture<'_, Vec<(StoreId, String)>> {
        Box::pin(async {
            let stores = self.client.scheduler().stores(false).await?;
            Ok(stores.into_iter().map(|store| (store.store_id(), store.address)).collect())
        })
    }

    /// Returns the name of the leading scheduler.
    pub fn leading_scheduler(&self) -> BoxedFuture<'_, Option<String>> {
        Box::pin(async {
            // Only the leader responds to this, so the client looks for it.
            self.client.scheduler().is_bootstrapped().await?;
            Ok(self.client.scheduler().members().await?.1.map(|leader| leader.name))
        })
    }

    /// Returns the ids of all regions, in key order.
    pub fn region_ids(&self) -> BoxedFuture<'_, Vec<RegionId>> {
        Box::pin(show::region_ids(self))
    }

    /// Returns the smallest number of replicas that a region has.
    pub fn fewest_replicas(&self) -> BoxedFuture<'_, usize> {
        Box::pin(async {
            let regions = self.client.scheduler().scan_regions(b"", b"", 0).await?;
            Ok(regions.iter().map(|found| found.region.voters().count()).min().unwrap_or_default())
        })
    }

    /// Splits a region in the middle.
    pub fn halve(&self, region: RegionId) -> BoxedFuture<'_, ()> {
        Box::pin(change::halve(self, region))
    }

    /// Runs a command that needs no cluster. Returns `None` for all other commands.
    pub(crate) fn run_locally(command: &Command, form: Form) -> Option<Result<Output>> {
        match command {
            Command::Offline { dir, region: None } => Some(offline::regions(dir, form)),
            Command::Offline { dir, region: Some(id) } => Some(offline::region(dir, *id, form)),
            Command::Inventory { dir, file } => Some(inventory::write(dir, file)),
            Command::Recover { dirs, yes, lost } => {
                Some(recover::run(dirs, yes.then_some(lost.as_slice()), form))
            }
            Command::Setup(args) => Some(setup::run(args)),
            Command::Cert(args) => Some(certificates::run(args)),
            Command::Restore(args) if args.check => Some(backup::check(args, form)),
            Command::Completion { shell } => Some(Ok(Output::Text(completion(*shell)))),
            Command::Raw(_)
            | Command::Keys(_)
            | Command::Txn(_)
            | Command::Watch(_)
            | Command::Regions(_)
            | Command::Region(_)
            | Command::Stores { .. }
            | Command::Store(_)
            | Command::Token(_)
            | Command::RollingRestart(_)
            | Command::Config(_)
            | Command::Status
            | Command::Members { .. }
            | Command::Gateways { .. }
            | Command::Operators { .. }
            | Command::Split { .. }
            | Command::Merge { .. }
            | Command::TransferLeader(_)
            | Command::AddPeer(_)
            | Command::RemovePeer(_)
            | Command::MovePeer(_)
            | Command::Check
            | Command::Gc(_)
            | Command::Locks(_)
            | Command::SafePoint(_)
            | Command::Backup(_)
            | Command::Restore(_)
            | Command::Revert(_)
            | Command::Export(_)
            | Command::Import(_)
            | Command::Proxy(_) => None,
        }
    }
}

/// Returns a script that completes commands in a shell.
fn completion(shell: Shell) -> String {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut CommandLine::command(), "tinykv-ctl", &mut script);
    let script = String::from_utf8(script).expect("commands and help texts are text");
    // This avoids clap's issue 6421: in bash, a command with a hyphen in its name has two names for each subcommand.
    script.replace("tinykv__subcmd__ctl", "tinykv__ctl")
}

/// The usual advice is to repeat the command, but a commit ends its transaction even if it fails.
fn failed_commit(error: tinykv_client::Error) -> CtlError {
    let hint = if error.is_undetermined() {
        "the transaction has ended, and may have committed: check before you `begin` again"
    } else {
        "the transaction is rolled back; repeat it from `begin`"
    };
    CtlError { hint: Some(hint.to_owned()), ..error.into() }
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;
    use std::process::{Command, Stdio};

    use super::{Shell, completion};

    #[test]
    fn bash_completes_commands() {
        // The script names its function when it registers it.
        let ask = r#"COMP_WORDS=(tinykv-ctl txn ""); COMP_CWORD=2
            found=$(complete -p tinykv-ctl); found=${found#*-F }
            ${found%% *} tinykv-ctl "" txn; echo "${COMPREPLY[@]}""#;
        let script = format!("{}\n{ask}", completion(Shell::Bash));
        // The script is too long for an argument.
        let mut bash = Command::new("bash");
        let bash = bash.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn();
        let mut bash = bash.expect("there is a bash");
        bash.stdin.take().unwrap().write_all(script.as_bytes()).unwrap();
        let words = String::from_utf8(bash.wait_with_output().unwrap().stdout).unwrap();
        assert!(words.contains("get batch-get put cas add delete delete-range scan"), "{words}");
    }
}
