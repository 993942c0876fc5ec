//! A scheduler in the process of the test, with a simulated disk.

use std::sync::Arc;

use engine::{Engine, Faults, Faulty, Layout};
use proto::etcdserverpb::kv_client::KvClient;
use proto::metapb::{Peer, Region, RegionEpoch, Store};
use proto::schedulerpb::scheduler_client::SchedulerClient;
use proto::schedulerpb::{
    BootstrapRequest, GetMembersRequest, PutStoreRequest, RegionHeartbeatRequest, RequestHeader,
    TsoRequest,
};
use scheduler::Environment;
use scheduler::config::Config;
use scheduler::error::NodeError;
use scheduler::node::Running;
use server_common::{About, Failure};
use slog::{Discard, Logger, o};
use test_support::wait::TIMEOUT;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tonic::transport::{Channel, Endpoint};
use util::clock::{Clock, SystemClock};
use util::shutdown::Stop;
use util::worker::Worker;

pub(crate) type Client = SchedulerClient<Channel>;

pub(crate) struct Fixture {
    pub(crate) channel: Channel,
    pub(crate) client: Client,
    pub(crate) url: String,
    pub(crate) cluster_id: u64,
    pub(crate) status_addr: Option<std::net::SocketAddr>,
    pub(crate) engine: Arc<Faulty>,
    pub(crate) faults: Arc<Faults>,
    pub(crate) failure: Arc<Failure>,
    stop: Stop,
    serving: JoinHandle<(Result<(), NodeError>, Vec<Worker>)>,
}

pub(crate) fn config() -> Config {
    let anywhere = "127.0.0.1:0".to_owned();
    Config { client_urls: format!("http://{anywhere}"), status_addr: anywhere, ..Config::default() }
}

impl Fixture {
    pub(crate) async fn new() -> Self {
        Self::with(config(), Arc::new(SystemClock)).await
    }

    pub(crate) async fn with(config: Config, clock: Arc<dyn Clock>) -> Self {
        let faults = Arc::new(Faults::default());
        let engine = Arc::new(Faulty::new(Layout::Raft, Arc::clone(&faults)));
        Self::on(engine, faults, &config, clock).await.expect("the scheduler starts")
    }

    pub(crate) async fn on(
        engine: Arc<Faulty>,
        faults: Arc<Faults>,
        config: &Config,
        clock: Arc<dyn Clock>,
    ) -> Result<Self, NodeError> {
        let stop = Stop::new();
        let failure = Arc::new(Failure::new(stop.trigger()));
        let logger = Logger::root(Discard, o!());
        let environment = Environment {
            engine: Arc::clone(&engine) as Arc<dyn Engine>,
            clock,
            failure: Arc::clone(&failure),
            about: About::of(config),
            logger: logger.clone(),
        };
        // A scheduler waits for its etcd without a limit.
        let starting = tokio::time::timeout(TIMEOUT, Running::start(config, environment));
        let running = starting.await.expect("the scheduler starts in time")?;
        let addr = running.addr;
        let status_addr = running.status_addr;
        let stopping = stop.stopping();
        let serving = tokio::spawn(async move { running.serve(&stopping, &logger).await });
        let url = format!("http://{addr}");
        let channel = channel(&url).await;
        let mut client = SchedulerClient::new(channel.clone());
        let members = client.get_members(GetMembersRequest::default()).await.unwrap().into_inner();
        let cluster_id = members.header.unwrap().cluster_id;
        let fixture = Fixture {
            channel,
            client,
            url,
            cluster_id,
            status_addr,
            engine,
            faults,
            failure,
            stop,
            serving,
        };
        Ok(fixture)
    }

    /// Simulates a power failure: unsynced writes are lost, and a new scheduler starts.
    pub(crate) async fn crash(self, config: &Config, clock: Arc<dyn Clock>) -> Self {
        let engine = Arc::new(self.engine.crash(0));
        let faults = Arc::clone(&self.faults);
        self.stop().await;
        Self::on(engine, faults, config, clock).await.expect("the scheduler restarts")
    }

    /// Stops the scheduler, and waits until all its threads have ended.
    pub(crate) async fn stop(self) {
        let Fixture { channel, client, stop, serving, .. } = self;
        drop((channel, client));
        stop.ask();
        let (_, workers) = serving.await.expect("the serving task must not panic");
        tokio::task::spawn_blocking(|| {
            for worker in workers {
                worker.join().expect("no thread panics");
            }
        })
        .await
        .unwrap();
    }

