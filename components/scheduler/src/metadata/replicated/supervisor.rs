//! Runs etcd as a child process: restarts it, merges its log into the scheduler's, and never leaves it behind.
//!
//! etcd serves clients only on a Unix socket in its working directory, which only the scheduler's user can enter.

use std::ffi::OsStr;
use std::io::{self, BufRead as _, BufReader};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Condvar, Mutex};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use server_common::Failure;
use slog::{Logger, info, warn};
use util::clock::Clock;
use util::worker::{Alarm, Thread};

use super::platform::{ShortPath, Tether};
use crate::environment::Environment;

/// The name of the socket. etcd requires a port in it.
const SOCKET: &str = "client:0";

const RESTART_PAUSE: Duration = Duration::from_millis(500);

/// etcd is not restarted if it gives up sooner after its start, because it would fail again.
const LIFE_MIN: Duration = Duration::from_secs(10);

/// How long etcd may take to transfer its leadership and stop.
const STOP_TIMEOUT: Duration = Duration::from_secs(3);

/// Warnings that etcd logs in normal operation.
const NOISE: [&str; 4] =
    ["has been compacted", "simple token", "on single port", "TCP streaming connection"];

/// Lines of etcd after which a restart cannot help, each with its meaning.
const FATAL: [(&str, &str); 3] = [
    ("already been bootstrapped", WIPED),
    ("tocommit(", OUTDATED),
    (
        "removed all voters",
        "this scheduler has never been a voter; force a new cluster on another one",
    ),
];
const REMOVED: &str = "this scheduler was removed from the cluster; to add it again, move its data directory away, \
                       and start it with -join";
const OUTDATED: &str = "the data directory is an older copy; move it away, run `tinykv-ctl members replace NAME`, and \
                        start this scheduler with -join";
const IF_CORRUPT: &str = "if its files are corrupt and most other schedulers run, run `tinykv-ctl members replace NAME`, \
                          move the data directory away, and start this scheduler with -join";
pub(super) const WIPED: &str = "this scheduler is a member, but has lost its data; run `tinykv-ctl members replace \
                                NAME`, and start it with -join; if most members have, see -force-new-cluster";

/// A running etcd. Dropping this value stops it.
pub(crate) struct Supervisor {
    directory: ShortPath,
    shared: Arc<Shared>,
    thread: Option<Thread>,
}

#[derive(Default)]
struct Shared {
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Default)]
struct State {
    /// The process, until it is reaped. So its id cannot belong to another process.
    child: Option<Child>,
    is_stopping: bool,
}

impl Supervisor {
    /// Starts etcd in `directory`. If it cannot run, the scheduler fails.
    pub(super) fn start(
        mut command: Command,
        directory: &Path,
        environment: &Environment,
    ) -> io::Result<Self> {
        command.arg(format!("--listen-client-urls=unix://{SOCKET}")).current_dir(directory);
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::piped());
        // Ctrl-c must not stop etcd before the scheduler has stepped down.
        command.process_group(0);
        Tether::prepare(&mut command);
        let shared = Arc::<Shared>::default();
        let watcher = EtcdRunner {
            command,
            socket: directory.join(SOCKET),
            shared: Arc::clone(&shared),
            clock: Arc::clone(&environment.clock),
            failure: Arc::clone(&environment.failure),
            logger: environment.logger.clone(),
        };
        let directory = ShortPath::to(directory)?;
        // The panic hook stops the process after a panic on this thread.
        let thread = Some(Thread::spawn("etcd", &Alarm::ignored(), || watcher.run())?);
        Ok(Supervisor { directory, shared, thread })
    }

    /// Returns the URL of the socket.
    pub(crate) fn url(&self) -> String {
        format!("unix://{}", self.directory.get().join(SOCKET).display())
    }
}

impl Drop for Supervisor {
    fn drop(&mut self) {
        let mut state = self.shared.state.lock();
        state.is_stopping = true;
        self.shared.changed.notify_all();
        for signal in [Signal::TERM, Signal::KILL] {
            let Some(child) = &state.child else { break };
            // An error means that the process has ended.
            let _ = kill_process(Pid::from_child(child), signal);
            self.shared.changed.wait_while_for(&mut state, |it| it.child.is_some(), STOP_TIMEOUT);
        }
        drop(state);
        let _ = self.thread.take().map(Thread::join);
    }
}

