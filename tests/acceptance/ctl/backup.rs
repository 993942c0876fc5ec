//! Runs `backup` and `restore` of the binary on real clusters.

use std::fs;
use std::path::Path;
use std::process::Command;

use test_support::cluster::{Cluster, Settings, status_page};
use test_support::wait::eventually;

const LINES: &str = "{\"key\":\"a\",\"value\":\"1\"}
{\"key\":\"b\",\"value\":\"two\\nlines\"}
{\"key_base64\":\"_w==\",\"value_base64\":\"_g==\"}
";

/// Runs a shell command, in which `ctl` is the binary. Returns its exit status, its output and its errors.
fn run(cluster: &str, dir: &Path, line: &str) -> (i32, String, String) {
    let script = line.replace("ctl", concat!("exec ", env!("CARGO_BIN_EXE_tinykv-ctl")));
    let mut shell = Command::new("sh");
    let command = shell.args(["-c", &script]).current_dir(dir).env("TINYKV_SCHEDULER", cluster);
    let output = command.output().expect("there is a shell");
    let text = |bytes| String::from_utf8(bytes).expect("the output is text");
    let status = output.status.code().expect("no signal ended it");
    (status, text(output.stdout), text(output.stderr))
}

#[test]
fn data_is_saved_verified_and_restored() {
    let home = tempfile::tempdir().unwrap();
    let dir = home.path();
    let old = Cluster::start(1, &Settings::default());
    let value = "x".repeat(4000);
    for key in ["a", "b"] {
        assert_eq!(run(old.address(), dir, &format!("ctl txn put {key} {value}")).0, 0);
    }
    let (status, output, progress) = run(old.address(), dir, "ctl backup monday");
    assert_eq!((status, progress.as_str()), (0, "1 of 1 regions: 2 keys, 0 MiB\n"));
    assert!(output.contains("keys       2\nraw_keys   0\n"), "{output}");

    let (status, _, error) = run(old.address(), dir, "ctl backup slow --rate 30");
    assert!(status == 2 && error.contains("write 30MiB"), "{status}: {error}");

    // Of these two backups, only the newer one is left.
    fs::create_dir(dir.join("all")).unwrap();
    for deleted in 0..2 {
        let (status, output, error) = run(old.address(), dir, "ctl backup all --keep 1");
        assert_eq!(status, 0, "{error}");
        assert!(output.ends_with(&format!("deleted    {deleted}\n")), "{output}");
        let kept = output.lines().next().unwrap().replace("directory  ", "ctl restore --check ");
        assert_eq!(run("127.0.0.1:1", dir, &kept).0, 0, "{kept}");
    }
    assert_eq!(fs::read_dir(dir.join("all")).unwrap().count(), 2, "a backup and the lock");

    // A file size limit simulates a full disk.
    let full = "trap '' XFSZ; ulimit -f 4; ctl backup full";
    let (status, _, error) = run(old.address(), dir, full);
    assert!(status == 1 && error.contains("free some space"), "{status}: {error}");
    let (status, _, error) = run(old.address(), dir, "ctl restore full");
    assert!(status == 1 && error.contains("an incomplete backup"), "{status}: {error}");
    // The backup resumes at its original timestamp.
    assert_eq!(run(old.address(), dir, "ctl txn put b later").0, 0);
    let (status, resumed, error) = run(old.address(), dir, "ctl backup full --resume --rate 1MiB");
    assert_eq!((status, error.lines().next()), (0, Some("continuing after 0 files, 0 MiB")));
    assert!(resumed.contains("keys       2\n"), "{resumed}");
    assert!(run(old.address(), dir, "grep -q later full/*").0 != 0, "it was written later");
    drop(old);

    let (status, checked, _) = run("127.0.0.1:1", dir, "ctl restore monday --check");
    assert_eq!((status, &checked), (0, &output), "this needs no cluster");
    let new = Cluster::start(1, &Settings::default());
    let (status, restored, progress) = run(new.address(), dir, "ctl restore monday");
    assert_eq!((status, &restored, progress.as_str()), (0, &output, "verified\n1 of 1 files\n"));
    let (_, pair, _) = run(new.address(), dir, "ctl txn get b");
    assert_eq!(pair, format!("key    b\nvalue  {value}\n"));

    let file = dir.join("monday/000001.data");
    let mut content = fs::read(&file).unwrap();
    content[100] ^= 1;
    fs::write(&file, content).unwrap();
    let (status, _, error) = run("127.0.0.1:1", dir, "ctl restore monday --check");
    assert_eq!(status, 1);
    for words in ["000001.data is corrupt: the block at byte 0", "the keys from a to b"] {
        assert!(error.contains(words), "{error}");
    }
    assert_eq!(run(new.address(), dir, "ctl delete-range a c --yes").0, 0);
    let (status, output, error) = run(new.address(), dir, "ctl restore monday --skip-corrupt");
    assert_eq!(status, 0, "{error}");
    assert!(
        output.contains("missing:\nfile                first  last  keys  reason\n"),
        "{output}"
    );
}

#[test]
fn an_incremental_backup_contains_changes_and_keeps_old_versions() {
    let home = tempfile::tempdir().unwrap();
    let dir = home.path();
    let cluster = Cluster::start(1, &Settings::default());
    let run = |line: &str| run(cluster.address(), dir, line);
    for line in ["txn put a 1", "txn put b 2", "backup monday", "txn delete a", "txn put c 3"] {
        assert_eq!(run(&format!("ctl {line}")).0, 0, "{line}");
    }
    let (status, output, error) = run("ctl backup tuesday --since monday");
    assert_eq!(status, 0, "{error}");
    assert!(output.contains("keys       1\n"), "{output}");
    assert!(output.ends_with("since      monday\ndeletes    1\n"), "{output}");
    let checked = run("ctl restore tuesday --check").1;
    assert_eq!(checked, output + "backups    2\n");

    let (status, _, progress) = run("ctl gc --keep 0s");
    assert_eq!(status, 0, "{progress}");
    assert!(
        progress.contains(", kept there by the next incremental backup (service safe point chain-"),
        "{progress}"
    );
    let holds = run("ctl safe-point list").1;
    let name = holds.split_whitespace().find(|word| word.starts_with("chain-")).unwrap();
    assert_eq!([(); 2].map(|()| run(&format!("ctl safe-point release {name}")).0), [0, 4]);
    let progress = run("ctl gc --keep 0s").2;
    assert!(progress.contains("safe point ") && !progress.contains("chain-"), "{progress}");

    // A restore was killed before its first key.
    assert_eq!(run(r"ctl txn put '\xfftinykv-restore' '1-7 0 9 unwritten'").0, 0);
    assert_eq!(run("ctl backup before").0, 0);
    // This one may have written a part of its first file.
    assert_eq!(run(r"ctl txn put '\xfftinykv-restore' '1-7 0 9 0'").0, 0);
    assert!(run("ctl backup later").2.contains("restore --abandon"));
    assert_eq!((run("ctl restore --abandon").0, run("ctl backup later").0), (0, 0));

    fs::rename(dir.join("monday"), dir.join("tuesday/monday")).unwrap();
    let (status, _, error) = run("ctl restore tuesday --check");
    assert!(status == 1 && error.contains("since the backup monday, which is missing"), "{error}");
    let (status, _, error) = run("ctl backup . --keep 2 --since tuesday");
    assert!(status == 2 && error.contains("write `--since last`"), "{status}: {error}");
}

#[test]
fn keys_are_exported_as_text_and_imported() {
    let home = tempfile::tempdir().unwrap();
    let dir = home.path();
    let cluster = Cluster::start(1, &Settings::default());
    let run = |line: &str| run(cluster.address(), dir, line);
    fs::write(dir.join("in"), LINES).unwrap();
    for _ in 0..2 {
        let imported = (0, "lines  3\n".to_owned(), String::new());
        assert_eq!(run("ctl import in"), imported, "an import can be repeated");
    }
    assert_eq!(run("ctl export"), (0, LINES.to_owned(), String::new()));
    assert_eq!(run("ctl export --prefix b out").1, "keys  1\n");
    assert_eq!(
        fs::read_to_string(dir.join("out")).unwrap(),
        LINES.lines().nth(1).unwrap().to_owned() + "\n"
    );
    let (status, _, error) = run("ctl export out");
    assert!(status == 1 && error.contains("exists already"), "{error}");

    let malformed = "{\"key\":\"c\",\"value\":\"3\"}\n{\"key\":\"d\"}\n";
    fs::write(dir.join("in"), malformed).unwrap();
    let (status, _, error) = run("ctl import <in");
    assert!(
        status == 1 && error.contains("line 2: it has neither value nor value_base64"),
        "{error}"
    );
    assert_eq!(run("ctl txn get c").0, 0, "the line before it is written");

    let plain = "{\"key\":\"c\",\"value\":\"3\"}\n";
    let raw = "{\"key\":\"c\",\"value\":\"4\",\"raw\":true}\n";
    fs::write(dir.join("in"), raw).unwrap();
    assert_eq!(run("ctl import in").0, 0);
    assert_eq!(run("ctl export --prefix c").1, [plain, raw].concat());
    assert_eq!(run("ctl export --prefix c --txn").1, plain);
    fs::write(dir.join("in"), plain).unwrap();
    assert_eq!(run("ctl import --raw in").0, 0);
    assert_eq!(run("ctl export --raw").1, raw.replace('4', "3"));
}

/// Returns whether the store has ingested a file.
fn has_ingested(cluster: &Cluster) -> Option<()> {
    let metrics = status_page(cluster.status_addresses().last()?, "/metrics").ok()?;
    let series = "tinykv_engine_kv_disk_written_bytes_total{by=\"ingest\"} ";
    let bytes = metrics.lines().find_map(|line| line.strip_prefix(series))?;
    (bytes != "0").then_some(())
}

#[tokio::test]
async fn imports_and_restores_are_ingested_unless_commands_must_be_small() {
    let home = tempfile::tempdir().unwrap();
    let succeeds = |cluster: &Cluster, line: &str| {
        let (status, output, error) = run(cluster.address(), home.path(), line);
        assert_eq!(status, 0, "{line}: {error}");
        output
    };
    let value = "x".repeat(10_000);
    let line = |key, more| format!("{{\"key\":\"{key}\",\"value\":\"{value}\"{more}}}\n");
    let lines = |more| (1000..1500).map(|key| line(key, more)).collect::<String>();
    let lines = [lines(""), lines(",\"raw\":true")].concat();
    fs::write(home.path().join("in"), &lines).unwrap();

    let old = Cluster::start(1, &Settings::default());
    succeeds(&old, "ctl import in");
    eventually("an ingestion by the import", async || has_ingested(&old)).await;
    succeeds(&old, "ctl backup all");
    drop(old);

    let new = Cluster::start(1, &Settings::default());
    succeeds(&new, "ctl restore all");
    eventually("an ingestion by the restore", async || has_ingested(&new)).await;
    assert!(succeeds(&new, "ctl export") == lines, "the restored data differs");
    drop(new);

    let store = vec!["raftstore.entry-size-max=1MiB"];
    let limited = Cluster::start(1, &Settings { store, ..Settings::default() });
    succeeds(&limited, "ctl restore all");
    assert!(succeeds(&limited, "ctl export") == lines, "the restored data differs");
}

#[cfg(not(feature = "s3"))]
#[test]
fn build_without_s3_says_how_to_enable_it() {
    let (status, _, error) =
        run("127.0.0.1:1", Path::new("."), "ctl restore s3://bucket/monday --check");
    assert!(status == 1 && error.contains("`make S3=1` builds it"), "{error}");
}

#[test]
fn a_restore_without_keys_neither_blocks_nor_displaces_backups() {
    let home = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(1, &Settings::default());
    let run = |line: &str| run(cluster.address(), home.path(), line);
    fs::create_dir(home.path().join("all")).unwrap();
    let marker = r"txn put '\xfftinykv-restore' '1-7 0 9 0'";
    for line in ["txn put a 1", "backup all --keep 2", "txn delete a", marker] {
        assert_eq!(run(&format!("ctl {line}")).0, 0, "{line}");
    }
    for _ in 0..4 {
        let (status, _, notes) = run("ctl backup all --keep 2 --since last");
        assert!(status == 0 && notes.contains("no older backup is deleted"), "{notes}");
    }
}
