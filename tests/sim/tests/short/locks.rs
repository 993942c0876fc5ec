//! Locks in a region that splits.

use std::pin::pin;
use std::sync::Arc;
use std::task::{Context as TaskContext, Poll, Waker};
use std::time::Duration;

use bytes::Bytes;
use proto::Timestamp;
use proto::kvrpcpb::Context;
use proto::metapb::Region;
use raftstore::{Admin, Command, CommandResult, Config, Header, SchedulerClient as _};
use storage::mvcc::encode_user_key;
use storage::txn::{CheckStatus, Get, Mutation, Prewrite, ResolveLock, ScanLocks, TxnStatus};
use storage::{KeyError, Kv, Limits, Replicated};
use test_support::stores::SimulatedCluster;
use test_support::stores::settings::Settings;
use util::reply::Reply;

/// Lets time pass until a request has its response.
fn wait<T>(cluster: &mut SimulatedCluster, request: impl Future<Output = T>) -> T {
    let mut request = pin!(request);
    for _ in 0..1000 {
        let mut context = TaskContext::from_waker(Waker::noop());
        if let Poll::Ready(response) = request.as_mut().poll(&mut context) {
            return response;
        }
        cluster.run_for(Duration::from_millis(100)).unwrap();
    }
    panic!("no response");
}

/// Returns the region of a user key with its leader's `Kv` and context, as soon as there is one.
fn region_of(cluster: &mut SimulatedCluster, user_key: &[u8]) -> (Region, Kv, Context) {
    let key = encode_user_key(user_key);
    let limit = Duration::from_mins(1);
    let found = cluster.run_until(limit, |cluster| {
        let region = cluster.scheduler().region_by_key(&key)?;
        let leader = cluster.scheduler().leader(region.region_id())?;
        Some((region, leader))
    });
    let (region, leader) = found.unwrap().expect("there is a leader");
    let router = cluster.router(leader.store_id).unwrap().clone();
    let storage = Replicated::new(router);
    let context = Context {
        region_id: region.id,
        region_epoch: Some(region.epoch()),
        peer: Some(leader),
        ..Context::default()
    };
    (region, Kv::new(Arc::new(storage), Limits::default()), context)
}

/// Returns the keys of the locks in the region of a user key.
fn locks_around(cluster: &mut SimulatedCluster, user_key: &[u8]) -> Vec<Bytes> {
    let (_, kv, context) = region_of(cluster, user_key);
    let scan =
        ScanLocks { start: Bytes::new(), end: Bytes::new(), max_ts: Timestamp::MAX, limit: 10 };
    let found = wait(cluster, kv.read(&context, scan)).unwrap();
    found.locks.into_iter().map(|locked| locked.key).collect()
}

fn split(cluster: &mut SimulatedCluster, user_key: &[u8]) {
    let (region, _, context) = region_of(cluster, user_key);
    let leader = context.peer.unwrap();
    let (new_region, new_peers) = cluster.scheduler().ask_split(&region).unwrap();
    let id = region.region_id();
    let epoch = region.epoch();
    let header = Header { region: id, peer: Some(leader), epoch, term: 0 };
    let key = Bytes::from(encode_user_key(user_key));
    let (reply, response) = Reply::new();
    let command = Command::Admin(Admin::Split { key, new_region, new_peers });
    cluster.command(leader.store_id, header, command, reply);
    let CommandResult(done) = wait(cluster, response);
    done.unwrap();
    let limit = Duration::from_mins(1);
    let is_led = |cluster: &mut SimulatedCluster| {
        let is_known = cluster.scheduler().regions().len() == 2;
        (is_known && cluster.scheduler().leader(new_region).is_some()).then_some(())
    };
    cluster.run_until(limit, is_led).unwrap().expect("the new region is led");
}

#[test]
fn after_a_split_a_lock_is_found_in_the_region_of_its_key() {
    let mut cluster = SimulatedCluster::new(1, Settings::calm(Config::default()), 0);
    cluster.bootstrap(3, 3).unwrap();
    (1..=3).for_each(|store| cluster.start(store).unwrap());
    let [a, b, c, d] = ["a", "b", "c", "d"].map(Bytes::from);
    let put = |key: &Bytes| Mutation::Put(key.clone(), "v".into());
    let mutations = [&a, &b, &c, &d].map(put).to_vec();
    let (_, kv, context) = region_of(&mut cluster, &a);
    let prewrite = Prewrite {
        mutations,
        primary: a.clone(),
        start_ts: 10.into(),
        ttl: 1000,
        ..Default::default()
    };
    assert_eq!(wait(&mut cluster, kv.run(&context, prewrite)).unwrap().into_errors(), []);

    split(&mut cluster, &c);
    assert_eq!(locks_around(&mut cluster, &a), [&a, &b]);
    assert_eq!(locks_around(&mut cluster, &d), [&c, &d]);
    let (_, right, right_context) = region_of(&mut cluster, &c);
    let get = Get::new(c.clone(), 20.into());
    let rejected = wait(&mut cluster, right.read(&right_context, get.clone())).unwrap_err();
    let Some(KeyError::Locked(locked)) = rejected.as_key_error() else { panic!("{rejected}") };
    assert_eq!((&locked.key, &locked.lock.primary), (&c, &a));

    // A client that finds the lock checks the primary key, which is in the other region, and
    // resolves only this lock.
    let (_, left, left_context) = region_of(&mut cluster, &a);
    let check = CheckStatus {
        primary: a,
        lock_ts: 10.into(),
        current_ts: Timestamp::MAX,
        ..Default::default()
    };
    let status = wait(&mut cluster, left.run(&left_context, check)).unwrap();
    assert_eq!(status, TxnStatus::Expired);
    let resolve = ResolveLock::new(10.into(), None);
    wait(&mut cluster, right.resolve_lock(&right_context, resolve.clone())).unwrap();
    assert_eq!(locks_around(&mut cluster, &c), Vec::<Bytes>::new());
    assert_eq!(wait(&mut cluster, right.read(&right_context, get)).unwrap(), None);
    assert_eq!(locks_around(&mut cluster, &b), [&b], "the left region keeps its lock");
    wait(&mut cluster, left.resolve_lock(&left_context, resolve)).unwrap();
    assert_eq!(locks_around(&mut cluster, &b), Vec::<Bytes>::new());
}
