//! Runs backups into S3 and restores from it, with the real binaries.

use std::fs;
use std::process::Command;

use test_support::cluster::{Cluster, Settings};

use super::server::{KEY_ID, SECRET, Server};

/// Runs the binary with words as its arguments. Returns its exit status, its output and its errors.
fn run(cluster: &str, server: &Server, secret: &str, line: &str) -> (i32, String, String) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_tinykv-ctl"));
    let command = command.args(line.split(' ')).env("TINYKV_SCHEDULER", cluster);
    let command = command.env("AWS_ENDPOINT_URL", server.endpoint()).env("AWS_ALLOW_HTTP", "true");
    let command = command.env("AWS_ACCESS_KEY_ID", KEY_ID).env("AWS_SECRET_ACCESS_KEY", secret);
    let output = command.output().expect("the binary is built");
    let text = |bytes| String::from_utf8(bytes).expect("the output is text");
    let status = output.status.code().expect("no signal ended it");
    (status, text(output.stdout), text(output.stderr))
}

/// Returns the value of a field in the output.
fn field<'a>(output: &'a str, name: &str) -> &'a str {
    let line = output.lines().find_map(|line| line.strip_prefix(name));
    line.unwrap_or_else(|| panic!("no {name} in {output}")).trim()
}

#[test]
fn data_is_saved_verified_and_restored() {
    let server = Server::start();
    let old = Cluster::start(1, &Settings::default());
    let success = |cluster: &Cluster, line: &str| {
        let (status, output, error) = run(cluster.address(), &server, SECRET, line);
        assert_eq!(status, 0, "{line}: {error}");
        output
    };
    for line in ["txn put a 1", "txn put b 2"] {
        success(&old, line);
    }
    let saved = success(&old, "backup s3://backups/p/monday");
    assert_eq!(field(&saved, "keys"), "2");
    assert_eq!(success(&old, "restore s3://backups/p/monday --check"), saved);
    let (status, _, error) = run(old.address(), &server, SECRET, "backup s3://missing/p/monday");
    assert!(status == 1 && error.contains("NoSuchBucket"), "{error}");
    success(&old, "txn delete a");
    let saved = success(&old, "backup s3://backups/p/tuesday --since s3://backups/p/monday");
    assert_eq!((field(&saved, "since"), field(&saved, "deletes")), ("monday", "1"));
    // The incremental backup has a delete on top of a value of its base.
    for (name, count) in [("monday", "brought_back"), ("tuesday", "deleted")] {
        let line = format!("revert --prefix= --to-backup s3://backups/p/{name} --yes");
        assert_eq!(field(&success(&old, &line), count), "1");
    }

    // With two to keep, every second backup is full. The last one needs the one before.
    let mut directories = Vec::new();
    for (is_full, deleted) in [(true, "0"), (false, "0"), (true, "0"), (false, "2")] {
        let saved = success(&old, "backup s3://backups/nightly --keep 2 --since last");
        assert_eq!((!saved.contains("since "), field(&saved, "deleted")), (is_full, deleted));
        directories.push(field(&saved, "directory").to_owned());
    }
    let exists = |directory: &String| {
        server.file(&directory["s3://backups/".len()..]).join("manifest").exists()
    };
    assert_eq!(directories.iter().map(exists).collect::<Vec<_>>(), [false, false, true, true]);
    assert!(!server.file("nightly/.lock").exists());
    drop(old);

    let new = Cluster::start(1, &Settings::default());
    let restored = success(&new, &format!("restore {}", directories[3]));
    assert_eq!(field(&restored, "backups"), "2");
    assert_eq!(field(&success(&new, "txn get b"), "value"), "2");
    assert_eq!(run(new.address(), &server, SECRET, "txn get a").0, 4);

    let object = server.file("p/monday/000001.data");
    let mut content = fs::read(&object).unwrap();
    content[9] ^= 1;
    fs::write(&object, content).unwrap();
    let (status, _, error) =
        run("127.0.0.1:1", &server, SECRET, "restore s3://backups/p/tuesday --check");
    assert_eq!(status, 1);
    assert!(error.contains("the file monday/000001.data is corrupt"), "{error}");
}

#[test]
fn an_error_says_what_to_do() {
    let server = Server::start();
    for (secret, line, words) in [
        (SECRET, "restore s3://missing/p --check", ["contains no backup", "names of the bucket"]),
        (
            "no",
            "restore s3://backups/p --check",
            ["SignatureDoesNotMatch", "AWS_SECRET_ACCESS_KEY"],
        ),
    ] {
        let (status, _, error) = run("127.0.0.1:1", &server, secret, line);
        assert_eq!((status, error.lines().count()), (1, 2), "{error}");
        assert!(words.iter().all(|words| error.contains(words)), "{error}");
    }
}
