//! A scheduler or a store: its configuration, which survives restarts, and its process.

use std::fs::File;
use std::io::{Error, ErrorKind, Result};
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};

use crate::process::Process;

/// Settings of stores that send heartbeats every second instead of every ten. The scheduler then adds replicas to a new
/// cluster within seconds.
pub const FAST_HEARTBEATS: [&str; 2] =
    ["raftstore.region-heartbeat-period=1s", "raftstore.store-heartbeat-period=1s"];

/// Any free port of this machine.
const ANY_PORT: &str = "127.0.0.1:0";

/// The first port for etcd. The system gives higher ones to connections, which could take a port before etcd starts.
const PEER_PORTS: u32 = 21000;

/// The flags for the address and the data of a scheduler.
const SCHEDULER_FLAGS: [&str; 2] = ["-client-urls=http://", "-data-dir="];

/// A scheduler or a store, whether or not its process runs.
pub struct Server {
    /// The name for messages; at first the name of the directory with the data.
    pub name: String,
    /// The address on which the server listens. Port 0 means any free port; a restart then uses the same port.
    pub address: String,
    /// The address of the status pages.
    pub status_address: String,
    /// The file with the log of all its processes.
    pub log: PathBuf,
    /// The process, if it was started. `None` kills the process.
    pub process: Option<Process>,
    /// Whether the server listens on all interfaces without TLS, and only advertises its address. The port must not be 0.
    pub is_exposed: bool,
    binary: PathBuf,
    /// `None` if the arguments are complete.
    address_flag: Option<&'static str>,
    arguments: Vec<String>,
}

impl Server {
    /// Creates a scheduler with its data and its log below `home`. `settings` are values of `--set`.
    pub fn scheduler(home: &Path, settings: &[&str]) -> Result<Server> {
        Server::new("tinyscheduler-server", SCHEDULER_FLAGS, home, "scheduler".as_ref(), settings)
    }

    /// Creates one scheduler, or several that each run a member of etcd. Their peer ports are chosen once, and kept in
    /// `home`. Start all of them before waiting for one.
    pub fn schedulers(
        home: &Path,
        count: usize,
        scheme: &str,
        settings: &[&str],
    ) -> Result<Vec<Server>> {
        if count <= 1 {
            return Ok(vec![Server::scheduler(home, settings)?]);
        }
        let file = home.join("initial-cluster");
        if !file.exists() {
            let first = PEER_PORTS + std::process::id() % 1000 * 8;
            let addresses = (first..).map(|port| format!("127.0.0.1:{port}"));
            let free = addresses.take(100).filter(|address| TcpListener::bind(address).is_ok());
            let member = |(number, address)| format!("scheduler{number}={scheme}://{address}");
            let members: Vec<_> = (1..=count).zip(free).map(member).collect();
            std::fs::create_dir_all(home)?;
            std::fs::write(&file, members.join(","))?;
        }
        let members = format!("initial-cluster={}", std::fs::read_to_string(file)?);
        let scheduler = |number| {
            let name = format!("scheduler{number}");
            let name_setting = format!("name={name}");
            let settings = [&[name_setting.as_str(), &members], settings].concat();
            Server::new("tinyscheduler-server", SCHEDULER_FLAGS, home, name.as_ref(), &settings)
        };
        (1..=count).map(scheduler).collect()
    }

    /// Creates a store of the cluster with this scheduler. Its data is in the directory `data`, relative to `home`.
    pub fn store(
        home: &Path,
        data: impl AsRef<Path>,
        scheduler: &str,
        settings: &[&str],
    ) -> Result<Server> {
        let flags = ["-addr=", "-path="];
        // These clusters need no reserve for a full disk, unless the settings say so.
        let settings = [&["reserve=0"], settings].concat();
        let mut store = Server::new("tinykv-server", flags, home, data.as_ref(), &settings)?;
        store.arguments.push(format!("-scheduler={scheduler}"));
        Ok(store)
    }

