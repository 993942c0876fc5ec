//! A client without certificates uses an encrypted cluster through `tinykv-ctl proxy`.

use std::process::Command;

use rpc::Cluster as _;
use security::Role;
use test_support::cluster::testbed::{Testbed, quick};
use test_support::cluster::{Cluster, Settings};
use test_support::cluster::{Process, binary};
use test_support::wait::eventually;
use tinykv_client::Client;
use util::clock::{Clock as _, SystemClock};

use crate::encryption::{Certificates, restart_all};
use crate::load::{Load, expect_written};

/// Starts a proxy with the certificate of the client. Returns its process and its address.
fn start_proxy(cluster: &Cluster, certificates: &Certificates) -> (Process, String) {
    let mut command = Command::new(binary("tinykv-ctl"));
    command.args(["--scheduler", cluster.address(), "proxy", "--listen", "127.0.0.1:0"]);
    command.arg("--ca").arg(certificates.directory.join("ca.pem"));
    command.arg("--certificate").arg(&certificates.client.certificate);
    command.arg("--key").arg(&certificates.client.key);
    let mut proxy = Process::start(&mut command);
    let line = proxy.wait_for("tidb-server");
    let (_, address) = line.split_once("--path=").expect("the line names the address");
    (proxy, address.to_owned())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_client_without_certificates_uses_an_encrypted_cluster_and_no_write_fails() {
    let directory = tempfile::tempdir().unwrap();
    let certificates = Certificates::new(directory.path(), Role::Admin);
    let settings = Settings { environment: certificates.environment(), ..quick() };
    let cluster = Cluster::start(3, &settings);
    let (proxy, address) = start_proxy(&cluster, &certificates);
    let client = Client::connect(&address).await.unwrap();
    let mut testbed = Testbed { cluster, client };
    testbed.wait_for_replicas().await;
    let load = Load::start(&testbed.client);
    load.wait_for_writes(50).await;

    // After the second restart, the servers reject the certificate with which the proxy has started.
    let authority = certificates.authority.rotate(SystemClock.wall()).unwrap();
    load.wait_for_writes(50).await;
    let certificates = Certificates::of(directory.path(), authority, Role::Admin);
    restart_all(&mut testbed, &load).await;
    certificates.authority.retire_previous().unwrap();
    restart_all(&mut testbed, &load).await;

    let known = testbed.client.scheduler().stores(false).await.unwrap();
    testbed.cluster.add_store();
    eventually("the new store to lead a region", async || {
        let is_new = |id| known.iter().all(|store| store.id != id);
        let regions = testbed.regions().await.into_iter();
        let (region, peer) = regions.map(|found| found.region).find_map(|region| {
            let peer = *region.peers.iter().find(|peer| is_new(peer.store_id))?;
            Some((region, peer))
        })?;
        // The scheduler may move the peer meanwhile.
        testbed.client.admin().transfer_leader(&region, peer).await.ok()
    })
    .await;
    load.wait_for_writes(50).await;
    let written = load.stop().await;
    expect_written(&testbed, &written).await;

    proxy.terminate();
    let (status, log) = proxy.finish();
    assert!(status.success(), "{status}:\n{}", log.join("\n"));
    Client::connect(&address).await.err().expect("the proxy has stopped");
}
