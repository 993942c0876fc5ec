//! Runs the playground at a terminal: completion, history, ctrl-c, ctrl-d, and notices while the user types.

use std::ffi::OsStr;
use std::fs::File;
use std::io::{Read as _, Write as _};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::{Child, Command};
use std::sync::mpsc::{Receiver, sync_channel};

use rustix::process::{Pid, Signal, kill_process};
use rustix::pty::{OpenptFlags, grantpt, openpt, ptsname, unlockpt};
use rustix::termios::{LocalModes, tcgetattr};
use test_support::cluster::Playground;
use test_support::wait::{TIMEOUT, eventually};

use super::server_process;

const PROMPT: &str = "tinykv> ";

/// A terminal on which a playground runs.
struct Terminal {
    playground: Child,
    /// The side of the user: the keys that are typed, and the text that is shown.
    user: File,
    output: Receiver<String>,
    /// The text that no call of `wait_for` has returned yet.
    shown: String,
}

impl Terminal {
    /// Starts a playground, and waits for its prompt. `home` is the user's data directory.
    fn start(home: &Path, stores: &str) -> Self {
        let user = openpt(OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC).unwrap();
        grantpt(&user).unwrap();
        unlockpt(&user).unwrap();
        let name = ptsname(&user, Vec::new()).unwrap();
        let path = Path::new(OsStr::from_bytes(name.as_bytes()));
        let terminal_side = File::options().read(true).write(true).open(path).unwrap();
        // The tests themselves may run under `nohup`.
        let mut command = Command::new("env");
        let plain = Playground::command(&["--stores", stores]);
        command.arg("--default-signal=HUP").arg(plain.get_program()).args(plain.get_args());
        command.env("XDG_DATA_HOME", home).env("TERM", "xterm");
        command
            .stdin(terminal_side.try_clone().unwrap())
            .stdout(terminal_side.try_clone().unwrap());
        let playground = command.stderr(terminal_side).spawn().expect("the binary is built");
        let user = File::from(user);
        let output = read_output(user.try_clone().unwrap());
        let mut terminal = Terminal { playground, user, output, shown: String::new() };
        terminal.wait_for(PROMPT);
        terminal
    }

    fn type_keys(&mut self, keys: &str) {
        self.user.write_all(keys.as_bytes()).unwrap();
    }

    /// Waits until the terminal shows a text, and returns everything before it.
    fn wait_for(&mut self, text: &str) -> String {
        loop {
            if let Some((before, after)) = self.shown.split_once(text) {
                let before = before.to_owned();
                let after = after.to_owned();
                self.shown = after;
                return before;
            }
            match self.output.recv_timeout(TIMEOUT) {
                Ok(more) => self.shown.push_str(&more),
                Err(error) => panic!("expected {text:?} in {:?}: {error}", self.shown),
            }
        }
    }

    /// Types a command, and waits for its output and the next prompt.
    fn run(&mut self, keys: &str, output: &str) {
        self.type_keys(&format!("{keys}\r"));
        self.wait_for(output);
        self.wait_for(PROMPT);
    }

    /// Types `quit`, and checks that the playground stops without an error.
    fn quit(mut self) {
        self.type_keys("quit\r");
        self.wait_for("stopped.");
        assert!(self.playground.wait().unwrap().success());
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        // The playground still runs if a test has failed.
        if let Ok(None) = self.playground.try_wait() {
            let _ = kill_process(Pid::from_child(&self.playground), Signal::TERM);
        }
    }
}

/// Reads what a terminal shows in a thread, because a read has no timeout.
#[expect(clippy::disallowed_methods, reason = "a worker cannot be stopped during a read")]
fn read_output(mut user: File) -> Receiver<String> {
    let (sender, receiver) = sync_channel(0);
    std::thread::spawn(move || {
        let mut bytes = [0; 4096];
        while let Ok(read @ 1..) = user.read(&mut bytes) {
            // An error means that the test has ended.
            let _ = sender.send(String::from_utf8_lossy(&bytes[..read]).into_owned());
        }
    });
    receiver
}

