//! A process, its log, and the signals it gets.

use std::fs::File;
use std::io::Result;
use std::os::unix::fs::FileExt as _;
use std::process::{Child, Command, ExitStatus, Stdio};

use rustix::process::{Pid, Signal, WaitOptions, kill_process, waitpid};

/// A process that logs on its standard error stream. It is killed when this value is dropped.
pub struct Process {
    child: Child,
    log: File,
    /// The length of the log before the process was started.
    begin: u64,
}

impl Process {
    /// Starts a binary. `log` must be open for reading and writing; the process appends to it.
    pub fn start(command: &mut Command, log: File) -> Result<Process> {
        let begin = log.metadata()?.len();
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(log.try_clone()?);
        Ok(Process { child: command.spawn()?, log, begin })
    }

    /// Returns the complete lines that the process has logged. It writes a line in several parts, and the start of a
    /// line could end in the middle of an address.
    pub fn log(&self) -> String {
        let read = || {
            let length = self.log.metadata()?.len().saturating_sub(self.begin);
            let mut bytes = vec![0; usize::try_from(length).expect("a log fits into memory")];
            self.log.read_exact_at(&mut bytes, self.begin)?;
            let complete = bytes.iter().rposition(|byte| *byte == b'\n').map_or(0, |end| end + 1);
            bytes.truncate(complete);
            Result::Ok(String::from_utf8_lossy(&bytes).into_owned())
        };
        // Callers read the log repeatedly, so a failed read has the same effect as an empty log.
        read().unwrap_or_default()
    }

    /// Returns the process id.
    pub fn id(&self) -> u32 {
        self.child.id()
    }

    /// Returns how the process ended, or `None` while it runs.
    pub fn exit_status(&mut self) -> Option<ExitStatus> {
        self.child.try_wait().expect("the process is a child of this one")
    }

    /// Blocks until the process has ended.
    pub fn wait(&mut self) -> ExitStatus {
        self.child.wait().expect("the process is a child of this one")
    }

    /// Asks the process to stop.
    pub fn terminate(&self) {
        self.signal(Signal::TERM);
    }

    /// Pauses the process until [`resume`](Self::resume).
    pub fn pause(&self) {
        self.signal(Signal::STOP);
    }

    /// Blocks until all threads of the process have stopped after [`pause`](Self::pause).
    pub fn wait_until_paused(&self) {
        let waited = waitpid(Some(Pid::from_child(&self.child)), WaitOptions::UNTRACED);
        waited.expect("the process is a child of this one");
    }

    /// Lets a paused process continue.
    pub fn resume(&self) {
        self.signal(Signal::CONT);
    }

    fn signal(&self, signal: Signal) {
        let sent = kill_process(Pid::from_child(&self.child), signal);
        sent.expect("the caller has not seen the process end");
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // An error means that the process has already ended.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use super::*;

    #[test]
    fn a_log_begins_where_the_process_began() {
        let mut log = tempfile::tempfile().unwrap();
        log.write_all(b"an earlier process\n").unwrap();
        let mut process =
            Process::start(Command::new("sh").args(["-c", "echo a >&2"]), log).unwrap();
        assert!(process.wait().success());
        assert_eq!(process.log(), "a\n");
    }

    #[test]
    fn a_log_omits_an_incomplete_line() {
        let mut command = Command::new("sh");
        command.args(["-c", "printf 'starting\\nserving, addr: 127.0' >&2"]);
        let mut process = Process::start(&mut command, tempfile::tempfile().unwrap()).unwrap();
        assert!(process.wait().success());
        assert_eq!(process.log(), "starting\n");
    }

    #[test]
    fn a_process_ends_after_a_signal() {
        let log = tempfile::tempfile().unwrap();
        let mut process = Process::start(Command::new("sleep").arg("60"), log).unwrap();
        process.pause();
        process.terminate();
        assert_eq!(process.exit_status(), None, "a paused process cannot react");
        process.resume();
        assert!(!process.wait().success());
    }
}