    /// Ends the scheduler without a graceful stop.
    pub(crate) fn crash_without_shutdown(self) {
        let Fixture { serving, stop, .. } = self;
        serving.abort();
        // Dropping it would stop the scheduler gracefully.
        std::mem::forget(stop);
    }

    #[expect(clippy::unnecessary_wraps, reason = "a request has it as an option")]
    pub(crate) fn header(&self) -> Option<RequestHeader> {
        Some(RequestHeader { cluster_id: self.cluster_id })
    }

    pub(crate) fn kv(&self) -> KvClient<Channel> {
        KvClient::new(self.channel.clone())
    }

    /// Bootstraps the cluster with store 1, and registers the other stores.
    pub(crate) async fn bootstrap(&mut self, stores: u64) {
        let request = BootstrapRequest { header: self.header(), store: Some(store(1)) };
        let response = self.client.bootstrap(request).await.unwrap().into_inner();
        assert_eq!(response.header.unwrap().error, None);
        for id in 2..=stores {
            self.put_store(store(id)).await.unwrap();
        }
    }

    pub(crate) async fn put_store(&mut self, store: Store) -> Result<(), tonic::Status> {
        let request = PutStoreRequest { header: self.header(), store: Some(store) };
        let response = self.client.put_store(request).await?.into_inner();
        assert_eq!(response.header.unwrap().error, None);
        Ok(())
    }

    /// Opens a stream for region heartbeats and commands.
    pub(crate) async fn heartbeats(&mut self) -> Heartbeats {
        let (sender, receiver) = mpsc::channel(16);
        let responses =
            self.client.region_heartbeat(Requests(receiver)).await.unwrap().into_inner();
        Heartbeats { header: self.header(), sender, responses }
    }

    /// Sends `count` requests for `each` timestamps, and returns the timestamps as numbers.
    pub(crate) async fn timestamps(
        &mut self,
        count: usize,
        each: u32,
    ) -> Result<Vec<u64>, tonic::Status> {
        let (sender, receiver) = mpsc::channel(16);
        let mut responses = self.client.tso(Requests(receiver)).await?.into_inner();
        let mut given = Vec::new();
        for _ in 0..count {
            let request = TsoRequest { header: self.header(), count: each };
            sender.send(request).await.expect("the stream is open");
            let response = responses.message().await?.expect("one response per request");
            assert_eq!(response.count, each);
            given.push(scheduler::time::tso::compose(response.timestamp.unwrap()).get());
        }
        Ok(given)
    }
}

pub(crate) struct Heartbeats {
    header: Option<RequestHeader>,
    pub(crate) sender: mpsc::Sender<RegionHeartbeatRequest>,
    pub(crate) responses: tonic::Streaming<proto::schedulerpb::RegionHeartbeatResponse>,
}

impl Heartbeats {
    pub(crate) async fn report(&self, region: Region) {
        let leader = region.peers.first().copied();
        let request = RegionHeartbeatRequest {
            header: self.header,
            region: Some(region),
            leader,
            ..RegionHeartbeatRequest::default()
        };
        self.sender.send(request).await.expect("the stream is open");
    }
}

pub(crate) async fn channel(url: &str) -> Channel {
    Endpoint::try_from(url.to_owned())
        .unwrap()
        .connect()
        .await
        .expect("the scheduler accepts connections")
}

/// A stream of requests.
pub(crate) struct Requests<T>(pub(crate) mpsc::Receiver<T>);

impl<T> tonic::codegen::tokio_stream::Stream for Requests<T> {
    type Item = T;

    fn poll_next(
        mut self: std::pin::Pin<&mut Self>,
        cx: &mut std::task::Context<'_>,
    ) -> std::task::Poll<Option<T>> {
        self.0.poll_recv(cx)
    }
}

pub(crate) fn store(id: u64) -> Store {
    Store { id, address: format!("127.0.0.1:{}", 20160 + id), ..Store::default() }
}

/// Creates a region with one peer on each store. The first peer is the leader.
pub(crate) fn region(id: u64, start: &[u8], end: &[u8], stores: &[u64]) -> Region {
    let peer = |&store_id: &u64| Peer { id: id * 100 + store_id, store_id };
    Region {
        id,
        start_key: start.to_vec().into(),
        end_key: end.to_vec().into(),
        region_epoch: Some(RegionEpoch { conf_ver: 1, version: 1 }),
        peers: stores.iter().map(peer).collect(),
        merge: None,
        learners: Vec::new(),
        replacement: None,
    }
}
