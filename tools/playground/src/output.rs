//! Prints lines for the user. `println!` would panic after the reader has gone, and the servers would not stop in order.

use std::io::{Write as _, stderr, stdout};

/// Prints the result of a command on the standard output.
pub(crate) fn print_result(text: &str) -> std::io::Result<()> {
    writeln!(stdout(), "{text}")
}

/// Prints a notice on the standard output, if that is possible.
pub(crate) fn print(line: &str) {
    let _ = print_result(line);
}

/// Prints an error on the standard error stream, if that is possible.
pub(crate) fn print_error(error: &str) {
    let _ = writeln!(stderr(), "tinykv-playground: {error}");
}
