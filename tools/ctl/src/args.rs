//! The command line.

use std::path::PathBuf;
use std::sync::Arc;

use clap::{Args, Parser, Subcommand};
use clap_complete::Shell;
use proto::{RegionId, StoreId};
use security::{CredentialsError, Security};
use slog::Logger;
use util::clock::SystemClock;
use util::units::Period;

use crate::backup::{Backup, Restore};
use crate::certificates::Cert;
use crate::data::Data;
use crate::error::CtlError;
use crate::export::{Export, Import};
use crate::form::Form;
use crate::gateways::GatewayCommand;
use crate::locks::Locks;
use crate::members::MemberCommand;
use crate::moment::{self, Moment};
use crate::output::Style;
use crate::proxy::Proxy;
use crate::revert::Revert;
use crate::rolling_restart::RollingRestart;
use crate::safe_point::SafePointCommand;
use crate::settings::ConfigCommand;
use crate::setup::{SCHEDULERS, Setup};
use crate::store::StoreCommand;
use crate::token::TokenCommand;
use crate::watch::Watch;

/// Inspect and manage a TinyKV cluster: keys, regions, stores, and garbage collection.
///
/// Keys and values are text. Write \n, \r, \t, \\ and \x0a for bytes that cannot be typed. Tables have the same
/// notation, and JSON has that of `export`.
#[derive(Clone, Debug, Parser)]
#[command(
    name = "tinykv-ctl",
    version,
    help_template = crate::help::template(),
    after_help = "Exit status: 0 success, 1 failure, 2 usage error, 3 outcome unknown, 4 not found.\n`status` exits with 5 while the cluster repairs itself, and with 6 if it needs you."
)]
pub struct CommandLine {
    /// The options of all commands.
    #[command(flatten)]
    pub options: Options,
    /// The command.
    #[command(subcommand)]
    pub command: Command,
}

/// The options of all commands.
#[derive(Clone, Debug, Args)]
pub struct Options {
    /// Address of the scheduler, or a comma-separated list [default: 127.0.0.1:2379].
    #[arg(long, global = true, env = "TINYKV_SCHEDULER", value_name = "ADDR")]
    pub scheduler: Option<String>,
    /// The administrator's bundle of `setup`, instead of --scheduler, --ca, --certificate and --key.
    #[arg(long, global = true, env = "TINYKV_BUNDLE", value_name = "DIR")]
    pub bundle: Option<PathBuf>,
    /// Output format.
    #[arg(long, short, global = true, value_enum, default_value_t, value_name = "STYLE")]
    pub output: Style,
    /// Notation of keys and values, in arguments and in tables.
    #[arg(long, global = true, value_enum, default_value_t, value_name = "FORM")]
    pub form: Form,
    /// Timeout of each request to the cluster, including retries, such as 500ms or 1m 30s.
    #[arg(long, global = true, default_value = "20s", value_name = "PERIOD")]
    pub timeout: Period,
    /// The certificates for a cluster that requires encryption.
    #[command(flatten)]
    pub security: Files,
}

impl Options {
    /// Returns the addresses of the schedulers, and the files for TLS. Flags take precedence over the bundle.
    pub(crate) fn resolve(&self) -> crate::Result<(String, Files)> {
        let mut files = self.security.clone();
        let mut default = "127.0.0.1:2379".to_owned();
        if let Some(bundle) = &self.bundle {
            let list = std::fs::read_to_string(bundle.join(SCHEDULERS)).map_err(|error| {
                CtlError::usage(format!(
                    "{} is not the administrator's bundle: {error}",
                    bundle.display()
                ))
            })?;
            default = list.trim().replace('\n', ",");
            files.ca.get_or_insert_with(|| bundle.join("ca.pem"));
            if files.token.is_none() {
                files.certificate.get_or_insert_with(|| bundle.join("certificate.pem"));
                files.key.get_or_insert_with(|| bundle.join("key.pem"));
            }
        }
        Ok((self.scheduler.clone().unwrap_or(default), files))
    }

