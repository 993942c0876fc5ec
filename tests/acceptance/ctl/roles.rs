//! What each role may do in a cluster with encryption.

use std::process::Command;
use std::time::Duration;

use rpc::Cluster as _;
use security::Role;
use security::ca::{CertificateAuthority, CertificateFiles};
use test_support::cluster::{Cluster, Settings, binary};
use test_support::wait::eventually;
use tinykv_client::{Client, Config};
use util::clock::{Clock as _, SystemClock};

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn roles_restrict_peers_service_safe_points_and_hashes() {
    let directory = tempfile::tempdir().unwrap();
    let now = SystemClock.wall();
    let authority = CertificateAuthority::create(directory.path(), "shop", now).unwrap();
    let ca = directory.path().join("ca.pem");
    let server = authority.store(&[], now).unwrap();
    let variables = |prefix: &str, made: &CertificateFiles| {
        let files = [("CA", &ca), ("CERTIFICATE", &made.certificate), ("KEY", &made.key)];
        files.map(|(name, file)| (format!("{prefix}_SECURITY_{name}").leak() as &str, file.clone()))
    };
    let environment = ["TINYKV", "TINYSCHEDULER"].map(|prefix| variables(prefix, &server)).concat();
    let scheduler = vec!["replication.max-replicas=1"];
    let cluster = Cluster::start(2, &Settings { scheduler, environment, ..Settings::default() });
    let connect = async |name: &str, role: Role| {
        let made = authority.client(name, role, now).unwrap();
        let config =
            Config::default().with_certificates(&ca, &made.certificate, &made.key).unwrap();
        Client::connect_with(cluster.address(), config).await.unwrap().scheduler().clone()
    };
    let ada = connect("ada", Role::Client).await;
    let bob = connect("bob", Role::Client).await;
    let viewer = connect("eve", Role::Viewer).await;
    let admin = authority.client("root", Role::Admin, now).unwrap();
    let ctl = |line: &str| {
        let mut ctl = Command::new(binary("tinykv-ctl"));
        ctl.args(["--scheduler", cluster.address()]).args(line.split(' '));
        let output = ctl.envs(variables("TINYKV", &admin)).output().unwrap();
        assert!(output.status.success(), "{line}: {output:?}");
    };

    ctl("raw put a 1");
    let region = ada.region(b"a").await.unwrap().unwrap().region;
    let free = eventually("the second store", async || {
        ada.stores(false).await.ok()?.into_iter().find(|store| store.id != region.peers[0].store_id)
    })
    .await;
    ctl(&format!("add-peer {} {}", region.id, free.id));
    ada.alloc_id().await.unwrap_err();
    // Without timestamps, a store would decline every one-phase commit.
    let store = Config::default().with_certificates(&ca, &server.certificate, &server.key).unwrap();
    let store = Client::connect_with(cluster.address(), store).await.unwrap();
    store.scheduler().timestamp().await.unwrap();
    viewer.timestamp().await.unwrap_err();

    let at = ada.timestamp().await.unwrap();
    let period = Duration::from_mins(10);
    ada.set_service_safe_point("night", at, period).await.unwrap();
    bob.set_service_safe_point("night", at, Duration::ZERO).await.unwrap();
    let rejected = bob.remove_service_safe_point("night").await.unwrap_err();
    assert!(rejected.to_string().contains("does not permit administration"), "{rejected}");
    assert_eq!(viewer.service_safe_points().await.unwrap().len(), 1);
    bob.set_service_safe_point("night", at, period).await.unwrap();
    assert_eq!(viewer.service_safe_points().await.unwrap().len(), 2);
    ctl("safe-point release night");
    assert_eq!(viewer.service_safe_points().await.unwrap().len(), 0);

    ctl("token create reports");
    assert_eq!(ada.tokens().await.unwrap()[0].hash.len(), 32);
    assert_eq!(viewer.tokens().await.unwrap()[0].hash.len(), 0);
}
