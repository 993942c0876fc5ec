//! The attacks. Each one continues until it is dropped, which also closes its connections.

use std::future::{pending, poll_fn};

use bytes::{BufMut, Bytes, BytesMut};
use http_body::Frame;
use http_body_util::StreamBody;
use prost::Message;
use proto::coprocessor::{KeyRange, Request};
use proto::etcdserverpb::kv_client::KvClient;
use proto::etcdserverpb::{PutRequest, RangeRequest};
use proto::kvrpcpb::{Mutation, Op, PrewriteRequest, RawGetRequest, RawScanRequest};
use proto::tikvpb::batched_request::Request as AnyRequest;
use proto::tikvpb::{self, BatchCommandsRequest, BatchedRequest};
use proto::tinykvpb::tiny_kv_client::TinyKvClient;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::tokio_stream::{self, StreamExt};
use tonic::codegen::{Service as _, http};
use tonic::transport::{Channel, Endpoint};

use super::{ROW_BYTES, Target, connect};

/// The number of keys that the attack with locks uses, and the length of their primary key.
const LOCKS: usize = 900;
const PRIMARY_BYTES: usize = 8000;

/// An attack.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Attack {
    /// Thousands of RPCs begin, and their bodies never arrive.
    UnsentRequests,
    /// Thousands of requests stop arriving in the middle.
    HalfRequests,
    /// Requests with millions of empty submessages, which are small on the wire and large in memory.
    EmptyParts,
    /// Hundreds of clients read the whole region at the same time.
    Scans,
    /// Clients ask for the whole region, and do not read the responses.
    UnreadResponses,
    /// Thousands of responses that are a little too large for the HTTP/2 windows of their clients.
    SmallWindows,
    /// Clients send as many requests as possible on batch streams, and do not read the responses.
    UnreadBatches,
    /// Small requests that repeat the key of a large row, and failing swaps of it. Nobody reads the responses.
    RepeatedKeys,
    /// Queries for ten thousand regions each, whose responses nobody reads.
    RegionQueries,
    /// Small prewrites are rejected because of large locks.
    Locks,
    /// Statistics about millions of columns.
    Columns,
    /// Ten thousand connections without requests.
    Connections,
    /// Writes and reads of as many etcd keys as possible.
    EtcdKeys,
}

impl Attack {
    pub(crate) const ALL: [Attack; 13] = [
        Attack::UnsentRequests,
        Attack::HalfRequests,
        Attack::EmptyParts,
        Attack::Scans,
        Attack::UnreadResponses,
        Attack::SmallWindows,
        Attack::UnreadBatches,
        Attack::RepeatedKeys,
        Attack::RegionQueries,
        Attack::Locks,
        Attack::Columns,
        Attack::Connections,
        Attack::EtcdKeys,
    ];

    /// Returns the tolerated slowdown of other clients. Attacks that load the store also use CPU time, as any busy
    /// client does.
    pub(crate) fn slowdown(self) -> f64 {
        match self {
            Attack::UnsentRequests | Attack::UnreadResponses | Attack::Connections => 2.0,
            Attack::HalfRequests
            | Attack::SmallWindows
            | Attack::UnreadBatches
            | Attack::EtcdKeys => 3.0,
            Attack::EmptyParts
            | Attack::Scans
            | Attack::Locks
            | Attack::Columns
            | Attack::RepeatedKeys
            | Attack::RegionQueries => 8.0,
        }
    }

