//! Prints lines for the user.

/// Prints a line on the standard output.
#[expect(clippy::print_stdout, reason = "the playground is for people who read its output")]
pub(crate) fn print(line: &str) {
    println!("{line}");
}

/// Prints an error on the standard error stream.
#[expect(clippy::print_stderr, reason = "the playground has no log of its own")]
pub(crate) fn print_error(error: &str) {
    eprintln!("tinykv-playground: {error}");
}