    /// Returns the arguments with which another command reaches the same cluster, and reads keys in the same notation.
    pub(crate) fn to_arguments(&self) -> Vec<String> {
        let Files { ca, certificate, key, token, revoked } = &self.security;
        let paths = [
            ("--bundle", &self.bundle),
            ("--ca", ca),
            ("--certificate", certificate),
            ("--key", key),
            ("--token", token),
            ("--revoked", revoked),
        ];
        let paths =
            paths.map(|(name, path)| (name, path.as_ref().map(|it| it.display().to_string())));
        let form = (self.form == Form::Hex).then(|| "hex".to_owned());
        let all =
            [("--scheduler", self.scheduler.clone()), ("--form", form)].into_iter().chain(paths);
        all.filter_map(|(name, value)| Some([name.to_owned(), value?])).flatten().collect()
    }
}

/// The files for TLS. Servers read the same variables. Two flags have an id that differs from their
/// name, because commands have arguments of the same name.
#[derive(Clone, Debug, Default, Args)]
pub struct Files {
    /// PEM file with the trusted CA certificates; needs --certificate and --key, or --token.
    #[arg(long, global = true, env = "TINYKV_SECURITY_CA", value_name = "FILE")]
    pub ca: Option<PathBuf>,
    /// PEM file with your certificate.
    #[arg(
        id = "own_certificate",
        long = "certificate",
        global = true,
        env = "TINYKV_SECURITY_CERTIFICATE",
        value_name = "FILE"
    )]
    pub certificate: Option<PathBuf>,
    /// PEM file with the private key of your certificate.
    #[arg(
        id = "own_key",
        long = "key",
        global = true,
        env = "TINYKV_SECURITY_KEY",
        value_name = "FILE"
    )]
    pub key: Option<PathBuf>,
    /// File with your token, instead of a certificate.
    #[arg(
        id = "own_token",
        long = "token",
        global = true,
        env = "TINYKV_SECURITY_TOKEN",
        value_name = "FILE",
        conflicts_with_all = ["own_certificate", "own_key"]
    )]
    pub token: Option<PathBuf>,
    /// PEM file with revocation lists. Servers with a revoked certificate are rejected.
    #[arg(long, global = true, env = "TINYKV_SECURITY_REVOKED", value_name = "FILE")]
    pub revoked: Option<PathBuf>,
}

impl Files {
    /// Opens the files.
    pub(crate) fn open(&self, log: Logger) -> Result<Security, CredentialsError> {
        let Files { ca, certificate, key, token, revoked } = self.clone();
        let [ca, certificate, key, revoked] =
            [ca, certificate, key, revoked].map(Option::unwrap_or_default);
        let config =
            security::Config { ca, certificate, key, revoked, ..security::Config::default() };
        let clock = Arc::new(SystemClock);
        if let Some(token) = token {
            return Security::of_token(config, security::TokenSource::File(token), clock, log);
        }
        Security::of_client(&config, clock, log)
    }
}

