//! Parts of PD's API that need real stores.

use proto::pdpb::SplitRegionsRequest;
use proto::pdpb::pd_client::PdClient;
use proto::schedulerpb::RequestHeader;
use rpc::Cluster as _;
use test_support::cluster::testbed::wait_for_replicas;
use test_support::cluster::{Cluster, Settings, status_page};
use tinykv_client::Client;
use tonic::transport::Endpoint;

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn scheduler_splits_regions_and_knows_the_status_ports() {
    let cluster = Cluster::start(1, &Settings::default());
    let client = Client::connect(cluster.address()).await.unwrap();
    client.raw().put("a", "1").await.unwrap();
    let endpoint = Endpoint::try_from(format!("http://{}", cluster.address())).unwrap();
    let mut pd = PdClient::new(endpoint.connect().await.unwrap());
    let cluster_id = client.scheduler().cluster_id();
    let header = Some(RequestHeader { cluster_id });
    // The second request finds its boundaries in place.
    for new_regions in [2, 0] {
        let request = SplitRegionsRequest { header, split_keys: vec!["f".into(), "m".into()] };
        let response = pd.split_regions(request).await.unwrap().into_inner();
        assert_eq!((response.finished_percentage, response.regions_id.len()), (100, new_regions));
    }
    let store = client.scheduler().stores(false).await.unwrap().remove(0);
    assert!(status_page(&store.status_address, "/metrics").unwrap().contains("tinykv_"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn many_splits_finish_while_the_leaders_are_balanced() {
    let settings = Settings { store: launcher::FAST_HEARTBEATS.into(), ..Settings::default() };
    let cluster = Cluster::start(3, &settings);
    let client = Client::connect(cluster.address()).await.unwrap();
    wait_for_replicas(&client).await;
    let endpoint = Endpoint::try_from(format!("http://{}", cluster.address())).unwrap();
    let mut pd = PdClient::new(endpoint.connect().await.unwrap());
    let header = Some(RequestHeader { cluster_id: client.scheduler().cluster_id() });
    let split_keys = (0..40).map(|number| format!("k{number:02}").into()).collect();
    let response = pd.split_regions(SplitRegionsRequest { header, split_keys }).await.unwrap();
    assert_eq!(response.into_inner().finished_percentage, 100);
}
