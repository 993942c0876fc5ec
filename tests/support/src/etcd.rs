//! A real etcd for tests and benchmarks.

use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

pub use launcher::reserve_address;
use proto::etcdserverpb::kv_client::KvClient;
use proto::etcdserverpb::maintenance_client::MaintenanceClient;
use proto::etcdserverpb::{RangeRequest, StatusRequest};
use tempfile::TempDir;
use tonic::transport::Endpoint;

use crate::wait::until;

/// etcd accepts connections before it serves them.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns the path of `etcd` or `etcdctl`. The variable `ETCD` names another version of the former.
pub fn binary(name: &str) -> PathBuf {
    if let Some(other) = std::env::var_os("ETCD").filter(|_| name == "etcd") {
        return other.into();
    }
    debian_binary(name, "etcd", &["etcd-server", "etcd-client"])
}

/// Returns the path of a binary that is packaged with `main`. On Debian, the first call downloads the packages
/// into the target directory. Other systems must have the binary on the `PATH`.
pub fn debian_binary(name: &str, main: &str, packages: &[&str]) -> PathBuf {
    // The Makefile downloads into the same directory.
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let target = std::env::var_os("CARGO_TARGET_DIR").unwrap_or_else(|| "target".into());
    let directory = root.join(target).join("debian");
    let script = root.join("scripts/debian-programs");
    let download = Command::new(script).arg(&directory).arg(main).args(packages).output().unwrap();
    let path = std::env::var_os("PATH").unwrap_or_default();
    let directories = [directory.join("usr/bin")].into_iter().chain(std::env::split_paths(&path));
    directories.map(|directory| directory.join(name)).find(|binary| binary.exists()).unwrap_or_else(
        || {
            let reason = String::from_utf8_lossy(&download.stdout);
            panic!("{reason}This test needs {name}. Install {main}, and put {name} on the PATH.")
        },
    )
}

/// An etcd cluster.
pub struct Etcd {
    /// The address of the first member.
    pub url: String,
    /// The addresses of all members.
    pub urls: Vec<String>,
    processes: Vec<Child>,
    _home: TempDir,
}

impl Drop for Etcd {
    fn drop(&mut self) {
        for process in &mut self.processes {
            // The process may have ended already.
            let _ = process.kill();
            let _ = process.wait();
        }
    }
}

impl Etcd {
    /// Starts a cluster with one member.
    pub async fn start() -> Self {
        Self::start_members(1).await
    }

    /// Starts a cluster, and waits until all members serve.
    pub async fn start_members(count: usize) -> Self {
        Self::start_with(count, "", &[]).await
    }

    /// Starts one member that raises the alarm `NOSPACE` at this size.
    pub async fn start_with_quota(bytes: u64) -> Self {
        Self::start_with(1, "", &[format!("--quota-backend-bytes={bytes}")]).await
    }

    /// Starts one member with a second address, which requires a certificate of a `trusted` CA. Returns this
    /// address, too.
    pub async fn start_encrypted(trusted: &Path, certificate: &Path, key: &Path) -> (Self, String) {
        let url = format!("https://{}", reserve_address().unwrap());
        let flags = [
            "--client-cert-auth".to_owned(),
            format!("--trusted-ca-file={}", trusted.display()),
            format!("--cert-file={}", certificate.display()),
            format!("--key-file={}", key.display()),
        ];
        (Self::start_with(1, &format!(",{url}"), &flags).await, url)
    }

    async fn start_with(count: usize, more_urls: &str, flags: &[String]) -> Self {
        // The tests do not need a durable etcd. In memory, its syncs cost nothing.
        let memory = Path::new("/dev/shm");
        let home = if memory.is_dir() { TempDir::new_in(memory) } else { TempDir::new() };
        let binary = binary("etcd");
        let home = home.unwrap();
        let url = |_| format!("http://{}", reserve_address().unwrap());
        let (urls, peers): (Vec<_>, Vec<_>) = (0..count).map(|n| (url(n), url(n))).unzip();
        let cluster: Vec<String> =
            peers.iter().enumerate().map(|(number, peer)| format!("m{number}={peer}")).collect();
        let start = |number: usize| {
            let url = &urls[number];
            let peer = &peers[number];
            let mut command = Command::new(&binary);
            command
                .arg(format!("--name=m{number}"))
                .arg(format!("--data-dir={}/m{number}", home.path().display()))
                .arg(format!("--listen-client-urls={url}{more_urls}"))
                .arg(format!("--advertise-client-urls={url}"))
                .arg(format!("--listen-peer-urls={peer}"))
                .arg(format!("--initial-advertise-peer-urls={peer}"))
                .arg(format!("--initial-cluster={}", cluster.join(",")))
                .args(flags)
                // etcd would block if no process read its log.
                .stdout(Stdio::null())
                .stderr(Stdio::null());
            command.spawn().expect("it can be started")
        };
        let processes: Vec<Child> = (0..count).map(start).collect();
        let mut etcd = Etcd { url: urls[0].clone(), urls, processes, _home: home };
        for (url, process) in etcd.urls.iter().zip(&mut etcd.processes) {
            wait_until_serving(url, process).await;
        }
        etcd
    }

    /// Kills the leader of the etcd cluster.
    pub async fn kill_leader(&mut self) {
        for (index, url) in self.urls.iter().enumerate() {
            let channel = Endpoint::try_from(url.clone()).unwrap().connect_lazy();
            let status = MaintenanceClient::new(channel).status(StatusRequest {}).await;
            let status = status.expect("it serves").into_inner();
            if status.header.is_some_and(|header| header.member_id == status.leader) {
                self.processes[index].kill().expect("it is a child process");
                self.processes[index].wait().expect("it is a child process");
                return;
            }
        }
        panic!("etcd has no leader");
    }
}

async fn wait_until_serving(url: &str, process: &mut Child) {
    let endpoint = Endpoint::try_from(url.to_owned()).unwrap().timeout(REQUEST_TIMEOUT);
    let mut kv = KvClient::new(endpoint.connect_lazy());
    let request = RangeRequest { key: b"k"[..].into(), ..RangeRequest::default() };
    until(&format!("etcd at {url}"), async || {
        let is_serving = kv.range(request.clone()).await.is_ok();
        assert_eq!(process.try_wait().unwrap(), None, "etcd at {url} has ended");
        is_serving
    })
    .await;
}
