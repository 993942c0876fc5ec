//! The stream of batches: the order of responses, rejected requests, and the ways in which a stream ends.
//!
//! The node runs in the process of the test, behind a real socket. Its writes wait until the test calls
//! [`open`](node::Node::open), so a request can be in progress for as long as the test needs.

mod node;

use bytes::Bytes;
use proto::kvrpcpb::{Context, GetRequest, RawDeleteRequest, RawGetRequest, RawPutRequest};
use proto::tikvpb::batched_request::Request as AnyRequest;
use proto::tikvpb::batched_response::Response as AnyResponse;
use proto::tikvpb::{
    BatchCommandsRequest, BatchedRequest, Mutation, Op, PessimisticLockRequest, PrewriteRequest,
    RawScanRequest,
};
use server_common::limiter::Limiter;
use test_support::wait::repeat_until;
use tonic::Code;

use self::node::{Node, TaggedResponse, responses_of, send_malformed};
use super::tikv::lock;

/// Limits that no test reaches unless it sets its own.
const CALLS: usize = 4096;
const BYTES: usize = 64 << 20;

fn put(key: &str, bytes: usize) -> AnyRequest {
    let key = Bytes::copy_from_slice(key.as_bytes());
    let value = Bytes::from(vec![b'v'; bytes]);
    AnyRequest::RawPut(Box::new(RawPutRequest { key, value, ..RawPutRequest::default() }))
}

fn get(key: &str) -> AnyRequest {
    let key = Bytes::copy_from_slice(key.as_bytes());
    AnyRequest::RawGet(Box::new(RawGetRequest { key, ..RawGetRequest::default() }))
}

fn prewrite() -> AnyRequest {
    let key = Bytes::from_static(b"k");
    let lock = Mutation { op: Op::Lock.into(), key: key.clone(), ..Mutation::default() };
    let mutations = vec![lock];
    let primary_lock = key;
    let times = PrewriteRequest { start_version: 5, lock_ttl: 1000, ..PrewriteRequest::default() };
    AnyRequest::Prewrite(Box::new(PrewriteRequest { mutations, primary_lock, ..times }))
}

fn request(id: u64, request: AnyRequest) -> (u64, BatchedRequest) {
    (id, BatchedRequest { request: Some(request) })
}

/// Waits until the number of requests in progress and their bytes fit.
async fn wait_for_usage(node: &Node, fits: impl Fn(usize, usize) -> bool) {
    let usage = || std::future::ready((node.limiter.requests(), node.limiter.bytes()));
    repeat_until(usage, |&(requests, bytes)| fits(requests, bytes)).await;
}

/// Returns the ids of responses in the order of their arrival.
fn ids(responses: &[TaggedResponse]) -> Vec<u64> {
    responses.iter().map(|response| response.id).collect()
}

/// Returns the result of a write, or the message of its region error.
fn written(response: &TaggedResponse) -> Result<(), String> {
    match &response.response {
        Some(AnyResponse::RawPut(put)) if put.error.is_empty() => match &put.region_error {
            None => Ok(()),
            Some(error) => Err(error.message.clone()),
        },
        other => panic!("{other:?}"),
    }
}

