//! The limits on calls, bytes, streams and watchers. The scheduler rejects what is beyond a limit with a status
//! that tells the client to try again, and serves everything else.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{DeleteRangeRequest, PutResponse, RangeRequest};
use scheduler::config::{Config, Limits};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tonic::{Code, Response, Status};
use util::clock::SystemClock;
use util::units::ByteSize;

use crate::etcd::{Watching, put, watch};
use crate::fixture::{Fixture, Requests, config, eventually};

async fn limited(limits: Limits) -> Fixture {
    Fixture::with(Config { limits, ..config() }, Arc::new(SystemClock)).await
}

type Responses = JoinSet<Result<Response<PutResponse>, Status>>;

/// Sends puts at the same time.
fn puts(fixture: &Fixture, count: usize, value: &str) -> Responses {
    let mut responses = JoinSet::new();
    for number in 0..count {
        let mut kv = fixture.kv();
        let request = put(&format!("k{number}"), value);
        responses.spawn(async move { kv.put(request).await });
    }
    responses
}

/// Returns the message of the next response, which must be a rejection.
async fn rejected(responses: &mut Responses) -> String {
    let next = tokio::time::timeout(Duration::from_secs(20), responses.join_next()).await;
    let response = next.expect("in time").expect("there is one").expect("no call panics");
    let status = response.expect_err("the disk stands still, so nothing else is answered");
    assert_eq!(status.code(), Code::ResourceExhausted, "{status}");
    status.message().to_owned()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_call_beyond_the_limit_is_rejected_and_timestamps_continue() {
    let mut fixture = limited(Limits { calls: 2, ..Limits::default() }).await;
    fixture.faults.stall();
    let mut responses = puts(&fixture, 3, "v");
    assert_eq!(rejected(&mut responses).await, "too many calls are in progress; try again");
    assert_eq!(fixture.timestamps(3, 1).await.unwrap().len(), 3);
    fixture.faults.resume();
    let left = responses.join_all().await;
    assert!(left.len() == 2 && left.iter().all(Result::is_ok), "{left:?}");
    fixture.kv().put(put("k", "v")).await.expect("there is room again");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn requests_take_no_more_memory_than_they_may() {
    let fixture = limited(Limits { bytes: ByteSize::mib(10), ..Limits::default() }).await;
    fixture.faults.stall();
    // Seven requests fit.
    let mut responses = puts(&fixture, 10, &"x".repeat(1_400_000));
    for _ in 0..3 {
        let text = rejected(&mut responses).await;
        assert_eq!(text, "too many bytes of requests are in progress; try again");
    }
    fixture.faults.resume();
    let left = responses.join_all().await;
    assert!(left.iter().any(Result::is_ok), "{left:?}");
    fixture.kv().put(put("k", &"x".repeat(1_400_000))).await.expect("there is room again");
}

/// A write whose response would take too much changes nothing.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn responses_take_no_more_memory_than_they_may() {
    let fixture = limited(Limits { bytes: ByteSize::mib(10), ..Limits::default() }).await;
    for number in 0..11 {
        fixture.kv().put(put(&format!("k{number}"), &"x".repeat(1_000_000))).await.unwrap();
    }
    let key = Bytes::from_static(b"k");
    let range_end = Bytes::from_static(b"l");
    let all =
        RangeRequest { key: key.clone(), range_end: range_end.clone(), ..RangeRequest::default() };
    let rejected = fixture.kv().range(all.clone()).await.unwrap_err();
    assert_eq!(rejected.code(), Code::ResourceExhausted, "{rejected}");
    let page = fixture.kv().range(RangeRequest { limit: 1, ..all.clone() }).await.unwrap();
    assert_eq!(page.into_inner().kvs.len(), 1, "a part of it fits");
    let delete = DeleteRangeRequest { key, range_end, prev_kv: true };
    let rejected = fixture.kv().delete_range(delete.clone()).await.unwrap_err();
    assert_eq!(rejected.code(), Code::ResourceExhausted, "{rejected}");
    let counted = fixture.kv().range(RangeRequest { count_only: true, ..all }).await.unwrap();
    assert_eq!(counted.into_inner().count, 11);
    let deleted = fixture.kv().delete_range(DeleteRangeRequest { prev_kv: false, ..delete }).await;
    assert_eq!(deleted.unwrap().into_inner().deleted, 11);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stream_beyond_the_limit_is_rejected_and_calls_continue() {
    let fixture = limited(Limits { streams: 2, ..Limits::default() }).await;
    let first = Watching::open(&fixture).await;
    let mut second = Watching::open(&fixture).await;
    let another = || async {
        let (_requests, receiver) = tokio::sync::mpsc::channel(1);
        fixture.watches().watch(Requests(receiver)).await.map(drop)
    };
    let status = another().await.unwrap_err();
    let expected = (Code::ResourceExhausted, "too many streams are open; try again");
    assert_eq!((status.code(), status.message()), expected);
    second.create(watch("k", "", 0)).await;
    fixture.kv().put(put("k", "v")).await.unwrap();
    assert_eq!(second.next().await.events.len(), 1);
    drop(first);
    eventually(another, Result::is_ok).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_watcher_beyond_the_limit_is_rejected_and_the_others_continue() {
    let fixture = limited(Limits { watchers: 2, ..Limits::default() }).await;
    let mut one = Watching::open(&fixture).await;
    let mut two = Watching::open(&fixture).await;
    one.create(watch("k", "", 0)).await;
    two.create(watch("k", "", 0)).await;
    two.send(RequestUnion::CreateRequest(watch("k", "", 0))).await;
    let rejected = two.next().await;
    assert!(rejected.created && rejected.canceled && rejected.watch_id == -1, "{rejected:?}");
    assert_eq!(rejected.cancel_reason, "etcdserver: too many watchers");
    fixture.kv().put(put("k", "v")).await.unwrap();
    assert_eq!((one.next().await.events.len(), two.next().await.events.len()), (1, 1));
}

/// Counts the bytes that arrive until the other side closes the connection.
async fn rest(mut stream: TcpStream) -> usize {
    let mut buffer = [0; 256];
    let mut length = 0;
    // A reset also ends the connection.
    while let Ok(read @ 1..) = stream.read(&mut buffer).await {
        length += read;
    }
    length
}

/// One client has crashed before its first message, and another one later. Their machines do not close the
/// connections.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn connections_of_crashed_clients_are_closed() {
    let fixture = Fixture::new().await;
    let address = fixture.url.trim_start_matches("http://");
    let silent = TcpStream::connect(address).await.unwrap();
    let mut vanished = TcpStream::connect(address).await.unwrap();
    let settings = [0, 0, 0, 4, 0, 0, 0, 0, 0];
    let opening = [b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", &settings[..]].concat();
    vanished.write_all(&opening).await.unwrap();
    let both = async { tokio::join!(rest(silent), rest(vanished)) };
    let ended = tokio::time::timeout(Duration::from_secs(25), both).await;
    let (_, asked) = ended.expect("both are closed");
    // At least the acknowledgement of the settings, and a ping.
    assert!(asked >= 9 + 17, "{asked}");
}
