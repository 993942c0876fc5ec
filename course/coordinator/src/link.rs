//! Connects a client to a simulation. The client's futures must be `Send`, whereas a simulation belongs to one thread, so the
//! link only passes calls on through a channel.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use proto::kvrpcpb::Context;
use proto::metapb::{Peer, Region};
use proto::tikvpb::batched_request::Request as AnyRequest;
use proto::tikvpb::batched_response::Response as AnyResponse;
use proto::{StoreId, Timestamp};
use rpc::error::Cause;
use rpc::failure::Failure;
use rpc::{Config, Environment, Error, Result, Rpc};
use test_support::executor::Time;
use tinykv_client::Client;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::sync::oneshot;
use util::Rng;

/// How often a client asks the scheduler before it gives up.
const SCHEDULER_ATTEMPTS: usize = 4;

/// What a client asks of the simulation. If a sender is dropped, the client waits for its timeout.
pub enum Call {
    /// Run a task of the client in the background.
    Spawn(BoxFuture<'static, ()>),
    /// Issue a timestamp.
    Timestamp(oneshot::Sender<Timestamp>),
    /// Find the region of an encoded key, with its leader.
    Region(Vec<u8>, oneshot::Sender<(Region, Option<Peer>)>),
    /// Send a request to the peer in the context.
    Store(Box<(Context, AnyRequest)>, oneshot::Sender<Result<AnyResponse, Failure>>),
}

/// The environment of a simulated client.
pub struct Link {
    time: Arc<Time>,
    calls: UnboundedSender<Call>,
    config: Config,
}

/// Returns a client and its calls, which end when the client and its tasks are gone.
pub fn connect(
    time: &Arc<Time>,
    config: Config,
    rng: Rng,
) -> (Client<Link>, UnboundedReceiver<Call>) {
    let config = Config { holds_safe_point: false, ..config };
    #[expect(clippy::disallowed_methods, reason = "a destructor may spawn a task, and cannot wait")]
    let (calls, receiver) = unbounded_channel();
    let link = Link { time: Arc::clone(time), calls, config: config.clone() };
    (Client::with_environment(link, config, Arc::clone(time) as _, rng), receiver)
}

impl Link {
    async fn ask<T>(
        &self,
        timeout: Duration,
        call: impl FnOnce(oneshot::Sender<T>) -> Call,
    ) -> Option<T> {
        let (reply, response) = oneshot::channel();
        // The channel is closed only if the client has crashed.
        let _ = self.calls.send(call(reply));
        let deadline = self.time.now() + timeout;
        if let Some(Ok(response)) = self.time.within(timeout, response).await {
            return Some(response);
        }
        self.time.sleep_until(deadline).await;
        None
    }

    async fn ask_scheduler<T>(&self, call: impl Fn(oneshot::Sender<T>) -> Call) -> Result<T> {
        for _ in 0..SCHEDULER_ATTEMPTS {
            if let Some(response) = self.ask(self.config.scheduler_timeout, &call).await {
                return Ok(response);
            }
        }
        Err(Error::without_attempts("reach the scheduler", Cause::Exhausted))
    }
}

impl Environment for Link {
    fn sleep(&self, duration: Duration) -> impl Future<Output = ()> + Send {
        self.time.sleep(duration)
    }

    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        let _ = self.calls.send(Call::Spawn(Box::pin(task)));
    }

    async fn timestamp(&self) -> Result<Timestamp> {
        self.ask_scheduler(Call::Timestamp).await
    }

    async fn region(&self, key: &[u8]) -> Result<Option<(Region, Option<Peer>)>> {
        self.ask_scheduler(|reply| Call::Region(key.to_vec(), reply)).await.map(Some)
    }

    async fn set_service_safe_point(
        &self,
        _: &str,
        at: Timestamp,
        _: Duration,
    ) -> Result<Timestamp> {
        Ok(at)
    }

    async fn call<R: Rpc>(&self, request: &R, context: Context) -> Result<R::Response, Failure> {
        let request = request.clone().into_batch().expect("transactional requests can be batched");
        let timeout = self.config.store_timeout;
        let response = self.ask(timeout, |reply| Call::Store(Box::new((context, request)), reply));
        let response = response.await.ok_or_else(|| Failure::from_timeout(timeout))??;
        Ok(R::from_batch(response).expect("a response has the type of its request"))
    }

    fn forget_store(&self, _: StoreId) {}
}