/// A command.
#[derive(Clone, Debug, PartialEq, Subcommand)]
pub enum Command {
    /// The commands of `txn`, without that word.
    #[command(flatten)]
    Keys(Data),
    /// Read and write raw keys, without transactions. They are separate from the keys of `txn`.
    #[command(subcommand)]
    Raw(Data),
    /// Read and write transactional keys. The word `txn` may be left out.
    #[command(subcommand)]
    Txn(Data),
    /// Print the changes of transactional keys as they are committed, until ctrl-c.
    ///
    /// Each line has the commit timestamp. With `--output json`, a line is a transaction or a progress notification.
    Watch(Watch),
    /// List regions in key order.
    Regions(Regions),
    /// Show one region: its key range, its peers, and their Raft state.
    Region(Region),
    /// List the stores.
    Stores {
        /// Also list removed stores.
        #[arg(long)]
        all: bool,
    },
    /// Remove a store, or stop it for maintenance.
    #[command(subcommand)]
    Store(StoreCommand),
    /// Restart all schedulers, stores and gateways, one after the other, without downtime.
    ///
    /// Example: `tinykv-ctl rolling-restart 'ssh $SERVER_HOST sudo systemctl restart $SERVER'`
    RollingRestart(RollingRestart),
    /// Show and change the settings of running servers.
    #[command(subcommand)]
    Config(ConfigCommand),
    /// Show the health of the cluster, and what to do.
    Status,
    /// List the schedulers and the members of their etcd, or change them.
    Members {
        /// The change.
        #[command(subcommand)]
        change: Option<MemberCommand>,
    },
    /// List the gateways, or forget one.
    Gateways {
        /// The change.
        #[command(subcommand)]
        change: Option<GatewayCommand>,
    },
    /// Show the scheduler's current or latest operator for each region.
    Operators {
        /// Id of a region; without it, all regions.
        region: Option<RegionId>,
    },
    /// Split a region at a key.
    Split {
        /// First key of the right region.
        key: String,
        /// KEY is a raw key. A region with transactional data is split at the next possible transactional key.
        #[arg(long)]
        raw: bool,
    },
    /// Transfer the leadership of a region to its peer on a store, and wait until that peer leads.
    TransferLeader(PeerLocation),
    /// Add a peer of a region on a store.
    AddPeer(PeerLocation),
    /// Remove the peer of a region from a store.
    RemovePeer(PeerLocation),
    /// Move the peer of a region from one store to another, and wait until the new one has all data.
    ///
    /// The command can be interrupted: the scheduler continues.
    MovePeer(Move),
    /// Merge a region into its left neighbour, and wait until they are one region.
    Merge {
        /// Id of the right one of the two regions.
        region: RegionId,
    },
    /// Compare the replicas of every region at the same log entry, and report differences.
    Check,
    /// Delete old versions of keys now (garbage collection).
    ///
    /// The cluster does this by itself. The command starts a GC round immediately, and shows its progress.
    Gc(Gc),
    /// List the locks of unfinished transactions, and with --resolve remove them.
    Locks(Locks),
    /// List and release service safe points, with which backups, exports and transactions keep old versions.
    #[command(subcommand, alias = "hold")]
    SafePoint(SafePointCommand),
    /// Copy all data into a new directory, and with --keep also delete old copies.
    Backup(Backup),
    /// Write the data of a backup into an empty cluster.
    Restore(Restore),
    /// Make the keys of a prefix equal to those of an earlier time, or of a backup.
    ///
    /// The command shows what it would change, and asks. It writes ordinary transactions, so it is not atomic. It leaves a key
    /// alone that somebody writes meanwhile, and also raw keys and those of etcd's API.
    Revert(Revert),
    /// Write keys and values as lines of JSON, from one snapshot.
    ///
    /// A key or value that is not text is URL-safe base64, in the field `key_base64` or `value_base64`. `import` reads
    /// the lines.
    Export(Export),
    /// Write the keys of an export into the cluster. Other keys remain.
    ///
    /// The lines are written in batches. The import can be repeated.
    Import(Import),
    /// Show the regions in the data directory of a stopped store.
    Offline {
        /// Data directory of the store (its setting `path`).
        dir: PathBuf,
        /// Id of a region to show in detail; without it, all regions are listed.
        region: Option<RegionId>,
    },
    /// Write what a stopped store knows of its cluster into a file, after the scheduler's metadata was lost.
    ///
    /// `tinyscheduler-server --rebuild` rebuilds the metadata from the files of all stores.
    Inventory {
        /// Data directory of the store.
        dir: PathBuf,
        /// File to write.
        file: PathBuf,
    },
    /// Repair the regions that have lost their majority, after most of their stores were lost permanently.
    ///
    /// Stop all stores first. For each such region, the surviving replica with the longest log becomes the only member,
    /// and the scheduler adds new replicas after the start. Without --yes, this command changes nothing, and shows what
    /// may be lost.
    Recover {
        /// Data directories of all surviving stores, or copies of them.
        #[arg(required = true, value_name = "DIR")]
        dirs: Vec<PathBuf>,
        /// Change the directories.
        #[arg(long, requires = "lost")]
        yes: bool,
        /// Ids of the stores that are gone permanently, separated by commas.
        #[arg(long, value_name = "IDS", value_delimiter = ',')]
        lost: Vec<u64>,
    },
    /// Prepare the machines of a cluster: write a bundle for each, and one for you, into the directory `bundles`.
    ///
    /// Copy each bundle to its machine, and run `sudo tinykv-install BUNDLE` there. To add a machine later, run this
    /// command again in the same directory.
    Setup(Setup),
    /// Issue TLS certificates.
    Cert(Cert),
    /// Manage tokens, with which users and applications without a certificate use a cluster.
    #[command(subcommand)]
    Token(TokenCommand),
    /// Let applications without TLS, such as TinySQL and etcdctl, use an encrypted cluster from this machine.
    ///
    /// The proxy runs until ctrl-c. Every local process, of any user, gets the permissions of your certificate. So use
    /// a certificate with the role `client`, not an administrator's.
    Proxy(Proxy),
    /// Print a script that completes commands in a shell: `source <(tinykv-ctl completion bash)`.
    Completion {
        /// Shell for which the script is printed.
        shell: Shell,
    },
}

