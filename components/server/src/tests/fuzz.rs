//! Sends random bytes to every RPC, and expects a response.
//!
//! The test covers the gRPC frame, the message, the handler and the storage. It changes a few bytes of a
//! valid request, and sends it to a random RPC. A second test does the same with batches. `FUZZ_CASES` sets
//! the number of requests.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;

use super::{raw, tikv};
use crate::service::Service as Calls;
use bytes::{BufMut, Bytes, BytesMut};
use engine::{Engine, Layout, MemoryEngine};
use http_body::Body as _;
use http_body_util::Full;
use prost::Message;
use proto::kvrpcpb::{
    self, BatchRollbackRequest, CheckTxnStatusRequest, CommitRequest, GetRequest, Mutation,
    PrewriteRequest, RawDeleteRequest, RawGetRequest, RawPutRequest, RawScanRequest,
    ResolveLockRequest, ScanRequest,
};
use proto::{coprocessor, raft_serverpb, tikvpb};
use server_common::Failure;
use server_common::limiter::Limiter;
use slog::{Discard, Logger, o};
use storage::{Kv, Limits, Standalone, Storage};
use test_support::fuzz::{cases, corrupt};
use tonic::body::Body;
use tonic::codegen::{Service, http};
use util::Rng;
use util::metrics::Registry;
use util::shutdown::Stop;

/// The default number of requests.
const CASES: u64 = 30_000;

/// Returns a message with the header of a gRPC frame.
fn framed(message: &[u8]) -> Vec<u8> {
    let mut frame = BytesMut::new();
    frame.put_u8(0);
    frame.put_u32(u32::try_from(message.len()).expect("it is short"));
    frame.put_slice(message);
    frame.to_vec()
}

/// Returns a valid request for each RPC.
fn seeds() -> Vec<(&'static str, Vec<u8>)> {
    let key = Bytes::from_static(b"key");
    let value = Bytes::from_static(b"value");
    let context = || {
        Some(kvrpcpb::Context {
            region_id: 1,
            resolved_locks: vec![10],
            committed_locks: vec![30],
            ..kvrpcpb::Context::default()
        })
    };
    let put = Mutation { op: 0, key: key.clone(), value: value.clone() };
    let prewrite = PrewriteRequest {
        context: context(),
        mutations: vec![put.clone(), Mutation { key: Bytes::from_static(b"k2"), ..put }],
        primary_lock: key.clone(),
        start_version: 10,
        lock_ttl: 3000,
    };
    let scan = ScanRequest {
        context: context(),
        start_key: key.clone(),
        limit: 10,
        version: 30,
        ..Default::default()
    };
    let keys = vec![key.clone()];
    let commit = CommitRequest {
        start_version: 10,
        keys: keys.clone(),
        commit_version: 20,
        context: context(),
    };
    let get =
        GetRequest { context: context(), key: key.clone(), version: 30, ..Default::default() };
    let status = CheckTxnStatusRequest {
        primary_key: key.clone(),
        lock_ts: 10,
        current_ts: 1 << 40,
        ..CheckTxnStatusRequest::default()
    };
    let rollback =
        BatchRollbackRequest { start_version: 10, keys, ..BatchRollbackRequest::default() };
    let resolve = ResolveLockRequest { start_version: 10, ..ResolveLockRequest::default() };
    let cf = || "default".to_owned();
    let raw = RawPutRequest { context: context(), key: key.clone(), value, cf: cf(), ttl: 0 };
    let raw_get = RawGetRequest { context: context(), key: key.clone(), cf: cf() };
    let raw_delete = RawDeleteRequest { key: key.clone(), ..RawDeleteRequest::default() };
    let raw_scan = RawScanRequest { start_key: key, limit: 3, ..RawScanRequest::default() };
    let plan = coprocessor::Request { tp: 103, start_ts: 9, ..coprocessor::Request::default() };
    vec![
        ("KvGet", get.encode_to_vec()),
        ("KvScan", scan.encode_to_vec()),
        ("KvPrewrite", prewrite.encode_to_vec()),
        ("KvCommit", commit.encode_to_vec()),
        ("KvCheckTxnStatus", status.encode_to_vec()),
        ("KvBatchRollback", rollback.encode_to_vec()),
        ("KvResolveLock", resolve.encode_to_vec()),
        ("RawGet", raw_get.encode_to_vec()),
        ("RawPut", raw.encode_to_vec()),
        ("RawDelete", raw_delete.encode_to_vec()),
        ("RawScan", raw_scan.encode_to_vec()),
        ("Coprocessor", plan.encode_to_vec()),
        ("Raft", raft_serverpb::RaftMessage::default().encode_to_vec()),
        ("Snapshot", raft_serverpb::SnapshotChunk::default().encode_to_vec()),
    ]
}

