//! Operation of a node: status pages, health checks, overload, and invalid messages.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::process::Command;

use bytes::Bytes;
use http_body::Frame;
use http_body_util::StreamBody;
use proto::eraftpb;
use proto::kvrpcpb::{RawGetRequest, RawPutRequest, RawScanRequest};
use proto::metapb::{Peer, RegionEpoch};
use proto::raft_serverpb::{RaftMessage, SnapshotChunk};
use proto::tinykvext::StoreLoadRequest;
use proto::tinykvext::tiny_kv_ext_client::TinyKvExtClient;
use proto::tinykvpb::tiny_kv_client::TinyKvClient;
use test_support::cluster::Process;
use test_support::wait::until;
use tokio::task::JoinSet;
use tonic::body::Body;
use tonic::codegen::tokio_stream::{Once, once, pending};
use tonic::codegen::{Service as _, http};
use tonic::metadata::MetadataValue;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Request, Status};
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_client::HealthClient;
use tonic_reflection::pb::v1::ServerReflectionRequest;
use tonic_reflection::pb::v1::server_reflection_client::ServerReflectionClient;
use tonic_reflection::pb::v1::server_reflection_request::MessageRequest;
use tonic_reflection::pb::v1::server_reflection_response::MessageResponse;

struct Node {
    process: Process,
    status: String,
}

impl Node {
    fn start(dir: &Path, arguments: &[&str]) -> Node {
        let mut command = Command::new(env!("CARGO_BIN_EXE_tinykv-server"));
        command.args(["-addr=127.0.0.1:0", "-status-addr=127.0.0.1:0"]).args(arguments);
        let mut process = Process::start(command.arg(format!("-path={}", dir.display())));
        let line = process.wait_for("status port open");
        let (_, status) = line.split_once("addr: ").expect("the line names the address");
        Node { process, status: status.trim().to_owned() }
    }

    async fn channel(&mut self) -> Channel {
        connect(&self.process.wait_until_serving()).await
    }

    /// Returns the status code and the body of a page.
    fn page(&self, request: &str, body: &str) -> (u16, String) {
        let mut stream = TcpStream::connect(&self.status).expect("the status port is open");
        let length = body.len();
        let request = format!("{request} HTTP/1.1\r\nContent-Length: {length}\r\n\r\n{body}");
        stream.write_all(request.as_bytes()).expect("it reads");
        let mut response = String::new();
        stream.read_to_string(&mut response).expect("the node responds");
        let (head, body) = response.split_once("\r\n\r\n").expect("headers and a body");
        let code = head.split(' ').nth(1).and_then(|code| code.parse().ok());
        (code.expect("a code"), body.to_owned())
    }

    fn get(&self, path: &str) -> (u16, String) {
        self.page(&format!("GET {path}"), "")
    }

    /// Returns the address of the gRPC port.
    fn address(&self) -> String {
        let (_, status) = self.get("/status");
        let (_, rest) = status.split_once("\"address\":\"").expect("it says where it serves");
        rest.split('"').next().unwrap_or_default().to_owned()
    }

    /// Returns the value of a metric. `name` includes the labels.
    fn metric(&self, name: &str) -> f64 {
        let (_, text) = self.get("/metrics");
        let mut lines = text.lines();
        let line = lines.find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
        line.unwrap_or_else(|| panic!("no {name} in {text}")).parse().expect("a number")
    }
}

async fn connect(address: &str) -> Channel {
    let endpoint = Endpoint::try_from(format!("http://{address}")).expect("an address");
    endpoint.connect().await.expect("the node serves")
}

fn put(key: String, value: Bytes) -> RawPutRequest {
    RawPutRequest { key: key.into(), value, ..RawPutRequest::default() }
}

fn is_serving(
    checked: Result<tonic::Response<tonic_health::pb::HealthCheckResponse>, Status>,
) -> bool {
    checked.expect("it is asked for").into_inner().status()
        == tonic_health::pb::health_check_response::ServingStatus::Serving
}

