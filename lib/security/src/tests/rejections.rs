//! Every way in which a connection is rejected: the client reads why, the log has one line, and others are served.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use rustls::client::danger::ServerCertVerifier;
use rustls::version::{TLS12, TLS13};
use rustls::{ClientConfig, SupportedProtocolVersion};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use util::clock::{Clock as _, ManualClock};

use super::fixture::{DAY, Fixture, GET, Server, call};
use crate::ca::CertificateAuthority;
use crate::credentials::provider;
use crate::{Config, MinTls, Role, Security};

/// Expects that a client is rejected, with one text in its error and another in the log.
async fn assert_rejected(
    fixture: &Fixture,
    client: &Security,
    server: &Server,
    (at_client, at_server): (&str, &str),
) {
    let error = call(client, &server.url(), GET).await.unwrap_err();
    assert!(error.contains(at_client), "the client reads {error:?}, not {at_client:?}");
    let warning = fixture.warning().await;
    assert!(warning.contains(at_server), "the log has {warning:?}, not {at_server:?}");
}

/// A clock that shows another time.
fn clock_ahead(of: &ManualClock, distance: Duration) -> ManualClock {
    let clock = ManualClock::new();
    clock.advance((of.wall() + distance).saturating_sub(clock.wall()));
    clock
}

#[tokio::test]
async fn an_expired_certificate_is_rejected() {
    let fixture = Fixture::new();
    let client = fixture.client(Role::Client);
    fixture.clock.advance(DAY * 300);
    // The clock of the client stands still, so the client believes that its certificate is valid.
    let behind = clock_ahead(&fixture.clock, Duration::ZERO);
    let client = fixture.client_security_at(&client, &behind);
    let store = fixture.store();
    fixture.clock.advance(DAY * 70);
    let server = fixture.serve(&store).await;
    let texts =
        ("has expired or is not valid yet", "of the client expired 5 days ago; make a new one");
    assert_rejected(&fixture, &client, &server, texts).await;
}

#[tokio::test]
async fn a_certificate_that_is_not_valid_yet_is_rejected() {
    let fixture = Fixture::new();
    let server = fixture.serve(&fixture.store()).await;
    let ahead = clock_ahead(&fixture.clock, DAY * 10);
    let made = fixture.ca.client("ada", Role::Client, ahead.wall()).unwrap();
    let client = Fixture::config(fixture.home.path(), made);
    let client = fixture.client_security_at(&client, &ahead);
    let texts = ("has expired or is not valid yet", "is valid only in 9 days; compare the clocks");
    assert_rejected(&fixture, &client, &server, texts).await;
}

#[tokio::test]
async fn a_server_whose_clock_was_set_back_accepts_clients() {
    let fixture = Fixture::new();
    let server = fixture.serve(&fixture.store()).await;
    let right = clock_ahead(&fixture.clock, DAY);
    let client = fixture.client_security_at(&fixture.client(Role::Client), &right);
    fixture.clock.set_wall(right.wall().saturating_sub(DAY * 30));
    call(&client, &server.url(), GET).await.unwrap();
}

#[tokio::test]
async fn a_revoked_certificate_is_rejected() {
    let fixture = Fixture::new();
    let ada = fixture.client(Role::Client);
    let store = fixture.store();
    let made = fixture.ca.client("bob", Role::Client, fixture.clock.wall()).unwrap();
    let bob = Fixture::config(fixture.home.path(), made);
    let revoked = fixture.ca.revoke(&ada.certificate, fixture.clock.wall()).unwrap().list;
    let server = fixture.serve(&Config { revoked, ..store }).await;
    let texts = ("it is revoked", "the certificate of the client is revoked");
    assert_rejected(&fixture, &fixture.client_security(&ada), &server, texts).await;

    let bob_security = fixture.client_security(&bob);
    assert_eq!(call(&bob_security, &server.url(), GET).await.as_deref(), Ok("bob"));
    // The server reads the longer list without a restart.
    fixture.ca.revoke(&bob.certificate, fixture.clock.wall()).unwrap();
    fixture.clock.advance(Duration::from_secs(1));
    assert_rejected(&fixture, &bob_security, &server, texts).await;
    assert_rejected(&fixture, &fixture.client_security(&ada), &server, texts).await;
}

