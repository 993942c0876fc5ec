//! Starts real binaries, and reads their logs.
//!
//! A test waits for lines in the log of a process. It fails if the line does not come in time. A process is killed when
//! its [`Process`] is dropped, so a failed test leaves no process behind.

use std::io::{self, Write as _};
use std::net::TcpStream;
use std::ops::{Deref, DerefMut};
use std::path::PathBuf;
use std::process::{Command, ExitStatus};

use util::clock::{Clock, SystemClock};

use crate::wait::{INTERVAL, TIMEOUT};

/// Returns the path of a binary of this workspace.
pub fn binary(name: &str) -> PathBuf {
    launcher::binary(name).expect("Cargo has built the binaries")
}

/// Returns the HTTP response of the status port at an address.
pub fn status_page(address: &str, path: &str) -> io::Result<String> {
    let mut stream = TcpStream::connect(address)?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    stream.write_all(format!("GET {path} HTTP/1.1\r\n\r\n").as_bytes())?;
    io::read_to_string(stream)
}

/// A running process, and how far the test has read its log.
pub struct Process {
    process: launcher::Process,
    /// The number of the first line that `wait_for` has not read yet.
    next: usize,
}

impl Process {
    /// Starts a process that logs on its standard error stream.
    pub fn start(command: &mut Command) -> Process {
        let log = tempfile::tempfile().expect("a file for the log");
        let process = launcher::Process::start(at_default_level(command), log);
        process.expect("the process can be started").into()
    }

    /// Waits for a line that contains `text`, after the line of the previous call. Panics with the whole log if the
    /// process ends without this line.
    pub fn wait_for(&mut self, text: &str) -> String {
        let (number, line) = wait_for(&mut self.process, self.next, text);
        self.next = number + 1;
        line
    }

    /// Waits until the process serves, and returns its address.
    pub fn wait_until_serving(&mut self) -> String {
        let line = self.wait_for("serving");
        launcher::address(&line, "serving").expect("the line names the address")
    }

    /// Kills the process.
    pub fn kill(self) {
        drop(self);
    }

    /// Waits until the process has ended on its own. Returns its exit status and its log.
    pub fn finish(mut self) -> (ExitStatus, Vec<String>) {
        let status = self.process.wait();
        (status, self.process.log().lines().map(str::to_owned).collect())
    }
}

impl From<launcher::Process> for Process {
    fn from(process: launcher::Process) -> Self {
        Process { process, next: 0 }
    }
}

impl DerefMut for Process {
    fn deref_mut(&mut self) -> &mut Self::Target {
        &mut self.process
    }
}

impl Deref for Process {
    type Target = launcher::Process;

    fn deref(&self) -> &launcher::Process {
        &self.process
    }
}

/// Sets the default log level, because the tests wait for lines of this level. The environment may have another level.
pub(super) fn at_default_level(command: &mut Command) -> &mut Command {
    command.env_remove("LOG_LEVEL")
}

/// Waits for a line that contains `text`, from line `from` on. Returns the number of the line, and the line.
#[expect(clippy::disallowed_methods, reason = "a file does not notify its readers")]
pub(super) fn wait_for(
    process: &mut launcher::Process,
    from: usize,
    text: &str,
) -> (usize, String) {
    let start = SystemClock.now();
    loop {
        // Check this before reading the log: after the end of the process, the log is complete.
        let has_ended = process.exit_status().is_some();
        let log = process.log();
        let mut lines = log.lines().enumerate().skip(from);
        if let Some((number, line)) = lines.find(|(_, line)| line.contains(text)) {
            return (number, line.to_owned());
        }
        assert!(!has_ended, "the process ended without {text:?}:\n{log}");
        assert!(
            SystemClock.now().since(start) < TIMEOUT,
            "the process does not log {text:?}:\n{log}"
        );
        std::thread::sleep(INTERVAL);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shell(script: &str) -> Process {
        Process::start(Command::new("sh").args(["-c", script]))
    }

    #[test]
    fn a_process_continues_even_if_its_log_is_not_read() {
        // Ten times the capacity of a pipe.
        let mut process = shell("echo ready >&2; yes | head -c 655360 >&2; echo done >&2");
        process.wait_for("ready");
        let (status, lines) = process.finish();
        assert!(status.success());
        assert_eq!(lines.len(), 2 + 655_360 / 2);
        assert_eq!(lines.last().map(String::as_str), Some("done"));
    }

    #[test]
    fn each_call_waits_for_a_later_line() {
        let mut process = shell("echo one a >&2; echo two >&2; echo one b >&2; exec sleep 60");
        assert_eq!(process.wait_for("one"), "one a");
        assert_eq!(process.wait_for("one"), "one b");
        assert_eq!(process.process.exit_status(), None);
        process.terminate();
        assert!(!process.finish().0.success());
    }

    #[test]
    #[should_panic(expected = "the process ended without \"three\"")]
    fn waiting_for_an_exited_process_fails() {
        shell("echo one >&2").wait_for("three");
    }
}
