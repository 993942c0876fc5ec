//! Schedulers that run their own etcd. `make test SUITE=current-etcd` repeats these tests with its current version.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicU8, Ordering};

use proto::etcdserverpb::kv_client::KvClient;
use proto::etcdserverpb::{PutRequest, RangeRequest};
use rpc::Cluster as _;
use serde_json::Value;
use tempfile::TempDir;
use test_support::cluster::{Process, binary};
use test_support::wait::eventually;
use tinykv_client::Client;

use super::channel;

/// Machines that are numbered from 1 on. Each has a loopback address of its own, and so can use the default ports.
struct Machines {
    network: String,
    home: TempDir,
}

impl Machines {
    fn new() -> Self {
        static NEXT: AtomicU8 = AtomicU8::new(200);
        let network = format!(
            "127.{}.{}.",
            1 + std::process::id() % 254,
            NEXT.fetch_add(1, Ordering::Relaxed)
        );
        Machines { network, home: TempDir::new().unwrap() }
    }

    /// Replaces `@` by the beginning of the addresses.
    fn expand(&self, text: &str) -> String {
        text.replace('@', &self.network)
    }

    fn data(&self, number: u8) -> PathBuf {
        self.home.path().join(format!("default.s{number}"))
    }

    fn command(&self, line: &str) -> Command {
        let line = self.expand(line);
        let (name, arguments) = line.split_once(' ').unwrap();
        let mut command = Command::new(binary(name));
        command.args(arguments.split_whitespace()).current_dir(self.home.path());
        command.env("TINYSCHEDULER_ETCD_BINARY", test_support::etcd::binary("etcd"));
        command
    }

    fn scheduler(&self, number: u8, flags: &str) -> Process {
        let own = format!(
            "-name=s{number} -client-urls=http://@{number}:2379 -status-addr= --http-addr="
        );
        Process::start(&mut self.command(&format!("tinyscheduler-server {own} {flags}")))
    }

    fn serving(&self, number: u8, flags: &str) -> Process {
        let mut scheduler = self.scheduler(number, flags);
        scheduler.wait_until_serving();
        scheduler
    }

    fn three(&self) -> Vec<Process> {
        let mut all: Vec<_> = (1..=3).map(|number| self.scheduler(number, THREE)).collect();
        for scheduler in &mut all {
            scheduler.wait_until_serving();
        }
        all
    }

    /// Returns the error of a scheduler that does not start.
    fn rejected(&self, number: u8, flags: &str) -> String {
        self.scheduler(number, flags).wait_for("cannot serve")
    }

    /// Runs `tinykv-ctl`, and returns its output or its error.
    fn ctl(&self, line: &str) -> Result<Value, String> {
        let output = self.command(&format!("tinykv-ctl --output=json {line}")).output().unwrap();
        if !output.status.success() {
            return Err(String::from_utf8(output.stderr).unwrap());
        }
        // A new token is not JSON.
        Ok(serde_json::from_slice(&output.stdout).unwrap_or_default())
    }

    /// Waits until the members have these states, and returns the index of the leader.
    async fn expect_members(&self, options: &str, states: &[&str]) -> usize {
        eventually(&format!("members that are {states:?}"), async || {
            let members = self.ctl(&format!("{options} members")).ok()?;
            let rows = members.as_array()?;
            let leader = rows.iter().position(|row| row["leads"] == true);
            leader.filter(|_| rows.iter().map(|row| &row["state"]).eq(states))
        })
        .await
    }

    /// Returns the cluster id, a timestamp and an id.
    async fn take(&self) -> [u64; 3] {
        eventually("a timestamp and an id", async || {
            let client = Client::connect(&self.expand("@1:2379,@2:2379,@3:2379")).await.ok()?;
            let scheduler = client.scheduler();
            Some([
                scheduler.cluster_id(),
                scheduler.timestamp().await.ok()?.get(),
                scheduler.alloc_id().await.ok()?,
            ])
        })
        .await
    }

