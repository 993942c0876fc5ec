//! The main function of a binary: reads the settings, runs the binary, and logs why it failed.

use std::fmt::Display;
use std::io;
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::{Command, ExitCode};
use std::sync::{Arc, OnceLock};

use slog::{Logger, error, warn};
use util::clock::SystemClock;
use util::fatal::{Fatal, Fault};
use util::log::{LevelSwitch, Log};
use util::settings::Settings;

use crate::arguments::{self, Action, ArgumentsError, Config, LoadedConfig};
use crate::live_settings::LiveSettings;
use crate::write_man_pages;

/// The exit code after a failure that a restart may cure.
pub(crate) const FAILURE: u8 = 1;

/// The exit code if the settings or the flags are wrong.
const USAGE_ERROR: u8 = 2;

/// The exit code for a full disk: the number of `ENOSPC`. A supervisor should not restart the server: a store would
/// use up its reserved space before anybody has freed some.
const DISK_FULL: u8 = 28;

/// The exit code for corrupt data: the number of `EUCLEAN`. A restart would only meet the same data again.
const CORRUPT: u8 = 117;

/// The settings of a binary while it runs.
#[derive(Clone, Debug, Default)]
pub struct About {
    /// The settings.
    pub settings: LiveSettings,
    /// The log level, which `settings` can change.
    pub level: LevelSwitch,
    /// If this is set when the server returns, the process starts again, with these further arguments.
    pub restart: Arc<OnceLock<Vec<String>>>,
}

impl About {
    /// Returns these settings with their defaults and origins.
    pub fn new<C: Config + 'static>(settings: Settings, level: LevelSwitch) -> Self {
        let settings = LiveSettings::new::<C>(settings);
        let switch = level.clone();
        settings.on_change("log.level", move |config: &C| switch.set(config.log().level));
        About { settings, level, restart: Arc::default() }
    }

    /// Returns settings that were built in code, without a file or flags.
    pub fn of<C: Config + 'static>(config: &C) -> Self {
        Self::new::<C>(Settings::defaults(config), LevelSwitch::default())
    }
}

/// Runs a binary. `serve` returns after a signal, or with an error, and then the process ends.
pub fn entry<C: Config + 'static, E: Into<Fatal>>(
    serve: impl FnOnce(&C, &About, &Logger) -> Result<(), E>,
) -> ExitCode {
    if let Some(status) = write_man_pages(arguments::command::<C>()) {
        return status;
    }
    // Settings are valid UTF-8, so other variables are skipped.
    let variables = std::env::vars_os()
        .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)));
    let loaded = match arguments::read::<C>(std::env::args_os(), variables) {
        Ok(Action::Serve(loaded)) => *loaded,
        Ok(Action::Print(text)) => {
            print(&text);
            return ExitCode::SUCCESS;
        }
        // Clap also reports `--help` and `--version` as errors.
        Err(ArgumentsError::Flags(error)) => error.exit(),
        Err(error) => {
            print_error(C::PROGRAM, error);
            return ExitCode::from(USAGE_ERROR);
        }
    };
    let LoadedConfig { config, settings, unknown } = loaded;
    let log = Log::open(config.log(), Arc::new(SystemClock));
    for name in unknown {
        warn!(log.logger(), "unknown environment variable ignored"; "name" => name);
    }
    for name in settings.ignored() {
        warn!(log.logger(), "a setting no longer exists, and is ignored"; "name" => name);
    }
    let about = About::new::<C>(settings, log.level().clone());
    // Once an upgrade has replaced the file, the system no longer tells its path.
    let binary = std::env::current_exe();
    let served = serve(&config, &about, log.logger());
    if let Some(arguments) = about.restart.get() {
        drop(log);
        print_error(C::PROGRAM, format!("cannot restart: {}", restart(binary, arguments)));
        exit(FAILURE);
    }
    let code = match served.map_err(Into::into) {
        Ok(()) => 0,
        Err(Fatal { reason, fault }) => {
            error!(log.logger(), "cannot serve"; "error" => reason);
            exit_code(fault)
        }
    };
    // This writes the messages that are still waiting.
    drop(log);
    exit(code)
}

fn exit_code(fault: Option<Fault>) -> u8 {
    match fault {
        Some(Fault::Full) => DISK_FULL,
        Some(Fault::Corrupt) => CORRUPT,
        Some(Fault::Unreadable) | None => FAILURE,
    }
}

/// Ends the process without running the static destructors of RocksDB, which a return from `main` would run.
///
/// Other threads may still use RocksDB: a store that fails while it starts does not wait for its workers, and a thread may
/// hang on the disk. The destructors would wait for them, or destroy a mutex that they need, and the abort that follows
/// would hide the exit code from the supervisor.
pub(crate) fn exit(code: u8) -> ! {
    signal_hook::low_level::exit(code.into())
}

/// Replaces the process, which keeps its id. So this works with and without a supervisor.
fn restart(binary: io::Result<PathBuf>, arguments: &[String]) -> io::Error {
    match binary {
        Ok(binary) => Command::new(binary).args(std::env::args_os().skip(1)).args(arguments).exec(),
        Err(error) => error,
    }
}

#[expect(clippy::print_stdout, reason = "what was asked for goes to the standard output")]
fn print(text: &str) {
    print!("{text}");
}

#[expect(clippy::print_stderr, reason = "there is no log yet")]
pub(crate) fn print_error(program: &str, error: impl Display) {
    eprintln!("{program}: {error}");
}
