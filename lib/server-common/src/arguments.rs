//! Reads the settings of a binary: defaults, a file, environment variables, flags.
//!
//! A binary declares its settings as a struct with defaults, and flags for the most important ones.
//! Everything else is the same for all binaries: `--config`, `--set`, `--loglevel`, the subcommand `config`,
//! and the precedence:
//!
//! ```text
//! defaults < the file of --config < LOG_LEVEL < TINY..._ variables < flags
//! ```

use std::ffi::OsString;
use std::path::PathBuf;

use clap::{Args, CommandFactory, FromArgMatches, Parser, Subcommand};
use serde::Serialize;
use serde::de::DeserializeOwned;
use util::flags::with_two_dashes;
use util::log;
use util::settings::{Origin, Settings, SettingsError};

/// The environment variable with which Go TinyKV sets the log level.
pub const LOG_LEVEL: &str = "LOG_LEVEL";

/// The settings that the previous version has accepted, and that no longer exist. A server ignores them with a warning.
const REMOVED: &[&str] = &[
    "etcd.requests",
    "etcd.streams",
    "log.queue",
    "log.repeats.count",
    "log.repeats.period",
    "raftstore.defer-commit",
    "raftstore.snapshot-age-max",
];

/// The settings of a binary. Every field is a setting of the same name in kebab case.
pub trait Config: Default + Serialize + DeserializeOwned {
    /// The name of the binary.
    const PROGRAM: &'static str;
    /// The description for `--help`; `-h` prints only its first paragraph.
    const ABOUT: &'static str;
    /// The prefix of the environment variables that are settings.
    const VARIABLES: &'static str;
    /// The binary's own flags.
    type Flags: Flags;

    /// Returns a message for each invalid setting, which starts with the name of the setting.
    fn validate(&self) -> Vec<String>;

    /// Returns the settings for logging.
    fn log(&self) -> &log::Config;
}

/// A binary's own flags.
pub trait Flags: Args {
    /// Returns the flags that are set on the command line.
    fn values(&self) -> Vec<FlagValue>;
}

/// A flag that is set on the command line.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FlagValue {
    /// The name of the setting that the flag changes.
    pub setting: &'static str,
    /// The flag as users write it.
    pub flag: &'static str,
    /// The value.
    pub value: String,
}

impl FlagValue {
    /// Returns the flags that are set. Each row has a setting, its flag, and the value on the command line.
    pub fn given(flags: &[(&'static str, &'static str, &Option<String>)]) -> Vec<Self> {
        let given = flags.iter().filter_map(|&(setting, flag, value)| {
            Some(FlagValue { setting, flag, value: value.clone()? })
        });
        given.collect()
    }
}

/// The flags for encryption, which all servers have.
#[derive(Debug, Args)]
pub struct SecurityFlags {
    /// PEM file with the trusted CA certificates. With --certificate and --key, all connections use TLS.
    #[arg(long, value_name = "FILE", global = true)]
    ca: Option<String>,

    /// PEM file with the certificate of this process.
    #[arg(long, value_name = "FILE", global = true)]
    certificate: Option<String>,

    /// PEM file with the private key of the certificate.
    #[arg(long, value_name = "FILE", global = true)]
    key: Option<String>,

    /// Serve other machines without TLS: every process that reaches the port has full access.
    #[arg(long, global = true)]
    insecure: bool,
}

impl Flags for SecurityFlags {
    fn values(&self) -> Vec<FlagValue> {
        let insecure = self.insecure.then(|| "true".to_owned());
        FlagValue::given(&[
            ("security.ca", "--ca", &self.ca),
            ("security.certificate", "--certificate", &self.certificate),
            ("security.key", "--key", &self.key),
            ("security.insecure", "--insecure", &insecure),
        ])
    }
}

#[derive(Debug, Parser)]
#[command(version)]
struct CommandLine<F: Args> {
    #[command(subcommand)]
    command: Option<Command>,

    #[command(flatten)]
    own: F,

    #[command(flatten)]
    common: Common,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Print the effective settings with the origin of each value, and exit.
    Config,
}

