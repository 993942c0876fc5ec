//! A newcomer's directory, with a clone of this repository, and the shell in which the newcomer types.

use std::fs;
use std::io::{BufRead as _, BufReader, Lines};
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdout, Command, Stdio};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use tempfile::TempDir;

/// The address of the scheduler in the documents.
const DOCUMENTED: &str = "127.0.0.1:2379";

/// The name of the clone's directory. The documents must not assume a name.
const CLONE: &str = "any-name";

/// Returns the fenced blocks of the section whose heading begins with `heading`.
pub(crate) fn blocks<'a, const N: usize>(document: &'a str, heading: &str) -> [&'a str; N] {
    let mut sections = document.split("\n## ");
    let section = sections.find(|section| section.starts_with(heading));
    let fenced = section.expect("the section exists").split("```").skip(1).step_by(2);
    let blocks = fenced.filter_map(|block| block.split_once('\n').map(|(_, text)| text));
    blocks.collect::<Vec<_>>().try_into().expect("the test knows every block of the section")
}

/// Splits a block with one command into the command and its output.
pub(crate) fn command_and_output(block: &str) -> (&str, &str) {
    let command = block.strip_prefix("$ ").expect("the block begins with a command");
    command.split_once('\n').expect("the command has an output")
}

/// A newcomer with a cluster.
pub(crate) struct Newcomer {
    home: Arc<TempDir>,
    /// The address of the cluster's scheduler.
    pub(crate) scheduler: String,
}

impl Newcomer {
    pub(crate) fn new(scheduler: &str) -> Self {
        // Tests that run at the same time share a clone, so that Cargo compiles its libraries only once.
        static HOME: Mutex<Weak<TempDir>> = Mutex::new(Weak::new());
        let mut shared = HOME.lock();
        let home = shared.upgrade().unwrap_or_else(|| Arc::new(clone_repository()));
        *shared = Arc::downgrade(&home);
        Newcomer { home, scheduler: scheduler.to_owned() }
    }

    /// Returns the directory of the clone.
    pub(crate) fn repository(&self) -> PathBuf {
        self.directory(CLONE)
    }

    /// Returns a directory beside the clone.
    pub(crate) fn directory(&self, name: &str) -> PathBuf {
        self.home.path().join(name)
    }

    /// Returns the text of a document.
    pub(crate) fn read(&self, path: &str) -> String {
        fs::read_to_string(self.repository().join(path)).expect("the document exists")
    }

    /// Writes a program of a document, with the address of the scheduler.
    pub(crate) fn write(&self, path: &Path, program: &str) {
        let program = program.replace(DOCUMENTED, &self.scheduler);
        fs::write(path, program).expect("the project exists");
    }

    /// Runs commands in a shell, and returns what they print.
    pub(crate) fn run(&self, directory: &Path, commands: &str) -> String {
        let output = self.shell(directory, commands).output().expect("the system has a shell");
        let stdout = String::from_utf8_lossy(&output.stdout);
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{commands}\n{stdout}\n{stderr}");
        stdout.into_owned()
    }

    /// Starts a program that runs until it is killed.
    pub(crate) fn start(&self, directory: &Path, command: &str) -> RunningProgram {
        // Without `exec`, the shell would be killed, and not the program.
        let mut shell = self.shell(directory, &format!("exec {command}"));
        let mut child = shell.stdout(Stdio::piped()).spawn().expect("the system has a shell");
        let stdout = child.stdout.take().expect("the output is a pipe");
        RunningProgram { child, lines: BufReader::new(stdout).lines() }
    }

    fn shell(&self, directory: &Path, commands: &str) -> Command {
        let mut shell = Command::new("sh");
        shell.args(["-ec", commands]).current_dir(directory);
        shell.env("TINYKV_SCHEDULER", &self.scheduler);
        // The next run of the tests uses the compiled libraries again. Offline, Cargo chooses the versions that this
        // workspace has, so a new version of a library cannot fail the tests.
        let target = Path::new(env!("CARGO_TARGET_TMPDIR")).join("newcomer");
        shell.env("CARGO_TARGET_DIR", target).env("CARGO_NET_OFFLINE", "true");
        shell
    }
}

/// Creates a directory that contains a clone of this repository: links to its parts, and to a binary that `make`
/// builds.
fn clone_repository() -> TempDir {
    let home = tempfile::tempdir().expect("the system has a directory for temporary files");
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let clone = home.path().join(CLONE);
    fs::create_dir_all(clone.join("bin")).expect("the directory is empty");
    for part in [
        "Cargo.toml",
        "Cargo.lock",
        "README.md",
        "cmd",
        "components",
        "course",
        "docs",
        "layers",
        "lib",
        "proto",
        "tests",
        "tools",
    ] {
        symlink(root.join(part), clone.join(part)).expect("the name is free");
    }
    let ctl = test_support::cluster::binary("tinykv-ctl");
    symlink(ctl, clone.join("bin/tinykv-ctl")).expect("the name is free");
    home
}

/// A program that is killed when this value is dropped.
pub(crate) struct RunningProgram {
    child: Child,
    lines: Lines<BufReader<ChildStdout>>,
}

impl RunningProgram {
    /// Waits for the next line that the program prints.
    pub(crate) fn line(&mut self) -> String {
        self.lines.next().expect("the program runs").expect("the output is text")
    }
}

impl Drop for RunningProgram {
    fn drop(&mut self) {
        // An error means that the program has already ended.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
