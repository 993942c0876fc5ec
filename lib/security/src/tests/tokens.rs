//! Clients that have a token instead of a certificate.

use std::future::poll_fn;
use std::task::Poll;
use std::time::Duration;

use futures_util::stream::pending;
use http_body::Frame;
use http_body_util::BodyExt as _;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::Bytes;
use util::clock::Clock as _;

use super::fixture::{Fixture, GET, call};
use crate::bearer::{Permission, Side, Watched};
use crate::token::{generate, hash};
use crate::{Config, Role, Security, Token};

/// Lets a server know one token, of Bob.
fn learn(server: &Security, token: &str, role: Role, ends: Duration) {
    let hash = hash(token);
    let role = role.as_str();
    let ends = ends.as_secs();
    server.learn_tokens([Token { hash: &hash, name: "bob", role, ends }]);
}

/// Opens the token in a file, as an application does.
fn open(fixture: &Fixture, text: &str) -> Result<Security, String> {
    let [ca, token] = ["ca.pem", "token"].map(|name| fixture.home.path().join(name));
    std::fs::write(&token, text).unwrap();
    let clock = std::sync::Arc::new(fixture.clock.clone());
    let config = Config { ca, ..Config::default() };
    Security::of_token(config, crate::TokenSource::File(token), clock, fixture.log.clone())
        .map_err(|error| error.to_string())
}

#[tokio::test]
async fn token_permits_its_role_until_revoked() {
    let fixture = Fixture::new();
    let security = fixture.server_security(&fixture.store());
    let server = fixture.serve_with(&security, security.acceptor(fixture.log.clone())).await;
    let url = server.url();
    let ends = fixture.clock.wall() + Duration::from_hours(1);
    let text = generate().unwrap();
    let client = open(&fixture, &format!("{text}\n")).unwrap();

    // Nobody has a token yet, so a client without a certificate does not get past the handshake.
    let error = call(&client, &url, GET).await.unwrap_err();
    assert!(error.contains("requires a certificate"), "{error}");
    assert!(fixture.warning().await.contains("the client has no certificate"));

    learn(&security, &text, Role::Client, ends);
    assert_eq!(call(&client, &url, GET).await.as_deref(), Ok("anonymous"), "TLS identity");
    let denied = "7: the token does not permit Raft messages; its roles: client";
    assert_eq!(call(&client, &url, "/tinykvpb.TinyKv/Raft").await, Err(denied.to_owned()));
    assert_eq!(fixture.warnings(), ["request not permitted: "]);

    let other = open(&fixture, &generate().unwrap()).unwrap();
    let error = call(&other, &url, GET).await.unwrap_err();
    assert!(error.starts_with("16: the token is unknown"), "{error}");
    // The only token has expired.
    learn(&security, &text, Role::Client, fixture.clock.wall());
    let error = call(&client, &url, GET).await.unwrap_err();
    assert!(error.contains("requires a certificate"), "{error}");
}

#[tokio::test]
async fn a_stream_of_requests_ends_when_its_token_is_revoked() {
    let fixture = Fixture::new();
    let security = fixture.server_security(&fixture.store());
    let text = generate().unwrap();
    learn(&security, &text, Role::Client, fixture.clock.wall() + Duration::from_hours(1));
    let permission = Permission {
        security: security.clone(),
        owner: security.owner_of(&text).unwrap(),
        hash: hash(&text),
    };
    let idle = http_body_util::StreamBody::new(pending::<Result<Frame<Bytes>, Status>>());
    let mut watched = Watched::new(Body::new(idle), Some(permission), Side::Request);
    let mut revoked = std::pin::pin!(watched.frame());
    let is_open = poll_fn(|context| Poll::Ready(revoked.as_mut().poll(context).is_pending()));
    assert!(is_open.await, "the token is valid");
    security.learn_tokens([]);
    let error = revoked.await.unwrap().unwrap_err();
    assert_eq!(error.to_string(), "the token has expired, or was revoked");
}

#[test]
fn a_file_without_a_token_is_rejected() {
    let fixture = Fixture::new();
    for text in ["", "secret", "tinykv_\n1"] {
        let error = open(&fixture, text).unwrap_err();
        assert!(error.contains("token: it contains no token"), "{error}");
    }
}

#[test]
fn a_token_may_be_given_as_text() {
    let fixture = Fixture::new();
    let open = |text: &str| {
        let config = Config { ca: fixture.home.path().join("ca.pem"), ..Config::default() };
        let token = crate::TokenSource::Text(text.to_owned());
        let clock = std::sync::Arc::new(fixture.clock.clone());
        Security::of_token(config, token, clock, fixture.log.clone())
    };
    let security = open("tinykv_123\n").unwrap();
    assert_eq!(security.credentials().unwrap().token.as_ref().unwrap(), "Bearer tinykv_123");
    let error = open("reports.token").err().unwrap().to_string();
    assert!(error.contains("contains no token"), "{error}");
}