    pub(crate) async fn run(self, target: &Target) {
        match self {
            Attack::UnsentRequests => unfinished(target, Bytes::new()).await,
            Attack::HalfRequests => {
                // The header announces a message of 1 MiB.
                let part = [&[0, 0, 16, 0, 0][..], &vec![1; 40_000]].concat();
                unfinished(target, part.into()).await;
            }
            Attack::EmptyParts => empty_parts(target).await,
            Attack::Scans => scans(target).await,
            Attack::UnreadResponses => unread(target).await,
            Attack::SmallWindows => small_windows(target).await,
            Attack::UnreadBatches => unread_batches(target).await,
            Attack::RepeatedKeys => repeated_keys(target).await,
            Attack::RegionQueries => region_queries(target).await,
            Attack::Locks => locks(target).await,
            Attack::Columns => columns(target).await,
            Attack::Connections => connections(target).await,
            Attack::EtcdKeys => etcd_keys(target).await,
        }
        pending::<()>().await;
    }
}

/// Sends a request whose body begins with these bytes and never ends.
async fn call(mut channel: Channel, path: &str, start: Bytes) -> Option<http::Response<Body>> {
    poll_fn(|context| channel.poll_ready(context)).await.ok()?;
    let start = tokio_stream::once(Ok::<_, Status>(Frame::data(start)));
    let body = Body::new(StreamBody::new(start.chain(tokio_stream::pending())));
    let request = http::Request::post(path).header("content-type", "application/grpc").body(body);
    channel.call(request.unwrap()).await.ok()
}

/// Returns a message with its gRPC framing.
fn framed(message: &impl Message) -> Bytes {
    let mut bytes = BytesMut::new();
    bytes.put_u8(0);
    bytes.put_u32(u32::try_from(message.encoded_len()).unwrap());
    message.encode(&mut bytes).unwrap();
    bytes.freeze()
}

async fn unfinished(target: &Target, start: Bytes) {
    let mut calls = JoinSet::new();
    for _ in 0..12 {
        let Some(channel) = connect(&target.store).await else { continue };
        for _ in 0..1000 {
            calls.spawn(call(channel.clone(), "/tinykvpb.TinyKv/KvGet", start.clone()));
        }
    }
    while calls.join_next().await.is_some() {}
}

fn whole_region(target: &Target) -> RawScanRequest {
    let context = Some(target.context.clone());
    RawScanRequest { context, limit: u32::MAX, ..RawScanRequest::default() }
}

async fn scans(target: &Target) {
    let channel = connect(&target.store).await.unwrap();
    loop {
        let mut scans = JoinSet::new();
        for _ in 0..300 {
            let mut stub = TinyKvClient::new(channel.clone());
            let request = whole_region(target);
            scans.spawn(async move { stub.raw_scan(request).await.is_ok() });
        }
        scans.join_all().await;
    }
}

/// Sends a complete request, which does not need to be valid.
async fn send(
    mut channel: Channel,
    path: &'static str,
    message: Bytes,
) -> Option<http::Response<Body>> {
    poll_fn(|context| channel.poll_ready(context)).await.ok()?;
    let whole = Body::new(http_body_util::Full::new(message));
    let request = http::Request::post(path).header("content-type", "application/grpc").body(whole);
    channel.call(request.unwrap()).await.ok()
}

async fn empty_parts(target: &Target) {
    const PARTS: usize = 4 << 20;
    let mut message = BytesMut::from(&[0][..]);
    message.put_u32(u32::try_from(2 + 2 * PARTS).unwrap());
    // An empty group, which a decoder skips.
    message.put_slice(&[0x7b, 0x7c]);
    // The second field of each of these requests is a list.
    message.extend([0x12, 0].repeat(PARTS));
    let message = message.freeze();
    let channel = connect(&target.store).await.unwrap();
    let paths = [
        "/tinykvpb.TinyKv/KvPrewrite",
        "/tikvpb.Tikv/KvPrewrite",
        "/tikvpb.Tikv/KvBatchGet",
        "/tikvpb.Tikv/RawBatchPut",
    ];
    loop {
        let mut calls = JoinSet::new();
        for path in paths.repeat(4) {
            calls.spawn(send(channel.clone(), path, message.clone()));
        }
        calls.join_all().await;
    }
}

