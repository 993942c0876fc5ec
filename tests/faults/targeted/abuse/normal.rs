//! Well-behaved clients, which expect to be served.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use bytes::Bytes;
use proto::etcdserverpb::PutRequest;
use proto::etcdserverpb::kv_client::KvClient;
use proto::kvrpcpb::{Context, RawGetRequest, RawPutRequest};
use proto::tinykvpb::tiny_kv_client::TinyKvClient;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tonic::transport::Channel;

use super::{Target, connect};

/// The number of clients of the store.
const CLIENTS: usize = 8;

/// The longest time that a client waits for a response other than *busy*.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);

/// The pause after a response that says *busy*.
const PAUSE: Duration = Duration::from_millis(2);

/// Some clients that send one request after the other.
pub(crate) struct NormalClients {
    clients: JoinSet<()>,
    responses: Arc<AtomicU64>,
    is_over: Arc<AtomicBool>,
}

impl NormalClients {
    pub(crate) async fn start(target: &Target) -> Self {
        let responses = Arc::<AtomicU64>::default();
        let is_over = Arc::<AtomicBool>::default();
        let mut clients = JoinSet::new();
        for number in 0..CLIENTS {
            let stub = TinyKvClient::new(connect(&target.store).await.unwrap());
            let responses = Arc::clone(&responses);
            let is_over = Arc::clone(&is_over);
            let context = target.context.clone();
            clients.spawn(async move {
                while !is_over.load(Relaxed) {
                    let served =
                        timeout(RESPONSE_TIMEOUT, exchange(stub.clone(), &context, number));
                    served.await.expect("a well-behaved client is served");
                    responses.fetch_add(2, Relaxed);
                }
            });
        }
        let mut stub = KvClient::new(connect(&target.scheduler).await.unwrap());
        let has_ended = Arc::clone(&is_over);
        clients.spawn(async move {
            while !has_ended.load(Relaxed) {
                let key = Bytes::from_static(b"/tidb/tame");
                let put = stub.put(PutRequest { key, ..PutRequest::default() });
                let response =
                    timeout(RESPONSE_TIMEOUT, put).await.expect("the scheduler responds");
                // A rejection is a response, too: then the client tries again.
                if response.is_err() {
                    sleep(PAUSE).await;
                }
            }
        });
        NormalClients { clients, responses, is_over }
    }

    /// Returns the number of responses per second, measured for this time.
    #[expect(clippy::cast_precision_loss, reason = "counts are small")]
    pub(crate) async fn rate(&self, length: Duration) -> f64 {
        let before = self.responses.load(Relaxed);
        sleep(length).await;
        (self.responses.load(Relaxed) - before) as f64 / length.as_secs_f64()
    }

    /// Stops the clients. Panics if one of them was not served.
    pub(crate) async fn stop(self) {
        self.is_over.store(true, Relaxed);
        self.clients.join_all().await;
    }
}

/// Writes a key and reads it. A busy store is asked again.
async fn exchange(mut stub: TinyKvClient<Channel>, context: &Context, number: usize) {
    let key = Bytes::from(format!("tame{number}"));
    loop {
        let request = RawPutRequest {
            context: Some(context.clone()),
            key: key.clone(),
            value: Bytes::from_static(b"value"),
            ..RawPutRequest::default()
        };
        let put = stub.raw_put(request).await;
        if put.is_ok_and(|response| response.into_inner().region_error.is_none()) {
            break;
        }
        sleep(PAUSE).await;
    }
    loop {
        let context = Some(context.clone());
        let key = key.clone();
        let cf = String::new();
        if let Ok(response) = stub.raw_get(RawGetRequest { context, key, cf }).await
            && let response = response.into_inner()
            && response.region_error.is_none()
        {
            assert_eq!(response.value, "value");
            return;
        }
        sleep(PAUSE).await;
    }
}