#[test]
fn a_user_types_commands_at_a_terminal() {
    let home = tempfile::tempdir().unwrap();
    let mut terminal = Terminal::start(home.path(), "3");
    // There is one region, so Tab completes its id. It also completes the command `split`.
    terminal.run("region \t", "peers:");
    terminal.run("sp\tm", "region  start  end");
    // Ctrl-c clears the line.
    terminal.type_keys("nonsense\x03");
    terminal.wait_for(PROMPT);
    // So does a byte that is not UTF-8.
    terminal.user.write_all(b"caf\xff").unwrap();
    terminal.wait_for("not UTF-8");
    terminal.wait_for(PROMPT);
    terminal.run("stores", "disk_used");
    // Pasted lines run one after another.
    terminal.run("put a 1\rget a", "value  1");

    // A notice does not destroy the line that the user is typing.
    terminal.type_keys("sto");
    terminal.wait_for("sto");
    let store = server_process(&terminal.playground, "/node1").unwrap();
    kill_process(store, Signal::KILL).unwrap();
    terminal.wait_for("store 1 ended");
    terminal.run("res", "disk_used");
    terminal.run("restart 1", "store 1 serves again");

    // Ctrl-d stops the cluster.
    terminal.type_keys("\x04");
    terminal.wait_for("stopped.");
    assert!(terminal.playground.wait().unwrap().success());

    let history = home.path().join("tinykv/playground-history");
    let lines = std::fs::read_to_string(&history).unwrap();
    assert!(lines.contains("\nsplit m\n") && lines.contains("\nstores\n"), "{lines}");
    let mode = std::fs::metadata(&history).unwrap().permissions().mode();
    assert_eq!(mode & 0o777, 0o600, "other users cannot read the history");
}

#[tokio::test]
async fn ctrl_c_discards_pasted_lines_but_not_a_new_store() {
    let home = tempfile::tempdir().unwrap();
    let mut terminal = Terminal::start(home.path(), "1");
    // The new store cannot finish its start while the scheduler is paused.
    let scheduler = server_process(&terminal.playground, "/scheduler").unwrap();
    kill_process(scheduler, Signal::STOP).unwrap();
    terminal.type_keys("add-store\rquit\r");
    eventually("the store starts", async || server_process(&terminal.playground, "/node2")).await;
    kill_process(Pid::from_child(&terminal.playground), Signal::INT).unwrap();
    terminal.wait_for("cancelled");
    terminal.wait_for(PROMPT);
    kill_process(scheduler, Signal::CONT).unwrap();
    terminal.wait_for("store 4 joined");

    terminal.type_keys("kill 4\rquit\r");
    let shown = terminal.wait_for("stopped.");
    assert!(terminal.playground.wait().unwrap().success());
    assert!(shown.contains("killed store 4"), "{shown}");
}

#[test]
fn a_watch_shows_all_pasted_writes() {
    let home = tempfile::tempdir().unwrap();
    let mut terminal = Terminal::start(home.path(), "1");
    terminal.run("watch", "watching");
    let puts: Vec<_> = (0..100).map(|value| format!("put a {value}\r")).collect();
    terminal.type_keys(&puts.concat());
    for _ in &puts {
        terminal.wait_for("put     a  ");
    }
    terminal.quit();
}

#[test]
fn the_terminal_gets_its_settings_back_after_a_signal() {
    let home = tempfile::tempdir().unwrap();
    let is_raw = |terminal: &Terminal| {
        !tcgetattr(&terminal.user).unwrap().local_modes.contains(LocalModes::ICANON)
    };
    for signal in [Signal::TERM, Signal::HUP, Signal::QUIT] {
        let mut terminal = Terminal::start(home.path(), "1");
        assert!(is_raw(&terminal), "the editor is active");
        terminal.run("stores", "disk_used");
        // In a search of the history, the editor waits for nothing but keys.
        terminal.type_keys("unfinished\x12");
        terminal.wait_for("reverse-i-search");
        kill_process(Pid::from_child(&terminal.playground), signal).unwrap();
        terminal.wait_for("stopped.");
        assert!(terminal.playground.wait().unwrap().success());
        assert!(!is_raw(&terminal));
    }
}
