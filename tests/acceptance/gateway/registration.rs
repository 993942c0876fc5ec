//! Gateways make themselves known.

use std::process::Command;

use test_support::cluster::{Cluster, Finished, Settings, gateway_addresses};
use test_support::wait::eventually;

use super::Fixture;

async fn await_status(cluster: &Cluster, text: &str) {
    eventually(text, async || cluster.ctl("status").stdout.contains(text).then_some(())).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_gateway_counts_from_its_first_start_until_it_is_forgotten() {
    let settings = Settings {
        scheduler: vec!["replication.max-replicas=1"],
        is_one_of_many: true,
        ..Settings::default()
    };
    let mut cluster = Cluster::start(1, &settings);
    await_status(&cluster, "Healthy.").await;
    let addresses = [gateway_addresses(), gateway_addresses()];
    let gateways = addresses.each_ref().map(|it| cluster.start_gateway(it));
    let [first, second] = &addresses;
    eventually("both gateways in the member list", async || {
        let mut etcdctl = Command::new(test_support::etcd::binary("etcdctl"));
        let list =
            Finished::run(etcdctl.args(["--endpoints", &first[1], "member", "list"])).success();
        (list.lines().count() == 2 && list.contains(&second[1])).then_some(())
    })
    .await;

    let failed = cluster.ctl_with(["rolling-restart", "--only", "gateways", "echo noise; false"]);
    assert_eq!(failed.stdout, "");
    assert!(failed.stderr.contains("noise"), "{}", failed.stderr);

    drop(gateways);
    let rejected = cluster.ctl("rolling-restart false").result().unwrap_err();
    assert!(rejected.contains("gateway at") && rejected.contains("does not work"), "{rejected}");
    cluster.kill_scheduler();
    cluster.start_scheduler();
    assert_ne!(
        cluster.ctl("status").status,
        0,
        "a new scheduler must not assume that the gateways run"
    );
    await_status(&cluster, "its leases do not expire").await;

    let _running = cluster.start_gateway(first);
    await_status(&cluster, &format!("The gateway at {} sends no", second[0])).await;
    cluster.ctl_with(["gateways", "forget", &second[0]]).success();
    cluster.kill_scheduler();
    cluster.start_scheduler();
    await_status(&cluster, "Healthy.").await;
}

#[test]
fn a_plain_gateway_serves_its_own_name_and_no_other() {
    let fixture = Fixture::start(&["--set=advertise-host=gateway1"]);
    for (host, status) in [("gateway1:2383", 404), ("localhost:1", 404), ("example.org", 421)] {
        let response = fixture.send("GET", "/v1/keys/a", &[&format!("Host: {host}")], b"");
        assert_eq!(response.status, status, "{host}");
    }
}
