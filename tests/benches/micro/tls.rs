//! New connections with encryption.

use std::sync::Arc;

use criterion::Criterion;
use security::ca::{CertificateAuthority, CertificateFiles};
use security::{Config, Role, Security};
use slog::{Discard, Logger, o};
use tokio::io::AsyncReadExt as _;
use tokio::net::TcpListener;
use util::clock::{Clock as _, SystemClock};

/// Measures a new connection: both ends, on one thread.
pub(crate) fn handshake(criterion: &mut Criterion) {
    let directory = tempfile::tempdir().expect("a directory");
    let now = SystemClock.wall();
    let issuer = CertificateAuthority::create(directory.path(), "bench", now).expect("a CA");
    let files = |CertificateFiles { certificate, key }| {
        let ca = directory.path().join("ca.pem");
        Config { ca, certificate, key, ..Config::default() }
    };
    let server = files(issuer.store(&[], now).expect("a certificate"));
    let client = files(issuer.client("bench", Role::Client, now).expect("a certificate"));
    let log = || Logger::root(Discard, o!());
    let server = Security::of_server(&server, Arc::new(SystemClock), log()).expect("they fit");
    let client = Security::of_client(&client, Arc::new(SystemClock), log()).expect("they fit");

    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.expect("a runtime");
    let listener = runtime.block_on(TcpListener::bind("127.0.0.1:0")).expect("a port");
    let url = format!("http://{}", listener.local_addr().expect("it is open"));
    let url = url.parse().expect("it is a URL");
    runtime.spawn(async move {
        let acceptor = server.acceptor(log());
        while let Ok((stream, address)) = listener.accept().await {
            let mut accepted = acceptor.accept(stream, address);
            // The first read performs the handshake, and returns when the client disconnects.
            let _ = accepted.read(&mut [0; 1]).await;
        }
    });
    let connector = client.connector();
    criterion.bench_function("security/new connection", |bencher| {
        bencher.iter(|| runtime.block_on(connector.connect(&url)).expect("it is accepted"));
    });
}
