//! Runs the commands of the binary on a cluster of three stores.

use std::path::Path;

use serde_json::Value;
use test_support::cluster::{Finished, Playground, ctl};
use test_support::wait::eventually;

/// An administrator of the cluster with this scheduler.
struct Admin(String);

impl Admin {
    /// Runs `tinykv-ctl`.
    fn run(&self, line: &str) -> Finished {
        let words = line.split_whitespace();
        ctl(words.chain(["--scheduler", &self.0]))
    }

    /// Runs a command that must succeed, and returns its output as JSON.
    fn json(&self, line: &str) -> Value {
        let Finished { status, stdout: output, stderr: error } =
            self.run(&format!("{line} -o json"));
        assert_eq!((status, error.as_str()), (0, ""), "{line}: {output}");
        serde_json::from_str(&output).expect("the output is JSON")
    }

    /// Repeats a command until its output matches. The scheduler learns of some changes a moment later.
    async fn until(&self, line: &str, fits: impl Fn(&Value) -> bool) -> Value {
        eventually(line, async || Some(self.json(line)).filter(&fits)).await
    }
}

fn numbers(value: &Value) -> Vec<u64> {
    let text = value.as_str().expect("a list of numbers");
    text.split(',').map(|number| number.parse().expect("a number")).collect()
}

#[tokio::test]
async fn every_group_of_commands_works_on_a_cluster() {
    let home = tempfile::tempdir().unwrap();
    let dir = home.path().join("data");
    let playground = Playground::start(&["--dir", dir.to_str().unwrap()]);
    let admin = Admin(playground.scheduler.clone());
    keys(&admin);
    regions(&admin).await;
    peers(&admin).await;
    settings(&admin);
    garbage(&admin).await;
    rejections(&admin, &dir);
    playground.quit();
    offline(&dir.join("node1"));
}

fn keys(admin: &Admin) {
    assert_eq!(admin.json("txn put apple red")["written"], "apple");
    let before = admin.json("txn put k\\x00 1")["at"].as_u64().expect("a timestamp");
    admin.json("txn put pear green");
    admin.json("txn put apple gold");
    assert_eq!(admin.json("txn get apple")["value"], "gold");
    assert_eq!(admin.json(&format!("txn get apple --at {before}"))["value"], "red");
    let table = admin.run("txn scan").success();
    assert_eq!(table, "key    value\napple  gold\nk\\x00  1\npear   green\n");
    assert_eq!(admin.run("txn get 6b00 --form hex").success(), "key    6b00\nvalue  31\n");
    assert_eq!(admin.json("txn get 6b00 --form hex")["key"], "k\0", "JSON has one notation");
    admin.json("txn delete apple");
    let Finished { status, stderr: error, .. } = admin.run("txn get apple");
    assert_eq!((status, error.as_str()), (4, "tinykv-ctl: there is no key apple\n"));
}

async fn regions(admin: &Admin) {
    let is_replicated = |regions: &Value| numbers(&regions[0]["stores"]).len() == 3;
    admin.until("regions", is_replicated).await;
    let status = admin.until("status", |status| status["status"] == "healthy").await;
    let summary = "Healthy. The cluster survives the loss of any one store.";
    assert_eq!((&status["summary"], &status["advice"]), (&summary.into(), &Value::Null));
    assert_eq!(status["survives_store_loss"], true);
    assert_eq!(status["problems"], Value::Array(Vec::new()));
    // Balancing would undo the leader transfer below.
    admin.run("config set schedulers schedule.leader-schedule-limit=0").success();
    let parts = admin.json("split m");
    assert_eq!((&parts[0]["end"], &parts[1]["start"]), (&"m".into(), &"m".into()));
    let all = admin
        .until("regions", |all| {
            all.as_array().is_some_and(|all| {
                all.len() == 2 && all.iter().all(|region| region["leader"].is_u64())
            })
        })
        .await;
    let right = &all[1];
    assert_eq!((&right["start"], &right["end"]), (&"m".into(), &"".into()));
    let by_key = admin.json("region pear");
    assert_eq!(by_key["region"], right["region"]);
    assert_eq!(by_key["peers"].as_array().map(Vec::len), Some(3));

    // Transfer the leadership to another store. This store must confirm it.
    let id = right["region"].as_u64().expect("a number");
    let leader = right["leader"].as_u64();
    let stores = numbers(&right["stores"]);
    let other = stores.into_iter().find(|store| Some(*store) != leader).expect("there are three");
    assert_eq!(admin.json(&format!("transfer-leader {id} {other}"))["leader"], other);
    let peers = admin.json(&format!("region {id}"));
    let leads = peers["peers"].as_array().expect("a list").iter();
    let leads: Vec<&Value> = leads.filter(|peer| peer["role"] == "leader").collect();
    assert!(leads.iter().any(|peer| peer["store"] == other), "{peers}");
}

async fn peers(admin: &Admin) {
    let stores = admin.json("stores");
    let stores = stores.as_array().expect("a list");
    assert_eq!(stores.len(), 3);
    assert!(stores.iter().all(|store| store["state"] == "up"), "{stores:?}");
    let members = admin.json("members");
    assert_eq!((members.as_array().map(Vec::len), &members[0]["leads"]), (Some(1), &true.into()));

    // The scheduler replaces the peer on the only store that is left.
    let region = admin.json("regions --limit 1")[0].clone();
    let id = region["region"].as_u64().expect("a number");
    let store = numbers(&region["stores"])[0];
    let without = admin.json(&format!("remove-peer {id} {store}"));
    assert!(!numbers(&without[0]["stores"]).contains(&store), "{without}");
    admin.until("regions --limit 1", |all| numbers(&all[0]["stores"]).contains(&store)).await;
    admin
        .until("operators", |all| {
            let all = all.as_array().expect("a list").iter();
            all.into_iter().any(|operator| operator["region"] == id)
        })
        .await;
    let Finished { status, stderr: error, .. } = admin.run(&format!("add-peer {id} {store}"));
    assert_eq!(status, 1, "{error}");
    assert!(error.contains("already has a peer on store"), "{error}");
}