fn code(response: &TaggedResponse) -> Code {
    match &response.response {
        Some(AnyResponse::Failure(failure)) => {
            Code::from(i32::try_from(failure.code).expect("a code"))
        }
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn responses_are_sent_as_soon_as_they_are_ready() {
    let node = Node::start(Limiter::new(CALLS, BYTES)).await;
    let mut stream = node.stream().await;
    stream.send(vec![request(1, put("a", 1)), request(2, get("x")), request(3, put("b", 1))]).await;
    let first = stream.next_responses(1).await;
    assert_eq!(ids(&first), [2], "only the read completes while writes are blocked");
    stream.send(vec![request(4, get("x"))]).await;
    assert_eq!(ids(&stream.next_responses(1).await), [4]);
    node.open();
    let message = stream.message().await.expect("the stream is open").expect("another message");
    let responses = responses_of(message);
    let mut together = ids(&responses);
    together.sort_unstable();
    assert_eq!(together, [1, 3], "both responses must share a message");
    assert!(responses.iter().all(|response| written(response) == Ok(())));

    stream.send(vec![request(1, get("a"))]).await;
    stream.end();
    let last = stream.next_responses(1).await;
    assert!(
        matches!(&last[0].response, Some(AnyResponse::RawGet(get)) if get.value == "v"),
        "{last:?}"
    );
    assert!(stream.message().await.expect("the stream ends without an error").is_none());
}

#[tokio::test]
async fn a_failed_request_gets_a_response_and_the_others_succeed() {
    let node = Node::start(Limiter::new(CALLS, BYTES)).await;
    node.open();
    let damage = RawPutRequest {
        cf: "lock".to_owned(),
        key: Bytes::from_static(b"a"),
        value: Bytes::from_static(b"no lock"),
        ..RawPutRequest::default()
    };
    let mut stream = node.stream().await;
    stream.send(vec![request(1, AnyRequest::RawPut(Box::new(damage)))]).await;
    assert_eq!(written(&stream.next_responses(1).await[0]), Ok(()));

    let key = Bytes::from_static(b"a");
    let ill = AnyRequest::Get(Box::new(GetRequest { key, version: 9, ..GetRequest::default() }));
    let nothing = (3, BatchedRequest { request: None });
    stream
        .send(vec![request(2, ill), nothing, request(4, put("", 1)), request(5, put("b", 1))])
        .await;
    let mut responses = stream.next_responses(4).await;
    responses.sort_unstable_by_key(|response| response.id);
    assert_eq!(code(&responses[0]), Code::DataLoss, "as for a unary request");
    assert_eq!(code(&responses[1]), Code::Unimplemented);
    let Some(AnyResponse::RawPut(rejected)) = &responses[2].response else {
        panic!("{responses:?}")
    };
    assert!(rejected.error.contains("the key is empty"), "{rejected:?}");
    assert_eq!(written(&responses[3]), Ok(()));
}

#[tokio::test]
async fn a_request_ends_when_its_timeout_expires() {
    let node = Node::start(Limiter::new(CALLS, BYTES)).await;
    let mut stream = node.stream().await;
    let context = Some(Context { max_execution_duration_ms: 20, ..Context::default() });
    let hasty = PrewriteRequest { context: context.clone(), ..super::tikv::put("a", 1) };
    stream
        .send(vec![request(1, AnyRequest::Prewrite(hasty.into())), request(2, put("b", 1))])
        .await;
    let late = stream.next_responses(1).await;
    assert_eq!((ids(&late), code(&late[0])), (vec![1], Code::DeadlineExceeded));
    let hasty = RawPutRequest { context, key: "c".into(), ..RawPutRequest::default() };
    stream.send(vec![request(3, AnyRequest::RawPut(hasty.into()))]).await;
    let late = stream.next_responses(1).await;
    let Some(AnyResponse::RawPut(unknown)) = &late[0].response else { panic!("{late:?}") };
    assert!(
        unknown.error.starts_with("outcome unknown"),
        "a client would retry after a gRPC status"
    );
    node.open();
    assert_eq!(ids(&stream.next_responses(1).await), [2]);
}

#[tokio::test]
async fn a_disconnected_client_holds_no_permits() {
    let node = Node::start(Limiter::new(CALLS, BYTES)).await;
    let mut stream = node.stream().await;
    stream
        .send(vec![request(1, put("a", 100)), request(2, put("b", 100)), request(3, get("c"))])
        .await;
    assert_eq!(ids(&stream.next_responses(1).await), [3]);
    wait_for_usage(&node, |requests, bytes| requests == 2 && bytes > 200).await;
    drop(stream);
    wait_for_usage(&node, |requests, bytes| (requests, bytes) == (0, 0)).await;
}

#[tokio::test]
async fn requests_over_the_limits_are_rejected_as_busy() {
    let node = Node::start(Limiter::new(3, 10_000)).await;
    let mut stream = node.stream().await;
    let large = request(2, put("b", 9_900));
    stream.send(vec![request(1, put("a", 100)), large, request(3, put("c", 1))]).await;
    let rejected = stream.next_responses(1).await;
    assert_eq!(ids(&rejected), [2], "the request exceeds the byte limit");
    assert!(written(&rejected[0]).unwrap_err().contains("bytes of requests"), "{rejected:?}");
    stream.send(vec![request(4, put("d", 1)), request(5, get("e")), request(6, get("f"))]).await;
    let rejected = stream.next_responses(2).await;
    assert_eq!(ids(&rejected), [5, 6], "there is no slot");
    for response in rejected {
        let Some(AnyResponse::RawGet(get)) = response.response else { panic!("{response:?}") };
        assert!(get.region_error.is_some_and(|error| error.message.contains("too many requests")));
    }
    // A unary request finds the same limit.
    let alone = node.raw_get("x").await.region_error.expect("it is rejected");
    assert!(alone.message.contains("too many requests"), "{alone:?}");
    node.open();
    let mut done = ids(&stream.next_responses(3).await);
    done.sort_unstable();
    assert_eq!(done, [1, 3, 4]);
    wait_for_usage(&node, |requests, bytes| (requests, bytes) == (0, 0)).await;
    stream.send(vec![request(7, get("a"))]).await;
    assert_eq!(ids(&stream.next_responses(1).await), [7]);
}

#[tokio::test]
async fn responses_count_against_the_limit_until_they_are_sent() {
    // A scan holds its rows, and then also the encoded response.
    let node = Node::start(Limiter::new(CALLS, 100_000)).await;
    node.open();
    let mut stream = node.stream().await;
    for key in 0..3 {
        stream.send(vec![request(key, put(&format!("k{key}"), 10_000))]).await;
        assert_eq!(written(&stream.next_responses(1).await[0]), Ok(()));
    }
    let scan =
        || AnyRequest::RawScan(Box::new(RawScanRequest { limit: 3, ..RawScanRequest::default() }));
    stream.send(vec![request(10, scan()), request(11, scan())]).await;
    let mut responses = stream.next_responses(2).await;
    responses.sort_unstable_by_key(|response| response.id);
    let rows = responses.into_iter().map(|response| match response.response {
        Some(AnyResponse::RawScan(scan)) => (scan.kvs.len(), scan.region_error.is_some()),
        other => panic!("{other:?}"),
    });
    assert_eq!(rows.collect::<Vec<_>>(), [(3, false), (0, true)]);
    wait_for_usage(&node, |_, bytes| bytes == 0).await;
}

/// The node does not read further requests until it has executed some.
#[tokio::test]
async fn a_stream_limits_its_requests_in_progress() {
    const MESSAGES: u64 = 6;
    const EACH: u64 = 500;
    let node = Node::start(Limiter::new(CALLS, BYTES)).await;
    let mut stream = node.stream().await;
    // So many puts would be rejected by the queue of writes.
    let delete = RawDeleteRequest { key: "k".into(), ..RawDeleteRequest::default() };
    let delete = || AnyRequest::RawDelete(Box::new(delete.clone()));
    for message in 0..MESSAGES {
        let requests = (0..EACH).map(|id| request(message * EACH + id, delete()));
        stream.send(requests.collect()).await;
    }
    wait_for_usage(&node, |requests, _| requests > 1024).await;
    // The node reads a request after everything that the client sent before it on the same connection.
    assert_eq!(node.raw_get("x").await.region_error, None);
    assert_eq!(node.limiter.requests(), 1500, "the third message was the last one");
    node.open();
    let mut done = ids(&stream.next_responses(usize::try_from(MESSAGES * EACH).unwrap()).await);
    done.sort_unstable();
    assert_eq!(done, (0..MESSAGES * EACH).collect::<Vec<_>>());
}

#[tokio::test]
async fn an_invalid_message_ends_only_its_stream() {
    let node = Node::start(Limiter::new(CALLS, BYTES)).await;
    let mut other = node.stream().await;
    other.send(vec![request(1, put("a", 1))]).await;

    let mut long = node.stream().await;
    long.send((0..1025).map(|id| request(id, get("x"))).collect()).await;
    let status = long.message().await.expect_err("the limit is 1024");
    assert_eq!(status.code(), Code::InvalidArgument, "{status}");
    assert!(status.message().contains("the limit is 1024"), "{status}");

    let mut unmatched = node.stream().await;
    unmatched.send_message(BatchCommandsRequest { requests: vec![], request_ids: vec![1] }).await;
    assert_eq!(unmatched.message().await.unwrap_err().code(), Code::InvalidArgument);

    let status = send_malformed(&node.address).await;
    assert_eq!(status.code(), Code::Internal, "{status}");

    wait_for_usage(&node, |requests, _| requests == 1).await;
    node.open();
    assert_eq!(ids(&other.next_responses(1).await), [1]);
}

#[tokio::test]
async fn stopping_node_finishes_requests_in_progress() {
    let node = Node::start(Limiter::new(CALLS, BYTES)).await;
    let mut stream = node.stream().await;
    stream.send(vec![request(1, put("a", 1)), request(2, get("x"))]).await;
    assert_eq!(ids(&stream.next_responses(1).await), [2]);
    node.limiter.close();
    let message = stream.message().await.expect("the stream is open").expect("another message");
    assert!(message.is_closing && message.responses.is_empty(), "{message:?}");
    // A client may send this request before it receives `is_closing`.
    stream.send(vec![request(3, put("b", 1))]).await;
    stream.end();
    wait_for_usage(&node, |requests, _| requests == 2).await;
    node.open();
    let mut done = ids(&stream.next_responses(2).await);
    done.sort_unstable();
    assert_eq!(done, [1, 3]);
    assert!(stream.message().await.expect("the stream ends without an error").is_none());

    let mut late = node.stream().await;
    let message =
        late.message().await.expect("the stream is open").expect("the node says that it stops");
    assert!(message.is_closing, "{message:?}");
}

#[tokio::test]
async fn the_number_of_streams_is_limited_and_shared() {
    let mut node = Node::start(Limiter::new(CALLS, BYTES)).await;
    let mut streams = Vec::new();
    let mut taken = Vec::new();
    for _ in 0..3 {
        node.reconnect().await;
        let before = streams.len();
        let status = loop {
            match node.try_stream().await {
                Ok(stream) => streams.push(stream),
                Err(status) => break status,
            }
        };
        assert_eq!(status.code(), Code::ResourceExhausted, "{status}");
        assert!(status.metadata().contains_key(proto::NOT_DONE), "{status:?}");
        taken.push(streams.len() - before);
    }
    assert_eq!(taken, [171, 57, 19], "each connection leaves half as much as it takes");
    streams.pop();
    node.until_opened().await;
}

/// The client does not read the response to its get. Its two writes of one key wait for each other.
#[tokio::test]
async fn a_client_that_does_not_read_keeps_no_latches() {
    // More than the client's window.
    const LARGE: usize = 3 << 20;
    let node = Node::start(Limiter::new(CALLS, BYTES)).await;
    node.open();
    let mut stream = node.stream().await;
    stream.send(vec![request(1, put("large", LARGE))]).await;
    assert_eq!(written(&stream.next_responses(1).await[0]), Ok(()));
    let mut deaf = node.stream().await;
    deaf.send(vec![request(1, get("large")), request(2, prewrite()), request(3, prewrite())]).await;
    wait_for_usage(&node, |_, bytes| bytes > LARGE / 4).await;
    stream.send(vec![request(2, prewrite())]).await;
    assert_eq!(ids(&stream.next_responses(1).await), [2]);
}

#[tokio::test]
async fn requests_that_wait_for_locks_leave_room_in_their_stream() {
    const KEYS: [&str; 4] = ["a", "b", "c", "d"];
    let node = Node::start(Limiter::new(CALLS, BYTES)).await;
    node.open();
    let mut stream = node.stream().await;
    let locking = |keys: &[&'static str], ts| {
        let patient =
            PessimisticLockRequest { wait_timeout: 60_000, lock_ttl: 60_000, ..lock(keys, ts) };
        request(ts, AnyRequest::PessimisticLock(patient.into()))
    };
    stream.send(vec![locking(&KEYS, 1)]).await;
    assert_eq!(ids(&stream.next_responses(1).await), [1]);
    let waiters = (2..1026).zip(KEYS.into_iter().cycle());
    stream.send(waiters.map(|(ts, key)| locking(&[key], ts)).collect()).await;
    stream.send(vec![request(0, get("x"))]).await;
    let responded = async { while ids(&stream.next_responses(1).await) != [0] {} };
    tokio::time::timeout(std::time::Duration::from_secs(30), responded)
        .await
        .expect("the get is read");
    assert!(node.limiter.requests() > 500, "the others still wait");
}
