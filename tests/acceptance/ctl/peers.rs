//! Changes of peers that would stop a region.

use proto::StoreId;
use proto::metapb::{Peer, StoreState};
use proto::tinykvext::StoreChange;
use rpc::Cluster as _;
use test_support::cluster::{Cluster, Settings};
use test_support::wait::eventually;
use tinykv_client::Client;

#[tokio::test]
async fn add_peer_rejects_unavailable_stores() {
    let cluster = Cluster::start(
        1,
        &Settings { scheduler: vec!["replication.max-replicas=1"], ..Settings::default() },
    );
    let client = Client::connect(cluster.address()).await.unwrap();
    client.raw().put("a", "1").await.unwrap();
    let scheduler = client.scheduler();
    let region = scheduler.region(b"a").await.unwrap().unwrap().region;
    let mut store = scheduler.store(StoreId::new(region.peers[0].store_id)).await.unwrap().unwrap();
    let id = scheduler.alloc_id().await.unwrap();
    store.id = id;
    store.address = "127.0.0.1:1".to_owned();
    scheduler.put_store(&store).await.unwrap();
    let peer = Peer { id: scheduler.alloc_id().await.unwrap(), store_id: id };
    let rejected = client.admin().add_peer(&region, peer).await.unwrap_err();
    assert!(rejected.to_string().contains("does not respond"), "{rejected}");

    eventually("the removal of the store", async || {
        scheduler.change_store(StoreId::new(id), StoreChange::Remove).await.ok()?;
        scheduler
            .store(StoreId::new(id))
            .await
            .ok()?
            .filter(|store| store.state() != StoreState::Up)
    })
    .await;
    let rejected = client.admin().add_peer(&region, peer).await.unwrap_err();
    assert!(rejected.to_string().contains("removed"), "{rejected}");

    let lost = scheduler.alloc_id().await.unwrap();
    store.id = lost;
    store.address = "127.0.0.1:2".to_owned();
    scheduler.put_store(&store).await.unwrap();
    let forget =
        async || scheduler.change_store(StoreId::new(lost), StoreChange::Forget).await.ok();
    eventually("the store to count as down", forget).await;
    let peer = Peer { store_id: lost, ..peer };
    let rejected = client.admin().add_peer(&region, peer).await.unwrap_err();
    assert!(rejected.to_string().contains("has been removed"), "{rejected}");
    client.raw().put("a", "2").await.unwrap();
}