    async fn expect_after(&self, [cluster, ts, id]: [u64; 3]) -> [u64; 3] {
        let later = self.take().await;
        assert!(
            later[0] == cluster && later[1] > ts && later[2] > id,
            "{later:?} after {cluster} {ts} {id}"
        );
        later
    }
}

const THREE: &str = "-initial-cluster=s1=http://@1:2380,s2=http://@2:2380,s3=http://@3:2380";
const JOIN: &str = "-join=http://@1:2379,http://@2:2379,http://@3:2379";
const ALL: &str = "--scheduler=@1:2379,@2:2379,@3:2379";
const UP: [&str; 3] = ["up"; 3];

/// Returns the directory in `/proc` of the newest etcd of a scheduler.
fn etcd_of(scheduler: &Process) -> PathBuf {
    let log = scheduler.log();
    Path::new("/proc")
        .join(log.rsplit_once("etcd started, pid: ").unwrap().1.lines().next().unwrap())
}

fn copy(from: &Path, to: &Path) {
    assert!(Command::new("cp").arg("-aT").args([from, to]).status().unwrap().success());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn etcd_is_restarted_and_never_outlives_its_scheduler() {
    let machines = Machines::new();
    let mut all = machines.three();
    let leader = machines.expect_members(ALL, &UP).await;
    let before = machines.take().await;

    let killed = all.remove(leader);
    let etcd = etcd_of(&killed);
    killed.kill();
    // A process that has ended has no working directory, even before it is reaped.
    eventually("the end of etcd", async || etcd.join("cwd").read_link().err()).await;
    let after = machines.expect_after(before).await;
    let mut states = UP;
    states[leader] = "down";
    machines.expect_members(ALL, &states).await;

    // Without this member, etcd has no majority.
    let etcd = etcd_of(&all[0]);
    let pid = etcd.file_name().unwrap().to_str().unwrap().parse().unwrap();
    rustix::process::kill_process(
        rustix::process::Pid::from_raw(pid).unwrap(),
        rustix::process::Signal::KILL,
    )
    .unwrap();
    all[0].wait_for("etcd started");
    machines.expect_after(after).await;

    for scheduler in all {
        let etcd = etcd_of(&scheduler);
        scheduler.terminate();
        assert!(scheduler.finish().0.success() && !etcd.exists());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn one_scheduler_grows_into_three_with_its_metadata_and_is_removed() {
    let machines = Machines::new();
    let single = machines.serving(1, "");
    let mut store = Process::start(&mut machines.command(&format!(
        "tinykv-server -path=store -addr=@1:20160 -status-addr= --set=reserve=0 {ALL}"
    )));
    store.wait_until_serving();
    machines.ctl(&format!("{ALL} txn put apple red")).unwrap();
    machines.ctl(&format!("{ALL} token create reports")).unwrap();
    let put = PutRequest { key: "/tidb/k".into(), value: "v".into(), ..PutRequest::default() };
    KvClient::new(channel(&machines.expand("http://@1:2379")).await).put(put).await.unwrap();
    let before = machines.take().await;
    assert!(
        machines
            .ctl(&format!("{ALL} members add http://@2:2380"))
            .unwrap_err()
            .contains("-peer-urls")
    );
    single.kill();
    assert!(machines.rejected(1, THREE).contains("start it with -peer-urls alone"));

    let first = machines.serving(1, "-peer-urls=http://@1:2380");
    machines.ctl(&format!("{ALL} members add http://@2:2380")).unwrap();
    machines.expect_members(ALL, &["joining", "up"]).await;
    let future = machines.home.path().join("future-etcd");
    fs::write(&future, "#!/bin/sh\necho etcd Version: 3.99.0\n").unwrap();
    fs::set_permissions(&future, fs::Permissions::from_mode(0o755)).unwrap();
    machines
        .scheduler(4, &format!("{JOIN} --set=etcd.binary=./future-etcd"))
        .wait_for("within one minor version");
    let _others = [2, 3].map(|number| machines.serving(number, JOIN));
    machines.expect_members(ALL, &UP).await;
    eventually("the removal", async || {
        let removed = machines.ctl(&format!("{ALL} members remove s1"));
        (!removed.is_err_and(|error| !error.contains("no scheduler s1"))).then_some(())
    })
    .await;
    let (status, log) = first.finish();
    assert!(status.success() && log.concat().contains("was removed from the cluster"), "{log:?}");
    assert!(machines.rejected(1, "").contains("a supervised etcd"));

    machines.expect_after(before).await;
    assert_eq!(machines.ctl(&format!("{ALL} txn get apple")).unwrap()["value"], "red");
    assert!(machines.ctl(&format!("{ALL} token list")).unwrap().to_string().contains("reports"));
    let read = RangeRequest { key: "/tidb/k".into(), ..RangeRequest::default() };
    let read = KvClient::new(channel(&machines.expand("http://@3:2379")).await).range(read).await;
    assert_eq!(read.unwrap().into_inner().kvs[0].value, "v");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn cloned_and_wiped_members_are_rejected_until_they_are_replaced() {
    let machines = Machines::new();
    let mut all = machines.three();
    machines.expect_members(ALL, &UP).await;
    let before = machines.take().await;
    all.remove(2).kill();
    machines.expect_members(ALL, &["up", "up", "down"]).await;

    copy(&machines.data(3), &machines.data(4));
    assert!(machines.rejected(4, JOIN).contains("or a clone of it"));
    for flags in [THREE, JOIN] {
        fs::remove_dir_all(machines.data(3)).unwrap();
        assert!(machines.rejected(3, flags).contains("members replace"), "{flags}");
    }
    let replace = format!("{ALL} members replace http://@3:2380");
    let add = format!("{ALL} members add http://@3:2380");
    eventually("the replacement", async || {
        machines
            .ctl(&replace)
            .or_else(
                |error| if error.contains("there is no") { machines.ctl(&add) } else { Err(error) },
            )
            .ok()
    })
    .await;
    all.push(machines.serving(3, JOIN));
    machines.expect_members(ALL, &UP).await;
    all.remove(0).kill();
    machines.expect_after(before).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn two_wiped_members_do_not_form_a_cluster_while_the_third_is_down() {
    let machines = Machines::new();
    let all = machines.three();
    machines.expect_members(ALL, &UP).await;
    let before = machines.take().await;
    for scheduler in all {
        scheduler.terminate();
        scheduler.finish();
    }
    let wiped = [1, 2].map(|number| {
        fs::remove_dir_all(machines.data(number)).unwrap();
        machines.scheduler(number, THREE)
    });
    let wiped = wiped.map(|mut scheduler| {
        scheduler.wait_for("missing: s3");
        scheduler
    });
    let third = machines.scheduler(3, THREE);
    for scheduler in wiped {
        assert!(scheduler.finish().1.concat().contains("has lost its data"));
    }
    third.terminate();
    third.finish();

    assert!(machines.scheduler(3, &format!("{THREE} -force-new-cluster")).finish().0.success());
    let _last = machines.serving(3, THREE);
    machines.expect_after(before).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_forced_cluster_issues_nothing_twice_even_from_a_stale_member() {
    let machines = Machines::new();
    let mut all = machines.three();
    machines.expect_members(ALL, &UP).await;
    all.remove(0).kill();
    // The next leader reserves timestamps and ids that the first member never learns of.
    for scheduler in all.drain(..) {
        scheduler.kill();
    }
    all.extend([2, 3].map(|number| machines.scheduler(number, THREE)));
    let before = machines.take().await;
    let force = format!("{THREE} -force-new-cluster");
    assert!(machines.rejected(1, &force).contains("a scheduler still runs"));
    let etcds: Vec<_> = all.iter().map(etcd_of).collect();
    all.clear();
    for etcd in etcds {
        eventually("the end of etcd", async || etcd.join("cwd").read_link().err()).await;
    }

    let (status, log) = machines.scheduler(1, &force).finish();
    assert!(status.success(), "{log:?}");
    let _last = machines.serving(1, THREE);
    machines.expect_members(ALL, &["up"]).await;
    machines.expect_after(before).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn mistakes_of_the_operator_are_explained() {
    let machines = Machines::new();
    let error = machines.rejected(1, &format!("{THREE} --set=etcd.binary=absent"));
    assert!(error.contains("apt install etcd-server"), "{error}");
    let taken = std::net::TcpListener::bind(machines.expand("@1:2380")).unwrap();
    assert!(machines.rejected(1, THREE).contains("-peer-urls"));
    drop(taken);

    let mut first = machines.scheduler(1, THREE);
    first.wait_for("missing: s2");
    let _second = machines.scheduler(2, "-initial-cluster=s1=http://@1:2380,s2=http://@2:2380");
    let _third = machines.scheduler(3, THREE);
    first.wait_for("another -initial-cluster");
    first.terminate();
    assert!(
        first.finish().0.success(),
        "a scheduler that waits for others must stop when it is asked to"
    );

    let _separate = [4, 5].map(|number| machines.serving(number, ""));
    let error = machines.ctl("--scheduler=@4:2379,@5:2379 status").unwrap_err();
    assert!(error.contains("form one cluster only with -initial-cluster"), "{error}");
    let line = "tinykv-server -path=store -addr=localhost:0 -status-addr=localhost:0 --set=reserve=0 -scheduler=@4:2379";
    let mut store = Process::start(&mut machines.command(line));
    let error = machines
        .ctl(&format!("--scheduler={} --timeout=2s status", store.wait_until_serving()))
        .unwrap_err();
    assert!(error.contains("not a scheduler"), "{error}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn bundles_form_an_encrypted_cluster_whose_members_only_administrators_change() {
    let machines = Machines::new();
    machines.ctl("setup @1 @2 @3 @4").unwrap();
    let start = |number: u8, flags: &str| {
        let bundle = machines.home.path().join(machines.expand(&format!("bundles/@{number}")));
        let settings = fs::read_to_string(bundle.join("tinyscheduler-server.toml")).unwrap();
        let settings = settings.replace("/etc/tinykv", bundle.to_str().unwrap());
        fs::write(bundle.join("moved.toml"), settings).unwrap();
        let own = format!(
            "--config=bundles/@{number}/moved.toml -data-dir={number} -status-addr= --http-addr="
        );
        Process::start(&mut machines.command(&format!("tinyscheduler-server {own} {flags}")))
    };
    assert!(!machines.home.path().join(machines.expand("bundles/@4/etcd-key.pem")).exists());
    let one_ca =
        ["ca", "certificate", "key"].map(|file| format!("--set=etcd.{file}=bundles/@1/{file}.pem"));
    assert!(
        start(1, &one_ca.join(" "))
            .wait_for("cannot serve")
            .contains("could make itself an administrator")
    );
    let mut second = start(2, "");
    second.wait_for("waiting to join");
    let _others = [start(1, ""), start(3, "")];
    machines.expect_members("--bundle=bundles/admin", &UP).await;

    for role in ["viewer", "client"] {
        machines.ctl(&format!("cert client eve --role={role}")).unwrap();
        let eve = format!(
            "--bundle=bundles/admin --certificate=certificates/{role}-eve.pem --key=certificates/{role}-eve-key.pem"
        );
        machines.ctl(&format!("{eve} members")).unwrap();
        for change in ["remove @1", "add https://@4:2380"] {
            assert!(
                machines.ctl(&format!("{eve} members {change}")).unwrap_err().contains(role),
                "{role} {change}"
            );
        }
    }
    // etcd rejects all of these certificates in the handshake.
    for name in ["viewer-eve", "client-eve", "admin-admin", "store-@1"] {
        let own = format!("--cert=certificates/{name}.pem --key=certificates/{name}-key.pem");
        let files = machines.expand(&format!("--cacert=certificates/etcd/ca.pem {own}"));
        let mut etcdctl = Command::new(test_support::etcd::binary("etcdctl"));
        etcdctl.args(files.split(' ')).arg(machines.expand("--endpoints=https://@2:2380"));
        etcdctl
            .args(["--command-timeout=1s", "get", "/pd/cluster_id"])
            .current_dir(machines.home.path());
        assert!(!etcdctl.output().unwrap().status.success(), "{name}");
    }
    second.wait_for("rejected connection");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_cluster_is_formed_only_if_all_founders_are_blank() {
    let machines = Machines::new();
    let founder = format!("-initial-cluster=s1=http://@1:2380 {JOIN}");
    let mut all = vec![machines.scheduler(1, &founder), machines.scheduler(2, JOIN)];
    all[0].wait_for(&machines.expand("@3:2379 does not respond"));
    all.push(machines.scheduler(3, JOIN));
    machines.expect_members(ALL, &UP).await;
    let before = machines.take().await;

    all.clear();
    fs::remove_dir_all(machines.data(1)).unwrap();
    let mut first = machines.scheduler(1, &founder);
    first.wait_for("does not respond");
    all.extend([2, 3].map(|number| machines.scheduler(number, JOIN)));
    assert!(first.wait_for("cannot serve").contains("members replace"));
    first.finish();
    let before = machines.expect_after(before).await;

    // A scheduler without its settings is a cluster of its own.
    fs::remove_dir_all(machines.data(1)).unwrap();
    let _foreign = machines.serving(1, "");
    machines.expect_after(before).await;
}

#[test]
fn a_wiped_founder_forms_no_cluster_with_schedulers_that_have_never_joined() {
    let machines = Machines::new();
    let founder = format!("-initial-cluster=s1=http://@1:2380 {JOIN}");
    // The founder rejects the version of this etcd.
    let etcd = machines.home.path().join("newer-etcd");
    fs::write(&etcd, "#!/bin/sh\necho 'etcd Version: 3.99.0'\n").unwrap();
    fs::set_permissions(&etcd, fs::Permissions::from_mode(0o755)).unwrap();
    let failing = format!("{JOIN} --set=etcd.binary={}", etcd.display());
    let mut others = [2, 3].map(|number| machines.scheduler(number, &failing));
    let first = machines.serving(1, &founder);
    for other in &mut others {
        other.wait_for("install a version");
    }

    drop((first, others));
    fs::remove_dir_all(machines.data(1)).unwrap();
    let _others = [2, 3].map(|number| machines.scheduler(number, JOIN));
    machines.scheduler(1, &founder).wait_for("has agreed to an earlier cluster");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn cluster_settings_survive_restarts() {
    let machines = Machines::new();
    let all = machines.three();
    let store =
        format!("tinykv-server -path=store -addr=@1:20160 -status-addr= --set=reserve=0 {ALL}");
    let mut store = Process::start(&mut machines.command(&store));
    store.wait_until_serving();
    let set = |setting: &str| machines.ctl(&format!("{ALL} config set schedulers {setting}"));
    let run = |line: &str| machines.command(&format!("tinykv-ctl {ALL} {line}")).output().unwrap();
    let expect_status = async |code| {
        eventually("the exit status", async || {
            (run("status").status.code() == Some(code)).then_some(())
        })
        .await;
    };
    expect_status(6).await;
    for setting in ["gc.enabled=false", "gc.period=7s", "gc.period=", "replication.max-replicas=1"]
    {
        set(setting).unwrap();
    }
    for setting in
        ["gc.enabled=perhaps", "gc.life-time=1ms", "gc.other=1", "replication.max-replicas=0"]
    {
        set(setting).unwrap_err();
    }
    drop(all);
    let _all = machines.three();
    expect_status(0).await;
    let shown = String::from_utf8(run("config show schedulers").stdout).unwrap();
    assert_eq!(shown.matches("enabled = false  # set for the cluster").count(), 3, "{shown}");
    assert!(!shown.contains("\"7s\""), "{shown}");
}
