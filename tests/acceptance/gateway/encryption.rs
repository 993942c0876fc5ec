//! With encryption, the role of the client's certificate or token decides.

use std::path::Path;
use std::process::Command;

use security::Role;
use security::ca::{CertificateAuthority, CertificateFiles};
use test_support::cluster::{Cluster, Settings};
use test_support::cluster::{Process, binary};
use test_support::wait::eventually;
use util::clock::{Clock as _, SystemClock};

use super::command;

/// Reads a missing key with `curl` and this certificate or token, and returns the status.
fn status(
    address: &str,
    ca: &Path,
    made: Option<&CertificateFiles>,
    token: Option<&str>,
) -> String {
    status_of(&format!("https://{address}/v1/keys/a"), ca, made, token)
}

fn status_of(url: &str, ca: &Path, made: Option<&CertificateFiles>, token: Option<&str>) -> String {
    let mut curl = Command::new("curl");
    curl.args(["--silent", "--output", "/dev/null", "--write-out", "%{http_code}", "--cacert"]);
    curl.arg(ca).arg(url);
    if let Some(CertificateFiles { certificate, key }) = made {
        curl.arg("--cert").arg(certificate).arg("--key").arg(key);
    }
    if let Some(token) = token {
        curl.arg("--header").arg(format!("Authorization: Bearer {token}"));
    }
    let output = curl.output().expect("curl is installed");
    String::from_utf8(output.stdout).expect("a number")
}

#[tokio::test]
async fn only_certificates_and_tokens_that_permit_it_read_data() {
    let directory = tempfile::tempdir().unwrap();
    let now = SystemClock.wall();
    let authority = CertificateAuthority::create(directory.path(), "shop", now).unwrap();
    let ca = directory.path().join("ca.pem");
    let server = authority.store(&[], now).unwrap();
    let client = |name, role| authority.client(name, role, now).unwrap();
    let writer = client("ada", Role::Client);
    let viewer = client("eve", Role::Viewer);

    let variables = |prefix: &str, made: &CertificateFiles| {
        let files = [("CA", &ca), ("CERTIFICATE", &made.certificate), ("KEY", &made.key)];
        files.map(|(name, file)| (format!("{prefix}_SECURITY_{name}").leak() as &str, file.clone()))
    };
    let mut environment =
        ["TINYKV", "TINYSCHEDULER"].map(|prefix| variables(prefix, &server)).concat();
    environment.push(("TINYSCHEDULER_HTTP_ADDR", "127.0.0.1:0".into()));
    let mut cluster = Cluster::start(1, &Settings { environment, ..Settings::default() });
    let mut gateway = command(cluster.address());
    let made = authority.gateway(&[], now).unwrap();
    let mut gateway = Process::start(gateway.envs(variables("TINYGATEWAY", &made)));
    let address = gateway.wait_until_serving();

    assert_eq!(status(&address, &ca, Some(&writer), None), "404");
    assert_eq!(status(&address, &ca, Some(&viewer), None), "403");
    assert_eq!(status(&address, &ca, None, None), "401");
    assert_eq!(status(&address, &ca, None, Some("tinykv_unknown")), "401");

    // The scheduler serves the console, but no data.
    let console = eventually("the scheduler's console", async || {
        let log = cluster.scheduler().log();
        Some(log.split_once("console open, url: ")?.1.lines().next()?.to_owned())
    })
    .await;
    let page = |made| status_of(&console, &ca, made, None);
    assert_eq!((page(Some(&viewer)), page(None)), ("200".to_owned(), "401".to_owned()));
    assert_eq!(status_of(&format!("{console}/v1/keys/a"), &ca, Some(&writer), None), "404");

    let admin = client("root", Role::Admin);
    let ctl = |arguments: &[&str]| {
        let mut ctl = Command::new(binary("tinykv-ctl"));
        ctl.args(["--scheduler", cluster.address()]).args(arguments);
        let output = ctl.envs(variables("TINYKV", &admin)).output().expect("it is built");
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).expect("it is text").trim().to_owned()
    };
    let mut impostor =
        Process::start(command(cluster.address()).envs(variables("TINYGATEWAY", &writer)));
    impostor.wait_for("a gateway needs a certificate from");
    eventually("the registration", async || ctl(&["gateways"]).contains(&address).then_some(()))
        .await;
    let wait_for = async |token: &str, expected: &str| {
        let is_known =
            async || (status(&address, &ca, None, Some(token)) == expected).then_some(());
        eventually("the gateway knows the change", is_known).await;
    };
    let token = ctl(&["token", "create", "bob"]);
    wait_for(&token, "404").await;
    // Schedulers and stores accept it, too.
    let file = directory.path().join("token");
    std::fs::write(&file, &token).unwrap();
    let with_token = |arguments: &[&str]| {
        let mut ctl = Command::new(binary("tinykv-ctl"));
        ctl.args(["--scheduler", cluster.address(), "--ca"]).arg(&ca).arg("--token").arg(&file);
        let output = ctl.args(arguments).output().expect("it is built");
        (output.status.success(), String::from_utf8_lossy(&output.stderr).into_owned())
    };
    let can_write = async || with_token(&["txn", "put", "a", "1"]).0.then_some(());
    eventually("the store knows the token", can_write).await;
    let (is_permitted, error) = with_token(&["store", "drain", "1"]);
    assert!(!is_permitted && error.contains("the token does not permit administration"), "{error}");
    assert!(ctl(&["token", "list"]).contains("bob"));
    wait_for(&ctl(&["token", "create", "ann", "--role", "viewer"]), "403").await;
    ctl(&["token", "revoke", "bob"]);
    wait_for(&token, "401").await;
    let is_rejected = async || (!with_token(&["txn", "get", "a"]).0).then_some(());
    eventually("the store rejects the token", is_rejected).await;
}
