//! Tests the etcd keys that the scheduler serves. TinySQL reads the safe point from them, and uses them for elections
//! and sessions if several TinySQL servers share a cluster.

use std::time::Duration;

use bytes::Bytes;
use proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use proto::etcdserverpb::kv_client::KvClient;
use proto::etcdserverpb::lease_client::LeaseClient;
use proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::response_op;
use proto::etcdserverpb::watch_client::WatchClient;
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{
    Compare, DeleteRangeRequest, LeaseGrantRequest, LeaseKeepAliveRequest, LeaseLeasesRequest,
    LeaseRevokeRequest, LeaseTimeToLiveRequest, PutRequest, RangeRequest, RangeResponse, RequestOp,
    TxnRequest, TxnResponse, WatchCreateRequest, WatchRequest, WatchResponse,
};
use proto::mvccpb::Event;
use proto::mvccpb::event::EventType;
use test_cluster::{Cluster, Settings};
use tokio::sync::mpsc;
use tonic::codegen::tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;
use tonic::{Code, Streaming};

use crate::bytes;
use crate::tinysql::dial;

const OWNERS: &str = "/tidb/ddl/fg/owner/";
const OWNERS_END: &str = "/tidb/ddl/fg/owner0";
const VERSION: &str = "/tidb/ddl/global_schema_version";
const VERSIONS: &str = "/tidb/ddl/all_schema_versions";
const VERSIONS_END: &str = "/tidb/ddl/all_schema_versiont";

/// TinySQL's etcd client.
struct Etcd(Channel);

impl Etcd {
    async fn new(cluster: &Cluster) -> Self {
        Etcd(dial(cluster.address()).await.expect("the scheduler serves"))
    }

    fn kv(&self) -> KvClient {
        KvClient::new(self.0.clone())
    }

    fn leases(&self) -> LeaseClient {
        LeaseClient::new(self.0.clone())
    }

    async fn get(&self, request: RangeRequest) -> RangeResponse {
        let response = self.kv().range(request).await.unwrap().into_inner();
        assert!(response.header.is_some(), "TinySQL panics without a header");
        response
    }

    async fn put(&self, key: &str, value: &str, lease: i64) -> i64 {
        let request = put(key, value, lease);
        self.kv().put(request).await.unwrap().into_inner().header.unwrap().revision
    }

    async fn txn(&self, request: TxnRequest) -> TxnResponse {
        self.kv().txn(request).await.unwrap().into_inner()
    }

    async fn grant(&self, ttl: i64) -> i64 {
        let grant = LeaseGrantRequest { ttl, id: 0 };
        let id = self.leases().lease_grant(grant).await.unwrap().into_inner().id;
        assert_ne!(id, 0);
        id
    }

    async fn revoke(&self, id: i64) {
        self.leases().lease_revoke(LeaseRevokeRequest { id }).await.unwrap();
    }

    /// Returns the first key of the owners, in the order of creation.
    async fn first_created(&self, order: SortOrder, max_create_revision: i64) -> RangeResponse {
        let request = RangeRequest {
            range_end: bytes(OWNERS_END),
            limit: 1,
            sort_order: order.into(),
            sort_target: SortTarget::Create.into(),
            max_create_revision,
            ..range(OWNERS)
        };
        self.get(request).await
    }

    async fn watch(&self, key: &str, start_revision: i64) -> Watching {
        let (requests, receiver) = mpsc::channel(4);
        let mut stub = WatchClient::new(self.0.clone());
        let responses = stub.watch(ReceiverStream::new(receiver)).await.unwrap().into_inner();
        let key = bytes(key);
        let create = WatchCreateRequest { key, start_revision, ..WatchCreateRequest::default() };
        let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        requests.send(request).await.unwrap();
        let mut watching = Watching { _requests: requests, responses };
        let created = watching.next().await;
        assert!(created.created && created.events.is_empty(), "{created:?}");
        watching
    }
}

/// A watch, which ends when this value is dropped.
struct Watching {
    _requests: mpsc::Sender<WatchRequest>,
    responses: Streaming<WatchResponse>,
}

impl Watching {
    async fn next(&mut self) -> WatchResponse {
        let next = tokio::time::timeout(Duration::from_secs(20), self.responses.message());
        let response = next.await.expect("in time").unwrap().expect("the stream is open");
        assert!(response.header.is_some(), "TinySQL panics without a header");
        response
    }

    /// Returns the next event, which must come alone.
    async fn event(&mut self) -> Event {
        let mut response = self.next().await;
        let event = response.events.pop().expect("an event");
        assert!(response.events.is_empty(), "{response:?}");
        event
    }
}

