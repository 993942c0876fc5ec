//! Clients of the etcd layer. Each has a layer of its own, as if it were a gateway.

use std::convert::Infallible;
use std::time::Duration;

use etcd_layer::{Layer, Member, Result};
use proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::response_op::Response;
use proto::etcdserverpb::{
    Compare, LeaseGrantRequest, LeaseKeepAliveRequest, PutRequest, RangeRequest, RequestOp,
    TxnRequest,
};
use proto::v3lockpb::{LockRequest, UnlockRequest};
use tinykv_client::{Budget, MemoryQuota};
use tokio::time::{Instant, sleep, timeout};

use crate::load::Task;

/// The key that the holders of the lock write.
const GUARDED: &str = "guarded";

/// About the memory that a turn needs.
const SCARCE_BYTES: u64 = 4000;

/// Takes a lock again and again. No holder may see a write of another one, and none may lose its lease early. Every fourth
/// one leaves the lock to expire, so the others go on only if leases do expire.
pub(crate) async fn lock(mut task: Task) {
    let layer = Layer::new(task.client.clone(), Member::default());
    let turns = async {
        while task.pace(100).await {
            let unlocks = task.rng.chance(3, 4);
            // Some turns run out of memory, at any of their steps.
            let bytes = if task.rng.chance(1, 8) { task.rng.below(SCARCE_BYTES) } else { u64::MAX };
            let quota = MemoryQuota::new(usize::try_from(bytes).unwrap_or(usize::MAX), None);
            let layer = layer.clone().with_budget(Budget::new(quota));
            if let Ok(Ok(true)) = timeout(Duration::from_secs(15), hold(&layer, unlocks)).await {
                task.count_success();
            }
        }
    };
    tokio::select! {
        () = turns => {}
        never = layer.run(drop) => match never {},
    }
}

/// Renews the lease of a client that waits for the lock. On a slow machine, it would otherwise always expire before its turn.
async fn keep_alive(layer: &Layer, id: i64) -> Result<Infallible> {
    loop {
        sleep(Duration::from_secs(1)).await;
        layer.lease_keep_alive(LeaseKeepAliveRequest { id }).await?;
    }
}

/// Returns whether the lock was still held at the write.
async fn hold(layer: &Layer, unlocks: bool) -> Result<bool> {
    let id =
        layer.lease_grant(LeaseGrantRequest { ttl: if unlocks { 5 } else { 2 }, id: 0 }).await?.id;
    let key = tokio::select! {
        locked = layer.lock(LockRequest { name: "mutex".into(), lease: id }) => locked?.key,
        Err(error) = keep_alive(layer, id) => return Err(error),
    };
    let renewed = Instant::now();
    let ttl = layer.lease_keep_alive(LeaseKeepAliveRequest { id }).await?.ttl;
    let read = RangeRequest { key: GUARDED.into(), ..RangeRequest::default() };
    let read = layer.range(read).await?.kvs.pop();

    let is_held = Compare {
        key: key.clone(),
        target: CompareTarget::Version.into(),
        result: CompareResult::Greater.into(),
        target_union: Some(TargetUnion::Version(0)),
        ..Compare::default()
    };
    let put = PutRequest { key: GUARDED.into(), prev_kv: true, ..PutRequest::default() };
    let success = vec![RequestOp { request: Some(Request::RequestPut(put)) }];
    let write = TxnRequest { compare: vec![is_held], success, failure: Vec::new() };
    let written = layer.txn(write).await?.responses.pop().and_then(|it| it.response);
    let Some(Response::ResponsePut(written)) = written else {
        let lasted = renewed.elapsed();
        assert!(lasted.as_secs() >= ttl.cast_unsigned(), "a TTL of {ttl} s has lasted {lasted:?}");
        return Ok(false);
    };
    assert_eq!(written.prev_kv, read, "the lock has two holders");
    if unlocks {
        layer.unlock(UnlockRequest { key }).await?;
    }
    Ok(true)
}
