//! Encrypted clusters: all certificates are replaced under load, and encryption is switched on under load.

use std::path::{Path, PathBuf};

use rpc::Cluster as _;
use security::Role;
use security::ca::{CertificateAuthority, CertificateFiles};
use test_support::cluster::testbed::{Testbed, quick};
use test_support::cluster::{Cluster, Settings};
use tinykv_client::{Client, Config};
use util::clock::{Clock as _, SystemClock};

use crate::load::{Load, expect_written};

/// A CA, a certificate that all servers share, and one of a client.
pub(crate) struct Certificates {
    pub(crate) directory: PathBuf,
    pub(crate) authority: CertificateAuthority,
    server: CertificateFiles,
    pub(crate) client: CertificateFiles,
}

impl Certificates {
    pub(crate) fn new(directory: &Path, role: Role) -> Self {
        let authority = CertificateAuthority::create(directory, "e2e", SystemClock.wall()).unwrap();
        Self::of(directory, authority, role)
    }

    /// Creates the certificates, which replaces the files of an earlier CA.
    pub(crate) fn of(directory: &Path, authority: CertificateAuthority, role: Role) -> Self {
        let now = SystemClock.wall();
        let server = authority.store(&[], now).unwrap();
        let client = authority.client("writer", role, now).unwrap();
        Certificates { directory: directory.to_owned(), authority, server, client }
    }

    /// The settings of the servers, as variables of their environment.
    pub(crate) fn environment(&self) -> Vec<(&'static str, PathBuf)> {
        let ca = self.directory.join("ca.pem");
        let CertificateFiles { certificate, key } = self.server.clone();
        vec![
            ("TINYKV_SECURITY_CA", ca.clone()),
            ("TINYKV_SECURITY_CERTIFICATE", certificate.clone()),
            ("TINYKV_SECURITY_KEY", key.clone()),
            ("TINYSCHEDULER_SECURITY_CA", ca),
            ("TINYSCHEDULER_SECURITY_CERTIFICATE", certificate),
            ("TINYSCHEDULER_SECURITY_KEY", key),
        ]
    }

    async fn connect(&self, cluster: &Cluster) -> tinykv_client::Result<Client> {
        let CertificateFiles { certificate, key } = &self.client;
        let ca = self.directory.join("ca.pem");
        let config = Config::default().with_certificates(ca, certificate, key).unwrap();
        Client::connect_with(cluster.address(), config).await
    }
}

pub(crate) async fn restart_all(testbed: &mut Testbed, load: &Load) {
    for index in 0..3 {
        testbed.cluster.stop_store(index);
        load.wait_for_writes(50).await;
        testbed.cluster.start_store(index);
        load.wait_for_writes(50).await;
    }
    testbed.cluster.stop_scheduler();
    testbed.cluster.start_scheduler();
    load.wait_for_writes(50).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn all_certificates_are_replaced_under_load_and_no_write_fails() {
    let directory = tempfile::tempdir().unwrap();
    let certificates = Certificates::new(directory.path(), Role::Client);
    let settings = Settings { environment: certificates.environment(), ..quick() };
    let cluster = Cluster::start(3, &settings);
    let client = certificates.connect(&cluster).await.unwrap();
    let mut testbed = Testbed { cluster, client };
    testbed.wait_for_replicas().await;

    let rejected = Client::connect(testbed.cluster.address()).await;
    let rejected = rejected.err().expect("it has no certificate").to_string();
    assert!(rejected.contains("does not encrypt its connections"), "{rejected}");
    let rejected = testbed.client.scheduler().put_store(&proto::metapb::Store::default()).await;
    let rejected = rejected.expect_err("a client is no store").to_string();
    assert!(rejected.contains("the certificate does not permit"), "{rejected}");

    let load = Load::start(&testbed.client);
    load.wait_for_writes(50).await;
    // As docs/operate/security.md says. Each server trusts both CAs before it sees a certificate of the new one.
    let authority = certificates.authority.rotate(SystemClock.wall()).unwrap();
    load.wait_for_writes(50).await;
    let certificates = Certificates::of(directory.path(), authority, Role::Client);
    for index in 0..3 {
        testbed.cluster.kill_store(index);
        load.wait_for_writes(20).await;
        testbed.cluster.start_store(index);
        load.wait_for_writes(20).await;
    }
    certificates.authority.retire_previous().unwrap();
    restart_all(&mut testbed, &load).await;
    let written = load.stop().await;
    expect_written(&testbed, &written).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn encryption_is_switched_on_under_load_and_no_write_fails() {
    let directory = tempfile::tempdir().unwrap();
    let certificates = Certificates::new(directory.path(), Role::Client);
    let mut testbed = Testbed::start(3).await;
    let load = Load::start(&testbed.client);
    load.wait_for_writes(50).await;

    let mut both = certificates.environment();
    both.push(("TINYKV_SECURITY_ACCEPT_PLAIN", "true".into()));
    both.push(("TINYSCHEDULER_SECURITY_ACCEPT_PLAIN", "true".into()));
    testbed.cluster.set_environment(both);
    restart_all(&mut testbed, &load).await;
    let mut written = load.stop().await;

    testbed.client = certificates.connect(&testbed.cluster).await.unwrap();
    let load = Load::continue_after(&testbed.client, &written);
    testbed.cluster.set_environment(certificates.environment());
    restart_all(&mut testbed, &load).await;
    written.extend(load.stop().await);
    expect_written(&testbed, &written).await;
    Client::connect(testbed.cluster.address()).await.err().expect("it has no certificate");
}