#[tokio::test]
async fn the_status_pages_show_state_metrics_and_settings() {
    let home = tempfile::tempdir().unwrap();
    let mut node = Node::start(home.path(), &["--standalone"]);
    let channel = node.channel().await;
    let mut client = TinyKvClient::new(channel.clone());
    for key in 0..3 {
        client.raw_put(put(format!("key{key}"), Bytes::from_static(b"v"))).await.unwrap();
    }
    assert_eq!(node.get("/livez"), (200, "ok\n".to_owned()));
    assert_eq!(node.get("/readyz"), (200, "ok\n".to_owned()));
    let (_, status) = node.get("/status");
    assert!(status.contains("\"ready\":true") && status.contains("\"member\":null"), "{status}");
    assert!((node.metric("tinykv_call_seconds_count{call=\"raw_put\"}") - 3.0).abs() < 0.1);
    let mut ext = TinyKvExtClient::new(channel.clone());
    let load = ext.store_load(StoreLoadRequest {}).await.unwrap().into_inner();
    assert_eq!((load.reads.iter().sum::<u64>(), load.writes.iter().sum::<u64>()), (0, 3));
    assert!(node.metric("tinykv_engine_kv_write_seconds_count{durability=\"synced\"}") >= 1.0);
    assert!(node.metric("tinykv_engine_kv_buffers_bytes") > 0.0);
    assert!(node.metric("tinykv_process_resident_bytes") > 0.0);
    let (_, settings) = node.get("/config");
    assert!(settings.contains("raft = false  # from the flag --standalone"), "{settings}");
    assert!(settings.contains("sync = true  # default"), "{settings}");

    assert_eq!(node.page("PUT /log-level", "debug"), (200, "debug\n".to_owned()));
    assert_eq!(node.get("/log-level"), (200, "debug\n".to_owned()));
    assert_eq!(node.page("PUT /log-level", "loud").0, 400);
    assert_eq!(node.page("POST /status", "").0, 405);
    assert_eq!(node.get("/nothing").0, 404);

    let mut health = HealthClient::new(channel);
    for service in ["", "tinykvpb.TinyKv"] {
        until("health", async || {
            let request = HealthCheckRequest { service: service.to_owned() };
            health.check(request).await.is_ok_and(|found| is_serving(Ok(found)))
        })
        .await;
    }
}

#[tokio::test]
async fn reflection_is_enabled_by_its_setting() {
    let home = tempfile::tempdir().unwrap();
    let ask = || {
        let list = MessageRequest::ListServices(String::new());
        let request = ServerReflectionRequest { host: String::new(), message_request: Some(list) };
        once(request)
    };
    let mut node = Node::start(&home.path().join("closed"), &["--standalone"]);
    let mut tool = ServerReflectionClient::new(node.channel().await);
    let rejected = tool.server_reflection_info(ask()).await.unwrap_err();
    assert_eq!(rejected.code(), Code::Unimplemented);

    let open = home.path().join("open");
    let mut node = Node::start(&open, &["--standalone", "--set", "reflection=true"]);
    let mut tool = ServerReflectionClient::new(node.channel().await);
    let mut responses = tool.server_reflection_info(ask()).await.unwrap().into_inner();
    let response = responses.message().await.unwrap().unwrap().message_response.unwrap();
    let MessageResponse::ListServicesResponse(list) = response else { panic!("{response:?}") };
    assert!(list.service.iter().any(|service| service.name == "tinykvpb.TinyKv"), "{list:?}");
}

#[tokio::test]
async fn a_store_without_a_scheduler_is_live_and_not_ready() {
    let home = tempfile::tempdir().unwrap();
    // No process listens on port 1.
    let node = Node::start(home.path(), &["-scheduler=127.0.0.1:1"]);
    assert_eq!(node.get("/livez").0, 200);
    let (code, why) = node.get("/readyz");
    assert!(code == 503 && why.contains("has not joined its cluster yet"), "{code} {why}");
    node.process.terminate();
    let (status, log) = node.process.finish();
    assert!(status.success(), "{log:?}");
}

/// A request that never ends blocks the graceful stop.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn second_signal_exits_immediately() {
    let home = tempfile::tempdir().unwrap();
    let mut node = Node::start(home.path(), &["--standalone", "--set", "reflection=true"]);
    let mut tools = ServerReflectionClient::new(node.channel().await);
    let endless = tools.server_reflection_info(pending()).await.expect("it listens");
    node.process.terminate();
    node.process.wait_for("a second signal stops immediately");
    node.process.terminate();
    let (status, log) = node.process.finish();
    assert_eq!(status.code(), Some(1), "{log:?}");
    assert!(!log.iter().any(|line| line.contains("did not finish in time")), "{log:?}");
    drop(endless);
}

