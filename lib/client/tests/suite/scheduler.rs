//! The scheduler client with a real scheduler and an unreliable network.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use proto::metapb::{Peer, Region, RegionEpoch, Store};
use proto::schedulerpb::{RegionHeartbeatRequest, StoreStats};
use proto::{RegionId, StoreId};
use rpc::SchedulerClient;
use test_support::wait::repeat_until;
use tinykv_client::error::Cause;
use tinykv_client::{Config, Timestamp};
use util::Rng;

use crate::config;
use crate::real::Scheduler;

fn store(id: u64) -> Store {
    Store { id, address: format!("127.0.0.1:{}", 20160 + id), ..Store::default() }
}

fn region(id: u64, start: &'static str, end: &'static str) -> Region {
    Region {
        id,
        start_key: Bytes::from(start),
        end_key: Bytes::from(end),
        region_epoch: Some(RegionEpoch { conf_ver: 1, version: 1 }),
        peers: vec![Peer { id: id * 10, store_id: 1 }],
        merge: None,
        learners: Vec::new(),
        replacement: None,
    }
}

fn report(region: Region) -> RegionHeartbeatRequest {
    let leader = region.peers.first().copied();
    RegionHeartbeatRequest { region: Some(region), leader, ..RegionHeartbeatRequest::default() }
}

#[tokio::test]
async fn bootstrap_is_exclusive_and_idempotent() {
    let scheduler = Scheduler::start().await;
    let client = scheduler.client().await;
    assert!(!client.is_bootstrapped().await.unwrap());
    let early = client.stores(true).await.unwrap_err();
    assert_eq!(*early.cause(), Cause::NotBootstrapped);
    assert!(early.is_retryable());

    assert!(client.bootstrap(&store(1)).await.unwrap());
    assert!(client.is_bootstrapped().await.unwrap());
    assert!(client.bootstrap(&store(1)).await.unwrap(), "this store bootstrapped it earlier");
    assert!(!client.bootstrap(&store(2)).await.unwrap(), "another store was first");

    let (members, leader) = client.members().await.unwrap();
    assert_eq!((members.len(), leader.as_ref()), (1, members.first()));
    let first = client.alloc_id().await.unwrap();
    let second = client.alloc_id().await.unwrap();
    assert!(0 < first && first < second);
    let settings = client.cluster_config().await.unwrap();
    assert_eq!(settings.id, client.cluster_id());
    client.put_cluster_config(&settings).await.unwrap();
}

#[tokio::test]
async fn stores_regions_and_the_safe_point_are_stored() {
    let scheduler = Scheduler::start().await;
    let client = scheduler.client().await;
    assert!(client.bootstrap(&store(1)).await.unwrap());
    client.put_store(&store(2)).await.unwrap();
    assert_eq!(client.stores(false).await.unwrap(), vec![store(1), store(2)]);
    assert_eq!(client.store(StoreId::new(2)).await.unwrap(), Some(store(2)));
    assert_eq!(client.store(StoreId::new(9)).await.unwrap(), None);
    let stats = StoreStats { store_id: 1, capacity: 100, available: 50, ..StoreStats::default() };
    client.store_heartbeat(&stats).await.unwrap();
    let found = client.store_status(StoreId::new(1)).await.unwrap().unwrap();
    assert_eq!(found.stats.unwrap().available, 50);

    let heartbeats = client.region_heartbeats(|_| {});
    let left = region(2, "", "m");
    let right = region(3, "m", "");
    for region in [&left, &right] {
        heartbeats.report(report(region.clone())).unwrap();
    }
    let found = || async { client.region(b"z").await.unwrap() };
    let found = repeat_until(found, Option::is_some).await.unwrap();
    assert_eq!((&found.region, found.leader), (&right, Some(right.peers[0])));
    assert_eq!(client.region_by_id(RegionId::new(3)).await.unwrap().unwrap().region, right);
    assert_eq!(client.region_by_id(RegionId::new(99)).await.unwrap(), None);
    let all = client.scan_regions(b"", b"", 0).await.unwrap();
    assert_eq!(all.iter().map(|found| found.region.id).collect::<Vec<_>>(), [2, 3]);
    assert_eq!(client.scan_regions(b"a", b"", 1).await.unwrap().len(), 1);
    assert!(client.scan_regions(b"b", b"a", 1).await.is_err_and(|error| !error.is_retryable()));

    let (id, peers) = client.ask_split(&right).await.unwrap();
    assert!(id > RegionId::new(0) && peers.len() == 1);
    assert_eq!(client.operator(RegionId::new(99)).await.unwrap(), None);
    assert_eq!(client.gc_safe_point().await.unwrap(), Timestamp::new(0));
    let raise = |number| client.update_gc_safe_point(Timestamp::new(number));
    assert_eq!(raise(100).await.unwrap(), Timestamp::new(100));
    assert_eq!(raise(50).await.unwrap(), Timestamp::new(100), "the safe point never decreases");
    assert_eq!(client.gc_safe_point().await.unwrap(), Timestamp::new(100));
}

