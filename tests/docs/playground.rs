//! The playground, and what a newcomer types at its prompt.

use std::io::{BufRead as _, BufReader, Lines, Write as _};
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};

/// A running playground. It stops its cluster when this value is dropped.
pub(crate) struct Playground {
    child: Child,
    input: ChildStdin,
    lines: Lines<BufReader<ChildStdout>>,
    address: String,
}

impl Playground {
    /// Starts a playground on free ports, and waits until the user may type.
    pub(crate) fn start(flags: &[&str]) -> Self {
        let program = test_support::cluster::binary("tinykv-playground");
        let mut command = Command::new(program);
        command
            .args(["--scheduler-port", "0", "--store-port", "0", "--console-port", "0"])
            .args(flags);
        command.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut child = command.spawn().expect("the playground can be started");
        let input = child.stdin.take().expect("the input is a pipe");
        let lines = BufReader::new(child.stdout.take().expect("the output is a pipe")).lines();
        let mut playground = Playground { child, input, lines, address: String::new() };
        loop {
            let line = playground.line();
            if let Some(server) = line.strip_prefix("  scheduler ") {
                let address = server.split_whitespace().next();
                address.expect("the line contains the address").clone_into(&mut playground.address);
            }
            if line.starts_with("Ctrl-c stops") {
                return playground;
            }
        }
    }

    /// Returns the address of the scheduler.
    pub(crate) fn address(&self) -> &str {
        &self.address
    }

    /// Types the commands of a session, and compares the output with that of the session. Returns the output.
    pub(crate) fn follow(&mut self, session: &str) -> Vec<String> {
        let mut output = Vec::new();
        for expected in session.lines() {
            if let Some(command) = expected.strip_prefix("tinykv> ") {
                self.enter(command);
            } else {
                let line = self.line();
                assert_eq!(shape(&line), shape(expected));
                output.push(line);
            }
        }
        output
    }

    /// Types a command that prints one line, such as `kill 1`.
    pub(crate) fn command(&mut self, command: &str) {
        self.enter(command);
        self.line();
    }

    fn enter(&mut self, command: &str) {
        writeln!(self.input, "{command}").expect("the playground runs");
    }

    fn line(&mut self) -> String {
        self.lines.next().expect("the playground runs").expect("the output is text")
    }
}

impl Drop for Playground {
    fn drop(&mut self) {
        // An error means that the playground has already ended. If it were killed, its servers would keep running.
        let _ = writeln!(self.input, "quit");
        let _ = self.child.wait();
    }
}

/// Normalizes a line: removes the digits and column widths, which differ between runs.
pub(crate) fn shape(line: &str) -> String {
    let mut shape = line.split_whitespace().collect::<Vec<_>>().join(" ");
    shape = shape.replace(|c: char| c.is_ascii_digit(), "0");
    while shape.contains("00") {
        shape = shape.replace("00", "0");
    }
    shape
}
