//! A cluster of three stores and a scheduler, each in its own process, from the view of a client.

use bytes::Bytes;
use proto::kvrpcpb::{Context, RawGetRequest, RawPutRequest};
use proto::metapb::{Peer, Region};
use proto::tinykvext::StoreLoadRequest;
use proto::tinykvext::tiny_kv_ext_client::TinyKvExtClient;
use proto::tinykvpb::tiny_kv_client::TinyKvClient;
use rpc::SchedulerClient;
use test_support::cluster::{Cluster, Settings};
use test_support::wait::eventually;
use tonic::transport::Channel;
use util::Rng;

struct Client {
    scheduler: SchedulerClient,
}

impl Client {
    async fn region(&self, key: &str) -> Option<(Region, Peer)> {
        let found = self.scheduler.region(key.as_bytes()).await.ok()??;
        Some((found.region, found.leader?))
    }

    /// Returns a stub for the leader of a key's region, and the context for requests.
    async fn leader(&self, key: &str) -> Option<(TinyKvClient<Channel>, Context)> {
        let (region, peer) = self.region(key).await?;
        let address = self.scheduler.store(peer.on_store()).await.ok()??.address;
        let stub = TinyKvClient::connect_to(&address).await?;
        let context = Context {
            region_id: region.id,
            region_epoch: region.region_epoch,
            peer: Some(peer),
            ..Context::default()
        };
        Some((stub, context))
    }

    async fn put(&self, key: &str, value: &str) {
        eventually("a put", async || {
            let (mut stub, context) = self.leader(key).await?;
            let request = RawPutRequest {
                context: Some(context),
                key: Bytes::copy_from_slice(key.as_bytes()),
                value: Bytes::copy_from_slice(value.as_bytes()),
                cf: "default".to_owned(),
                ttl: 0,
            };
            let response = stub.raw_put(request).await.ok()?.into_inner();
            assert_eq!(response.error, "");
            response.region_error.is_none().then_some(())
        })
        .await;
    }

    async fn get(&self, key: &str) -> Option<Bytes> {
        eventually("a get", async || {
            let (mut stub, context) = self.leader(key).await?;
            let request = RawGetRequest {
                context: Some(context),
                key: Bytes::copy_from_slice(key.as_bytes()),
                cf: "default".to_owned(),
            };
            let response = stub.raw_get(request).await.ok()?.into_inner();
            assert_eq!(response.error, "");
            response
                .region_error
                .is_none()
                .then_some((!response.not_found).then_some(response.value))
        })
        .await
    }
}

trait ConnectTo: Sized {
    fn connect_to(address: &str) -> impl Future<Output = Option<Self>>;
}