#[tokio::test]
async fn replaced_certificates_are_revoked_also_after_a_rotation() {
    let mut fixture = Fixture::new();
    let store = fixture.store();
    let now = fixture.clock.wall();
    // The clock of the clients stands still, so each keeps the files that it has read first.
    let still = clock_ahead(&fixture.clock, Duration::ZERO);
    let unrecorded = fixture.client_security_at(&fixture.client(Role::Client), &still);
    std::fs::remove_file(fixture.home.path().join("issued.pem")).unwrap();
    let recorded = fixture.client_security_at(&fixture.client(Role::Client), &still);
    let other_role = fixture.client_security_at(&fixture.client(Role::Admin), &still);
    fixture.ca = fixture.ca.rotate(now).unwrap();
    let ada = fixture.client(Role::Client);
    let newest = fixture.client_security_at(&ada, &still);

    let revoked = fixture.ca.revoke_replaced(&ada.certificate, now).unwrap().list;
    let server = fixture.serve(&Config { revoked, ..store }).await;
    assert_eq!(call(&newest, &server.url(), GET).await.as_deref(), Ok("ada"));
    let texts = ("it is revoked", "the certificate of the client is revoked");
    assert_rejected(&fixture, &recorded, &server, texts).await;

    assert_eq!(fixture.ca.revoke(&ada.certificate, now).unwrap().count, 3);
    fixture.clock.advance(Duration::from_secs(1));
    for client in [&unrecorded, &recorded, &newest] {
        assert_rejected(&fixture, client, &server, texts).await;
    }
    assert_eq!(call(&other_role, &server.url(), GET).await.as_deref(), Ok("ada"));
}

#[tokio::test]
async fn foreign_ca_is_rejected_by_both_ends() {
    let fixture = Fixture::new();
    let server = fixture.serve(&fixture.store()).await;
    let home = tempfile::tempdir().unwrap();
    // A foreign CA with the same cluster name.
    let foreign = CertificateAuthority::create(home.path(), "shop", fixture.clock.wall()).unwrap();
    let made = foreign.client("eve", Role::Admin, fixture.clock.wall()).unwrap();
    let client = Fixture::config(home.path(), made);
    let texts = ("the certificate of the server is from a CA", "the client rejected our");
    assert_rejected(&fixture, &fixture.client_security(&client), &server, texts).await;

    // A client that trusts the server is still rejected.
    let trusted = home.path().join("both.pem");
    let cas = [home.path(), fixture.home.path()].map(|directory| directory.join("ca.pem"));
    let both = cas.map(|path| std::fs::read_to_string(path).unwrap()).concat();
    std::fs::write(&trusted, both).unwrap();
    let client = fixture.client_security(&Config { ca: trusted, ..client });
    let texts = ("from a CA that is not in security.ca there", "is from a CA");
    assert_rejected(&fixture, &client, &server, texts).await;
}

#[tokio::test]
async fn other_cluster_is_rejected_even_with_the_same_ca() {
    let fixture = Fixture::new();
    let server = fixture.serve(&fixture.store()).await;
    let ca = CertificateAuthority::open(fixture.home.path()).unwrap().of_cluster("bank").unwrap();
    let made = ca.store(&["bank.example".to_owned()], fixture.clock.wall()).unwrap();
    let store = Fixture::config(fixture.home.path(), made);
    let client = fixture.server_security(&store);
    let texts = ("localhost has a certificate of the cluster \"shop\"", "the client rejected our");
    assert_rejected(&fixture, &client, &server, texts).await;

    let client = fixture.server_security(&Config { cluster: "*".to_owned(), ..store });
    let text =
        "bank.example has a certificate of the cluster \"bank\", and this is the cluster \"shop\"";
    assert_rejected(&fixture, &client, &server, ("belongs to another cluster", text)).await;
}

#[tokio::test]
async fn a_certificate_without_a_role_is_rejected() {
    let fixture = Fixture::new();
    let mut store = fixture.store();
    store.roles.client = vec!["CN=bob".parse().unwrap()];
    let server = fixture.serve(&store).await;
    let client = fixture.client_security(&fixture.client(Role::Client));
    let texts = ("has no role there", "ada has no role in this cluster: no rule");
    assert_rejected(&fixture, &client, &server, texts).await;
    let client = fixture.client_security(&fixture.client(Role::Viewer));
    let error = call(&client, &server.url(), GET).await.unwrap_err();
    assert_eq!(
        error,
        "7: the certificate does not permit reading and writing data; its roles: viewer"
    );
}