/// The arguments of `regions`.
#[derive(Clone, Debug, PartialEq, Args)]
pub struct Regions {
    /// Key whose region is listed first; empty means the beginning of the key space.
    #[arg(default_value = "")]
    pub start: String,
    /// START is a raw key.
    #[arg(long)]
    pub raw: bool,
    /// Maximum number of regions.
    #[arg(long, default_value_t = 1000, value_name = "NUMBER")]
    pub limit: u32,
}

/// The arguments of `region`.
#[derive(Clone, Debug, PartialEq, Args)]
pub struct Region {
    /// Id of the region, or a key in it.
    #[arg(value_name = "ID|KEY")]
    pub which: String,
    /// Treat ID|KEY as a key, even if it is a number.
    #[arg(long)]
    pub by_key: bool,
    /// Treat ID|KEY as a raw key.
    #[arg(long)]
    pub raw: bool,
}

/// A region, and one of its stores.
#[derive(Clone, Copy, Debug, PartialEq, Args)]
pub struct PeerLocation {
    /// Id of the region.
    pub region: RegionId,
    /// Id of the store.
    pub store: StoreId,
}

/// The arguments of `move-peer`.
#[derive(Clone, Copy, Debug, PartialEq, Args)]
pub struct Move {
    /// Id of the region.
    pub region: RegionId,
    /// Id of the source store.
    pub from: StoreId,
    /// Id of the target store.
    pub to: StoreId,
}

/// The arguments of `gc`.
#[derive(Clone, Debug, PartialEq, Args)]
pub struct Gc {
    /// Keep old versions for this long; without it, for the scheduler's `gc.life-time`.
    #[arg(long, value_name = "PERIOD")]
    pub keep: Option<Period>,
    /// Delete old versions up to this time, age or timestamp, instead of --keep.
    #[arg(long, value_name = "TIME", value_parser = moment::parse, conflicts_with = "keep")]
    pub safe_point: Option<Moment>,
}

#[cfg(test)]
mod tests {
    use std::num::NonZeroUsize;

    use clap::CommandFactory as _;

    use super::*;
    use crate::certificates::{CertCommand, ClientRole};
    use crate::data::Scan;

    fn parse(line: &str) -> Result<Command, clap::error::ErrorKind> {
        let words = std::iter::once("tinykv-ctl").chain(line.split_whitespace());
        CommandLine::try_parse_from(words).map(|line| line.command).map_err(|error| error.kind())
    }