impl ConnectTo for TinyKvClient<Channel> {
    async fn connect_to(address: &str) -> Option<Self> {
        let endpoint = tonic::transport::Endpoint::try_from(format!("http://{address}")).ok()?;
        Some(TinyKvClient::new(endpoint.connect().await.ok()?))
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn cluster_survives_a_leader_crash_and_a_full_restart() {
    let store = vec!["raftstore.region-heartbeat-period=200ms"];
    let mut cluster = Cluster::start(3, &Settings { store, ..Settings::default() });
    let rng = Rng::new(1);
    let scheduler_client =
        SchedulerClient::connect(&[cluster.address()], tinykv_client::Config::default(), rng)
            .await
            .unwrap();
    let client = Client { scheduler: scheduler_client };
    client.put("k1", "v1").await;
    assert_eq!(client.get("k1").await.unwrap(), "v1");

    // The scheduler adds peers until the region has three.
    eventually("three replicas", async || {
        let (region, _) = client.region("k1").await?;
        (region.voters().count() == 3).then_some(())
    })
    .await;
    client.put("k2", "v2").await;

    // The test kills the leader. Another store takes over.
    let (_, leader) = client.region("k1").await.unwrap();
    let lost = client.scheduler.store(leader.on_store()).await.unwrap().unwrap().address;
    let lost = cluster.index_of(&lost);
    cluster.kill_store(lost);
    client.put("k3", "v3").await;
    for (key, value) in [("k1", "v1"), ("k2", "v2"), ("k3", "v3")] {
        assert_eq!(client.get(key).await.unwrap(), value);
    }

    // The test kills all processes, and starts them again on their data.
    let others = (0..3).filter(|place| *place != lost);
    others.for_each(|place| cluster.kill_store(place));
    drop(client);
    cluster.stop_scheduler();
    cluster.start_scheduler();
    (0..3).for_each(|place| cluster.start_store(place));
    let rng = Rng::new(2);
    let scheduler_client =
        SchedulerClient::connect(&[cluster.address()], tinykv_client::Config::default(), rng)
            .await
            .unwrap();
    let client = Client { scheduler: scheduler_client };
    for (key, value) in [("k1", "v1"), ("k2", "v2"), ("k3", "v3")] {
        assert_eq!(client.get(key).await.unwrap(), value);
    }
    client.put("k4", "v4").await;

    // A store that stops gracefully transfers its leaders first.
    cluster.stop_store(2);
    assert_eq!(client.get("k4").await.unwrap(), "v4");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_region_counts_its_reads_and_writes() {
    let cluster = Cluster::start(1, &Settings::default());
    let addresses = [cluster.address()];
    let connecting =
        SchedulerClient::connect(&addresses, tinykv_client::Config::default(), Rng::new(1));
    let client = Client { scheduler: connecting.await.unwrap() };
    client.put("k", "v0").await;
    let (region, leader) = client.region("k").await.unwrap();
    let address = client.scheduler.store(leader.on_store()).await.unwrap().unwrap().address;
    let endpoint = tonic::transport::Endpoint::try_from(format!("http://{address}")).unwrap();
    let mut store = TinyKvExtClient::new(endpoint.connect().await.unwrap());
    let mut load = async || {
        let load = store.store_load(StoreLoadRequest {}).await.unwrap().into_inner();
        assert_eq!((load.regions.len(), load.regions_left_out), (1, 0));
        load.regions.into_iter().next().unwrap()
    };
    let before = load().await;
    assert_eq!((before.region_id, &before.end_key), (region.id, &region.end_key));
    for value in ["v1", "v2", "v3"] {
        client.put("k", value).await;
    }
    client.get("k").await;
    let after = load().await;
    let new = (after.snapshots - before.snapshots, after.blind_writes - before.blind_writes);
    assert_eq!((new, after.computed_writes), ((1, 3), 0));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn one_request_splits_a_region_at_several_encoded_keys() {
    let cluster = Cluster::start(1, &Settings::default());
    let config = tinykv_client::Config::default();
    let rng = Rng::new(1);
    let scheduler = SchedulerClient::connect(&[cluster.address()], config, rng).await.unwrap();
    let client = Client { scheduler };
    client.put("k", "v").await;
    let context = Some(client.leader("k").await.unwrap().1);
    let address = format!("http://{}", cluster.store_address(0));
    let channel = tonic::transport::Endpoint::try_from(address).unwrap().connect().await.unwrap();
    let mut stub = proto::tikvpb::tikv_client::TikvClient::new(channel);
    let mut request = proto::tikvpb::SplitRegionRequest { context, ..Default::default() };
    let rejected = stub.split_region(request.clone()).await.unwrap_err();
    assert!(rejected.message().contains("a split needs"), "{rejected}");

    request.split_keys = ["m", "c", "", "x", "m"].map(Bytes::from).into();
    let response = stub.split_region(request.clone()).await.unwrap().into_inner();
    let ends: Vec<_> = response.regions.iter().map(|region| region.end_key.to_vec()).collect();
    let at = |key: &[u8]| [key, &[0; 7][..], &[0xf8][..]].concat();
    assert_eq!(ends, [at(b"c"), at(b"m"), at(b"x"), Vec::new()], "{response:?}");
    assert!(stub.split_region(request).await.unwrap().into_inner().region_error.is_some());
    assert_eq!(client.get("k").await.unwrap(), "v");
}
