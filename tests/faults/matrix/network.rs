//! Hosts in network namespaces, between which this process routes every packet.
//!
//! So a test sees which connections exist, and can drop or delay those of one link without any support in the kernel. The
//! namespaces have no names, and vanish with their processes.

use std::collections::BTreeSet;
use std::fmt;
use std::fs::File;
use std::io::{self, Read as _, Write as _};
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::runtime::Runtime;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until};

const DELAY: Duration = Duration::from_millis(600);

/// Maximum number of delayed packets. Further ones are dropped, as by any router.
const DELAYED_MAX: usize = 10_000;

const MTU: usize = 16_000;
const TCP: u8 = 6;
const SYN: u8 = 0x02;
const ACK: u8 = 0x10;

/// A host, by the last byte of its address.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Host(pub(crate) u8);

impl fmt::Display for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "10.0.0.{}", self.0)
    }
}

/// The connections that one host opens to a port of another one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Link {
    pub(crate) from: Host,
    pub(crate) to: Host,
    pub(crate) port: u16,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Direction {
    Requests,
    Responses,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Effect {
    AllDropped,
    NewDropped,
    Delayed,
}

/// What happens to the packets of some links.
pub(crate) struct Rule {
    pub(crate) links: Vec<Link>,
    pub(crate) direction: Direction,
    pub(crate) effect: Effect,
}

pub(crate) struct Network {
    namespaces: Vec<File>,
    pub(crate) router: Arc<Router>,
    /// The packets must flow while the thread of the test blocks.
    runtime: Option<Runtime>,
}

pub(crate) struct Router {
    devices: Vec<AsyncFd<File>>,
    pub(crate) rule: Mutex<Option<Rule>>,
    /// The links on which a connection was opened.
    pub(crate) seen: Mutex<BTreeSet<Link>>,
}

impl Network {
    pub(crate) fn is_possible() -> bool {
        std::thread::scope(|threads| threads.spawn(enter_new_namespace).join().unwrap().is_ok())
    }

    /// Creates the hosts from 1 to `last`. The calling thread is on the last one afterwards.
    pub(crate) fn enter(last: Host) -> Self {
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .enable_all()
            .build()
            .unwrap();
        let mut namespaces = Vec::new();
        let mut devices = Vec::new();
        for host in (1..=last.0).map(Host) {
            let _inside = runtime.enter();
            let device = enter_new_namespace().unwrap();
            #[expect(unsafe_code, reason = "tokio cannot know that the descriptor stays the same")]
            // SAFETY: the file owns its descriptor, and is never replaced.
            devices.push(unsafe { AsyncFd::register(device) }.unwrap());
            namespaces.push(File::open("/proc/thread-self/ns/net").unwrap());
            let script = format!(
                "ip link set lo up && ip address add {host}/24 dev tun0 && ip link set tun0 mtu {MTU} up"
            );
            assert!(Command::new("sh").args(["-c", &script]).status().unwrap().success());
        }
        let router = Arc::new(Router { devices, rule: Mutex::default(), seen: Mutex::default() });
        let (delayed, queue) = mpsc::channel(DELAYED_MAX);
        for index in 0..namespaces.len() {
            runtime.spawn(Arc::clone(&router).route(index, delayed.clone()));
        }
        runtime.spawn(Arc::clone(&router).deliver_later(queue));
        Network { namespaces, router, runtime: Some(runtime) }
    }

    /// Returns a command that runs on a host.
    pub(crate) fn command(&self, host: Host, binary: &Path) -> Command {
        let namespace = self.namespaces[usize::from(host.0) - 1].as_raw_fd();
        let mut command = Command::new("nsenter");
        command.arg(format!("--net=/proc/{}/fd/{namespace}", std::process::id())).arg(binary);
        command
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        self.runtime.take().unwrap().shutdown_background();
    }
}

impl Router {
    async fn route(self: Arc<Self>, index: usize, delayed: mpsc::Sender<(Instant, Vec<u8>)>) {
        let mut buffer = vec![0; MTU];
        let device = &self.devices[index];
        while let Ok(length) =
            device.async_io(Interest::READABLE, |mut it| it.read(&mut buffer)).await
        {
            let packet = &buffer[..length];
            // Only TCP in IPv4 without options matters, so all fields are at fixed offsets.
            if packet[0] != 0x45 || packet[9] != TCP {
                continue;
            }
            match self.effect_on(packet) {
                None => self.deliver(packet),
                Some(Effect::Delayed) => {
                    drop(delayed.try_send((Instant::now() + DELAY, packet.to_vec())));
                }
                Some(Effect::AllDropped | Effect::NewDropped) => {}
            }
        }
    }

    fn effect_on(&self, packet: &[u8]) -> Option<Effect> {
        let port_at = |offset: usize| u16::from_be_bytes([packet[offset], packet[offset + 1]]);
        let as_request = Link { from: Host(packet[15]), to: Host(packet[19]), port: port_at(22) };
        let as_response = Link { from: as_request.to, to: as_request.from, port: port_at(20) };
        let flags = packet[33];
        if flags & (SYN | ACK) == SYN {
            self.seen.lock().insert(as_request);
        }
        let rule = self.rule.lock();
        let Rule { links, direction, effect } = rule.as_ref()?;
        let link = if *direction == Direction::Requests { as_request } else { as_response };
        (links.contains(&link) && (*effect != Effect::NewDropped || flags & SYN != 0))
            .then_some(*effect)
    }

    fn deliver(&self, packet: &[u8]) {
        // TCP repeats a packet that the host does not take.
        let _ = self.devices[usize::from(packet[19]) - 1].get_ref().write(packet);
    }

    async fn deliver_later(self: Arc<Self>, mut queue: mpsc::Receiver<(Instant, Vec<u8>)>) {
        while let Some((due, packet)) = queue.recv().await {
            sleep_until(due).await;
            self.deliver(&packet);
        }
    }
}

/// Moves this thread into a new namespace, and returns the device `tun0` there.
#[expect(unsafe_code, reason = "no library that we use wraps these calls")]
fn enter_new_namespace() -> io::Result<File> {
    let check = |result| if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) };
    // SAFETY: this call changes only the network of the calling thread.
    check(unsafe { libc::unshare(libc::CLONE_NEWNET) })?;
    let device = File::options()
        .read(true)
        .write(true)
        .custom_flags(libc::O_NONBLOCK)
        .open("/dev/net/tun")?;
    // SAFETY: zeros are a valid `ifreq`, and the request accesses only that value.
    check(unsafe {
        let mut request: libc::ifreq = std::mem::zeroed();
        request.ifr_ifru.ifru_flags = (libc::IFF_TUN | libc::IFF_NO_PI).try_into().unwrap();
        libc::ioctl(device.as_raw_fd(), libc::TUNSETIFF, &raw mut request)
    })?;
    Ok(device)
}