/// The thread that starts etcd, and reads its log.
struct EtcdRunner {
    command: Command,
    socket: PathBuf,
    shared: Arc<Shared>,
    clock: Arc<dyn Clock>,
    failure: Arc<Failure>,
    logger: Logger,
}

impl EtcdRunner {
    fn run(mut self) {
        loop {
            let exit = self.run_once();
            let mut state = self.shared.state.lock();
            match exit {
                _ if state.is_stopping => return,
                Exit::Removed => return self.failure.dismiss(REMOVED),
                Exit::Fatal(reason) => return self.failure.report(reason),
                Exit::Transient => warn!(self.logger, "etcd has ended; restarting it"),
            }
            self.shared.changed.wait_while_for(&mut state, |it| !it.is_stopping, RESTART_PAUSE);
        }
    }

    /// Runs etcd until it ends.
    fn run_once(&mut self) -> Exit {
        let started = self.clock.now();
        let mut state = self.shared.state.lock();
        if state.is_stopping {
            return Exit::Transient;
        }
        // etcd 3.4 does not start if its previous process has left the socket behind.
        let _ = std::fs::remove_file(&self.socket);
        let spawned =
            self.command.spawn().and_then(|mut child| Ok((Tether::attach(&mut child)?, child)));
        let (_tether, mut child) = match spawned {
            Ok(spawned) => spawned,
            Err(error) => return Exit::Fatal(cannot_run(self.command.get_program(), &error)),
        };
        info!(self.logger, "etcd started"; "pid" => child.id());
        let log = BufReader::new(child.stderr.take().expect("it is a pipe"));
        state.child = Some(child);
        drop(state);

        let mut exit = None;
        let mut last = String::new();
        for line in log.split(b'\n').map_while(Result::ok) {
            let line = describe(&String::from_utf8_lossy(&line));
            exit = exit.or_else(|| Exit::after(&line));
            if line.contains("cluster ID mismatch") {
                warn!(
                    self.logger,
                    "the schedulers have formed separate clusters, by another -initial-cluster or on a wiped \
                    directory; move the data of the one without your stores away, and let it join"
                );
            } else if !NOISE.iter().any(|noise| line.contains(noise)) {
                warn!(self.logger, "etcd reports"; "line" => &line);
                // A stack trace follows a panic.
                if !last.starts_with("panic") {
                    last = line;
                }
            }
        }
        let child = self.shared.state.lock().child.take();
        let status = child.expect("only this thread takes it").wait();
        self.shared.changed.notify_all();
        let gave_up = status.is_ok_and(|status| status.code().is_some());
        match exit {
            Some(exit) => exit,
            None if gave_up && self.clock.now().since(started) < LIFE_MIN => {
                Exit::Fatal(format!("its etcd does not start: {last}; {IF_CORRUPT}"))
            }
            None => Exit::Transient,
        }
    }
}

/// Why etcd has ended.
enum Exit {
    /// A restart may help.
    Transient,
    /// An administrator has removed this member.
    Removed,
    /// A restart cannot help, for this reason.
    Fatal(String),
}

impl Exit {
    /// Returns the exit that a line of etcd's log announces.
    fn after(line: &str) -> Option<Exit> {
        if line.contains("permanently removed") {
            return Some(Exit::Removed);
        }
        let (_, reason) = FATAL.iter().find(|(text, _)| line.contains(text))?;
        Some(Exit::Fatal((*reason).to_owned()))
    }
}

pub(super) fn cannot_run(binary: &OsStr, error: &io::Error) -> String {
    format!(
        "cannot run {}: {error}; install etcd 3.4 or newer, on Debian with `sudo apt install etcd-server`, or name its \
         binary in the setting etcd.binary",
        binary.display()
    )
}

/// Returns the message and the error of a line of etcd's log. A panic is not JSON.
fn describe(line: &str) -> String {
    let Ok(record) = serde_json::from_str::<Value>(line) else { return line.to_owned() };
    let parts: Vec<_> =
        ["msg", "error"].iter().filter_map(|field| record[field].as_str()).collect();
    parts.join(": ")
}