/// The clients never send the request bodies, so these RPCs take no slots from other clients.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn requests_without_a_body_take_no_slots() {
    let home = tempfile::tempdir().unwrap();
    let mut node = Node::start(home.path(), &["--standalone", "--set", "limits.requests=10"]);
    let channel = node.channel().await;
    let mut opened = JoinSet::new();
    for _ in 0..100 {
        let mut channel = channel.clone();
        opened.spawn(async move {
            std::future::poll_fn(|context| channel.poll_ready(context)).await.expect("it is there");
            let request = http::Request::post("/tinykvpb.TinyKv/RawGet")
                .header("content-type", "application/grpc")
                .body(Body::new(StreamBody::new(pending::<Result<Frame<Bytes>, Status>>())));
            channel.call(request.expect("a request")).await
        });
    }
    let mut client = TinyKvClient::new(connect(&node.address()).await);
    for key in 0..50 {
        let response = client.raw_put(put(format!("key{key}"), Bytes::from_static(b"v"))).await;
        assert_eq!(response.unwrap().into_inner().region_error, None);
    }
    // An RPC times out if its request body does not arrive.
    let ended = opened.join_next().await.expect("there are some").expect("no request panics");
    let status = Status::from_header_map(ended.expect("there is a response").headers());
    assert_eq!(status.map(|status| status.code()), Some(Code::DeadlineExceeded));
}

/// Rejected requests get an error that clients retry, and acknowledged writes are not lost.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn ten_thousand_concurrent_requests_are_served_or_rejected() {
    const CALLS: usize = 10_000;
    const CONNECTIONS: usize = 16;
    let home = tempfile::tempdir().unwrap();
    let mut node = Node::start(home.path(), &["--standalone", "--set", "limits.requests=1000"]);
    let mut channels = vec![node.channel().await];
    let address = node.address();
    for _ in 1..CONNECTIONS {
        channels.push(connect(&address).await);
    }
    let mut calls = JoinSet::new();
    for number in 0..CALLS {
        let mut client = TinyKvClient::new(channels[number % CONNECTIONS].clone());
        calls.spawn(async move {
            let value = Bytes::from(vec![b'v'; 4 << 10]);
            (number, client.raw_put(put(format!("key{number}"), value)).await)
        });
    }
    let mut written = Vec::new();
    let mut rejected = 0;
    while let Some(joined) = calls.join_next().await {
        let (number, response) = joined.expect("no request panics");
        // On a busy machine this client can send a body so late that the store rejects the request.
        if response.as_ref().is_err_and(|status| status.metadata().contains_key(proto::NOT_DONE)) {
            rejected += 1;
            continue;
        }
        let response = response.expect("there is a response").into_inner();
        assert_eq!(response.error, "");
        match response.region_error {
            None => written.push(number),
            Some(error) => {
                assert!(error.message.contains("busy"), "{}", error.message);
                rejected += 1;
            }
        }
    }
    assert_eq!(written.len() + rejected, CALLS);
    assert!(!written.is_empty());
    let mut client = TinyKvClient::new(channels[0].clone());
    for number in written {
        let request =
            RawGetRequest { key: format!("key{number}").into(), ..RawGetRequest::default() };
        assert!(!client.raw_get(request).await.unwrap().into_inner().not_found, "{number}");
    }
    let resident = node.metric("tinykv_process_resident_bytes");
    assert!(resident < 512e6, "{resident}");
    until("free slots", async || node.metric("tinykv_requests_in_flight") < 0.5).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn the_memory_of_requests_is_limited() {
    const CALLS: usize = 64;
    let home = tempfile::tempdir().unwrap();
    let arguments = ["--standalone", "--set", "limits.bytes=32MiB", "--set", "sync=false"];
    let mut node = Node::start(home.path(), &arguments);
    let channel = node.channel().await;
    let mut calls = JoinSet::new();
    for number in 0..CALLS {
        let mut client = TinyKvClient::new(channel.clone());
        let value = Bytes::from(vec![b'v'; 6 << 20]);
        calls.spawn(async move { client.raw_put(put(format!("key{number}"), value)).await });
    }
    let mut rejected = 0;
    while let Some(joined) = calls.join_next().await {
        match joined.expect("no request panics") {
            Ok(response) => assert_eq!(response.into_inner().error, ""),
            Err(status) => {
                assert_eq!(status.code(), Code::ResourceExhausted, "{status}");
                assert!(status.metadata().contains_key(proto::NOT_DONE), "{status:?}");
                rejected += 1;
            }
        }
    }
    assert!(rejected < CALLS, "some requests must succeed");
    until("free memory", async || node.metric("tinykv_calls_held_bytes") < 0.5).await;
    let mut client = TinyKvClient::new(channel);
    let response = client.raw_put(put("later".to_owned(), Bytes::from_static(b"v"))).await;
    assert_eq!(response.unwrap().into_inner().error, "");
}