#[tokio::test]
async fn concurrent_callers_get_unique_increasing_timestamps() {
    let scheduler = Scheduler::start().await;
    let client = scheduler.client().await;
    let mut tasks = Vec::new();
    for _ in 0..20 {
        let client = client.clone();
        tasks.push(tokio::spawn(async move {
            let mut taken = Vec::new();
            for _ in 0..100 {
                taken.push(client.timestamp().await.unwrap());
            }
            assert!(taken.is_sorted_by(|a, b| a < b));
            taken
        }));
    }
    let mut all = Vec::new();
    for task in tasks {
        all.extend(task.await.unwrap());
    }
    all.sort_unstable();
    assert!(all.is_sorted_by(|a, b| a < b), "timestamps must be unique");
    assert!(client.timestamp().await.unwrap() > *all.last().unwrap());
}

#[tokio::test]
async fn a_broken_network_only_delays_calls_and_streams() {
    let scheduler = Scheduler::start().await;
    let client = scheduler.client().await;
    assert!(client.bootstrap(&store(1)).await.unwrap());
    let broken = Arc::new(Mutex::new(0));
    let count = Arc::clone(&broken);
    let heartbeats = client.region_heartbeats(move |response| {
        *count.lock() += u32::from(response.is_err());
    });
    heartbeats.report(report(region(2, "", ""))).unwrap();
    let first = client.timestamp().await.unwrap();
    let known = || async { client.region_by_id(RegionId::new(2)).await.unwrap() };
    repeat_until(known, Option::is_some).await;

    let target = scheduler.gate.close().expect("it was open");
    let waiting = {
        let client = client.clone();
        tokio::spawn(async move { (client.timestamp().await, client.alloc_id().await) })
    };
    repeat_until(|| async { *broken.lock() }, |&count| count > 1).await;
    assert!(!waiting.is_finished(), "no scheduler responds");
    scheduler.gate.open(target);
    let (second, id) = waiting.await.unwrap();
    assert!(second.unwrap() > first && id.unwrap() > 0);
    heartbeats.report(report(region(3, "", ""))).unwrap();
    let known = || async { client.region_by_id(RegionId::new(3)).await.unwrap() };
    repeat_until(known, Option::is_some).await;
}

#[tokio::test]
async fn a_timeout_returns_the_attempts() {
    let scheduler = Scheduler::start().await;
    let patience = Duration::from_millis(300);
    let client = scheduler.client_with(Config { scheduler_total: patience, ..config() }).await;
    scheduler.gate.close();
    for error in [client.alloc_id().await.unwrap_err(), client.timestamp().await.unwrap_err()] {
        assert_eq!(*error.cause(), Cause::Exhausted);
        assert!(error.is_retryable() && error.attempts().count() > 0, "{error}");
    }
    let addr = scheduler.gate.addr().to_string();
    let config = Config { scheduler_total: patience, ..config() };
    let rejected = SchedulerClient::connect(&[&addr], config.clone(), Rng::new(1)).await;
    let error = rejected.err().expect("the gate is closed");
    assert!(error.is_retryable() && error.attempts().count() > 1, "{error}");
    let rejected = SchedulerClient::connect(&["nowhere"], config, Rng::new(1)).await;
    assert!(matches!(rejected.err().expect("no port").cause(), Cause::Invalid(_)));
}

#[tokio::test]
async fn a_client_waits_for_the_scheduler_and_ignores_unused_addresses() {
    let scheduler = Scheduler::start().await;
    let target = scheduler.gate.close().expect("it was open");
    let addr = scheduler.gate.addr().to_string();
    let addresses = format!("127.0.0.1:1,{addr}");
    let connecting = tokio::spawn(async move {
        SchedulerClient::connect(&[&addresses], config(), Rng::new(1)).await
    });
    tokio::task::yield_now().await;
    scheduler.gate.open(target);
    let client = connecting.await.unwrap().unwrap();
    assert!(client.timestamp().await.unwrap().physical_ms() > 1_700_000_000_000);
}