    #[test]
    fn the_arguments_do_not_contradict_each_other() {
        CommandLine::command().debug_assert();
    }

    #[test]
    fn commands_on_keys_are_parsed() {
        let text = str::to_owned;
        let cases = [
            ("raw get k", Command::Raw(Data::Get { key: text("k"), at: None })),
            (
                "txn put k v",
                Command::Txn(Data::Put { key: text("k"), value: text("v"), ttl: None }),
            ),
            ("txn delete k", Command::Txn(Data::Delete { key: text("k") })),
            (
                "txn get k --at 7",
                Command::Txn(Data::Get { key: text("k"), at: Some(Moment::Timestamp(7)) }),
            ),
            (
                "txn get k --at 1970-01-01T00:00:02Z",
                Command::Txn(Data::Get { key: text("k"), at: Some(Moment::TimeOfDay(2000)) }),
            ),
            (
                "raw scan a b --limit 3",
                Command::Raw(Data::Scan(Scan {
                    start: text("a"),
                    end: text("b"),
                    limit: 3,
                    ..Scan::default()
                })),
            ),
            (
                "scan --prefix a",
                Command::Keys(Data::Scan(Scan {
                    prefix: Some(text("a")),
                    limit: 100,
                    ..Scan::default()
                })),
            ),
            ("add k -2", Command::Keys(Data::Add { key: text("k"), amount: -2 })),
        ];
        for (line, expected) in cases {
            assert_eq!(parse(line), Ok(expected), "{line}");
        }
    }

    #[test]
    fn commands_on_the_cluster_are_parsed() {
        let text = str::to_owned;
        let location = PeerLocation { region: RegionId::new(2), store: StoreId::new(3) };
        let gc = |keep: Option<u64>, safe_point| {
            Command::Gc(Gc { keep: keep.map(Period::secs), safe_point })
        };
        let cert =
            |directory: &str, command| Command::Cert(Cert { directory: directory.into(), command });
        let cases = [
            (
                "regions -o json",
                Command::Regions(Regions { start: text(""), raw: false, limit: 1000 }),
            ),
            ("region 2", Command::Region(Region { which: text("2"), by_key: false, raw: false })),
            ("stores --all", Command::Stores { all: true }),
            (
                "token create ada --expires 1h",
                Command::Token(TokenCommand::Create {
                    name: text("ada"),
                    role: ClientRole::Client,
                    prefix: None,
                    read_only: false,
                    expires: Period::secs(3600),
                }),
            ),
            (
                "store drain 3",
                Command::Store(StoreCommand::Drain { id: StoreId::new(3), yes: false }),
            ),
            ("status", Command::Status),
            (
                "rolling-restart reboot",
                Command::RollingRestart(RollingRestart {
                    command: text("reboot"),
                    only: Vec::new(),
                }),
            ),
            ("--scheduler a:1 members", Command::Members { change: None }),
            ("operators", Command::Operators { region: None }),
            ("split m --raw", Command::Split { key: text("m"), raw: true }),
            ("merge 7", Command::Merge { region: RegionId::new(7) }),
            ("transfer-leader 2 3", Command::TransferLeader(location)),
            ("add-peer 2 3", Command::AddPeer(location)),
            ("remove-peer 2 3 --timeout 1m", Command::RemovePeer(location)),
            (
                "move-peer 2 3 4",
                Command::MovePeer(Move {
                    region: RegionId::new(2),
                    from: StoreId::new(3),
                    to: StoreId::new(4),
                }),
            ),
            ("gc", gc(None, None)),
            ("gc --keep 1h", gc(Some(3600), None)),
            ("gc --safe-point 9", gc(None, Some(Moment::Timestamp(9)))),
            (
                "offline data 2",
                Command::Offline { dir: "data".into(), region: Some(RegionId::new(2)) },
            ),
            (
                "recover a b --yes --lost 4,5",
                Command::Recover {
                    dirs: vec!["a".into(), "b".into()],
                    yes: true,
                    lost: vec![4, 5],
                },
            ),
            ("cert store a", cert("certificates", CertCommand::Store { hosts: vec![text("a")] })),
            (
                "cert init shop --directory f",
                cert("f", CertCommand::Init { cluster: text("shop") }),
            ),
            (
                "proxy --listen 127.0.0.1:1",
                Command::Proxy(Proxy { listen: "127.0.0.1:1".parse().unwrap() }),
            ),
            ("completion zsh", Command::Completion { shell: Shell::Zsh }),
        ];
        for (line, expected) in cases {
            assert_eq!(parse(line), Ok(expected), "{line}");
        }
    }

