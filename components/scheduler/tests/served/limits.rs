//! The limits on requests, bytes and streams. The scheduler rejects what is beyond a limit with a status
//! that tells the client to try again, and serves everything else.

use std::sync::Arc;
use std::time::Duration;

use proto::etcdserverpb::{PutResponse, RangeRequest};
use scheduler::config::{Config, Limits};
use test_support::wait::repeat_until;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tonic::{Code, Response, Status};
use util::clock::{Clock as _, SystemClock};
use util::units::ByteSize;

use crate::etcd::{put, range};
use crate::fixture::{Fixture, Requests, config};

async fn limited(limits: Limits) -> Fixture {
    Fixture::with(Config { limits, ..config() }, Arc::new(SystemClock)).await
}

type Responses = JoinSet<Result<Response<PutResponse>, Status>>;

/// Sends puts at the same time.
fn puts(fixture: &Fixture, count: usize, value: &str) -> Responses {
    let mut responses = JoinSet::new();
    for number in 0..count {
        let mut kv = fixture.kv();
        let request = put(&format!("/tidb/{number}"), value);
        responses.spawn(async move { kv.put(request).await });
    }
    responses
}

/// Returns the message of the next response, which must be a rejection.
async fn rejected(responses: &mut Responses) -> String {
    let next = tokio::time::timeout(Duration::from_secs(20), responses.join_next()).await;
    let response = next.expect("in time").expect("there is one").expect("no request panics");
    let status = response.expect_err("the disk hangs, so only rejections return");
    assert_eq!(status.code(), Code::ResourceExhausted, "{status}");
    status.message().to_owned()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn request_over_the_limit_is_rejected_and_timestamps_continue() {
    let mut fixture = limited(Limits { requests: 2, ..Limits::default() }).await;
    fixture.faults.stall();
    let mut responses = puts(&fixture, 3, "v");
    assert_eq!(rejected(&mut responses).await, "too many requests are in progress; try again");
    assert_eq!(fixture.timestamps(3, 1).await.unwrap().len(), 3);
    fixture.faults.resume();
    let left = responses.join_all().await;
    assert!(left.len() == 2 && left.iter().all(Result::is_ok), "{left:?}");
    fixture.kv().put(put("/tidb/k", "v")).await.expect("there is room again");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn memory_for_responses_is_limited() {
    let fixture = limited(Limits { bytes: ByteSize::kib(256), ..Limits::default() }).await;
    let all = range("/tidb/", "/tidb0");
    let rejected = fixture.kv().range(all.clone()).await.unwrap_err();
    assert_eq!(rejected.code(), Code::ResourceExhausted, "{rejected}");
    fixture.kv().range(RangeRequest { range_end: "".into(), ..all }).await.expect("one key fits");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn memory_for_requests_is_limited() {
    let fixture = limited(Limits { bytes: ByteSize::kib(256), ..Limits::default() }).await;
    let mut responses = puts(&fixture, 1, &"x".repeat(300 << 10));
    assert_eq!(
        rejected(&mut responses).await,
        "too many bytes of requests are in progress; try again"
    );
    fixture.kv().put(put("/tidb/k", "v")).await.expect("there is room again");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stream_beyond_the_limit_is_rejected_and_requests_continue() {
    let fixture = limited(Limits { streams: 2, ..Limits::default() }).await;
    let open = || async {
        let (requests, receiver) = tokio::sync::mpsc::channel(1);
        let responses = fixture.client.clone().tso(Requests(receiver)).await?;
        Ok::<_, Status>((requests, responses))
    };
    let first = open().await.unwrap();
    let _second = open().await.unwrap();
    let status = open().await.unwrap_err();
    let expected = (Code::ResourceExhausted, "too many streams are open; try again");
    assert_eq!((status.code(), status.message()), expected);
    fixture.kv().put(put("/tidb/k", "v")).await.unwrap();
    drop(first);
    repeat_until(open, Result::is_ok).await.unwrap();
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
    let start = SystemClock.now();
    let idle = TcpStream::connect(address).await.unwrap();
    let mut vanished = TcpStream::connect(address).await.unwrap();
    let settings = [0, 0, 0, 4, 0, 0, 0, 0, 0];
    let opening = [b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", &settings[..]].concat();
    vanished.write_all(&opening).await.unwrap();
    let idle = tokio::time::timeout(Duration::from_secs(25), rest(idle));
    let vanished = tokio::time::timeout(Duration::from_secs(42), rest(vanished));
    let (idle, vanished) = tokio::join!(idle, vanished);
    idle.expect("the connection without a preface is closed");
    let asked = vanished.expect("the connection that ignores the ping is closed");
    // At least the acknowledgement of the settings, and a ping.
    assert!(asked >= 9 + 17, "{asked}");
    // The ping comes after 10 s. With 3 s for its response, an overloaded server disconnected healthy clients.
    let lasted = SystemClock.now().since(start);
    assert!(lasted >= Duration::from_secs(30), "closed after {lasted:?}");
}
