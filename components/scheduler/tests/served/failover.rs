//! Several schedulers over a real etcd, and changes of their leader.

use std::sync::Arc;

use bytes::Bytes;
use proto::etcdserverpb::kv_client::KvClient;
use proto::etcdserverpb::lease_client::LeaseClient;
use proto::etcdserverpb::{LeaseKeepAliveRequest, LeaseRevokeRequest, PutRequest, RangeRequest};
use proto::mvccpb::KeyValue;
use proto::schedulerpb::{AllocIdRequest, GetMembersRequest, TsoRequest};
use scheduler::config::Config;
use scheduler::metadata::replicated::endpoints::Endpoints;
use scheduler::time::tso::compose;
use security::Security;
use test_support::wait::repeat_until;
use tonic::Code;
use tonic::codegen::tokio_stream;
use util::clock::SystemClock;
use util::units::Period;

use crate::fixture::{Fixture, channel, config, store};
use test_support::etcd::{Etcd, reserve_address};

fn member(etcd: &[String], name: &str) -> Config {
    Config {
        name: name.to_owned(),
        etcd_endpoints: etcd.to_vec(),
        lease: Period::secs(1),
        ..config()
    }
}

async fn start(etcd: &[String], name: &str) -> Fixture {
    Fixture::with(member(etcd, name), Arc::new(SystemClock)).await
}

/// Returns the leader that this scheduler reports.
async fn leader(fixture: &Fixture) -> Option<String> {
    let mut client = fixture.client.clone();
    let members = client.get_members(GetMembersRequest::default()).await.unwrap().into_inner();
    members.leader.map(|leader| leader.name)
}

