//! The text that the user sees when the cluster runs.

use ctl::args::Files;

use crate::arguments::CommandLine;
use crate::cluster::Cluster;
use crate::output::print;

/// An address for a proxy beside the scheduler.
const PROXY: &str = "127.0.0.1:2389";

/// Prints the addresses of all servers, and how to use the cluster.
///
/// `console` and `etcd` are URLs, if these ports are open.
pub(crate) fn print_banner(
    cluster: &Cluster,
    line: &CommandLine,
    [console, etcd]: [Option<String>; 2],
    is_terminal: bool,
) {
    let scheduler = cluster.scheduler_address();
    let scheme = if line.tls { "https" } else { "http" };
    print("");
    if let Some(url) = console {
        print(&format!("See the cluster in your browser: {url}"));
        if line.tls {
            print("Warning: this port is not encrypted, and asks for no certificate.");
            print("Every user of this machine can read and change all data through it.");
        }
        print("");
    }
    if line.expose.is_some() {
        print(
            "Warning: the ports are open on all interfaces, and everybody who reaches one has full access.",
        );
        print("");
    }
    print("The cluster is running:");
    print("");
    for server in cluster.servers() {
        let pages = format!("{scheme}://{}", server.status_address);
        let log = server.log.display();
        print(&format!("  {:<10} {:<16} {pages:<23} {log}", server.name, server.address));
    }
    print("");
    print(&format!("  data       {}", cluster.dir.display()));
    print("");
    if cfg!(debug_assertions) {
        print(
            "This build is not for benchmarks. `make playground RELEASE=1` starts the optimised one.",
        );
        print("");
    }
    print("Connect from another terminal:");
    print("");
    if let Files { ca: Some(ca), certificate: Some(certificate), key: Some(key), .. } =
        &cluster.certificates.user
    {
        print(&format!("  export TINYKV_SECURITY_CA={}", ca.display()));
        print(&format!("  export TINYKV_SECURITY_CERTIFICATE={}", certificate.display()));
        print(&format!("  export TINYKV_SECURITY_KEY={}", key.display()));
    }
    print(&format!("  bin/tinykv-ctl --scheduler {scheduler} stores"));
    if line.raw {
        print(&format!("  bin/tinykv-ctl --scheduler {scheduler} raw put apple red"));
    }
    if line.tls {
        print("");
        print("Connect applications without TLS, such as TinySQL, through a proxy:");
        print("");
        print(&format!("  bin/tinykv-ctl --scheduler {scheduler} proxy --listen {PROXY}"));
    } else {
        print(&format!(
            "  tidb-server -host 127.0.0.1 -status-host 127.0.0.1 --store=tikv --path={scheduler}"
        ));
        print("  mysql -h 127.0.0.1 -P 4000 -u root");
    }
    if let Some(url) = etcd {
        print("");
        print("Use keys, leases and locks with any client of etcd:");
        print("");
        print(&format!("  etcdctl --endpoints {url} put apple red"));
        if line.tls {
            print("");
            print("Warning: every user of this machine can use this port without a certificate.");
        }
    }
    print("");
    if is_terminal {
        print("Or type commands here: `help` lists them, and Tab completes them.");
        print("Ctrl-d or `quit` stops the cluster.");
        print("");
    } else {
        print("Ctrl-c stops the cluster.");
    }
}
