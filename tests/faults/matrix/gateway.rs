//! The links of a gateway. Its clients can use another gateway, but they do so only if a watch does not stay silent,
//! and a request does not hang.

use std::time::Duration;

use etcd_layer::{Layer, Member, STALL_TIMEOUT};
use futures_util::{StreamExt as _, stream};
use proto::etcdserverpb::kv_client::KvClient;
use proto::etcdserverpb::watch_client::WatchClient;
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{
    PutRequest, RangeRequest, WatchCreateRequest, WatchRequest, WatchResponse,
};
use rpc::dial::Connection;
use tinykv_client::Client;
use tokio::time::timeout;
use tonic::{Code, Status, Streaming};

use crate::network::Rule;
use crate::site::{GATEWAY, Outcome, Site, until};

const KEY: &str = "watched";

/// The time that a stream may take beyond the timeout of the gateway.
const MARGIN: Duration = Duration::from_secs(10);

/// Shorter than the gateway's timeouts for a store and for the scheduler.
const PROMPT: Duration = Duration::from_secs(1);

/// Writes a key during a fault. A watcher at the gateway must get the event or an error, and can resume afterwards.
pub(crate) async fn run(site: &Site, client: &Client, rule: Rule) -> String {
    let _gateway = site.start_gateway();
    let elsewhere = Layer::new(client.clone(), Member::default());
    let put = async || {
        let request = PutRequest { key: KEY.into(), ..PutRequest::default() };
        elsewhere.put(request).await.unwrap().header.unwrap().revision
    };
    let first = put().await;
    let mut responses = until("the gateway serves", async || watch(first).await).await;
    assert_eq!(next_revision(&mut responses).await, Ok(first));

    *site.network.router.rule.lock() = Some(rule);
    let second = put().await;
    let during = next_revision(&mut responses).await;
    assert!(during == Ok(second) || during == Err(Code::Unavailable), "{during:?}");
    let read_promptly = async || match timeout(PROMPT, read()).await?? {
        Err(status) if status.code() != Code::Unavailable => Err(status.into()),
        Ok(()) | Err(_) => Ok(()),
    };
    until("a read succeeds or fails at once", read_promptly).await;

    *site.network.router.rule.lock() = None;
    until("the gateway has noticed the repair", async || Ok(read().await??)).await;
    let mut resumed = until("the watcher resumes", async || watch(first + 1).await).await;
    assert_eq!(next_revision(&mut resumed).await, Ok(second));
    format!("the watch {}", if during.is_ok() { "continues" } else { "ends" })
}

async fn connect() -> Outcome<Connection> {
    let url = format!("http://{GATEWAY}:2384");
    Ok(rpc::dial::connect(&url, MARGIN, MARGIN, &security::Security::default()).await?)
}

async fn read() -> Outcome<Result<(), Status>> {
    let request = RangeRequest { key: KEY.into(), ..RangeRequest::default() };
    Ok(KvClient::new(connect().await?).range(request).await.map(drop))
}

async fn watch(start_revision: i64) -> Outcome<Streaming<WatchResponse>> {
    let connection = connect().await?;
    let create = WatchCreateRequest { key: KEY.into(), start_revision, ..Default::default() };
    let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    let requests = stream::iter([request]).chain(stream::pending());
    let mut responses = WatchClient::new(connection).watch(requests).await?.into_inner();
    assert!(responses.message().await?.unwrap().created);
    Ok(responses)
}

async fn next_revision(responses: &mut Streaming<WatchResponse>) -> Result<i64, Code> {
    let next =
        timeout(STALL_TIMEOUT + MARGIN, responses.message()).await.expect("the watch is stale");
    Ok(next.map_err(|status| status.code())?.unwrap().events[0].kv.as_ref().unwrap().mod_revision)
}
