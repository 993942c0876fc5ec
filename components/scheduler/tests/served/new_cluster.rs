//! How soon a new cluster has all of its replicas.

use std::time::Duration;

use proto::schedulerpb::{RegionHeartbeatRequest, StoreHeartbeatRequest, StoreStats};

use crate::fixture::{Fixture, region, store};

/// A store gets a peer right after its first heartbeat, and not before. The region's leader
/// reports a peer that has caught up only in its next regular heartbeat.
#[tokio::test]
async fn a_new_cluster_has_three_replicas_within_five_seconds() {
    let mut fixture = Fixture::new().await;
    fixture.bootstrap(1).await;
    let mut stream = fixture.heartbeats().await;
    let mut known = region(1, b"", b"", &[1]);
    stream.report(known.clone()).await;
    for id in [2, 3] {
        fixture.put_store(store(id)).await.unwrap();
        let early = tokio::time::timeout(Duration::from_millis(500), stream.responses.message());
        assert!(early.await.is_err(), "a store that may not even run gets no peer");
        let stats = Some(StoreStats { store_id: id, ..StoreStats::default() });
        let request = StoreHeartbeatRequest { header: fixture.header(), stats };
        fixture.client.store_heartbeat(request).await.unwrap();
        let next = tokio::time::timeout(Duration::from_secs(5), stream.responses.message());
        let command = next.await.expect("in time").unwrap().unwrap();
        let peer = command.change_peer.unwrap().peer.unwrap();
        assert_eq!(peer.store_id, id);
        known.peers.push(peer);
        known.region_epoch.as_mut().unwrap().conf_ver += 1;
        let request = RegionHeartbeatRequest {
            header: fixture.header(),
            region: Some(known.clone()),
            leader: known.peers.first().copied(),
            pending_peers: known.peers[1..].to_vec(),
            ..RegionHeartbeatRequest::default()
        };
        stream.sender.send(request).await.unwrap();
    }
}