#[tokio::test]
async fn a_server_with_another_name_is_rejected() {
    let fixture = Fixture::new();
    let server = fixture.serve(&fixture.store()).await;
    let client = fixture.client_security(&fixture.client(Role::Client));
    let url = format!("http://127.0.0.2:{}", server.port);
    let error = call(&client, &url, GET).await.unwrap_err();
    let text = "is not valid for the name 127.0.0.2, only for localhost, 127.0.0.1, ::1; make a";
    assert!(error.contains(text), "{error}");
    let warning = fixture.warning().await;
    assert!(warning.contains("it is not valid for the name of this server"), "{warning}");
}

#[tokio::test]
async fn role_permits_only_its_rpcs() {
    let fixture = Fixture::new();
    let server = fixture.serve(&fixture.store()).await;
    let url = server.url();
    let client = fixture.client_security(&fixture.client(Role::Client));
    let denied = "7: the certificate does not permit Raft messages; its roles: client";
    assert_eq!(call(&client, &url, "/tinykvpb.TinyKv/Raft").await, Err(denied.to_owned()));
    assert_eq!(fixture.warnings(), ["request not permitted: "]);
    let unknown = call(&client, &url, "/tinykvpb.TinyKv/Invented").await;
    assert_eq!(unknown, Err("12: there is no such RPC".to_owned()));
    let store = fixture.server_security(&fixture.store());
    assert_eq!(call(&store, &url, "/tinykvpb.TinyKv/Raft").await, Ok("localhost".to_owned()));
    let admin = fixture.client_security(&fixture.client(Role::Admin));
    call(&admin, &url, "/tikvpb.Tikv/SplitRegion").await.unwrap_err();
    let entries = fixture.capture.take();
    let audited = entries.iter().find(|entry| entry.message == "administrative request").unwrap();
    assert_eq!(audited.values["identity"], "ada");
    assert_eq!(audited.values["name"], "/tikvpb.Tikv/SplitRegion");
}

/// Accepts every server, as a careless client does.
#[derive(Debug)]
struct Careless;