/// Returns a valid request for each RPC that has another form in `tikvpb.Tikv`, or exists only there.
fn tikv_seeds() -> Vec<(&'static str, Vec<u8>)> {
    let mut one_phase = tikv::put("other", 40);
    one_phase.try_one_pc = true;
    one_phase.max_commit_ts = 50;
    let scan = ScanRequest { limit: 9, version: 30, reverse: true, ..Default::default() };
    let cleanup =
        tikvpb::CleanupRequest { key: "key".into(), start_version: 10, ..Default::default() };
    let get = tikvpb::BatchGetRequest {
        context: None,
        keys: vec!["key".into(); 2],
        version: 30,
        ..Default::default()
    };
    let locks = tikvpb::ScanLockRequest { max_version: 40, limit: 2, ..Default::default() };
    let delete = tikvpb::DeleteRangeRequest { version: 25, ..Default::default() };
    // Several requests have their keys in the same fields.
    let keys = || [field(2, b"key"), field(2, b"a")].concat();
    let range = || [field(2, b"a"), field(3, b"c")].concat();
    vec![
        ("KvScan", scan.encode_to_vec()),
        ("KvCleanup", cleanup.encode_to_vec()),
        ("KvBatchGet", get.encode_to_vec()),
        ("KvScanLock", locks.encode_to_vec()),
        ("KvDeleteRange", [range(), delete.encode_to_vec()].concat()),
        ("UnsafeDestroyRange", range()),
        ("SplitRegion", range()),
        ("RawDeleteRange", range()),
        ("RawBatchGet", keys()),
        ("RawBatchDelete", keys()),
        ("RawGetKeyTTL", keys()),
        ("RawBatchPut", raw::put(&["a", "key"]).encode_to_vec()),
        ("RawScan", raw::scan("z", "a", true).encode_to_vec()),
        ("RawBatchScan", raw::batch_scan().encode_to_vec()),
        ("RawCompareAndSwap", raw::swap(Some("v"), "w").encode_to_vec()),
        ("KvPrewrite", one_phase.encode_to_vec()),
        ("KvPrewrite", tikv::locked_put("key", 30, 30).encode_to_vec()),
        ("KvCheckTxnStatus", tikv::status("key", 30).encode_to_vec()),
        ("KvPessimisticLock", tikv::lock(&["key"], 30).encode_to_vec()),
        ("KvPessimisticLock", tikv::lock(&["a", "b"], 30).encode_to_vec()),
        ("KVPessimisticRollback", tikv::release("a", 30).encode_to_vec()),
        ("KvTxnHeartBeat", tikv::heartbeat("a", 30).encode_to_vec()),
    ]
}

/// Returns the gRPC status of a response.
async fn status(response: http::Response<Body>) -> u32 {
    let (head, mut body) = response.into_parts();
    let mut status = head.headers.get("grpc-status").cloned();
    while let Some(frame) = poll_fn(|context| Pin::new(&mut body).poll_frame(context)).await {
        let frame = frame.expect("the response body is readable");
        status = status.or(frame.trailers_ref().and_then(|end| end.get("grpc-status").cloned()));
    }
    let status = status.expect("every response ends with a status");
    status.to_str().expect("a number").parse().expect("a number")
}

struct Node {
    calls: Calls,
    limiter: Arc<Limiter>,
    failure: Arc<Failure>,
}

impl Node {
    fn new() -> Self {
        let engine: Arc<dyn Engine> = Arc::new(MemoryEngine::new(Layout::Kv));
        let standalone = Standalone::unsynced(engine).expect("an empty engine opens");
        let kv = Arc::new(Kv::new(Arc::new(standalone) as Arc<dyn Storage>, Limits::default()));
        // Only ticks end the wait for a lock.
        let ticked = Arc::clone(&kv);
        tokio::spawn(async move {
            loop {
                ticked.tick();
                tokio::task::yield_now().await;
            }
        });
        let failure = Arc::new(Failure::new(Stop::new().trigger()));
        let registry = Registry::new("tinykv");
        let log = Logger::root(Discard, o!());
        let limiter = Limiter::new(64, 16 << 20);
        let calls =
            Calls::new(kv, Arc::clone(&failure), None, Arc::clone(&limiter), &registry, log);
        Node { calls, limiter, failure }
    }

    /// Checks after each request that the limiter has released everything.
    fn check(&self, name: &str) {
        assert_eq!(
            (self.limiter.requests(), self.limiter.bytes()),
            (0, 0),
            "{name} leaks a permit"
        );
    }
}

