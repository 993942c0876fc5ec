//! Runs the playground, and types at its prompt.

use std::io::{BufRead as _, BufReader, Lines, Write as _};
use std::process::{Child, ChildStdout, Command, Stdio};

use rustix::process::{Pid, Signal, kill_process};

use super::binary;

/// A running playground. It stops its cluster when this value is dropped.
pub struct Playground {
    child: Child,
    lines: Lines<BufReader<ChildStdout>>,
    /// The address of the scheduler.
    pub scheduler: String,
    /// The URL of the console.
    pub console: String,
}

impl Playground {
    /// Returns the command for a playground on free ports, whose input and output are pipes.
    pub fn command(flags: &[&str]) -> Command {
        let mut command = Command::new(binary("tinykv-playground"));
        command.args(["--scheduler-port", "0", "--store-port", "0", "--console-port", "0"]);
        command.args(["--etcd-port", "0"]);
        command.args(flags).stdin(Stdio::piped()).stdout(Stdio::piped());
        command
    }

    /// Starts a playground, and waits until the user may type.
    pub fn start(flags: &[&str]) -> Self {
        Playground::spawn(&mut Playground::command(flags))
    }

    /// Like [`start`](Self::start), with a changed [`command`](Self::command).
    pub fn spawn(command: &mut Command) -> Self {
        let mut child = command.spawn().expect("the binary is built");
        let lines = BufReader::new(child.stdout.take().expect("the output is a pipe")).lines();
        let mut playground =
            Playground { child, lines, scheduler: String::new(), console: String::new() };
        let banner = playground.read_until("Ctrl-c");
        let word_after = |text: &str| {
            let word = banner.split_once(text).and_then(|(_, rest)| rest.split_whitespace().next());
            word.expect("the banner has the addresses").to_owned()
        };
        playground.scheduler = word_after("\n  scheduler ");
        playground.console = word_after("in your browser: ");
        playground
    }

    /// Returns the id of the process.
    pub fn id(&self) -> u32 {
        self.child.id()
    }

    /// Types a line.
    pub fn enter(&mut self, line: &str) {
        let input = self.child.stdin.as_mut().expect("the input is a pipe");
        writeln!(input, "{line}").expect("the playground reads its input");
    }

    /// Waits for the next line of output.
    pub fn line(&mut self) -> String {
        self.lines.next().expect("the playground runs").expect("the output is text")
    }

    /// Returns the output up to a line that begins with `end`.
    pub fn read_until(&mut self, end: &str) -> String {
        let mut output = String::new();
        for line in self.lines.by_ref().map_while(Result::ok) {
            if line.starts_with(end) {
                return output;
            }
            output.extend([line.as_str(), "\n"]);
        }
        panic!("the playground has ended without {end:?}:\n{output}");
    }

    /// Runs a command, and returns its output. The output of `help` shows where that ends.
    pub fn run(&mut self, line: &str) -> String {
        self.enter(&format!("{line}\nhelp"));
        let output = self.read_until("put KEY VALUE");
        self.read_until("quit");
        output
    }

    /// Types `quit`, and checks that the playground stops without an error.
    pub fn quit(mut self) {
        self.enter("quit");
        let last = self.lines.by_ref().map_while(Result::ok).last();
        assert_eq!(last.as_deref(), Some("stopped."));
        assert!(self.child.wait().expect("it is a child of this process").success());
    }
}

impl Drop for Playground {
    fn drop(&mut self) {
        // After `SIGKILL`, its servers would keep running.
        if let Ok(None) = self.child.try_wait() {
            let _ = kill_process(Pid::from_child(&self.child), Signal::TERM);
            let _ = self.child.wait();
        }
    }
}
