//! Writes each log message as one line, regardless of its values.
//!
//! Some values come from the network, for example the address of a store. A value with a line break
//! could write a second line with any time, level and text, and one with an escape sequence could
//! change what a terminal shows. Therefore control characters in a message are written as `
//! ` or `\x1b`, and only the writer itself ends a line. JSON escapes them anyway.

use std::io::{self, Write};

use slog::{OwnedKVList, Record};
use slog_term::{Decorator, RecordDecorator};

/// Writes the parts of messages to another decorator.
pub(crate) struct Lines<D>(pub(crate) D);

impl<D: Decorator> Decorator for Lines<D> {
    fn with_record<F>(&self, record: &Record<'_>, context: &OwnedKVList, write: F) -> io::Result<()>
    where
        F: FnOnce(&mut dyn RecordDecorator) -> io::Result<()>,
    {
        let write = |inner: &mut dyn RecordDecorator| write(&mut Line { inner, is_message: false });
        self.0.with_record(record, context, write)
    }
}

/// A line that is being written.
struct Line<'a> {
    inner: &'a mut dyn RecordDecorator,
    /// Whether the next bytes belong to the message, and not to the space between its parts.
    is_message: bool,
}

impl Write for Line<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let is_plain = |byte: &&u8| !self.is_message || !byte.is_ascii_control();
        let plain = bytes.iter().take_while(is_plain);
        match (plain.count(), bytes.first()) {
            (0, Some(byte)) => write!(self.inner, "{}", byte.escape_ascii()).map(|()| 1),
            (plain, _) => self.inner.write(&bytes[..plain]),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        self.inner.flush()
    }
}

/// Forwards the start of each part to the inner decorator.
macro_rules! parts {
    ($($part:ident: $is_message:literal,)*) => {
        impl RecordDecorator for Line<'_> {
            $(fn $part(&mut self) -> io::Result<()> {
                self.is_message = $is_message;
                self.inner.$part()
            })*
        }
    };
}

parts! {
    reset: false,
    start_whitespace: false,
    start_msg: true,
    start_timestamp: false,
    start_level: false,
    start_comma: false,
    start_key: true,
    start_value: true,
    start_location: false,
    start_separator: false,
}
