//! Debian's Prometheus watches a real cluster, with the rules and the dashboard of the packages.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::process::Command;

use serde_json::{Value, json};
use test_support::cluster::testbed::{Testbed, quick};
use test_support::cluster::{Cluster, Process, gateway_addresses};
use test_support::wait::eventually;

const RULES: &str = include_str!("../../../packaging/monitoring/alerts.yml");
const DASHBOARD: &str = include_str!("../../../packaging/monitoring/dashboard.json");

struct Prometheus {
    address: String,
    _process: Process,
}

impl Prometheus {
    fn watch(cluster: &Cluster, gateway: &str) -> Self {
        let targets = [cluster.status_addresses(), vec![gateway]].concat();
        let config = json!({
            "global": {"scrape_interval": "1s", "evaluation_interval": "1s"},
            "rule_files": ["alerts.yml"],
            "scrape_configs": [{"job_name": "tinykv", "static_configs": [{"targets": targets}]}],
        });
        std::fs::write(cluster.home().join("prometheus.yml"), config.to_string()).unwrap();
        std::fs::write(cluster.home().join("alerts.yml"), RULES).unwrap();
        let address = launcher::reserve_address().unwrap().to_string();
        let program =
            test_support::etcd::debian_binary("prometheus", "prometheus", &["prometheus"]);
        let mut command = Command::new(program);
        command.args(["--config.file=prometheus.yml", "--storage.tsdb.path=metrics"]);
        command.current_dir(cluster.home()).arg(format!("--web.listen-address={address}"));
        let mut process = Process::start(&mut command);
        process.wait_for("Server is ready");
        Prometheus { address, _process: process }
    }

    fn get(&self, path: &str) -> Value {
        let mut stream = TcpStream::connect(&self.address).unwrap();
        let mut text = String::new();
        write!(stream, "GET /api/v1/{path} HTTP/1.0\r\n\r\n").unwrap();
        stream.read_to_string(&mut text).unwrap();
        let mut body: Value = serde_json::from_str(text.split_once("\r\n\r\n").unwrap().1).unwrap();
        assert_eq!(body["status"], "success", "{body}");
        body["data"].take()
    }

    fn query(&self, query: &str) -> Vec<Value> {
        let bytes: Vec<String> = query.bytes().map(|byte| format!("%{byte:02x}")).collect();
        self.get(&format!("query?query={}", bytes.concat()))["result"].as_array().unwrap().clone()
    }

    /// Waits until a query has a result.
    async fn finds(&self, query: &str) {
        eventually(query, async || self.query(query).pop()).await;
    }

    async fn fires(&self, alert: &str) {
        self.finds(&format!("ALERTS{{alertname='{alert}', alertstate='firing'}}")).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn every_query_finds_its_metrics_and_killed_servers_raise_alerts() {
    let mut settings = quick();
    settings.scheduler.push("schedule.max-store-disconnect-time=5s");
    // With so few requests, a single slow one on a busy machine would raise an alert for five minutes.
    settings.store.push("slow-threshold=10s");
    let mut testbed = Testbed::connect(Cluster::start(3, &settings)).await;
    testbed.wait_for_replicas().await;
    let addresses = gateway_addresses();
    let gateway = testbed.cluster.start_gateway(&addresses);
    let prometheus = Prometheus::watch(&testbed.cluster, &addresses[1]);
    prometheus.finds("sum(up) == 5").await;
    testbed.fill(10).await;
    let mut etcdctl = Command::new(test_support::etcd::binary("etcdctl"));
    assert!(etcdctl.args(["--endpoints", &addresses[1], "get", "key"]).status().unwrap().success());
    let dashboard: Value = serde_json::from_str(DASHBOARD).unwrap();
    for panel in dashboard["panels"].as_array().unwrap() {
        for target in panel["targets"].as_array().unwrap() {
            let query = target["expr"].as_str().unwrap();
            prometheus.finds(&query.replace("$__rate_interval", "1m")).await;
        }
    }
    let groups = prometheus.get("rules");
    for rule in groups["groups"][0]["rules"].as_array().unwrap() {
        let query = rule["query"].as_str().unwrap();
        eventually(query, async || prometheus.query(query).is_empty().then_some(())).await;
        // A rule with a mistyped metric or label would never fire.
        for selector in query.split([' ', '(', ')', '[']).filter(|it| it.starts_with("tiny")) {
            prometheus.finds(selector).await;
        }
        let name = format!("| `{}` |", rule["name"].as_str().unwrap());
        assert!(include_str!("../../../docs/operate/alarms.md").contains(&name), "{name}");
    }

    testbed.cluster.ctl("backup backup").success();
    prometheus.finds("time() - (tinyscheduler_last_backup_timestamp_seconds > 0) < 60").await;

    gateway.kill();
    testbed.cluster.kill_store(2);
    prometheus.fires("TinyKVStoreDown").await;
    testbed.cluster.kill_store(1);
    prometheus.fires("TinyKVRegionsWithoutLeader").await;
    prometheus.fires("TinyKVGatewayDown").await;
    prometheus.fires("TinyKVServerDown").await;
    testbed.cluster.kill_scheduler();
    prometheus.fires("TinyKVNoScheduler").await;
}
