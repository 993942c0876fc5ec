//! Tests connections: pings on idle connections, and messages as large as TinySQL's.

use std::time::Duration;

use bytes::Bytes;
use proto::coprocessor::{KeyRange, Request};
use proto::kvrpcpb::{BatchRollbackRequest, GetRequest};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::one_store;
use crate::tinysql::put;

/// Numbers of HTTP/2 frames.
const SETTINGS: u8 = 4;
const PING: u8 = 6;
const GO_AWAY: u8 = 7;
const ACKNOWLEDGED: u8 = 1;

fn frame(kind: u8, flags: u8, payload: &[u8]) -> Vec<u8> {
    let length = u32::try_from(payload.len()).expect("a short frame").to_be_bytes();
    [&length[1..], &[kind, flags, 0, 0, 0, 0], payload].concat()
}

async fn next_frame(stream: &mut TcpStream) -> (u8, u8, Vec<u8>) {
    let mut head = [0; 9];
    stream.read_exact(&mut head).await.expect("the connection is open");
    let length = u32::from_be_bytes([0, head[0], head[1], head[2]]);
    let mut payload = vec![0; length as usize];
    stream.read_exact(&mut payload).await.expect("the connection is open");
    (head[3], head[4], payload)
}

/// Sends pings on a connection without requests, and waits for each response.
async fn ping(address: &str, pauses: &[Duration]) {
    let mut stream = TcpStream::connect(address).await.unwrap();
    stream.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n").await.unwrap();
    stream.write_all(&frame(SETTINGS, 0, &[])).await.unwrap();
    for (number, pause) in pauses.iter().enumerate() {
        tokio::time::sleep(*pause).await;
        let payload = (number as u64).to_be_bytes();
        stream.write_all(&frame(PING, 0, &payload)).await.unwrap();
        let responded = async {
            loop {
                let (kind, flags, reply) = next_frame(&mut stream).await;
                assert_ne!(kind, GO_AWAY, "{}", String::from_utf8_lossy(&reply));
                if (kind, flags) == (PING, ACKNOWLEDGED) {
                    return reply;
                }
            }
        };
        let reply = tokio::time::timeout(Duration::from_secs(3), responded).await;
        assert_eq!(reply.expect("TinySQL would close the connection"), payload, "ping {number}");
    }
}

/// TinySQL sends pings to every store and to the scheduler, even on connections without requests.
#[tokio::test]
async fn pings_on_idle_connections_get_responses_and_no_error() {
    let (cluster, _sql) = one_store().await;
    let mut pauses = vec![Duration::from_secs(2); 3];
    // Far more pings than any client sends.
    pauses.extend([Duration::ZERO; 50]);
    tokio::join!(ping(cluster.address(), &pauses), ping(cluster.store_address(0), &pauses));
}

/// A row of the maximum size, a request with the ranges of an index lookup, and a rollback of many keys.
#[tokio::test]
async fn messages_of_ten_mebibytes_are_accepted() {
    let (_cluster, mut sql) = one_store().await;
    let value = Bytes::from(vec![b'v'; 6 << 20]);
    let written = sql.commit(&[put("t-large", value.clone())]).await.unwrap();
    assert!(sql.get(b"t-large", written).await == value);

    // A rollback of keys that were never locked: 10 MiB of keys.
    let keys: Vec<Bytes> = (0..1279_u32)
        .map(|number| {
            let mut key = vec![b't'; 8 << 10];
            key[1..5].copy_from_slice(&number.to_be_bytes());
            key.into()
        })
        .collect();
    let start_version = sql.timestamp().await;
    let request = BatchRollbackRequest { keys, start_version, ..BatchRollbackRequest::default() };
    let (response, _) = sql.ask(b"t", request).await;
    assert_eq!(response.error, None);

    let range = |number: u32| {
        let start = [b"t".as_slice(), &[b'a'; 20], &number.to_be_bytes()].concat();
        let end = [&start[..], &[0]].concat();
        KeyRange { start: start.into(), end: end.into() }
    };
    let tp = 103;
    let data = crate::coprocessor::handles(false);
    let start_ts = sql.timestamp().await;
    let ranges = (0..25_000).map(range).collect();
    let request = Request { tp, data, ranges, start_ts, ..Request::default() };
    let (response, _) = sql.ask(b"t", request).await;
    assert_eq!((response.other_error.as_str(), &response.data[..]), ("", &b"\x48\x00"[..]));
}

/// Many statements at the same time: a thousand concurrent requests on one connection.
#[tokio::test]
async fn a_thousand_concurrent_requests_succeed() {
    let (_cluster, mut sql) = one_store().await;
    let version = sql.commit(&[put("t1", "v1")]).await.unwrap();
    let known = sql.locate(b"t1").await;
    let stub = sql.stub(known.peer().store_id).await.unwrap();
    let mut calls = tokio::task::JoinSet::new();
    for _ in 0..1000 {
        let mut stub = stub.clone();
        let context = Some(known.context());
        let key = Bytes::from_static(b"t1");
        calls.spawn(async move {
            stub.kv_get(GetRequest { context, key, version, ..Default::default() }).await
        });
    }
    for response in calls.join_all().await {
        let response = response.unwrap().into_inner();
        assert_eq!(
            (response.region_error, response.error, &response.value[..]),
            (None, None, &b"v1"[..])
        );
    }
}