#[derive(Debug, Args)]
struct Common {
    /// TOML file with settings.
    #[arg(long, value_name = "FILE", global = true)]
    config: Option<PathBuf>,

    /// Minimum level of log messages: fatal, error, warn, info, debug or trace [default: info].
    /// The environment variable `LOG_LEVEL` also sets it.
    #[arg(short = 'L', long = "loglevel", value_name = "LEVEL", global = true)]
    loglevel: Option<String>,

    /// Change any setting by its name, as in --set engine.kv.write-buffer=32MiB; can be repeated.
    #[arg(long = "set", value_name = "NAME=VALUE", global = true)]
    settings: Vec<String>,
}

/// The action that the command line requests.
#[derive(Debug)]
pub enum Action<C> {
    /// Run with these settings.
    Serve(Box<LoadedConfig<C>>),
    /// Print this text.
    Print(String),
}

/// The settings from all sources.
#[derive(Debug)]
pub struct LoadedConfig<C> {
    /// The settings.
    pub config: C,
    /// The settings with their origins.
    pub settings: Settings,
    /// Environment variables with the prefix of settings that name no setting.
    pub unknown: Vec<String>,
}

/// Why the binary cannot start with this command line, file and environment.
#[derive(Debug, thiserror::Error)]
pub enum ArgumentsError {
    /// The flags are wrong, or request the help text or the version.
    #[error(transparent)]
    Flags(#[from] clap::Error),
    /// A setting is unknown, or its value has the wrong type.
    #[error(transparent)]
    Settings(#[from] SettingsError),
    /// Settings are invalid.
    #[error("the settings are invalid:\n  - {}", .0.join("\n  - "))]
    Invalid(Vec<String>),
}

/// Returns the command line interface of a binary.
pub fn command<C: Config>() -> clap::Command {
    let short = C::ABOUT.split("\n\n").next().unwrap_or_default();
    CommandLine::<C::Flags>::command().name(C::PROGRAM).about(short).long_about(C::ABOUT)
}

/// Reads the settings from all sources.
pub fn read<C: Config>(
    arguments: impl IntoIterator<Item = OsString>,
    variables: impl IntoIterator<Item = (String, String)>,
) -> Result<Action<C>, ArgumentsError> {
    let matches = command::<C>().try_get_matches_from(with_two_dashes(arguments))?;
    let CommandLine { command, own, common } = CommandLine::<C::Flags>::from_arg_matches(&matches)?;
    let mut settings = Settings::defaults(&C::default()).with_removed(REMOVED);
    if let Some(path) = &common.config {
        settings.merge_file(path)?;
    }
    let variables: Vec<_> = variables.into_iter().collect();
    let level = variables.iter().find(|(name, level)| name == LOG_LEVEL && !level.is_empty());
    if let Some((name, level)) = level {
        settings.set("log.level", level, Origin::Environment(name.clone()))?;
    }
    let unknown = settings.merge_environment(C::VARIABLES, variables)?;
    merge_flags(&mut settings, own.values(), &common)?;
    let config = validated(&settings)?;
    Ok(match command {
        Some(Command::Config) => Action::Print(settings.describe()),
        None => Action::Serve(Box::new(LoadedConfig { config, settings, unknown })),
    })
}

/// Returns the settings as the type of the binary, if they are valid.
pub(crate) fn validated<C: Config>(settings: &Settings) -> Result<C, ArgumentsError> {
    let config: C = settings.read()?;
    let problems = config.validate();
    if problems.is_empty() { Ok(config) } else { Err(ArgumentsError::Invalid(problems)) }
}

fn merge_flags(
    settings: &mut Settings,
    own: Vec<FlagValue>,
    common: &Common,
) -> Result<(), SettingsError> {
    let level = FlagValue::given(&[("log.level", "-loglevel", &common.loglevel)]);
    for FlagValue { setting, flag, value } in own.into_iter().chain(level) {
        settings.set(setting, &value, Origin::Flag(flag.to_owned()))?;
    }
    for setting in &common.settings {
        let (name, value) = setting.split_once('=').unwrap_or((setting, ""));
        settings.set(name, value, Origin::Flag("--set".to_owned()))?;
    }
    Ok(())
}