async fn unread(target: &Target) {
    let mut calls = JoinSet::new();
    let mut responses = Vec::new();
    for _ in 0..20 {
        let Some(channel) = connect(&target.store).await else { continue };
        for _ in 0..30 {
            let scan = framed(&whole_region(target));
            calls.spawn(send(channel.clone(), "/tinykvpb.TinyKv/RawScan", scan));
        }
    }
    while let Some(response) = calls.join_next().await {
        responses.push(response);
    }
    pending::<()>().await;
}

fn get_row(target: &Target) -> RawGetRequest {
    let context = Some(target.context.clone());
    let key = Bytes::from_static(b"row0");
    RawGetRequest { context, key, cf: String::new() }
}

async fn small_windows(target: &Target) {
    let mut calls = JoinSet::new();
    let mut responses = Vec::new();
    for _ in 0..20 {
        let endpoint = Endpoint::try_from(format!("http://{}", target.store)).unwrap();
        // All but the last bytes of the row fit.
        let window = u32::try_from(ROW_BYTES - 100).unwrap();
        let endpoint = endpoint.initial_stream_window_size(window);
        let endpoint = endpoint.initial_connection_window_size(1 << 30);
        let Ok(channel) = endpoint.connect().await else { continue };
        for _ in 0..1000 {
            let get = framed(&get_row(target));
            calls.spawn(send(channel.clone(), "/tinykvpb.TinyKv/RawGet", get));
        }
    }
    while let Some(response) = calls.join_next().await {
        responses.push(response);
    }
    pending::<()>().await;
}

async fn unread_batches(target: &Target) {
    let request = BatchedRequest { request: Some(AnyRequest::RawGet(Box::new(get_row(target)))) };
    let batch = framed(&BatchCommandsRequest {
        requests: vec![request; 500],
        request_ids: (0..500).collect(),
    });
    let mut calls = JoinSet::new();
    let mut streams = Vec::new();
    for _ in 0..20 {
        let Some(channel) = connect(&target.store).await else { continue };
        for _ in 0..20 {
            let requests = batch.repeat(3).into();
            calls.spawn(call(channel.clone(), "/tikvpb.Tikv/BatchCommands", requests));
        }
    }
    while let Some(stream) = calls.join_next().await {
        streams.push(stream);
    }
    pending::<()>().await;
}

async fn repeated_keys(target: &Target) {
    let RawGetRequest { context, key, cf } = get_row(target);
    let keys = vec![key.clone(); 500];
    let gets =
        framed(&tikvpb::RawBatchGetRequest { context: context.clone(), keys, cf, page_bytes: 0 });
    let scans = framed(&tikvpb::RawBatchScanRequest {
        context: context.clone(),
        ranges: vec![tikvpb::KeyRange::default(); 500],
        each_limit: 1,
        ..Default::default()
    });
    let swap = framed(&tikvpb::RawCasRequest { context, key, ..Default::default() });
    let mut calls = JoinSet::new();
    for _ in 0..20 {
        let Some(channel) = connect(&target.store).await else { continue };
        for (path, request, count) in [
            ("/tikvpb.Tikv/RawBatchGet", &gets, 10),
            ("/tikvpb.Tikv/RawBatchScan", &scans, 10),
            ("/tikvpb.Tikv/RawCompareAndSwap", &swap, 900),
        ] {
            for _ in 0..count {
                calls.spawn(send(channel.clone(), path, request.clone()));
            }
        }
    }
    let _unread = calls.join_all().await;
    pending::<()>().await;
}

async fn region_queries(target: &Target) {
    let keys = vec![Bytes::new(); 10_000];
    let query =
        proto::pdpb::QueryRegionRequest { header: Some(target.header), keys, ..Default::default() };
    let queries = Bytes::from(framed(&query).repeat(30));
    let mut calls = JoinSet::new();
    for _ in 0..10 {
        let Some(channel) = connect(&target.scheduler).await else { continue };
        for _ in 0..20 {
            calls.spawn(call(channel.clone(), "/pdpb.PD/QueryRegion", queries.clone()));
        }
    }
    let _unread = calls.join_all().await;
    pending::<()>().await;
}

