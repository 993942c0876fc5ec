//! What the tool prints: results on the standard output, progress and errors on the standard error stream.

/// Prints results.
#[expect(clippy::print_stdout, reason = "the tables go to the standard output")]
pub fn print(text: &str) {
    print!("{text}");
}

/// Prints a line about the progress, or an error.
#[expect(clippy::print_stderr, reason = "the tool keeps no log")]
pub fn report(line: &str) {
    eprintln!("{line}");
}
