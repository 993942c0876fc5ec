//! Several schedulers over a real etcd, which are killed under load.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use proto::metapb::Store;
use proto::schedulerpb::scheduler_client::SchedulerClient;
use proto::schedulerpb::{
    BootstrapRequest, GetGcSafePointRequest, GetMembersRequest, UpdateGcSafePointRequest,
};
use test_support::cluster::Process;
use test_support::etcd::Etcd;
use test_support::wait::eventually;
use tonic::Status;
use util::clock::{Clock, SystemClock};

use super::channel;
use super::load::Load;

/// The default.
const LEASE: Duration = Duration::from_secs(3);

/// Starts the binary with its own data directory.
fn process(etcd: &[String], home: &Path, name: &str) -> Process {
    let mut command = Command::new(env!("CARGO_BIN_EXE_tinyscheduler-server"));
    command.args(["-client-urls=http://127.0.0.1:0", "-status-addr=", "-name", name]);
    command.arg(format!("-data-dir={}", home.join(name).display()));
    Process::start(command.arg(format!("--etcd-endpoints={}", etcd.join(","))))
}

/// Sends a request that only the leader can execute to all schedulers, until one succeeds.
async fn move_safe_point(load: &Load, safe_point: u64) -> Result<u64, Status> {
    let request = UpdateGcSafePointRequest { header: load.header(), safe_point };
    let leader = load.leader().expect("a client has got a timestamp");
    let moved = load.client(leader).update_gc_safe_point(request).await?;
    Ok(moved.into_inner().new_safe_point)
}

/// The test kills the leading scheduler twice while clients request timestamps, and in between the leader of the three
/// etcd members.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failover_takes_at_most_two_leases_and_repeats_no_timestamp() {
    let mut etcd = Etcd::start_members(3).await;
    let home = tempfile::tempdir().unwrap();
    let names = ["a", "b", "c"];
    let mut processes = names.map(|name| Some(process(&etcd.urls, home.path(), name)));
    let serving = processes.each_mut().map(|process| {
        let process = process.as_mut().expect("it was just started");
        format!("http://{}", process.wait_until_serving())
    });
    let load = Load::start(&serving).await;
    let mut leader = eventually("a leader", async || load.leader()).await;
    let store = Store { id: 1, address: "127.0.0.1:20161".to_owned(), ..Store::default() };
    let request = BootstrapRequest { header: load.header(), store: Some(store) };
    load.client(leader).bootstrap(request).await.unwrap();
    for round in 1..=2 {
        let killed = SystemClock.now();
        processes[leader].take().expect("each dies once").kill();
        let successor = async || load.leader().filter(|&found| found != leader);
        leader = eventually("a successor", successor).await;
        let took = SystemClock.now().since(killed);
        assert!(took < 2 * LEASE, "{took:?} without a leader");
        if round == 1 {
            etcd.kill_leader().await;
        }
        let write = async || move_safe_point(&load, round).await.ok();
        assert_eq!(eventually("a write", write).await, round);
    }
    let request = GetGcSafePointRequest { header: load.header() };
    let response = load.client(leader).get_gc_safe_point(request).await.unwrap().into_inner();
    assert_eq!(response.safe_point, 2);
    // A killed scheduler restarts in the same cluster and finds the leader.
    let killed = processes.iter().position(Option::is_none).expect("two of them");
    let mut again = process(&etcd.urls, home.path(), names[killed]);
    let url = format!("http://{}", again.wait_until_serving());
    let mut client = SchedulerClient::new(channel(&url).await);
    let members = client.get_members(GetMembersRequest::default()).await.unwrap().into_inner();
    assert_eq!(members.header.map(|header| header.cluster_id), load.header().map(|h| h.cluster_id));
    let enough = load.responses() + 1000;
    eventually("more timestamps", async || (load.responses() >= enough).then_some(())).await;
    load.stop().await;
}