fn range(key: &str) -> RangeRequest {
    RangeRequest { key: bytes(key), ..RangeRequest::default() }
}

fn put(key: &str, value: &str, lease: i64) -> PutRequest {
    PutRequest { key: bytes(key), value: bytes(value), lease, ..PutRequest::default() }
}

/// Returns a transaction: if the key was created at this revision, `then`; otherwise read the key. Revision 0 means
/// that the key does not exist.
fn if_created_at(key: &str, revision: i64, then: Request) -> TxnRequest {
    let operation = |request| vec![RequestOp { request: Some(request) }];
    TxnRequest {
        compare: vec![Compare {
            result: CompareResult::Equal.into(),
            target: CompareTarget::Create.into(),
            key: bytes(key),
            target_union: Some(TargetUnion::CreateRevision(revision)),
            range_end: Bytes::new(),
        }],
        success: operation(then),
        failure: operation(Request::RequestRange(range(key))),
    }
}

/// A TinySQL server that wants to become the owner.
struct Candidate {
    etcd: Etcd,
    name: &'static str,
    lease: i64,
    key: String,
    /// The revision at which the candidate's key was created.
    revision: i64,
}

impl Candidate {
    /// Opens a session, and joins the queue of candidates.
    async fn enter(cluster: &Cluster, name: &'static str, ttl: i64) -> Self {
        let etcd = Etcd::new(cluster).await;
        let lease = etcd.grant(ttl).await;
        let key = format!("{OWNERS}{lease:x}");
        let campaign = if_created_at(&key, 0, Request::RequestPut(put(&key, name, lease)));
        let entered = etcd.txn(campaign.clone()).await;
        assert!(entered.succeeded);
        let revision = entered.header.unwrap().revision;
        // The response may be lost. A second request finds the candidate's own key.
        let again = etcd.txn(campaign).await;
        let Some(response_op::Response::ResponseRange(found)) = &again.responses[0].response else {
            panic!("{again:?}")
        };
        assert!(!again.succeeded);
        assert_eq!(
            (found.kvs[0].create_revision, &found.kvs[0].value[..]),
            (revision, name.as_bytes())
        );
        Candidate { etcd, name, lease, key, revision }
    }

    /// Waits until all earlier candidates are gone, and checks that this one is now the first.
    async fn wait_until_elected(&self) {
        loop {
            let before = self.etcd.first_created(SortOrder::Descend, self.revision - 1).await;
            let Some(other) = before.kvs.first() else { break };
            let other = String::from_utf8(other.key.to_vec()).unwrap();
            let mut gone = self.etcd.watch(&other, before.header.unwrap().revision).await;
            while gone.event().await.r#type() != EventType::Delete {}
        }
        let first = self.etcd.first_created(SortOrder::Ascend, 0).await;
        assert_eq!(first.kvs[0].value, self.name);
    }
}

/// TinySQL reads the safe point every ten seconds. After 99 seconds without success, all reads of all tables fail.
#[tokio::test]
async fn the_safe_point_can_be_read_without_a_store() {
    const SAFE_POINT: &str = "/tidb/store/gcworker/saved_safe_point";
    let mut cluster = Cluster::start(1, &Settings::default());
    let etcd = Etcd::new(&cluster).await;
    cluster.kill_store(0);
    for _ in 0..20 {
        let found = etcd.get(range(SAFE_POINT)).await;
        assert!(found.kvs.is_empty() && found.header.unwrap().revision >= 1, "{found:?}");
    }
    etcd.put(SAFE_POINT, "413", 0).await;
    cluster.kill_scheduler();
    cluster.start_scheduler();
    let found = test_cluster::eventually("a read after the restart", async || {
        Some(etcd.kv().range(range(SAFE_POINT)).await.ok()?.into_inner())
    })
    .await;
    assert_eq!(found.kvs[0].value, "413", "a decimal number, or the poll has failed");
}

