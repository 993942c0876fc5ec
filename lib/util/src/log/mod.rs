//! The log of a process.
//!
//! There is no global logger. A process opens one [`Log`], and passes its `slog` logger to its
//! constructors. Each owner adds its identity once, with `logger.new(o!("region" => id))`, and does
//! not repeat it in its messages. `docs/operate/logging.md` describes the field names and levels.
//!
//! A message passes five steps. The first four run on the thread that logs, and are fast. The last
//! one writes the message on a thread of its own, so that a slow terminal does not block others:
//!
//! ```text
//!  level ──▶ redaction ──▶ repeats ──▶ queue ══▶ text or JSON
//!  (switch)  (of keys)     (limited)   (bounded, overflow is dropped and counted)
//! ```
//!
//! The time of a line is read when the line is written, which is slightly later than the event.
//!
//! Tests open a [`Capture`] instead, and read the messages.

pub(crate) mod level;
mod line;
mod queue;
pub(crate) mod redact;
mod repeats;

use std::fmt;
use std::io::{self, Write};
use std::sync::Arc;
use std::time::UNIX_EPOCH;

use serde::{Deserialize, Serialize};
use slog::{Drain, FnValue, Logger, Never, PushFnValue, Record};
use slog_async::AsyncGuard;
use slog_term::{Decorator, FullFormat, RecordDecorator, TermDecorator};

use crate::clock::Clock;

#[cfg(any(test, feature = "testing"))]
pub use crate::testing::capture::{Capture, Entry};
pub use level::{Level, LevelSwitch, UnknownLevel};
pub use redact::{Key, Keys, key};
pub use repeats::RepeatLimit;

use level::Switched;
use line::Lines;
use queue::Queue;
use redact::Redacting;
use repeats::Repeats;

/// The settings of a log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", default, deny_unknown_fields)]
pub struct Config {
    /// Minimum level of log messages: `fatal`, `error`, `warn`, `info`, `debug` or `trace`. The environment variable
    /// `LOG_LEVEL` also sets it.
    pub level: Level,
    /// Format of log lines: `text` or `json`.
    pub format: Format,
    /// Whether log messages show the keys of users: `redacted` or `shown`. Values are never logged.
    pub keys: Keys,
    /// Maximum number of log messages that wait to be written. Further messages are dropped, and a log line reports
    /// their number.
    #[serde(skip)]
    pub queue: usize,
    /// How often the same message is written.
    #[serde(skip)]
    pub repeats: RepeatLimit,
}

impl Default for Config {
    fn default() -> Self {
        Config {
            level: Level::default(),
            format: Format::default(),
            keys: Keys::default(),
            queue: 8192,
            repeats: RepeatLimit::default(),
        }
    }
}

/// The format of a line.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Format {
    /// For people: time, level, message and values, with colours on a terminal.
    #[default]
    Text,
    /// For machines: one JSON object on each line.
    Json,
}

/// An open log. Dropping it writes the waiting messages. Later messages are lost.
pub struct Log {
    logger: Logger,
    level: LevelSwitch,
    repeats: Arc<Repeats<Queue>>,
    /// Declared last, so that it is dropped last.
    _guard: AsyncGuard,
}

impl Log {
    /// Opens a log on the standard error stream.
    pub fn open(config: &Config, clock: Arc<dyn Clock>) -> Log {
        match config.format {
            Format::Text => {
                let decorator = TermDecorator::new().stderr().build();
                Self::behind(config, text(decorator, Arc::clone(&clock)), clock)
            }
            Format::Json => Self::behind(config, json(io::stderr(), Arc::clone(&clock)), clock),
        }
    }

    /// Opens a log on any stream, for example a file, without colours.
    #[cfg(test)]
    pub(crate) fn open_on(
        config: &Config,
        clock: Arc<dyn Clock>,
        stream: impl Write + Send + 'static,
    ) -> Log {
        match config.format {
            Format::Text => {
                let decorator = slog_term::PlainDecorator::new(stream);
                Self::behind(config, text(decorator, Arc::clone(&clock)), clock)
            }
            Format::Json => Self::behind(config, json(stream, Arc::clone(&clock)), clock),
        }
    }

    /// Returns the logger for constructors.
    pub fn logger(&self) -> &Logger {
        &self.logger
    }

    /// Returns the switch that changes the level of the open log.
    pub fn level(&self) -> &LevelSwitch {
        &self.level
    }

    /// Wraps the writing drain in the other steps.
    fn behind(
        config: &Config,
        writer: impl Drain<Ok = (), Err = Never> + Send + 'static,
        clock: Arc<dyn Clock>,
    ) -> Log {
        let (queue, guard) = Queue::open(config.queue, writer);
        let repeats = Arc::new(Repeats::new(config.repeats, clock, queue));
        let redacting = Redacting { keys: config.keys, drain: Arc::clone(&repeats) };
        let level = LevelSwitch::new(config.level);
        let switched = Switched { switch: level.clone(), drain: redacting };
        let logger = Logger::root(switched, slog::o!());
        Log { logger, level, repeats, _guard: guard }
    }
}

impl Drop for Log {
    fn drop(&mut self) {
        let Ok(()) = self.repeats.report();
        self.repeats.drain.report();
    }
}

impl fmt::Debug for Log {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Log({})", self.level.get())
    }
}

/// Writes lines for people. Errors of the stream, such as a closed terminal, are ignored: a store
/// must not stop because its log cannot be written.
fn text<D: Decorator + Send + 'static>(
    decorator: D,
    clock: Arc<dyn Clock>,
) -> impl Drain<Ok = (), Err = Never> + Send {
    FullFormat::new(Lines(decorator))
        .use_custom_timestamp(move |out: &mut dyn Write| write!(out, "{}", timestamp(&*clock)))
        .use_custom_header_print(|now, out, record, _| header(now, out, record))
        .use_original_order()
        .build()
        .ignore_res()
}

/// Writes the part of a line before the values.
fn header(
    now: &dyn slog_term::ThreadSafeTimestampFn<Output = io::Result<()>>,
    mut out: &mut dyn RecordDecorator,
    record: &Record<'_>,
) -> io::Result<bool> {
    out.start_timestamp()?;
    now(&mut out)?;
    out.start_whitespace()?;
    write!(out, " ")?;
    out.start_level()?;
    write!(out, "{:<5}", Level::from(record.level()))?;
    out.start_whitespace()?;
    write!(out, " ")?;
    out.start_msg()?;
    write!(out, "{}", record.msg())?;
    Ok(true)
}

/// Writes JSON lines.
fn json(
    stream: impl Write + Send + 'static,
    clock: Arc<dyn Clock>,
) -> impl Drain<Ok = (), Err = Never> + Send {
    slog_json::Json::new(stream)
        .add_key_value(slog::o!(
            // The library writes these in reverse order.
            "message" => PushFnValue(|record: &Record<'_>, value| value.emit(record.msg())),
            "level" => FnValue(|record: &Record<'_>| Level::from(record.level()).as_str()),
            "time" => FnValue(move |_: &Record<'_>| timestamp(&*clock)),
        ))
        .set_flush(true)
        .build()
        .ignore_res()
}

/// Returns the wall-clock time in UTC, in milliseconds.
fn timestamp(clock: &dyn Clock) -> String {
    humantime::format_rfc3339_millis(UNIX_EPOCH + clock.wall()).to_string()
}
