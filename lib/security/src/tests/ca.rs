//! The CA: its files, and what it rejects.

use std::os::unix::fs::PermissionsExt as _;

use util::clock::Clock as _;

use super::fixture::Fixture;
use crate::Role;
use crate::ca::CertificateAuthority;

#[test]
fn only_the_owner_reads_keys() {
    let fixture = Fixture::new();
    fixture.store();
    fixture.client(Role::Viewer);
    let entries = std::fs::read_dir(fixture.home.path()).unwrap().map(Result::unwrap);
    let mut files: Vec<_> = entries
        .map(|entry| {
            let mode = entry.metadata().unwrap().permissions().mode() & 0o777;
            (entry.file_name().into_string().unwrap(), mode)
        })
        .collect();
    files.sort();
    let expected = [
        ("ca-key.pem", 0o600),
        ("ca.pem", 0o644),
        ("issued.pem", 0o644),
        ("store-localhost-key.pem", 0o600),
        ("store-localhost.pem", 0o644),
        ("viewer-ada-key.pem", 0o600),
        ("viewer-ada.pem", 0o644),
    ];
    assert_eq!(files, expected.map(|(name, mode)| (name.to_owned(), mode)));
}

#[test]
fn invalid_arguments_are_rejected_by_the_ca() {
    let fixture = Fixture::new();
    let home = fixture.home.path();
    let now = fixture.clock.wall();
    let empty = tempfile::tempdir().unwrap();
    let ca = &fixture.ca;
    let store = |host: &str| ca.store(&[host.to_owned()], now).map(drop);
    let cases = [
        (CertificateAuthority::create(home, "shop", now).map(drop), "there is a CA in "),
        (
            CertificateAuthority::create(empty.path(), "", now).map(drop),
            "\"\" cannot be the name of a cluster",
        ),
        (CertificateAuthority::open(empty.path()).map(drop), "cannot use "),
        (store("10.0.0.1:20160"), "\"10.0.0.1:20160\" is not the name or the IP address of a host"),
        (store("http://db"), "\"http://db\" is not the name"),
        (ca.client("../ada", Role::Admin, now).map(drop), "\"../ada\" cannot be the name"),
        (ca.client("ada", Role::Store, now).map(drop), "a client has the role admin"),
        (ca.revoke(&home.join("ca-key.pem"), now).map(drop), "cannot use "),
    ];
    for (outcome, expected) in cases {
        let error = outcome.unwrap_err().to_string();
        assert!(error.starts_with(expected), "{error}");
    }
}
