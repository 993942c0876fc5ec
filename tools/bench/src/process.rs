//! Starts the systems that a benchmark compares. Each runs in processes of its own.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use launcher::{Process, reserve_address};
use security::Security;
use tempfile::TempDir;

use crate::cluster::wrap;
use crate::usage;

/// Number of etcd's members.
const MEMBERS: usize = 3;

/// Why a system could not be started.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The etcd binary is not at this path.
    #[error("{} is missing; `make etcd` downloads it on Debian", .0.display())]
    Missing(PathBuf),
    /// A process ended on its own: the system, and the last line of the log.
    #[error("{0} ended: {1}")]
    Ended(String, String),
    /// The operating system reported an error.
    #[error(transparent)]
    System(#[from] std::io::Error),
}

/// A running system. The processes that this one has started for it are killed when this value is dropped.
pub struct Started {
    /// The address, in the form that `--system` accepts.
    pub address: String,
    /// The name and the version, for the results.
    pub(crate) about: String,
    /// The TLS settings for clients.
    pub security: Security,
    processes: Vec<Process>,
    /// The data, which is deleted after the processes have ended.
    _home: Option<TempDir>,
}

impl Started {
    /// Combines the processes of a system. Their data is in `home`.
    pub fn new(
        address: String,
        about: String,
        processes: Vec<Process>,
        home: Option<TempDir>,
    ) -> Self {
        Started { address, about, security: Security::default(), processes, _home: home }
    }

    /// Starts Debian's etcd with three members. Each member syncs its own log.
    pub fn etcd(debian: &Path, wrapper: &[String]) -> Result<Self, StartError> {
        let binary = debian.join("usr/bin/etcd");
        if !binary.exists() {
            return Err(StartError::Missing(binary));
        }
        let home = TempDir::new()?;
        let hosts = (0..2 * MEMBERS).map(|_| Ok(reserve_address()?.to_string()));
        let hosts = hosts.collect::<std::io::Result<Vec<_>>>()?;
        let (clients, peers) = hosts.split_at(MEMBERS);
        let cluster: Vec<String> =
            peers.iter().enumerate().map(|(n, peer)| format!("m{n}=http://{peer}")).collect();
        let mut members = Vec::new();
        for (n, (client, peer)) in clients.iter().zip(peers).enumerate() {
            let mut command = Command::new(&binary);
            command
                .arg(format!("--name=m{n}"))
                .arg(format!("--data-dir={}/m{n}", home.path().display()))
                .arg(format!("--listen-client-urls=http://{client}"))
                .arg(format!("--advertise-client-urls=http://{client}"))
                .arg(format!("--listen-peer-urls=http://{peer}"))
                .arg(format!("--initial-advertise-peer-urls=http://{peer}"))
                .arg(format!("--initial-cluster={}", cluster.join(",")));
            members.push(start(&mut wrap(command, wrapper))?);
        }
        let address = format!("etcd://{}", clients.join(","));
        let about = format!("{}, {MEMBERS} members", version(&mut Command::new(&binary)));
        Ok(Started::new(address, about, members, Some(home)))
    }

    /// Starts this executable again, as a server that stores nothing.
    pub(crate) fn bare(value_bytes: usize) -> Result<Self, StartError> {
        let host = reserve_address()?.to_string();
        let mut command = Command::new(std::env::current_exe()?);
        command.args(["bare", "--address", &host, "--value-bytes", &value_bytes.to_string()]);
        let server = start(&mut command)?;
        let about = "a gRPC server that stores nothing".to_owned();
        Ok(Started::new(format!("etcd://{host}"), about, vec![server], None))
    }

    /// Fails if one of the processes has ended.
    pub fn check(&mut self) -> Result<(), StartError> {
        for process in &mut self.processes {
            if process.exit_status().is_some() {
                return Err(StartError::Ended(self.about.clone(), last_line(process)));
            }
        }
        Ok(())
    }

    /// Returns the ids of the processes.
    pub fn process_ids(&self) -> Vec<u32> {
        self.processes.iter().map(Process::id).collect()
    }

    /// Returns the CPU time that all processes have used so far, or `None` if somebody else has started them.
    pub fn cpu(&self) -> Option<Duration> {
        if self.processes.is_empty() {
            return None;
        }
        self.processes.iter().map(|process| usage::cpu(process.id())).sum()
    }
}

/// Starts a process with a temporary log.
pub fn start(command: &mut Command) -> std::io::Result<Process> {
    Process::start(command, tempfile::tempfile()?)
}

/// Returns the last line that a process has logged.
pub fn last_line(process: &Process) -> String {
    process.log().lines().last().unwrap_or_default().trim().to_owned()
}

/// Returns the first line that a binary prints about its version.
fn version(binary: &mut Command) -> String {
    let output = binary.arg("--version").output();
    let text = output.map_or_default(|output| output.stdout);
    String::from_utf8_lossy(&text).lines().next().unwrap_or("unknown version").to_owned()
}