async fn garbage(admin: &Admin) {
    for value in 0..5 {
        admin.json(&format!("txn put old {value}"));
    }
    let output = admin.run("gc --keep 0s").success();
    assert!(output.contains("stores      3\n"), "{output}");
    let removed = output.lines().find_map(|line| line.strip_prefix("removed")).expect("a number");
    assert!(removed.trim().parse::<u64>().expect("a number") >= 4, "{output}");
    assert_eq!(admin.json("txn get old")["value"], "4", "the newest stays");
    // A new peer that is still receiving its data has no hash yet.
    let check = async || Some(admin.run("check")).filter(|check| check.status != 3);
    let compared = eventually("all hashes", check).await;
    assert_eq!(compared.success(), "regions    2\nreplicas   6\ndifferent  0\n");
    let Finished { status, stderr: error, .. } = admin.run("txn get old --at 1");
    assert_eq!(status, 1, "{error}");
    assert!(error.contains("safe point"), "{error}");
}

fn settings(admin: &Admin) {
    let run = |line: &str| admin.run(line).success();
    let output = run("config set schedulers schedule.leader-schedule-limit=0");
    assert!(
        output.starts_with("schedule.leader-schedule-limit is 0 on all schedulers"),
        "{output}"
    );
    let shown = run("config show schedulers");
    assert!(shown.contains("leader-schedule-limit = 0  # set for the cluster"), "{shown}");
    let output = run("config set stores limits.snapshot-bytes=20MiB");
    assert_eq!(output.matches("store ").count(), 3, "{output}");
    let stores = run("config show stores");
    assert_eq!(stores.matches("snapshot-bytes = \"20MiB\"").count(), 3, "{stores}");
    run("config set schedulers schedule.leader-schedule-limit=4");
}

fn rejections(admin: &Admin, dir: &Path) {
    let store = dir.join("node1");
    let store = store.to_str().expect("the path is text");
    let cases = [
        ("region 999", 4, "there is no region 999"),
        ("split m", 1, "begins at this key already"),
        ("transfer-leader 4 99", 4, "has no peer on store 99"),
        ("add-peer 4 99", 4, "there is no store 99"),
        ("gc --safe-point 18446744073709551615", 2, "in the future"),
        ("raw get k --at 1", 2, "raw keys have one version"),
        ("txn put \\q v", 2, "a backslash is written"),
        ("config set stores path=x", 1, "path can only change when the server starts"),
        ("config set stores log.levl=info", 1, "did you mean log.level?"),
        ("config set schedulers schedule.min-interval=0s", 1, "min-interval must not be zero"),
        ("config show 999", 4, "there is no store 999"),
        (&format!("offline {store}"), 1, "in use by another process"),
        ("offline nowhere", 1, "holds no engine"),
    ];
    for (line, expected, words) in cases {
        let Finished { status, stdout: output, stderr: error } = admin.run(line);
        assert_eq!((status, output.as_str()), (expected, ""), "{line}: {error}");
        assert!(error.contains(words), "{line}: {error}");
    }
    let away = ["stores", "--scheduler", "127.0.0.1:1", "--timeout", "200ms", "-o", "json"];
    let Finished { status, stderr: error, .. } = ctl(away);
    assert_eq!(status, 1);
    let error: Value = serde_json::from_str(&error).expect("an error is JSON, too");
    assert!(error["hint"].as_str().is_some_and(|hint| hint.contains("--scheduler")));
}

fn offline(store: &Path) {
    let path = store.to_str().expect("the path is text");
    let Finished { status, stdout: output, stderr: error } = ctl(["offline", path, "-o", "json"]);
    assert_eq!((status, error.as_str()), (0, ""));
    let regions: Value = serde_json::from_str(&output).expect("the output is JSON");
    let ends: Vec<&Value> =
        regions.as_array().expect("a list").iter().map(|it| &it["end"]).collect();
    assert_eq!(ends, ["m", ""]);
    let id = regions[0]["region"].to_string();
    let Finished { status, stdout: output, .. } = ctl(["offline", path, &id, "-o", "json"]);
    let region: Value = serde_json::from_str(&output).expect("the output is JSON");
    let number = |name: &str| region[name].as_u64().expect("a number");
    // The other stores stopped first, so the last entries may not be committed.
    assert!(
        status == 0 && 0 < number("applied") && number("applied") <= number("last"),
        "{output}"
    );
    assert_eq!(ctl(["offline", path, "999"]).status, 4);
}

#[test]
fn man_pages_are_generated() {
    let home = tempfile::tempdir().unwrap();
    let dir = home.path().join("man");
    let Finished { status, stdout: output, stderr: error } =
        ctl(["--man-pages", dir.to_str().unwrap()]);
    assert_eq!((status, output.as_str(), error.as_str()), (0, "", ""));
    for (page, text) in [("tinykv-ctl", "garbage collection"), ("tinykv-ctl-txn-get", "TIME")] {
        let page = std::fs::read_to_string(dir.join(format!("{page}.1"))).unwrap();
        assert!(page.contains(".SH NAME") && page.contains(text), "{page}");
    }
}