/// Each server takes part in an election at its start. The owner runs schema changes. When it stops, another server
/// follows.
#[tokio::test]
async fn an_owner_is_elected_replaced_and_can_resign() {
    let cluster = Cluster::start(0, &Settings::default());
    let first = Candidate::enter(&cluster, "first", 60).await;
    let second = Candidate::enter(&cluster, "second", 60).await;
    first.wait_until_elected().await;
    let mut own = first.etcd.watch(&first.key, 0).await;
    tokio::join!(second.wait_until_elected(), first.etcd.revoke(first.lease));
    let lost = own.event().await;
    assert_eq!(lost.r#type(), EventType::Delete);
    let kv = lost.kv.unwrap();
    assert!(kv.key == first.key && kv.value.is_empty() && kv.mod_revision > second.revision);

    let request = DeleteRangeRequest { key: bytes(&second.key), ..DeleteRangeRequest::default() };
    let resign = if_created_at(&second.key, second.revision, Request::RequestDeleteRange(request));
    assert!(second.etcd.txn(resign.clone()).await.succeeded);
    assert!(!second.etcd.txn(resign).await.succeeded, "the server is not the owner any more");
    assert!(second.etcd.first_created(SortOrder::Ascend, 0).await.kvs.is_empty());
}

/// A killed server does not renew its session. A running server renews it after each third of its lifetime.
#[tokio::test]
async fn a_dead_owner_is_replaced_when_its_session_expires() {
    let cluster = Cluster::start(0, &Settings::default());
    let dead = Candidate::enter(&cluster, "dead", 2).await;
    let alive = Candidate::enter(&cluster, "alive", 2).await;
    let (sender, receiver) = mpsc::channel(1);
    let renewals = alive.etcd.leases().lease_keep_alive(ReceiverStream::new(receiver)).await;
    let mut renewals = renewals.unwrap().into_inner();
    let renewing = async {
        loop {
            sender.send(LeaseKeepAliveRequest { id: alive.lease }).await.unwrap();
            let renewed = renewals.message().await.unwrap().unwrap();
            assert_eq!((renewed.id, renewed.ttl), (alive.lease, 2));
            tokio::time::sleep(Duration::from_millis(600)).await;
        }
    };
    tokio::select! {
        () = alive.wait_until_elected() => {}
        () = renewing => {}
    }
    sender.send(LeaseKeepAliveRequest { id: dead.lease }).await.unwrap();
    let renewed = renewals.message().await.unwrap().unwrap();
    assert_eq!(
        (renewed.id, renewed.ttl),
        (dead.lease, 0),
        "the lease is gone, and that is no error"
    );
    let gone = alive.etcd.leases().lease_revoke(LeaseRevokeRequest { id: dead.lease }).await;
    let gone = gone.unwrap_err();
    assert_eq!(gone.code(), Code::NotFound);
    assert_eq!(
        gone.message(),
        "etcdserver: requested lease not found",
        "TinySQL compares this text"
    );
}

/// A schema change: the owner publishes the new version, and waits until all servers have published it, too.
#[tokio::test]
async fn all_servers_see_and_confirm_a_schema_version() {
    let cluster = Cluster::start(0, &Settings::default());
    let owner = Etcd::new(&cluster).await;
    let other = Etcd::new(&cluster).await;
    let begin = if_created_at(VERSION, 0, Request::RequestPut(put(VERSION, "0", 0)));
    assert!(owner.txn(begin.clone()).await.succeeded && !other.txn(begin).await.succeeded);
    let mut versions = other.watch(VERSION, 0).await;
    let mut leases = Vec::new();
    for (etcd, name) in [(&owner, "one"), (&other, "two")] {
        let lease = etcd.grant(90).await;
        etcd.put(&format!("{VERSIONS}/{name}"), "0", lease).await;
        leases.push(lease);
    }
    let published = owner.put(VERSION, "1", 0).await;
    owner.put(&format!("{VERSIONS}/one"), "1", leases[0]).await;
    let event = versions.event().await.kv.unwrap();
    assert_eq!((&event.value[..], event.mod_revision), (&b"1"[..], published));
    let all = || async {
        let request = RangeRequest { range_end: bytes(VERSIONS_END), ..range(VERSIONS) };
        let found = owner.get(request).await;
        found.kvs.iter().map(|kv| kv.value.clone()).collect::<Vec<_>>()
    };
    assert_eq!(all().await, ["1", "0"], "one server is behind");
    other.put(&format!("{VERSIONS}/two"), "1", leases[1]).await;
    assert_eq!(all().await, ["1", "1"]);

    // TinySQL cleans up after dead servers: it reads all sessions, and how long each still lasts.
    let listed = owner.leases().lease_leases(LeaseLeasesRequest {}).await.unwrap().into_inner();
    let mut ids: Vec<i64> = listed.leases.iter().map(|lease| lease.id).collect();
    ids.sort_unstable();
    leases.sort_unstable();
    assert_eq!(ids, leases);
    let request = LeaseTimeToLiveRequest { id: 12345, keys: false };
    let unknown = owner.leases().lease_time_to_live(request).await.unwrap().into_inner();
    assert_eq!(unknown.ttl, -1, "an unknown lease is no error");
    owner.revoke(leases[0]).await;
    assert_eq!(all().await, ["1"], "its keys are deleted, too");
}