/// Returns a timestamp from the first scheduler that issues one.
async fn timestamp(all: &[&Fixture]) -> Option<u64> {
    for fixture in all {
        let mut client = fixture.client.clone();
        let request = TsoRequest { header: fixture.header(), count: 10 };
        let (sender, receiver) = tokio::sync::mpsc::channel(1);
        sender.send(request).await.unwrap();
        let Ok(responses) = client.tso(crate::fixture::Requests(receiver)).await else { continue };
        if let Ok(Some(response)) = responses.into_inner().message().await {
            return Some(compose(response.timestamp.unwrap()).get());
        }
    }
    None
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn timestamps_and_ids_increase_across_failovers() {
    let etcd = Etcd::start_members(3).await;
    let mut all = Vec::new();
    for name in ["a", "b", "c"] {
        all.push((name.to_owned(), start(&etcd.urls, name).await));
    }
    assert!(all.iter().all(|(_, fixture)| fixture.cluster_id == all[0].1.cluster_id));
    let mut newest = 0;
    let mut newest_id = 0;
    let mut gaps = Vec::new();
    for round in 0..2 {
        let see = || async {
            let mut seen = Vec::new();
            for (_, fixture) in &all {
                seen.push(leader(fixture).await);
            }
            seen
        };
        let agree = |seen: &Vec<Option<String>>| {
            seen[0].is_some() && seen.iter().all(|leader| *leader == seen[0])
        };
        let name = repeat_until(see, agree).await[0].clone().unwrap();
        let place = all.iter().position(|(other, _)| *other == name).unwrap();
        let (_, mut leading) = all.remove(place);
        if round == 0 {
            leading.bootstrap(1).await;
        }
        for _ in 0..100 {
            let given = timestamp(&[&leading]).await.expect("the leader issues timestamps");
            assert!(given - 9 > newest, "{given} after {newest}");
            newest = given;
        }
        let request = AllocIdRequest { header: leading.header() };
        let id = leading.client.alloc_id(request).await.unwrap().into_inner().id;
        assert!(id > newest_id);
        newest_id = id;
        for (_, follower) in &mut all {
            let request = AllocIdRequest { header: follower.header() };
            let rejected = follower.client.alloc_id(request).await.unwrap_err();
            assert_eq!((rejected.code(), rejected.message()), (Code::Unavailable, "not leader"));
        }
        // The scheduler does not revoke its lease, so the lease has to expire.
        leading.crash_without_shutdown();
        let left: Vec<&Fixture> = all.iter().map(|(_, fixture)| fixture).collect();
        let begun = std::sync::atomic::AtomicU32::new(0);
        let ask = || {
            begun.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
            timestamp(&left)
        };
        let given = repeat_until(ask, Option::is_some).await.unwrap();
        assert!(given - 9 > newest, "{given} after {newest}");
        gaps.push((given >> 18) - (newest >> 18));
        newest = given;
    }
    // The last leader has the metadata of the first one.
    let (_, last) = &mut all[0];
    let request = proto::schedulerpb::GetStoreRequest { header: last.header(), store_id: 1 };
    let known = last.client.get_store(request).await.unwrap().into_inner();
    assert_eq!(known.store, Some(store(1)));
    // The last timestamps of a leader can be ahead of the clock, so the real gap may be shorter.
    assert!(gaps.iter().all(|&gap| gap < 10_000), "milliseconds without a leader: {gaps:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_scheduler_leads_while_a_record_is_corrupt() {
    let etcd = Etcd::start().await;
    let urls = [etcd.url.clone()];
    let one = start(&urls, "one").await;
    let two = start(&urls, "two").await;
    let all = [&one, &two];
    let mut direct = KvClient::new(channel(&etcd.url).await);
    let mut newest = 0;
    for _ in 0..3 {
        let given = repeat_until(|| timestamp(&all), Option::is_some).await.unwrap();
        assert!(given - 9 > newest);
        newest = given;
        let key = Bytes::from(format!("/pd/{}/alloc_id", one.cluster_id));
        let delete = proto::etcdserverpb::DeleteRangeRequest {
            key: key.clone(),
            ..proto::etcdserverpb::DeleteRangeRequest::default()
        };
        let rejected = one.kv().delete_range(delete.clone()).await.unwrap_err();
        assert_eq!(rejected.code(), Code::PermissionDenied, "only etcd itself permits it");
        let read = RangeRequest { key: key.clone(), ..RangeRequest::default() };
        let KeyValue { lease: id, value, .. } =
            direct.range(read).await.unwrap().into_inner().kvs.remove(0);
        let mut leases = LeaseClient::new(one.channel.clone());
        let rejected = leases.lease_revoke(LeaseRevokeRequest { id }).await.unwrap_err();
        assert_eq!(rejected.code(), Code::Unimplemented);
        let renewal = tokio_stream::once(LeaseKeepAliveRequest { id });
        let rejected = leases.lease_keep_alive(renewal).await.map(drop).unwrap_err();
        assert_eq!(rejected.code(), Code::Unimplemented);
        let response = direct.delete_range(delete).await.unwrap().into_inner();
        assert_eq!(response.deleted, 1);
        repeat_until(|| timestamp(&all), Option::is_none).await;
        direct.put(PutRequest { key, value, ..PutRequest::default() }).await.unwrap();
    }
}

/// One of the two members of the etcd cluster has stopped.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dead_etcd_member_fails_only_the_first_request() {
    // A scheduler with its own key space serves as the etcd member.
    let live = Fixture::with(config(), Arc::new(SystemClock)).await;
    let dead = format!("http://{}", reserve_address().unwrap());
    let connector = Security::default().connector_to_etcd();
    let endpoints = Endpoints::new(&[dead, live.url.clone()], &connector, None).unwrap();
    let ask = || {
        let request =
            RangeRequest { key: Bytes::from_static(b"/tidb/k"), ..RangeRequest::default() };
        let mut kv = KvClient::new(endpoints.clone());
        async move { kv.range(request).await }
    };
    assert_eq!(ask().await.unwrap_err().code(), Code::Unavailable);
    for _ in 0..20 {
        ask().await.expect("the live member must respond");
    }
}