fn prewrite(target: &Target, primary: Bytes, start_version: u64) -> PrewriteRequest {
    let key = |number| Bytes::from(format!("lock{number}"));
    let lock = |number| Mutation { op: Op::Lock.into(), key: key(number), value: Bytes::new() };
    PrewriteRequest {
        context: Some(target.context.clone()),
        mutations: (0..LOCKS).map(lock).collect(),
        primary_lock: primary,
        start_version,
        lock_ttl: 3_600_000,
    }
}

async fn locks(target: &Target) {
    let channel = connect(&target.store).await.unwrap();
    let mut stub = TinyKvClient::new(channel.clone());
    let _ = stub.kv_prewrite(prewrite(target, vec![b'p'; PRIMARY_BYTES].into(), 1 << 60)).await;
    loop {
        let mut calls = JoinSet::new();
        for number in 1..300 {
            let request = prewrite(target, Bytes::from_static(b"lock0"), (1 << 60) + number);
            let mut stub = stub.clone();
            calls.spawn(async move { stub.kv_prewrite(request).await.is_ok() });
        }
        calls.join_all().await;
    }
}

async fn columns(target: &Target) {
    const COLUMNS: usize = 4 << 20;
    // The sizes of the statistics, and then empty columns.
    let mut columns = vec![0x08, 1, 0x10, 1, 0x18, 1];
    columns.extend([0x22, 0].repeat(COLUMNS));
    // The type, the flags, the time zone, and the length of the columns.
    let mut data = BytesMut::from(&[0x08, 1, 0x18, 0, 0x20, 0, 0x32][..]);
    prost::encoding::encode_varint(columns.len() as u64, &mut data);
    data.extend_from_slice(&columns);
    let range = KeyRange { start: Bytes::from_static(b"t"), end: Bytes::from_static(b"u") };
    let request = Request {
        context: Some(target.context.clone()),
        tp: coprocessor::ANALYZE,
        data: data.freeze(),
        start_ts: 1 << 60,
        ranges: vec![range],
    };
    let stub = TinyKvClient::new(connect(&target.store).await.unwrap());
    loop {
        let mut calls = JoinSet::new();
        for _ in 0..16 {
            let mut stub = stub.clone();
            let request = request.clone();
            calls.spawn(async move { stub.coprocessor(request).await.is_ok() });
        }
        calls.join_all().await;
    }
}

async fn connections(target: &Target) {
    let mut open = Vec::new();
    let opening = [&b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"[..], &[0, 0, 0, 4, 0, 0, 0, 0, 0]].concat();
    // The usual limit on descriptors is far below what the system permits.
    let limit = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit }).unwrap();
    for _ in 0..5000 {
        for address in [&target.store, &target.scheduler] {
            // The system may permit fewer.
            let Ok(mut stream) = TcpStream::connect(address).await else { continue };
            if stream.write_all(&opening).await.is_ok() {
                open.push(stream);
            }
        }
    }
    pending::<()>().await;
}

async fn etcd_keys(target: &Target) {
    let channel = connect(&target.scheduler).await.unwrap();
    let mut clients = JoinSet::new();
    for number in 0..500 {
        let mut stub = KvClient::new(channel.clone());
        let key = format!("/tidb/{number}").into();
        let put = PutRequest { key, value: vec![b'v'; 1000].into(), ..PutRequest::default() };
        let all = RangeRequest {
            key: "/tidb/".into(),
            range_end: "/tidb0".into(),
            ..RangeRequest::default()
        };
        clients.spawn(async move {
            loop {
                let _ = stub.put(put.clone()).await;
                let _ = stub.range(all.clone()).await;
            }
        });
    }
    clients.join_all().await;
}
