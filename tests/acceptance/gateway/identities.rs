//! On an encrypted cluster, clients are isolated from each other.

use std::process::{Command, Output};

use serde_json::Value;
use tempfile::TempDir;
use test_support::cluster::{Cluster, Process, Settings, binary};
use test_support::wait::eventually;

use super::command;

/// The certificate flags of `curl` and `tinykv-ctl`.
const ADA: &str = "--cert client-ada.pem --key client-ada-key.pem";
const EVE: &str = "--cert client-eve.pem --key client-eve-key.pem";
const ROOT: &str = "--certificate admin-root.pem --key admin-root-key.pem";

/// An encrypted cluster with a gateway. All commands run in the directory of the certificates.
struct Encrypted {
    address: String,
    /// The token of Bob.
    token: String,
    _gateway: Process,
    cluster: Cluster,
    directory: TempDir,
}

fn ctl(directory: &TempDir, line: &str) -> Output {
    let mut ctl = Command::new(binary("tinykv-ctl"));
    ctl.current_dir(directory).args(line.split_whitespace()).output().expect("it is built")
}

fn printed(output: Output) -> String {
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).expect("it is text").trim().to_owned()
}

impl Encrypted {
    async fn start() -> Self {
        let directory = tempfile::tempdir().expect("there is room");
        for line in [
            "init shop",
            "store",
            "gateway",
            "client ada",
            "client eve",
            "client root --role admin",
        ] {
            printed(ctl(&directory, &format!("cert --directory . {line}")));
        }
        let variables = |prefix: &str, role: &str| {
            let own = format!("{role}-localhost.pem");
            let key = format!("{role}-localhost-key.pem");
            [("CA", "ca.pem".to_owned()), ("CERTIFICATE", own), ("KEY", key)].map(|(name, file)| {
                (format!("{prefix}_SECURITY_{name}").leak() as &str, directory.path().join(file))
            })
        };
        let environment =
            ["TINYKV", "TINYSCHEDULER"].map(|prefix| variables(prefix, "store")).concat();
        let cluster = Cluster::start(1, &Settings { environment, ..Settings::default() });
        let create =
            format!("--scheduler {} --ca ca.pem {ROOT} token create bob", cluster.address());
        let token = printed(ctl(&directory, &create));
        let mut gateway = command(cluster.address());
        gateway.arg("--set=limits.bytes=64MiB").envs(variables("TINYGATEWAY", "client"));
        let mut gateway = Process::start(&mut gateway);
        let address = gateway.wait_until_serving();
        let fixture = Encrypted { address, token, _gateway: gateway, cluster, directory };
        let is_known = async || (fixture.send(&fixture.bob(), "GET", "/") == "200").then_some(());
        eventually("the gateway knows the token", is_known).await;
        fixture
    }

    fn bob(&self) -> String {
        format!("--oauth2-bearer {}", self.token)
    }

    /// Sends a request with these flags of `curl`. Returns the status, and writes the file `body`.
    fn send(&self, flags: &str, method: &str, path: &str) -> String {
        let mut curl = Command::new("curl");
        curl.args(["--silent", "--output", "body", "--write-out", "%{http_code}"]);
        curl.args(["--cacert", "ca.pem", "--request", method]).args(flags.split_whitespace());
        curl.arg(format!("https://{}{path}", self.address)).current_dir(&self.directory);
        String::from_utf8(curl.output().expect("curl is installed").stdout).expect("a number")
    }

    fn read(&self, file: &str) -> String {
        std::fs::read_to_string(self.directory.path().join(file)).expect("curl has written it")
    }

    /// Begins a transaction, and returns its path.
    fn begin(&self, flags: &str) -> String {
        assert_eq!(self.send(flags, "POST", "/v1/txns"), "201");
        let begun: Value = serde_json::from_str(&self.read("body")).expect("it is JSON");
        let id = begun["id"].as_str().expect("the id is text");
        assert_eq!(id.len(), 64, "{id} can be guessed");
        format!("/v1/txns/{id}")
    }
}

#[tokio::test]
async fn only_its_owner_uses_a_transaction() {
    let fixture = Encrypted::start().await;
    let bob = fixture.bob();
    for (owner, other) in [(ADA, EVE), (bob.as_str(), ADA)] {
        let txn = fixture.begin(owner);
        let key = format!("{txn}/keys/a");
        let commit = format!("{txn}/commit");
        assert_eq!(fixture.send(&format!("{owner} --data 1"), "PUT", &key), "204");
        assert_eq!(fixture.send(other, "GET", &key), "404");
        assert_eq!(fixture.send(other, "POST", &commit), "504");
        assert_eq!(fixture.send(other, "POST", &format!("{txn}/rollback")), "504");
        assert_eq!(fixture.send(owner, "GET", &key), "200");
        assert_eq!(fixture.send(owner, "POST", &commit), "200");
        assert_eq!(fixture.send(other, "POST", &commit), "504", "the outcome is private, too");
    }
}

#[tokio::test]
async fn one_identity_cannot_take_all_memory() {
    let fixture = Encrypted::start().await;
    std::fs::write(fixture.directory.path().join("value"), vec![0_u8; 4 << 20]).unwrap();
    let put = |caller: &str| {
        let key = format!("{}/keys/a", fixture.begin(caller));
        fixture.send(&format!("{caller} --data-binary @value"), "PUT", &key)
    };
    let kept = (0..16).take_while(|_| put(EVE) == "204").count();
    assert!((8..=10).contains(&kept), "{kept} values are not two thirds of the memory");
    assert_eq!(put(ADA), "204");
}

#[tokio::test]
async fn a_cookie_serves_the_pages_of_the_gateway_until_the_sign_out() {
    let fixture = Encrypted::start().await;
    let form = format!("--cookie-jar jar --data token={}", fixture.token);
    assert_eq!(fixture.send(&form, "POST", "/login"), "303");
    assert!(!fixture.read("jar").contains(&fixture.token));
    for (scheme, status) in [("https", "201"), ("http", "403")] {
        let page = format!("--cookie jar --header Origin:{scheme}://{}", fixture.address);
        assert_eq!(fixture.send(&page, "POST", "/v1/txns"), status, "{scheme}");
    }
    // The jar keeps the cookie, as a thief would.
    for (method, status) in [("GET", "204"), ("DELETE", "204"), ("GET", "401")] {
        assert_eq!(fixture.send("--cookie jar", method, "/session"), status, "{method}");
    }
    assert_eq!(fixture.send(&fixture.bob(), "GET", "/"), "200", "the token stays valid");
}

#[tokio::test]
async fn ctl_rejects_a_revoked_server() {
    let fixture = Encrypted::start().await;
    std::fs::write(fixture.directory.path().join("token"), &fixture.token).unwrap();
    printed(ctl(&fixture.directory, "cert --directory . revoke store-localhost.pem"));
    for own in [ROOT, "--token token"] {
        let scheduler = fixture.cluster.address();
        let line =
            format!("--scheduler {scheduler} --ca ca.pem {own} --revoked revoked.pem stores");
        let output = ctl(&fixture.directory, &line);
        assert!(String::from_utf8_lossy(&output.stderr).contains("is revoked"), "{output:?}");
    }
}
