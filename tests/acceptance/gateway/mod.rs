//! Runs the binary `tinykv-gateway` on clusters of real processes.

mod documents;
mod encryption;
mod http;
mod identities;
mod keys;
mod raw;
mod registration;
mod session;
mod txn;
mod watch;

use std::io::Write as _;
use std::net::TcpStream;
use std::process::Command;

use test_support::cluster::Process;
use test_support::cluster::{Cluster, Settings};

/// A gateway with a cluster of one store.
struct Fixture {
    /// The address of the gateway.
    address: String,
    gateway: Process,
    cluster: Cluster,
}

impl Fixture {
    fn start(flags: &[&str]) -> Self {
        let cluster = Cluster::start(1, &Settings::default());
        let mut gateway = Process::start(command(cluster.address()).args(flags));
        let address = gateway.wait_until_serving();
        Fixture { address, gateway, cluster }
    }
}

fn command(scheduler: &str) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_tinykv-gateway"));
    command.args(["-addr=127.0.0.1:0", "-scheduler", scheduler]);
    command
}

#[test]
fn a_gateway_without_encryption_serves_only_its_machine() {
    let mut command = command("127.0.0.1:1");
    let (status, log) = Process::start(command.arg("--set=addr=0.0.0.0:0")).finish();
    assert_eq!(status.code(), Some(1));
    assert!(log.concat().contains("--insecure"), "{log:?}");
}

#[test]
fn a_signal_stops_a_gateway() {
    let fixture = Fixture::start(&[]);
    fixture.gateway.terminate();
    let (status, log) = fixture.gateway.finish();
    assert!(status.success(), "{log:?}");

    let mut waiting = Process::start(&mut command("127.0.0.1:1"));
    waiting.wait_for("trying again");
    waiting.terminate();
    assert!(waiting.finish().0.success(), "it also stops while it waits for the scheduler");
}

#[test]
fn every_endpoint_rejects_unknown_options_by_name() {
    let fixture = Fixture::start(&[]);
    let described = fixture.get("/v1/openapi.json").json();
    for (path, methods) in described["paths"].as_object().unwrap() {
        let path = path.replace(['{', '}'], "");
        for (method, operation) in methods.as_object().unwrap() {
            let known = operation["parameters"].to_string().to_lowercase();
            let expect_rejection = |query: &str, headers: &[&str], body: &[u8], name: &str| {
                let target = format!("{path}{query}");
                let response = fixture.send(&method.to_uppercase(), &target, headers, body);
                response.expect_problem(400, "invalid");
                assert!(response.text().contains(name), "{method} {path}: {}", response.text());
            };
            let is_unknown = |name: &&str| !known.contains(&format!("\"{name}\""));
            for name in ["serializable", "ttl", "at"].into_iter().filter(is_unknown) {
                expect_rejection(&format!("?{name}=1"), &[], b"", name);
            }
            let headers = ["if-match", "if-none-match", "if-unmodified-since", "tinykv-ttl"];
            for name in headers.into_iter().filter(is_unknown) {
                expect_rejection("", &[&format!("{name}: *")], b"", name);
            }
            if operation["requestBody"].is_null() {
                expect_rejection("", &[], br#"{"serializable": true}"#, "body");
            }
        }
    }
}

#[test]
fn a_client_that_sends_a_large_body_learns_why_it_is_rejected() {
    let fixture = Fixture::start(&[]);
    // This client reads only after it has sent everything, which is more than the sockets buffer.
    let body = vec![0; 16 << 20];
    for (target, headers, status, code) in [
        ("/v1/keys/a", &["Origin: http://example.org"][..], 403, "wrong-origin"),
        ("/v1/keys/a?ttl=1", &[], 400, "invalid"),
        ("/v1/txns/1/keys/a", &[], 404, "no-transaction"),
        ("/v1/key/a", &[], 404, "wrong-path"),
        ("/v1/keys/a", &[], 413, "too-large"),
    ] {
        fixture.send("PUT", target, headers, &body).expect_problem(status, code);
    }
}

#[test]
fn a_connection_beyond_the_limit_is_logged() {
    let mut fixture = Fixture::start(&["--set=limits.connections=64"]);
    let watch = |_| {
        let mut stream = TcpStream::connect(&fixture.address).unwrap();
        stream.write_all(b"GET /v1/watch HTTP/1.1\r\nHost: localhost\r\n\r\n").unwrap();
        stream
    };
    let _watches: Vec<TcpStream> = (0..50).map(watch).collect();
    fixture.gateway.wait_for("connection rejected");
}