impl ServerCertVerifier for Careless {
    fn verify_server_cert(
        &self,
        _: &rustls::pki_types::CertificateDer<'_>,
        _: &[rustls::pki_types::CertificateDer<'_>],
        _: &rustls::pki_types::ServerName<'_>,
        _: &[u8],
        _: rustls::pki_types::UnixTime,
    ) -> Result<rustls::client::danger::ServerCertVerified, rustls::Error> {
        Ok(rustls::client::danger::ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &rustls::pki_types::CertificateDer<'_>,
        _: &rustls::DigitallySignedStruct,
    ) -> Result<rustls::client::danger::HandshakeSignatureValid, rustls::Error> {
        Ok(rustls::client::danger::HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        _: &[u8],
        _: &rustls::pki_types::CertificateDer<'_>,
        _: &rustls::DigitallySignedStruct,
    ) -> Result<rustls::client::danger::HandshakeSignatureValid, rustls::Error> {
        Ok(rustls::client::danger::HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<rustls::SignatureScheme> {
        provider().signature_verification_algorithms.supported_schemes()
    }
}

/// Makes a handshake as a foreign client without a certificate does, and reads what comes.
async fn handshake(
    address: SocketAddr,
    version: &'static SupportedProtocolVersion,
    protocol: &str,
) -> std::io::Result<Vec<u8>> {
    let mut config = ClientConfig::builder_with_provider(Arc::new(provider()))
        .with_protocol_versions(&[version])
        .unwrap()
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(Careless))
        .with_no_client_auth();
    config.alpn_protocols = vec![protocol.into()];
    let stream = TcpStream::connect(address).await?;
    let name = address.ip().into();
    let mut stream = TlsConnector::from(Arc::new(config)).connect(name, stream).await?;
    stream.write_all(b"GET / HTTP/1.1\r\n\r\n").await?;
    let mut read = Vec::new();
    stream.read_to_end(&mut read).await.map(|_| read)
}

#[tokio::test]
async fn clients_with_another_version_or_protocol_or_no_certificate_are_rejected() {
    let fixture = Fixture::new();
    let store = fixture.store();
    let server = fixture.serve(&store).await;
    let address = SocketAddr::from(([127, 0, 0, 1], server.port));
    let cases = [
        (&TLS13, "h2", "the client has no certificate; make one with tinykv-ctl cert"),
        (&TLS12, "h2", "supports no common version of TLS; update it, or set security.min-tls"),
        (&TLS13, "http/1.1", "does not speak the protocol of this port over TLS"),
    ];
    for (version, protocol, expected) in cases {
        handshake(address, version, protocol).await.unwrap_err();
        let warning = fixture.warning().await;
        assert!(warning.contains(expected), "{warning:?}");
    }
    let server = fixture.serve(&Config { min_tls: MinTls::Tls12, ..store }).await;
    let address = SocketAddr::from(([127, 0, 0, 1], server.port));
    handshake(address, &TLS12, "h2").await.unwrap_err();
    let warning = fixture.warning().await;
    assert!(warning.contains("the client has no certificate"), "{warning:?}");
}

#[tokio::test]
async fn http_port_accepts_anonymous_clients_without_a_role() {
    let fixture = Fixture::new();
    let security = fixture.server_security(&fixture.store());
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let serve = async {
        let (stream, from) = listener.accept().await.unwrap();
        let mut page = security.http_acceptor(fixture.log.clone()).accept(stream, from);
        page.read_exact(&mut [0; 18]).await.unwrap();
        let name = page.peer().identity().unwrap().name().to_owned();
        page.write_all(name.as_bytes()).await.unwrap();
        page.shutdown().await.unwrap();
    };
    let (page, ()) = tokio::join!(handshake(address, &TLS13, "http/1.1"), serve);
    assert_eq!(page.unwrap(), b"anonymous");
}

#[tokio::test]
async fn a_slow_handshake_ends_and_does_not_delay_other_clients() {
    let fixture = Fixture::new();
    let security = fixture.server_security(&fixture.store());
    let acceptor = security.acceptor(fixture.log.clone()).within(Duration::from_secs(1));
    let server = fixture.serve_with(&security, acceptor).await;
    let address = SocketAddr::from(([127, 0, 0, 1], server.port));
    let mut idle = TcpStream::connect(address).await.unwrap();
    let mut slow = TcpStream::connect(address).await.unwrap();
    // The header of a TLS record whose body never comes.
    slow.write_all(&[22, 3, 1, 1, 0]).await.unwrap();
    let client = fixture.client_security(&fixture.client(Role::Client));
    assert_eq!(call(&client, &server.url(), GET).await.as_deref(), Ok("ada"));
    assert_eq!(fixture.warnings(), [""; 0], "no connection has timed out yet");
    assert_eq!(slow.read(&mut [0; 1]).await.unwrap(), 0);
    assert_eq!(idle.read(&mut [0; 1]).await.unwrap(), 0);
    let warnings = fixture.warnings();
    assert!(warnings.len() == 1, "an idle connection is not logged: {warnings:?}");
    assert!(warnings[0].contains("did not complete the TLS handshake in time"));
}

#[test]
fn invalid_files_are_rejected_at_startup() {
    let fixture = Fixture::new();
    let store = fixture.store();
    let client = fixture.client(Role::Admin);
    let open = |config: &Config| {
        let clock = Arc::new(fixture.clock.clone());
        Security::of_server(config, clock, fixture.log.clone()).unwrap_err().to_string()
    };
    let missing = Config { key: "missing.pem".into(), ..store.clone() };
    let error = open(&missing);
    assert!(error.starts_with("cannot use missing.pem (security.key): No such file"), "{error}");
    let cases = [
        (Config { key: store.ca.clone(), ..store.clone() }, "it contains no private key in PEM"),
        (Config { key: client.key.clone(), ..store.clone() }, "does not belong to the certificate"),
        (Config { key: "".into(), ..store.clone() }, "security.key must name a file, because ca"),
        (client.clone(), "the certificate of this process was not made for servers"),
        (Config { cluster: "bank".into(), ..store.clone() }, "and this is the cluster \"bank\""),
    ];
    for (config, expected) in cases {
        let error = open(&config);
        assert!(error.contains(expected), "{error}");
    }
    fixture.clock.advance(DAY * 400);
    let error = open(&store);
    assert!(error.contains("of this process expired 35 days ago; make a new one"), "{error}");
}
