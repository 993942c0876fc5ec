//! New certificates under load: no connection fails, whatever the order of the files.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use tokio::task::JoinSet;
use util::clock::Clock as _;

use super::fixture::{DAY, Fixture, GET, call};
use crate::Role;

/// Connections that must succeed after each step.
const CONNECTIONS: usize = 20;

static SERVED: AtomicUsize = AtomicUsize::new(0);

#[tokio::test]
async fn every_file_is_replaced_under_load() {
    let mut fixture = Fixture::new();
    let store = fixture.store();
    let client = fixture.client(Role::Client);
    let server = fixture.serve(&store).await;
    let security = fixture.client_security(&client);
    let mut load = JoinSet::new();
    for _ in 0..4 {
        let security = security.clone();
        let url = server.url();
        load.spawn(async move {
            loop {
                assert_eq!(call(&security, &url, GET).await.as_deref(), Ok("ada"));
                SERVED.fetch_add(1, Ordering::Relaxed);
            }
        });
    }
    // Lets both sides check their files, and then waits for new connections.
    let clock = fixture.clock.clone();
    let mut serve = async || {
        clock.advance(Duration::from_secs(1));
        let enough = SERVED.load(Ordering::Relaxed) + CONNECTIONS;
        while SERVED.load(Ordering::Relaxed) < enough {
            assert!(load.try_join_next().is_none(), "a client failed");
            tokio::task::yield_now().await;
        }
    };
    serve().await;

    // New certificates from the same CA.
    fixture.store();
    fixture.client(Role::Client);
    serve().await;
    assert_eq!(renewals(&fixture), 2, "server and client must reload");

    // A key that does not match the certificate, as in the middle of a copy.
    let key = std::fs::read(&store.key).unwrap();
    std::fs::write(&store.key, std::fs::read(&client.key).unwrap()).unwrap();
    serve().await;
    serve().await;
    let warnings = fixture.warnings();
    let [warning] = &warnings[..] else { panic!("one line: {warnings:?}") };
    let expected = "new certificates are not used, the previous ones are: the key in ";
    assert!(warning.starts_with(expected), "{warning}");
    std::fs::write(&store.key, key).unwrap();
    serve().await;

    // A new CA, in the order of docs/operate/security.md.
    let now = fixture.clock.wall();
    fixture.ca = fixture.ca.rotate(now).unwrap();
    serve().await;
    fixture.store();
    fixture.client(Role::Client);
    serve().await;
    fixture.ca.retire_previous().unwrap();
    serve().await;
    assert_eq!(fixture.warnings(), [""; 0]);

    // In the last 30 days there is a warning each day.
    fixture.clock.advance(DAY * 340);
    serve().await;
    serve().await;
    fixture.clock.advance(DAY);
    serve().await;
    let warnings = fixture.warnings();
    assert_eq!(warnings.len(), 4, "two from each side: {warnings:?}");
    assert!(warnings[0].starts_with("certificate must be renewed: it expires in 24 days"));
    assert_eq!(security.expiry().unwrap().days(), 23);
}

/// The number of certificate reloads since the last check.
fn renewals(fixture: &Fixture) -> usize {
    let entries = fixture.capture.take();
    entries.iter().filter(|entry| entry.message == "certificates renewed").count()
}