#[tokio::test]
async fn a_response_that_can_never_fit_is_not_called_busy() {
    const ROWS: u32 = 24;
    let home = tempfile::tempdir().unwrap();
    let arguments = ["--standalone", "--set", "limits.bytes=32MiB", "--set", "sync=false"];
    let mut node = Node::start(home.path(), &arguments);
    let mut client = TinyKvClient::new(node.channel().await).max_decoding_message_size(usize::MAX);
    for key in 0..ROWS {
        let value = Bytes::from(vec![b'v'; 1 << 20]);
        client.raw_put(put(format!("key{key}"), value)).await.unwrap();
    }
    // A scan of 12 rows runs out of memory only when it is encoded, and one of 24 while it reads.
    for (limit, fits) in [(8, true), (12, false), (ROWS, false)] {
        until("free memory", async || node.metric("tinykv_calls_held_bytes") < 0.5).await;
        let request = RawScanRequest { limit, ..RawScanRequest::default() };
        let response = client.raw_scan(request).await.unwrap().into_inner();
        assert_eq!(response.region_error, None, "{limit} rows");
        if fits {
            assert_eq!(response.kvs.len(), limit as usize);
        } else {
            assert!(response.error.contains("request fewer keys"), "{}", response.error);
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn disconnected_clients_leave_nothing_behind() {
    let home = tempfile::tempdir().unwrap();
    let mut node = Node::start(home.path(), &["--standalone", "--set", "sync=false"]);
    let mut client = TinyKvClient::new(node.channel().await);
    for key in 0..300 {
        let value = Bytes::from(vec![b'v'; 4 << 10]);
        client.raw_put(put(format!("key{key}"), value)).await.unwrap();
    }
    let address = node.address();
    let before = node.metric("tinykv_process_descriptors");
    for _ in 0..50 {
        let channel = connect(&address).await;
        let mut calls = JoinSet::new();
        for _ in 0..40 {
            let mut client = TinyKvClient::new(channel.clone());
            let request = RawScanRequest { limit: 300, ..RawScanRequest::default() };
            calls.spawn(async move { client.raw_scan(request).await.is_ok() });
        }
        // One request has its response. The others are at different stages when the connection closes.
        assert!(calls.join_next().await.expect("there are some").expect("no request panics"));
    }
    until("all permits to be released", async || {
        node.metric("tinykv_engine_kv_snapshots") < 0.5
            && node.metric("tinykv_requests_in_flight") < 0.5
            && node.metric("tinykv_process_descriptors") <= before + 1.0
    })
    .await;
}

fn of_cluster<T>(message: T, cluster: Option<u64>) -> Request<Once<T>> {
    let mut request = Request::new(once(message));
    if let Some(cluster) = cluster {
        let value = MetadataValue::from(cluster);
        request.metadata_mut().insert(server::transport::CLUSTER_KEY, value);
    }
    request
}

/// Returns invalid Raft messages.
fn invalid_messages() -> Vec<RaftMessage> {
    let peer = |id| Some(Peer { id, store_id: id });
    let inner = |msg_type| Some(eraftpb::Message { msg_type, ..eraftpb::Message::default() });
    let empty = RaftMessage::default();
    let huge = RegionEpoch { conf_ver: u64::MAX, version: u64::MAX };
    let whole = RaftMessage {
        region_id: u64::MAX,
        from_peer: peer(u64::MAX),
        to_peer: peer(1),
        region_epoch: Some(huge),
        message: inner(77),
        ..empty.clone()
    };
    vec![
        empty.clone(),
        RaftMessage { region_id: 1, ..empty.clone() },
        RaftMessage { from_peer: None, ..whole.clone() },
        RaftMessage { to_peer: None, ..whole.clone() },
        RaftMessage { message: None, ..whole.clone() },
        RaftMessage { message: inner(0), region_id: 2, from_peer: peer(9), ..whole.clone() },
        RaftMessage { is_tombstone: true, ..whole.clone() },
        RaftMessage {
            start_key: Bytes::from_static(b"z"),
            end_key: Bytes::from_static(b"a"),
            ..whole.clone()
        },
        whole,
    ]
}

#[tokio::test]
async fn streams_of_other_clusters_and_invalid_messages_are_rejected() {
    let home = tempfile::tempdir().unwrap();
    let mut command = Command::new(test_support::cluster::binary("tinyscheduler-server"));
    command.args(["-client-urls=http://127.0.0.1:0", "--status-addr", ""]);
    let mut scheduler = Process::start(
        command.arg(format!("-data-dir={}", home.path().join("scheduler").display())),
    );
    let at = format!("-scheduler={}", scheduler.wait_until_serving());
    let mut node = Node::start(&home.path().join("store"), &[&at]);
    let channel = node.channel().await;
    let mut client = TinyKvClient::new(channel);
    until("readiness", async || node.get("/readyz").0 == 200).await;
    let (_, status) = node.get("/status");
    let (_, rest) = status.split_once("\"cluster\":").expect("it is a member");
    let own: u64 = rest.split([',', '}']).next().unwrap().parse().unwrap();

    for cluster in [None, Some(own ^ 1)] {
        let stream = of_cluster(RaftMessage::default(), cluster);
        let rejected = client.raft(stream).await.unwrap_err();
        assert_eq!(rejected.code(), Code::FailedPrecondition, "{rejected}");
        let stream = of_cluster(SnapshotChunk::default(), cluster);
        let rejected = client.snapshot(stream).await.unwrap_err();
        assert_eq!(rejected.code(), Code::FailedPrecondition, "{rejected}");
    }
    assert!((node.metric("tinykv_stores_foreign_total") - 4.0).abs() < 0.1);
    let misrouted =
        RaftMessage { to_peer: Some(Peer { id: 9, store_id: 9 }), ..RaftMessage::default() };
    let rejected = client.raft(of_cluster(misrouted, Some(own))).await.unwrap_err();
    assert_eq!(rejected.message(), "this is store 1");
    for message in invalid_messages() {
        client.raft(of_cluster(message.clone(), Some(own))).await.unwrap();
        let chunk = SnapshotChunk { message: Some(message), data: Bytes::from_static(b"x") };
        let rejected = client.snapshot(of_cluster(chunk, Some(own))).await.unwrap_err();
        assert_eq!(rejected.code(), Code::Aborted, "{rejected}");
    }
    let carried = eraftpb::Snapshot { data: Bytes::from_static(b"\xff\xff"), metadata: None };
    let inner = eraftpb::Message { snapshot: Some(carried), ..eraftpb::Message::default() };
    let message = RaftMessage { region_id: 2, message: Some(inner), ..RaftMessage::default() };
    let chunk = SnapshotChunk { message: Some(message), data: Bytes::new() };
    let rejected = client.snapshot(of_cluster(chunk, Some(own))).await.unwrap_err();
    assert_eq!(rejected.code(), Code::Aborted, "{rejected}");

    assert_eq!(node.get("/readyz").0, 200);
    assert!(node.metric("tinykv_raftstore_leaders") > 0.5);
    assert!(
        node.metric("tinykv_raftstore_raft_loop_time_seconds_total{activity=\"waiting\"}") > 0.0
    );
    for stage in ["propose", "sync", "apply"] {
        let name = format!("tinykv_raftstore_stage_seconds_count{{stage=\"{stage}\"}}");
        assert!(node.metric(&name) >= 0.0);
    }
    node.process.terminate();
    let (status, log) = node.process.finish();
    assert!(status.success(), "{log:?}");
}
