//! Finds the process that listens on a port, for the error message "address in use".
//!
//! On Linux, `/proc/net/tcp` contains the socket of each port, and `/proc/PID/fd` the sockets of each
//! process. On other systems, and for processes of other users, the message does not name the process.

use std::fmt;
use std::fs;
use std::path::Path;

/// A process that listens on a port.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PortOwner {
    /// The name of the executable.
    pub program: String,
    /// The process id.
    pub process: u32,
}

impl fmt::Display for PortOwner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} (process {})", self.program, self.process)
    }
}

impl PortOwner {
    /// Returns the process that listens on a TCP port, if the system reveals it.
    pub fn on(port: u16) -> Option<Self> {
        let tables = ["/proc/net/tcp", "/proc/net/tcp6"].map(fs::read_to_string);
        let sockets = tables.iter().flatten().flat_map(|table| listening(table, port));
        let links: Vec<String> = sockets.map(|socket| format!("socket:[{socket}]")).collect();
        let mut processes = fs::read_dir("/proc").ok()?.flatten().filter_map(|entry| {
            let process = entry.file_name().to_str()?.parse().ok()?;
            Some((process, entry.path()))
        });
        let (process, directory) =
            processes.find(|(_, directory)| has_one_open(directory, &links))?;
        let command = fs::read_to_string(directory.join("cmdline")).ok()?;
        let program = Path::new(command.split('\0').next()?).file_name()?.to_str()?.to_owned();
        Some(PortOwner { program, process })
    }
}

/// Returns the end of the error message: " by" and the process, if it is known.
pub fn by(listener: Option<&PortOwner>) -> String {
    listener.map_or_default(|listener| format!(" by {listener}"))
}

/// Returns the inodes of the sockets that listen on a port, from a table in the format of `/proc/net/tcp`.
fn listening(table: &str, port: u16) -> Vec<&str> {
    const LISTENS: &str = "0A";
    let port = format!(":{port:04X}");
    let rows = table.lines().map(|line| line.split_whitespace().collect::<Vec<_>>());
    let rows = rows.filter_map(|cells| match cells[..] {
        [_, local, _, LISTENS, _, _, _, _, _, socket, ..] if local.ends_with(&port) => Some(socket),
        _ => None,
    });
    rows.collect()
}

/// Returns whether a process has one of these sockets open. `directory` is its directory in `/proc`.
fn has_one_open(directory: &Path, links: &[String]) -> bool {
    let Ok(files) = fs::read_dir(directory.join("fd")) else { return false };
    let targets = files.flatten().filter_map(|file| fs::read_link(file.path()).ok());
    targets.into_iter().any(|target| links.iter().any(|link| target.as_os_str() == link.as_str()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_listening_socket_is_found_by_its_port() {
        let table = "  sl  local_address rem_address   st tx_queue rx_queue tr tm->when retrnsmt uid timeout inode\n\
            0: 0100007F:094B 00000000:0000 0A 00000000:00000000 00:00000000 00000000 0 0 4711 1 0 100 0 0 10 0\n\
            1: 0100007F:094B 0100007F:D431 01 00000000:00000000 00:00000000 00000000 0 0 4712 1 0 100 0 0 10 0\n";
        assert_eq!(listening(table, 2379), ["4711"], "a connection on that port does not listen");
        assert_eq!(listening(table, 2380), [""; 0]);
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn the_process_that_listens_on_a_port_has_a_name() {
        let socket = std::net::TcpListener::bind("127.0.0.1:0").expect("a free port");
        let port = socket.local_addr().expect("it is bound").port();
        let listener = PortOwner::on(port).expect("this process may look at itself");
        assert_eq!(listener.process, std::process::id());
        drop(socket);
        assert_eq!(PortOwner::on(port), None);
    }
}
