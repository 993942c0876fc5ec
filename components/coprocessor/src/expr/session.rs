//! The flags of a request for the evaluation of expressions, and its warnings.

use proto::tipb;

use crate::error::{Error, Result};

/// The supported flags of a request.
const IGNORE_TRUNCATION: u64 = 1;
const TRUNCATION_AS_WARNING: u64 = 2;
const PAD_CHARS: u64 = 4;

/// The maximum number of warnings in a response. Further warnings are dropped.
const WARNINGS_MAX: usize = 65_535;

/// The flags and the warnings of a request.
#[derive(Debug, Default)]
pub(crate) struct Session {
    flags: u64,
    warnings: Vec<tipb::Error>,
}

impl Session {
    /// Creates the session of a request with these flags.
    pub(crate) fn new(flags: u64) -> Self {
        Session { flags, ..Session::default() }
    }

    /// Returns whether functions get strings of type CHAR padded to their declared width.
    pub(crate) fn pads_chars(&self) -> bool {
        self.flags & PAD_CHARS != 0
    }

    /// Returns the warnings so far, in order.
    pub(crate) fn warnings(&self) -> &[tipb::Error] {
        &self.warnings
    }

    /// Returns whether another warning would be kept.
    pub(crate) fn keeps_warnings(&self) -> bool {
        self.warnings.len() < WARNINGS_MAX
    }

    /// Keeps only the first `len` warnings.
    pub(crate) fn truncate_warnings(&mut self, len: usize) {
        self.warnings.truncate(len);
    }

    /// Returns the warnings.
    pub(crate) fn into_warnings(self) -> Vec<tipb::Error> {
        self.warnings
    }

    /// Adds a warning, unless there are too many.
    pub(crate) fn warn(&mut self, error: impl FnOnce() -> Error) {
        if self.keeps_warnings() {
            let error = error();
            self.warnings.push(tipb::Error { code: error.code(), msg: error.to_string() });
        }
    }

    /// Handles a string of which only a prefix is a number. Depending on the flags, this is
    /// ignored, a warning or an error.
    pub(crate) fn truncated(&mut self, error: impl FnOnce() -> Error) -> Result<()> {
        if self.flags & IGNORE_TRUNCATION != 0 {
            return Ok(());
        }
        if self.flags & TRUNCATION_AS_WARNING != 0 {
            self.warn(error);
            return Ok(());
        }
        Err(error())
    }
}
