//! A scheduler with TLS, and the certificate authorities that its etcd trusts.

use std::fs;
use std::path::Path;
use std::sync::Arc;

use engine::{Faults, Faulty, Layout};
use scheduler::Environment;
use scheduler::config::Config;
use scheduler::error::NodeError;
use scheduler::node::Running;
use security::ca::CertificateAuthority;
use server_common::{About, Failure};
use slog::{Discard, Logger, o};
use test_support::etcd::{Etcd, reserve_address};
use util::clock::{Clock as _, SystemClock};
use util::shutdown::Stop;
use util::worker::Worker;

use crate::fixture::config;

/// Creates a CA, and returns the settings of one of its servers.
fn certificate_authority(home: &Path, name: &str) -> security::Config {
    let directory = home.join(name);
    let now = SystemClock.wall();
    let made =
        CertificateAuthority::create(&directory, name, now).unwrap().store(&[], now).unwrap();
    let ca = directory.join("ca.pem");
    let certificate = made.certificate;
    let key = made.key;
    security::Config { ca, certificate, key, ..security::Config::default() }
}

async fn start_and_stop(config: &Config) -> Result<(), NodeError> {
    let stop = Stop::new();
    let logger = Logger::root(Discard, o!());
    let environment = Environment {
        engine: Arc::new(Faulty::new(Layout::Raft, Arc::new(Faults::default()))),
        clock: Arc::new(SystemClock),
        failure: Arc::new(Failure::new(stop.trigger())),
        about: About::of(config),
        logger: logger.clone(),
    };
    let running = Running::start(config, environment).await?;
    let stopping = stop.stopping();
    stop.ask();
    let (served, workers) = running.serve(&stopping, &logger).await;
    tokio::task::spawn_blocking(|| workers.into_iter().try_for_each(Worker::join))
        .await
        .unwrap()?;
    served
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_scheduler_starts_only_if_etcd_rejects_the_certificates_of_the_cluster() {
    let home = tempfile::tempdir().unwrap();
    let [own, trusted, foreign] =
        ["etcd", "trusted", "foreign"].map(|name| certificate_authority(home.path(), name));
    let both = home.path().join("both.pem");
    fs::write(&both, [&own.ca, &trusted.ca].map(|ca| fs::read(ca).unwrap()).concat()).unwrap();
    let (etcd, encrypted) = Etcd::start_encrypted(&both, &own.certificate, &own.key).await;
    let down = format!("https://{}", reserve_address().unwrap());
    let mut config = config();
    let security::Config { ca, certificate, key, .. } = own.clone();
    config.etcd.ca = ca;
    config.etcd.certificate = certificate;
    config.etcd.key = key;
    // The certificates of the cluster, a second member, and the member that the scheduler objects to.
    let cases = [
        (foreign.clone(), &down, None),
        (foreign, &etcd.url, Some(&etcd.url)),
        (trusted, &down, Some(&encrypted)),
        (own, &down, Some(&encrypted)),
    ];
    for (security, second, exposed) in cases {
        config.security = security;
        config.etcd_endpoints = vec![encrypted.clone(), second.clone()];
        let error = start_and_stop(&config).await.err().map(|error| error.to_string());
        assert_eq!(error, exposed.map(|url| NodeError::EtcdExposed(url.clone()).to_string()));
    }
}