/// Returns an HTTP request with these frames.
fn post(path: &str, frames: Vec<u8>) -> http::Request<Body> {
    let mut request = http::Request::new(Body::new(Full::<Bytes>::from(frames)));
    *request.method_mut() = http::Method::POST;
    *request.uri_mut() = path.parse().expect("a path");
    let kind = http::HeaderValue::from_static("application/grpc");
    request.headers_mut().insert("content-type", kind);
    request
}

#[tokio::test]
async fn fuzzed_requests_get_responses() {
    let node = Node::new();
    let mut calls = node.calls.clone().into_server();
    let mut tikv_calls = node.calls.clone().into_tikv_server();
    let course_seeds = seeds();
    let tikv_seeds = tikv_seeds();
    let mut rng = Rng::new(7);
    let mut served = 0;
    for _ in 0..cases(CASES) {
        let is_tikv = rng.chance(1, 2);
        let seeds = if is_tikv { &tikv_seeds } else { &course_seeds };
        let (own, message) = rng.pick(seeds).unwrap();
        let name = if rng.chance(1, 8) { rng.pick(seeds).unwrap().0 } else { own };
        let mut frame = message.clone();
        corrupt(&mut frame, &mut rng);
        frame = framed(&frame);
        if rng.chance(1, 8) {
            corrupt(&mut frame, &mut rng);
        }
        let response = if is_tikv {
            tikv_calls.call(post(&format!("/tikvpb.Tikv/{name}"), frame)).await
        } else {
            calls.call(post(&format!("/tinykvpb.TinyKv/{name}"), frame)).await
        };
        served += u64::from(status(response.expect("every request gets a response")).await == 0);
        node.check(name);
    }
    assert_eq!(node.failure.reason(), None);
    assert!(served > cases(CASES) / 10 && served < cases(CASES), "{served} were served");
}

/// Returns a request as a field of `BatchedRequest`.
fn member(name: &str, request: &[u8]) -> Option<Vec<u8>> {
    let members = [
        ("KvGet", 1),
        ("KvScan", 2),
        ("KvPrewrite", 3),
        ("KvCommit", 4),
        ("KvCleanup", 6),
        ("KvBatchGet", 7),
        ("KvBatchRollback", 8),
        ("KvScanLock", 9),
        ("KvResolveLock", 10),
        ("KvDeleteRange", 12),
        ("RawGet", 13),
        ("RawBatchGet", 14),
        ("RawPut", 15),
        ("RawBatchPut", 16),
        ("RawDelete", 17),
        ("RawBatchDelete", 18),
        ("RawScan", 19),
        ("RawDeleteRange", 20),
        ("RawBatchScan", 21),
        ("Coprocessor", 22),
        ("KvPessimisticLock", 23),
        ("KVPessimisticRollback", 24),
        ("KvCheckTxnStatus", 25),
        ("KvTxnHeartBeat", 26),
        ("RawCompareAndSwap", 1001),
    ];
    let (_, number) = members.iter().find(|(member, _)| *member == name)?;
    Some(field(*number, request))
}

/// Returns an encoded field of bytes.
fn field(number: u64, bytes: &[u8]) -> Vec<u8> {
    let mut out = BytesMut::new();
    prost::encoding::encode_varint(number << 3 | 2, &mut out);
    prost::encode_length_delimiter(bytes.len(), &mut out).expect("there is room");
    out.put_slice(bytes);
    out.to_vec()
}

#[tokio::test]
async fn fuzzed_batches_get_responses() {
    let node = Node::new();
    let mut calls = node.calls.clone().into_tikv_server();
    let seeds = [seeds(), tikv_seeds()].concat();
    let mut rng = Rng::new(11);
    let members: Vec<_> = seeds.iter().filter_map(|(name, seed)| member(name, seed)).collect();
    let mut served = 0;
    for number in 0..cases(CASES) / 4 {
        let mut frames = Vec::new();
        for _ in 0..=rng.below(3) {
            let mut batch = Vec::new();
            for id in 0..rng.below(4) {
                // The id, and a request that may be corrupt.
                batch.extend([2 << 3, u8::try_from(id).expect("it is small")]);
                let mut request = rng.pick(&members).unwrap().clone();
                if rng.chance(1, 4) {
                    corrupt(&mut request, &mut rng);
                }
                batch.extend(field(1, &request));
            }
            if rng.chance(1, 8) {
                batch.push(0);
                corrupt(&mut batch, &mut rng);
            }
            frames.extend(framed(&batch));
        }
        if rng.chance(1, 16) {
            corrupt(&mut frames, &mut rng);
        }
        let response = calls.call(post("/tikvpb.Tikv/BatchCommands", frames)).await;
        served += u64::from(status(response.expect("every stream gets a response")).await == 0);
        node.check(&format!("stream {number}"));
    }
    assert_eq!(node.failure.reason(), None);
    assert!(served > cases(CASES) / 16 && served < cases(CASES) / 4, "{served} succeeded");
}
