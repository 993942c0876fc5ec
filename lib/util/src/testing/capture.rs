//! A log in memory, for tests and for the simulator, which prints the last messages of a failed
//! run.

use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use slog::{Drain, KV, Logger, Never, OwnedKVList, Record, Serializer};

use crate::clock::{Clock, Instant};
use crate::log::level::{Level, LevelSwitch, Switched};
use crate::log::redact::{Keys, Redacting};

/// Keeps the last messages of a log. Clones share them.
#[derive(Clone)]
pub struct Capture {
    clock: Arc<dyn Clock>,
    limit: usize,
    entries: Arc<AssertUnwindSafe<Mutex<VecDeque<Entry>>>>,
}

/// One log message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The time according to the clock of the capture.
    pub at: Instant,
    /// How important it is.
    pub level: Level,
    /// The text of the message.
    pub message: String,
    /// Its values, and those of the logger's context. If both have a name, the message's own value
    /// is kept.
    pub values: BTreeMap<String, String>,
}

impl Capture {
    /// Opens a log that keeps the last `limit` messages of `level` and above. It shows keys.
    pub fn open(level: Level, limit: usize, clock: Arc<dyn Clock>) -> (Logger, Capture) {
        let capture = Capture::new(limit, clock);
        let drain = Redacting { keys: Keys::Shown, drain: CaptureDrain(capture.clone()) };
        let switched = Switched { switch: LevelSwitch::new(level), drain };
        (Logger::root(switched, slog::o!()), capture)
    }

    pub(crate) fn new(limit: usize, clock: Arc<dyn Clock>) -> Capture {
        Capture { clock, limit, entries: Arc::default() }
    }

    /// Returns the kept messages, the oldest first.
    pub fn entries(&self) -> Vec<Entry> {
        self.lock().iter().cloned().collect()
    }

    /// Returns the kept messages, the oldest first, and removes them.
    pub fn take(&self) -> Vec<Entry> {
        self.lock().drain(..).collect()
    }

    /// Returns how many of the kept messages have this text.
    pub fn count(&self, message: &str) -> usize {
        self.lock().iter().filter(|entry| entry.message == message).count()
    }

    fn lock(&self) -> MutexGuard<'_, VecDeque<Entry>> {
        self.entries.lock()
    }
}

impl fmt::Debug for Capture {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Capture({} of {})", self.lock().len(), self.limit)
    }
}

impl fmt::Display for Entry {
    /// Writes the message like a line of a text log, without the time.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:<5} {}", self.level, self.message)?;
        self.values.iter().try_for_each(|(name, value)| write!(f, " {name}={value}"))
    }
}

/// The drain of a capture.
pub(crate) struct CaptureDrain(pub(crate) Capture);

impl Drain for CaptureDrain {
    type Ok = ();
    type Err = Never;

    fn log(&self, record: &Record<'_>, context: &OwnedKVList) -> Result<(), Never> {
        let mut values = Values::default();
        // Writing to memory cannot fail.
        let _ = context.serialize(record, &mut values);
        let _ = record.kv().serialize(record, &mut Own(&mut values));
        let Capture { clock, limit, .. } = &self.0;
        let entry = Entry {
            at: clock.now(),
            level: record.level().into(),
            message: record.msg().to_string(),
            values: values.0,
        };
        let mut entries = self.0.lock();
        while entries.len() >= (*limit).max(1) {
            entries.pop_front();
        }
        entries.push_back(entry);
        Ok(())
    }
}

/// Collects the context of a logger. If a name occurs several times, the innermost value comes
/// first, and is kept.
#[derive(Default)]
struct Values(BTreeMap<String, String>);

impl Serializer for Values {
    fn emit_arguments(&mut self, name: slog::Key, value: &fmt::Arguments<'_>) -> slog::Result {
        self.0.entry(name.to_string()).or_insert_with(|| value.to_string());
        Ok(())
    }
}

/// Collects the values of the message itself, which replace those of the context.
struct Own<'a>(&'a mut Values);

impl Serializer for Own<'_> {
    fn emit_arguments(&mut self, name: slog::Key, value: &fmt::Arguments<'_>) -> slog::Result {
        self.0.0.insert(name.to_string(), value.to_string());
        Ok(())
    }
}
