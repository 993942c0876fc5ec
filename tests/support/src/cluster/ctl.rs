//! Runs `tinykv-ctl`.

use std::ffi::OsStr;
use std::process::Command;

use super::{Cluster, binary};

/// A command that has ended.
#[derive(Debug)]
#[must_use = "the command may have failed"]
pub struct Finished {
    /// The exit status.
    pub status: i32,
    /// Its standard output.
    pub stdout: String,
    /// Its standard error stream.
    pub stderr: String,
}

impl Finished {
    /// Runs a command of `tinykv-ctl` to its end.
    pub fn run(command: &mut Command) -> Self {
        let output = command.env_remove("TINYKV_SCHEDULER").output().expect("the binary is built");
        let text = |bytes| String::from_utf8(bytes).expect("the output is text");
        let status = output.status.code().expect("no signal has ended it");
        Finished { status, stdout: text(output.stdout), stderr: text(output.stderr) }
    }

    /// Returns the output, or else the error.
    pub fn result(self) -> Result<String, String> {
        if self.status == 0 { Ok(self.stdout) } else { Err(self.stderr) }
    }

    /// Returns the output of a command that must have succeeded.
    #[track_caller]
    pub fn success(self) -> String {
        assert_eq!(self.status, 0, "{self:?}");
        self.stdout
    }
}

/// Runs a command with exactly these arguments.
pub fn ctl(arguments: impl IntoIterator<Item: AsRef<OsStr>>) -> Finished {
    Finished::run(Command::new(binary("tinykv-ctl")).args(arguments))
}

impl Cluster {
    /// Runs a command on this cluster, in its directory. White space separates the arguments.
    pub fn ctl(&self, line: &str) -> Finished {
        self.ctl_with(line.split_whitespace())
    }

    /// Like [`ctl`](Self::ctl), with a list of arguments.
    pub fn ctl_with(&self, arguments: impl IntoIterator<Item: AsRef<OsStr>>) -> Finished {
        let mut command = Command::new(binary("tinykv-ctl"));
        command.args(["--scheduler", self.address()]).args(arguments);
        Finished::run(command.current_dir(self.home()))
    }
}
