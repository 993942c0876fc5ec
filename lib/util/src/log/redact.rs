//! Hides the keys of users in logs.
//!
//! A key can be a name, an address or an account number, and people send logs to others. Therefore
//! a key that is logged with [`key`] appears as `?`, unless the log was opened with
//! [`Keys::Shown`]. Values are never logged.
//!
//! This setting belongs to a log and not to the process, so two nodes in one process can differ.
//! While the log writes a message, it sets the option for its thread. If a key is formatted
//! anywhere else, for example in an error text, it is always hidden. So keys belong into the
//! message, and not into the context of a logger, because another thread formats the context later.

use std::cell::Cell;
use std::fmt;

use serde::{Deserialize, Serialize};
use slog::{Drain, OwnedKVList, Record, Serializer, Value};

/// Whether a log shows the keys of users.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Keys {
    /// As `?`.
    #[default]
    Redacted,
    /// As text, with `\x00` for bytes that are not printable. Long keys are truncated.
    Shown,
}

/// A key in a log message; see [`key`].
#[derive(Clone, Copy)]
pub struct Key<'a>(&'a [u8]);

/// Prepares a key for a log message: `info!(log, "region split"; "key" => log::key(&split_key))`.
pub fn key(key: &[u8]) -> Key<'_> {
    Key(key)
}

/// The number of bytes of a key that are shown. Keys can have thousands of bytes, which would make
/// lines unreadable.
const SHOWN_MAX: usize = 128;

thread_local! {
    /// True while this thread writes a message to a log that shows keys.
    static SHOWN: Cell<bool> = const { Cell::new(false) };
}

impl fmt::Display for Key<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if !SHOWN.get() {
            return f.write_str("?");
        }
        let shown = &self.0[..self.0.len().min(SHOWN_MAX)];
        write!(f, "{}", shown.escape_ascii())?;
        match self.0.len() - shown.len() {
            0 => Ok(()),
            rest => write!(f, "... and {rest} bytes"),
        }
    }
}

impl fmt::Debug for Key<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl Value for Key<'_> {
    fn serialize(
        &self,
        _record: &Record<'_>,
        name: slog::Key,
        serializer: &mut dyn Serializer,
    ) -> slog::Result {
        serializer.emit_arguments(name, &format_args!("{self}"))
    }
}

/// Writes messages with keys shown or hidden.
#[derive(Debug)]
pub(crate) struct Redacting<D> {
    pub(crate) keys: Keys,
    pub(crate) drain: D,
}

impl<D: Drain> Drain for Redacting<D> {
    type Ok = D::Ok;
    type Err = D::Err;

    fn log(&self, record: &Record<'_>, values: &OwnedKVList) -> Result<D::Ok, D::Err> {
        /// Restores the old value, even if writing panics.
        struct Restore(bool);

        impl Drop for Restore {
            fn drop(&mut self) {
                SHOWN.set(self.0);
            }
        }

        let _restore = Restore(SHOWN.replace(self.keys == Keys::Shown));
        self.drain.log(record, values)
    }

    fn is_enabled(&self, level: slog::Level) -> bool {
        self.drain.is_enabled(level)
    }
}
