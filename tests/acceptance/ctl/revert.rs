//! Undoing a mistake with `revert`, and the other commands that an administrator tries on the way.

use std::fs;
use std::io::{BufRead as _, BufReader};
use std::process::{Command, Stdio};

use test_support::cluster::{Cluster, Finished, Process, Settings, binary};
use tinykv_client::{Client, Timestamp};

async fn start() -> (Cluster, Client) {
    let cluster = Cluster::start(1, &Settings::default());
    let client = Client::connect(cluster.address()).await.unwrap();
    client.put("users/bob", "bob@example.org").await.unwrap();
    (cluster, client)
}

/// Does what the faulty application of the book does. Returns the timestamp of that.
async fn make_mistake(client: &Client) -> Timestamp {
    client.put("users/ann", "ann@example.org").await.unwrap();
    let mut txn = client.begin().await.unwrap();
    txn.put("users/ann", "null").unwrap();
    txn.delete("users/bob").unwrap();
    txn.put("users/null", "null").unwrap();
    txn.commit().await.unwrap().at().unwrap()
}

/// Runs a command in a terminal, at which the user types one line. Returns what the terminal shows.
fn at_terminal(cluster: &Cluster, arguments: &str, typed: &str) -> String {
    let line = format!("{} {arguments}", binary("tinykv-ctl").display());
    let mut shell = Command::new("sh");
    shell.args(["-c", r#"echo "$1" | script --quiet --command "$0" /dev/null"#, &line, typed]);
    let output = shell.env("TINYKV_SCHEDULER", cluster.address()).output().unwrap();
    String::from_utf8(output.stdout).unwrap()
}

/// Returns the first lines of a watch.
fn watch(cluster: &Cluster, arguments: &str, lines: usize) -> String {
    let mut command = Command::new(binary("tinykv-ctl"));
    command.args(arguments.split(' ')).env("TINYKV_SCHEDULER", cluster.address());
    let mut child = command.stdout(Stdio::piped()).spawn().unwrap();
    let output = BufReader::new(child.stdout.take().unwrap());
    let lines: Vec<_> = output.lines().take(lines).map_while(Result::ok).collect();
    child.kill().unwrap();
    child.wait().unwrap();
    lines.join("\n")
}

#[track_caller]
fn assert_fails(finished: &Finished, texts: &[&str]) {
    let has_texts = texts.iter().all(|text| finished.stderr.contains(text));
    assert!(finished.status != 0 && has_texts, "{finished:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_section_of_the_book_runs_as_it_is_written() {
    let (cluster, client) = start().await;
    let mistake = make_mistake(&client).await.get();
    let page = include_str!("../../../docs/operate/backup.md");
    let section = page.split("\n## ").find(|it| it.starts_with("Undo a mistake")).unwrap();
    let section = section
        .replace("471290169805766657", &mistake.to_string())
        .replace("471290169805766656", &(mistake - 1).to_string());
    let blocks = section.split("```").skip(1).step_by(2);
    let commands: Vec<_> = blocks.flat_map(|it| it.split("$ tinykv-ctl ").skip(1)).collect();
    assert_eq!(commands.len(), 5);
    for command in commands {
        let (arguments, printed) = command.split_once('\n').unwrap();
        let output = match arguments.split(' ').next() {
            // The page leaves out the write of `users/bob`.
            Some("watch") => watch(&cluster, arguments, printed.lines().count() + 1),
            Some("revert") => at_terminal(&cluster, arguments, "y"),
            _ => cluster.ctl(arguments).success(),
        };
        for line in printed.lines() {
            let line = line.trim_start_matches("471290138348486657").trim_end_matches(" y");
            assert!(output.contains(line), "`{arguments}` has not printed {line:?}:\n{output}");
        }
    }
    // The revert is the sixth to the eighth change.
    let changes = watch(&cluster, "watch users/ --since 9m", 8);
    assert!(changes.ends_with("delete  users/null"), "{changes}");
}

#[tokio::test(flavor = "multi_thread")]
async fn nothing_is_written_without_consent() {
    let (cluster, client) = start().await;
    let before = make_mistake(&client).await.get() - 1;
    let keys = cluster.ctl("scan").success();
    let revert = format!("revert --prefix users/ --to {before}");
    for line in [&revert, "delete-range --prefix users/"] {
        assert_fails(&cluster.ctl(line), &["nothing is changed", "--yes"]);
        let shown = at_terminal(&cluster, line, "n");
        assert!(shown.contains("Continue?") && shown.contains("nothing is changed"), "{shown}");
    }
    assert_eq!(cluster.ctl("scan").success(), keys);
    assert!(!cluster.ctl("safe-point list").success().contains("revert-"));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_printed_commands_resume_and_undo_a_revert() {
    let (cluster, client) = start().await;
    let before = make_mistake(&client).await.get() - 1;
    client.raw().put("users/raw", "stays").await.unwrap();
    let faulty = cluster.ctl("scan").success();
    let reverted = cluster.ctl(&format!("revert --prefix users/ --to {before} --yes"));
    assert!(reverted.stderr.contains("Raw keys and those of etcd's API stay"), "{reverted:?}");
    let printed = reverted.stderr.lines().filter_map(|it| it.strip_prefix("  tinykv-ctl "));
    let [resume, undo] = printed.collect::<Vec<_>>()[..] else { panic!("{reverted:?}") };
    let run = |line: &str| {
        test_support::cluster::ctl(line.replace('\'', "").split(' ').chain(["--yes"])).success()
    };

    client.put("users/ann", "newer").await.unwrap();
    let resumed = run(resume);
    assert!(resumed.contains("skipped       1") && resumed.contains("users/ann"), "{resumed}");
    assert_eq!(client.get("users/ann").await.unwrap().unwrap().value, "newer");
    run(undo);
    assert_eq!(cluster.ctl("scan").success(), faulty);
    assert_eq!(client.raw().get("users/raw").await.unwrap().unwrap(), "stays");
}

#[tokio::test(flavor = "multi_thread")]
async fn missing_history_is_not_taken_for_an_empty_prefix() {
    let (cluster, client) = start().await;
    let before = client.timestamp().await.unwrap();
    cluster.ctl("backup monday").success();
    let yesterday = Timestamp::from_physical_ms(before.physical_ms() - 86_400_000);
    let too_early = format!("revert --prefix users/ --to {yesterday} --yes");
    assert_fails(&cluster.ctl(&too_early), &["had no transactional keys at all"]);
    // A range delete of other keys in the same region is no obstacle.
    cluster.ctl("delete-range --prefix orders/ --yes").success();
    cluster.ctl(&format!("revert --prefix users/ --to {before}")).success();
    assert!(!cluster.ctl("safe-point list").success().contains("revert-"));

    cluster.ctl("delete-range --prefix users/ --yes").success();
    client.put("users/new", "stays").await.unwrap();
    let revert = format!("revert --prefix users/ --to {before} --yes");
    assert_fails(&cluster.ctl(&revert), &["may have been deleted", "Z)", "--to-backup"]);
    assert_fails(&cluster.ctl(&format!("export --at {before}")), &["may have been deleted"]);
    assert_eq!(client.get("users/new").await.unwrap().unwrap().value, "stays");

    cluster.ctl("gc --keep 0s").success();
    assert_fails(&cluster.ctl(&revert), &["garbage collection has reached", "--to-backup"]);

    let file = cluster.home().join("monday/000001.data");
    let intact = fs::read(&file).unwrap();
    fs::write(&file, &intact[..intact.len() - 1]).unwrap();
    let from_backup = "revert --prefix users/ --to-backup monday --yes";
    assert_fails(&cluster.ctl(from_backup), &["000001.data is corrupt"]);
    assert_eq!(client.get("users/new").await.unwrap().unwrap().value, "stays");
    fs::write(&file, intact).unwrap();
    cluster.ctl(from_backup).success();
    assert_eq!(cluster.ctl("scan --keys-only").success(), "key\nusers/bob\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_empty_prefix_is_believed_only_if_other_keys_can_be_seen() {
    let (cluster, client) = start().await;
    let before = client.timestamp().await.unwrap();
    let yesterday = Timestamp::from_physical_ms(before.physical_ms() - 86_400_000);
    client.put("orders/1", "new").await.unwrap();
    // The only earlier key is behind two regions without one.
    cluster.ctl("split b").success();
    cluster.ctl("split p").success();
    let revert = |to: Timestamp| format!("revert --prefix orders/ --to {to} --yes");
    assert_fails(&cluster.ctl(&revert(yesterday)), &["had no transactional keys at all"]);
    cluster.ctl(&revert(before)).success();
    assert!(client.get("orders/1").await.unwrap().is_none());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_time_during_a_finished_restore_is_rejected() {
    const MARKER: &[u8] = b"\xfftinykv-restore";
    let cluster = Cluster::start(1, &Settings::default());
    let client = Client::connect(cluster.address()).await.unwrap();
    // These are the writes of a restore. A real one cannot be stopped between them.
    client.put(MARKER, "backup 0 1 unwritten").await.unwrap();
    let before_first_key = client.timestamp().await.unwrap();
    client.put(MARKER, "backup 0 1 0").await.unwrap();
    client.put("users/ann", "restored").await.unwrap();
    let half_way = client.timestamp().await.unwrap();
    client.put("users/bob", "restored").await.unwrap();
    client.delete(MARKER).await.unwrap();

    for (at, reason) in [
        (before_first_key, "had no transactional keys at all"),
        (half_way, "because a restore was running"),
    ] {
        assert_fails(&cluster.ctl(&format!("revert --prefix users/ --to {at} --yes")), &[reason]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_brings_keys_back_into_a_cluster_that_has_none() {
    let (mut cluster, client) = start().await;
    cluster.ctl("backup monday").success();
    client.delete("users/bob").await.unwrap();
    // After a restart, the timestamps are ahead of the clock.
    cluster.kill_scheduler();
    cluster.start_scheduler();
    cluster.ctl("revert --prefix users/ --to-backup monday --yes").success();
    assert_eq!(client.get("users/bob").await.unwrap().unwrap().value, "bob@example.org");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_revert_says_that_it_waits_for_a_lock() {
    let (cluster, client) = start().await;
    let before = make_mistake(&client).await.get() - 1;
    let mut holder = client.begin().await.unwrap();
    holder.lock_keys(["users/ann"]).await.unwrap();
    let mut command = Command::new(binary("tinykv-ctl"));
    command.args(["revert", "--prefix=users/", "--yes", "--to", &before.to_string()]);
    let mut revert = Process::start(command.env("TINYKV_SCHEDULER", cluster.address()));
    revert.wait_for("waiting: ");

    holder.put("users/ann", "the holder's").unwrap();
    holder.commit().await.unwrap();
    let (status, log) = revert.finish();
    assert!(status.success(), "{log:#?}");
    assert_eq!(client.get("users/ann").await.unwrap().unwrap().value, "the holder's");
    assert!(client.get("users/null").await.unwrap().is_none());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_scan_writes_what_an_export_writes_and_names_its_limit() {
    let (cluster, client) = start().await;
    client.put("a\"\\\n", &b"\xff\0"[..]).await.unwrap();
    client.put(&b"b\xfe"[..], "two\nlines, a \\ and a \"").await.unwrap();
    let at = client.timestamp().await.unwrap();
    let scanned = cluster.ctl("scan -o json");
    assert_eq!(scanned.stderr, "");
    assert!(cluster.ctl("scan --limit 2").stderr.contains("limit of 2, before users/bob"));

    client.delete("users/bob").await.unwrap();
    let exported = cluster.ctl(&format!("export --at {at}")).success();
    let parse = |text: &str| serde_json::from_str::<serde_json::Value>(text).unwrap();
    assert_eq!(parse(&scanned.stdout), exported.lines().map(parse).collect::<serde_json::Value>());
}