    fn new(
        name: &str,
        [address_flag, data_flag]: [&'static str; 2],
        home: &Path,
        data: &Path,
        settings: &[&str],
    ) -> Result<Server> {
        let binary = binary(name)?;
        let logs = home.join("logs");
        std::fs::create_dir_all(&logs).map_err(|error| {
            Error::new(error.kind(), format!("cannot create {}: {error}", logs.display()))
        })?;
        let name = data.file_name().expect("a directory for the data").display().to_string();
        let mut arguments = vec![format!("{data_flag}{}", home.join(data).display())];
        arguments.extend(settings.iter().map(|setting| format!("--set={setting}")));
        Ok(Server {
            log: logs.join(format!("{name}.log")),
            name,
            address: ANY_PORT.to_owned(),
            status_address: String::new(),
            process: None,
            is_exposed: false,
            binary,
            address_flag: Some(address_flag),
            arguments,
        })
    }

    /// Starts exactly the program and the arguments of this command from now on.
    pub fn use_command(&mut self, command: &Command) {
        self.binary = command.get_program().into();
        self.arguments =
            command.get_args().map(|argument| argument.display().to_string()).collect();
        self.address_flag = None;
    }

    /// Starts the binary of the same name in this directory from now on, such as an earlier version.
    pub fn use_binary_in(&mut self, directory: &Path) {
        if let Some(name) = self.binary.file_name() {
            self.binary = directory.join(name);
        }
    }

    /// Returns the command that [`start`](Self::start) expects. The caller may change its environment.
    pub fn command(&self) -> Command {
        let mut command = Command::new(&self.binary);
        command.args(&self.arguments);
        let Some(address_flag) = self.address_flag else { return command };
        match self.address.rsplit_once(':').filter(|_| self.is_exposed) {
            // Both servers have a setting `advertise-NAME` for their flag `-NAME`.
            Some((_, port)) => command.args([
                format!("{address_flag}0.0.0.0:{port}"),
                format!("--set=advertise{address_flag}{}", self.address),
                "--insecure".to_owned(),
            ]),
            None => command.arg(format!("{address_flag}{}", self.address)),
        };
        command.args(["--status-addr", ANY_PORT]);
        // Several schedulers would want the same port. It is not a flag, because earlier versions do not know it.
        command.env("TINYSCHEDULER_HTTP_ADDR", "");
        // The certificates of the user are for another cluster.
        let variables = std::env::vars_os().map(|(name, _)| name);
        for name in variables.filter(|name| name.to_string_lossy().contains("_SECURITY_")) {
            command.env_remove(name);
        }
        command
    }

    /// Starts the process, without waiting until it serves.
    pub fn start(&mut self, command: &mut Command) -> Result<()> {
        let log = File::options().read(true).create(true).append(true).open(&self.log)?;
        self.process = Some(Process::start(command, log)?);
        Ok(())
    }

    /// Returns whether the process has logged that it serves. From then on the addresses are known.
    pub fn is_serving(&mut self) -> bool {
        let log = self.process.as_ref().map_or_default(Process::log);
        let find = |what| log.lines().find_map(|line| address(line, what));
        let Some(address) = find("serving") else { return false };
        self.status_address = find("status port open").unwrap_or_default();
        if !self.is_exposed {
            self.address = address;
        }
        true
    }

    /// Returns how the process exited unexpectedly, or `None` if it runs or was killed.
    pub fn exit_status(&mut self) -> Option<ExitStatus> {
        self.process.as_mut()?.exit_status()
    }
}

/// Finds a binary of this workspace next to the running one.
pub fn binary(name: &str) -> Result<PathBuf> {
    let path = std::env::current_exe()?.with_file_name(name);
    if path.exists() {
        return Ok(path);
    }
    // A test runs in a directory of its own, so Cargo tells it where the binaries are.
    if let Some(built) = std::env::var_os(format!("CARGO_BIN_EXE_{name}")) {
        return Ok(built.into());
    }
    let text = format!("{} is missing; build everything with `make`", path.display());
    Err(Error::new(ErrorKind::NotFound, text))
}

/// Returns the address in a line that contains `what`.
pub fn address(line: &str, what: &str) -> Option<String> {
    let (_, rest) = line.split_once(what)?.1.split_once("addr: ")?;
    rest.split([' ', ',']).next().map(str::to_owned)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_is_read_from_the_right_line() {
        let line = "Nov 21 11:00:00.000 INFO serving, addr: 127.0.0.1:20160, store: 1";
        assert_eq!(address(line, "serving").as_deref(), Some("127.0.0.1:20160"));
        let line = "Nov 21 11:00:00.000 INFO status port open, addr: 127.0.0.1:1";
        assert_eq!(address(line, "serving"), None);
        assert_eq!(address(line, "status port open").as_deref(), Some("127.0.0.1:1"));
        assert_eq!(address("serving", "serving"), None);
    }
}