    #[test]
    fn commands_on_all_data_are_parsed() {
        let backup = |keep, since: Option<&str>| {
            let since = since.map(PathBuf::from);
            Command::Backup(Backup { dir: "b".into(), keep, since, ..Backup::default() })
        };
        let restore = |check, skip_corrupt| {
            Command::Restore(Restore {
                dir: Some("b".into()),
                check,
                skip_corrupt,
                ..Restore::default()
            })
        };
        let export = |prefix: Option<&str>, file: Option<&str>| {
            let file = file.map(PathBuf::from);
            let prefix = prefix.map(str::to_owned);
            Command::Export(Export { file, prefix, ..Export::default() })
        };
        let cases = [
            ("check", Command::Check),
            ("backup b", backup(None, None)),
            ("backup b --since a", backup(None, Some("a"))),
            ("backup b --keep 3", backup(NonZeroUsize::new(3), None)),
            ("backup b --keep 3 --since last", backup(NonZeroUsize::new(3), Some("last"))),
            ("restore b --check", restore(true, false)),
            ("restore b --skip-corrupt", restore(false, true)),
            ("export --prefix a", export(Some("a"), None)),
            ("export f", export(None, Some("f"))),
            ("import --raw", Command::Import(Import { file: None, raw: true })),
        ];
        for (line, expected) in cases {
            assert_eq!(parse(line), Ok(expected), "{line}");
        }
    }

    #[test]
    fn invalid_arguments_are_rejected() {
        use clap::error::ErrorKind;
        let cases = [
            ("", ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand),
            ("dance", ErrorKind::InvalidSubcommand),
            ("txn get", ErrorKind::MissingRequiredArgument),
            ("txn put k", ErrorKind::MissingRequiredArgument),
            ("recover --yes", ErrorKind::MissingRequiredArgument),
            ("transfer-leader two 3", ErrorKind::ValueValidation),
            ("stores -o xml", ErrorKind::InvalidValue),
            ("gc --keep soon", ErrorKind::ValueValidation),
            ("proxy --listen 0.0.0.0:2379", ErrorKind::ValueValidation),
            ("txn get k --at noon", ErrorKind::ValueValidation),
            ("gc --keep 1h --safe-point 1", ErrorKind::ArgumentConflict),
            ("backup b --keep 0", ErrorKind::ValueValidation),
            ("backup b --keep 3 --at 7", ErrorKind::ArgumentConflict),
            ("backup b --since a --at 7", ErrorKind::ArgumentConflict),
            ("export --prefix a --end b", ErrorKind::ArgumentConflict),
            ("restore b --check --skip-corrupt", ErrorKind::ArgumentConflict),
            ("export --at 5m --raw", ErrorKind::ArgumentConflict),
            ("revert --prefix a", ErrorKind::MissingRequiredArgument),
            ("revert --prefix a --to 5m --to-backup b", ErrorKind::ArgumentConflict),
            ("delete-range a", ErrorKind::MissingRequiredArgument),
            ("delete-range a b --prefix a", ErrorKind::ArgumentConflict),
        ];
        for (line, kind) in cases {
            assert_eq!(parse(line), Err(kind), "{line}");
        }
    }
}
