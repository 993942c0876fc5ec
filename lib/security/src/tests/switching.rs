//! Servers and clients with and without TLS: which combinations connect, and what is logged otherwise.

use util::clock::Clock as _;

use super::fixture::{Fixture, GET, call};
use crate::ca::CertificateAuthority;
use crate::{Config, Role, Security};

/// How a process is set up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Mode {
    Plain,
    /// TLS with `accept-plain`.
    Both,
    Encrypted,
}

const MODES: [Mode; 3] = [Mode::Plain, Mode::Both, Mode::Encrypted];

fn config(mode: Mode, encrypted: Config) -> Config {
    match mode {
        Mode::Plain => Config::default(),
        Mode::Both => Config { accept_plain: true, ..encrypted },
        Mode::Encrypted => encrypted,
    }
}

#[tokio::test]
async fn only_plain_and_tls_only_modes_are_incompatible() {
    let fixture = Fixture::new();
    for server in MODES {
        let running = fixture.serve(&config(server, fixture.store())).await;
        for client in MODES {
            let security = fixture.client_security(&config(client, fixture.client(Role::Client)));
            let name = call(&security, &running.url(), GET).await;
            let expected = match (server, client) {
                (Mode::Plain, Mode::Encrypted) | (Mode::Encrypted, Mode::Plain) => None,
                (Mode::Plain, _) | (_, Mode::Plain) => Some("unverified"),
                (Mode::Both | Mode::Encrypted, Mode::Both | Mode::Encrypted) => Some("ada"),
            };
            assert_eq!(name.as_deref().ok(), expected, "{server:?} and {client:?}: {name:?}");
        }
    }
}

#[tokio::test]
async fn a_plain_client_reads_why_a_server_rejects_it() {
    let fixture = Fixture::new();
    let server = fixture.serve(&fixture.store()).await;
    let error = call(&Security::default(), &server.url(), GET).await.unwrap_err();
    assert!(error.contains("the client does not encrypt its connections"), "{error}");
    let warning = fixture.warning().await;
    assert!(warning.contains("does not encrypt its connections, and this port"), "{warning}");
}

#[tokio::test]
async fn an_encrypted_client_reads_why_a_plain_server_rejects_it() {
    let fixture = Fixture::new();
    let server = fixture.serve(&Config::default()).await;
    let client = fixture.client_security(&fixture.client(Role::Client));
    let error = call(&client, &server.url(), GET).await.unwrap_err();
    assert!(error.contains("the server does not encrypt its connections"), "{error}");
    let warning = fixture.warning().await;
    assert!(warning.contains("the client encrypts its connections, and this port"), "{warning}");
}

#[tokio::test]
async fn the_url_of_an_etcd_decides_about_encryption() {
    let fixture = Fixture::new();
    let ca = CertificateAuthority::open(fixture.home.path()).unwrap().of_cluster("etcd").unwrap();
    let made = ca.store(&["etcd.example".to_owned()], fixture.clock.wall()).unwrap();
    let etcd = Config { cluster: "*".to_owned(), ..Fixture::config(fixture.home.path(), made) };
    let server = fixture.serve(&etcd).await;
    let url = |scheme: &str| format!("{scheme}://127.0.0.1:{}", server.port).parse().unwrap();
    // The rules of the cluster do not apply to its certificate.
    let scheduler = fixture.server_security(&fixture.store());
    for (scheme, is_encrypted) in [("http", false), ("https", true)] {
        let stream = scheduler.connector_to_etcd().connect(&url(scheme)).await.unwrap();
        assert_eq!(matches!(stream, crate::Stream::Right(_)), is_encrypted, "{scheme}");
    }
    let plain = Security::default().connector_to_etcd();
    let error = plain.connect(&url("https")).await.unwrap_err().to_string();
    assert!(error.starts_with("https needs certificates; set etcd.ca"), "{error}");
}
