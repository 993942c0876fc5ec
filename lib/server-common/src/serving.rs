//! The async runtime and the listener of a server.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs as _, UdpSocket};
use std::thread::available_parallelism;

use tokio::net::TcpListener;

use crate::port_owner::{PortOwner, by};

/// The server cannot listen on an address.
#[derive(Debug, thiserror::Error)]
#[error("cannot listen on {addr}: {source}{}; choose another address with {flag}", by(.listener.as_ref()))]
pub struct ListenError {
    /// The address.
    pub addr: SocketAddr,
    /// The flag that sets the address.
    pub flag: &'static str,
    /// The process that already listens on the port.
    pub listener: Option<PortOwner>,
    /// The error of the system.
    pub source: io::Error,
}

/// Parses an address to listen on: an IP address or `localhost`, and a port.
pub fn listen_address(text: &str) -> Option<SocketAddr> {
    match text.strip_prefix("localhost:") {
        Some(port) => Some((Ipv4Addr::LOCALHOST, port.parse().ok()?).into()),
        None => text.parse().ok(),
    }
}

/// Listens on an address. Returns the address with the port that the system chose, if the port was zero.
/// `flag` is the flag that sets the address.
pub async fn listen(
    addr: SocketAddr,
    flag: &'static str,
) -> Result<(TcpListener, SocketAddr), ListenError> {
    let rejected = |source: io::Error| {
        let is_taken = source.kind() == io::ErrorKind::AddrInUse;
        let listener = is_taken.then(|| PortOwner::on(addr.port())).flatten();
        ListenError { addr, flag, listener, source }
    };
    let listener = TcpListener::bind(addr).await.map_err(rejected)?;
    let bound = listener.local_addr().map_err(rejected)?;
    Ok((listener, bound))
}

/// Returns the address of this machine from which packets to the first possible scheduler leave.
pub fn local_ip(schedulers: &str, listens_on: IpAddr) -> Option<IpAddr> {
    schedulers.split(',').find_map(|scheduler| {
        let scheduler = scheduler.trim().trim_end_matches('/');
        let host = scheduler.split_once("://").map_or(scheduler, |(_, host)| host);
        host.to_socket_addrs().ok()?.find_map(|target| local_end(target, listens_on))
    })
}

/// Returns the local address of a route to `target`, if the server also serves on it. Connecting a UDP socket only looks
/// up the route and sends nothing.
fn local_end(target: SocketAddr, listens_on: IpAddr) -> Option<IpAddr> {
    if target.is_ipv6() && listens_on.is_ipv4() {
        return None;
    }
    let any: IpAddr =
        if target.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0)).ok()?;
    socket.connect(target).ok()?;
    let ip = socket.local_addr().ok()?.ip();
    (!ip.is_unspecified()).then_some(ip)
}

/// The number of tasks that a single thread runs before it polls for I/O. A few clients with expensive requests always
/// have a task that is ready, and the others must not wait for many of these tasks.
const EVENT_INTERVAL: u32 = 8;

/// Returns the number of cores for the setting `cores`, in which zero stands for those of the machine.
pub fn cores(setting: u8) -> usize {
    let of_machine = || available_parallelism().map_or(1, usize::from);
    if setting == 0 { of_machine() } else { setting.into() }
}

/// Returns the async runtime for the requests. With few cores, a single thread serves more requests than several
/// threads that wake each other.
pub fn async_runtime(cores: usize) -> io::Result<tokio::runtime::Runtime> {
    let threads = (cores / 2).max(1);
    let mut builder = if threads == 1 {
        let mut single = tokio::runtime::Builder::new_current_thread();
        // The other threads of the process wake tasks through the global queue.
        single.event_interval(EVENT_INTERVAL).global_queue_interval(EVENT_INTERVAL / 2);
        single
    } else {
        tokio::runtime::Builder::new_multi_thread()
    };
    builder.worker_threads(threads).thread_name("grpc").enable_all().build()
}
