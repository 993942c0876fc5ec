//! A client that leaves locks behind, also malformed ones, and a store that dies before anybody resolves them.

use bytes::Bytes;
use proto::kvrpcpb::Context;
use proto::tikvpb::tikv_client::TikvClient;
use proto::tikvpb::{Mutation, PrewriteRequest};
use rpc::Cluster as _;
use tinykv_client::{Client, Transaction};
use tonic::transport::Endpoint;

use crate::Run;

/// A lock: the index of its key, and that of its primary key.
type Lock = (usize, usize);

/// The locks that a transaction of two keys leaves, whether it uses async commit, and whether it is committed.
const CASES: [(&str, &[Lock], bool, bool); 5] = [
    ("two-phase", &[(0, 0), (1, 0)], false, false),
    ("mutual-primaries", &[(0, 1), (1, 0)], false, false),
    ("async-complete", &[(0, 0), (1, 0)], true, true),
    ("async-without-secondary", &[(0, 0)], true, false),
    ("async-without-primary", &[(1, 0)], true, false),
];

/// Returns the two keys of a case, which are far apart.
fn keys(case: &str) -> [Bytes; 2] {
    ["b", "t"].map(|prefix| format!("{prefix}/abandoned/{case}").into())
}

/// Sends a prewrite to the leader of its region. Returns whether its lock is one of async commit.
async fn prewrite(client: &Client, mut request: PrewriteRequest) -> Result<bool, String> {
    let boundary = codec::boundary::at(&request.mutations[0].key);
    let found = client.scheduler().region(&boundary).await.map_err(|error| error.to_string())?;
    let found = found.ok_or("no region")?;
    let leader = found.leader.ok_or("no leader")?;
    let region_id = found.region.id;
    let region_epoch = found.region.region_epoch;
    request.context =
        Some(Context { region_id, region_epoch, peer: Some(leader), ..Context::default() });
    let stores = client.scheduler().stores(false).await.map_err(|error| error.to_string())?;
    let store = stores.iter().find(|store| store.id == leader.store_id).ok_or("no store")?;
    let channel = Endpoint::try_from(format!("http://{}", store.address)).unwrap().connect_lazy();
    let response = TikvClient::new(channel).kv_prewrite(request).await;
    let response = response.map_err(|status| status.to_string())?.into_inner();
    if response.region_error.is_some() || !response.errors.is_empty() {
        return Err(format!("{response:?}"));
    }
    Ok(response.min_commit_ts != 0)
}

impl Run {
    /// Every key must become readable and writable, and each transaction must be atomic.
    pub(crate) async fn abandon_locks(&mut self, victim: usize) {
        let mut expected = Vec::new();
        for (case, locks, use_async_commit, is_committed) in CASES {
            let is_async = self.leave_locks(case, locks, use_async_commit).await;
            expected.push((case, is_committed && is_async));
        }
        self.machines.kill(victim);
        for (case, is_committed) in expected {
            let overwrite = async |txn: &mut Transaction| -> tinykv_client::Result<()> {
                for key in keys(case) {
                    let found = txn.get(key.clone()).await?;
                    // A retry may find its own earlier attempt.
                    if found.as_deref() != Some(b"overwritten") {
                        assert_eq!(found.is_some(), is_committed, "safety: {key:?}");
                    }
                    txn.put(key, "overwritten")?;
                }
                Ok(())
            };
            self.until("abandoned keys are writable", async |run| {
                run.machines.client.transact(overwrite).await.map_err(|error| error.to_string())
            })
            .await;
        }
        self.machines.restart(victim);
    }

    /// Writes the locks of a case. Returns whether the stores have accepted async commit for all of them.
    async fn leave_locks(&mut self, case: &str, locks: &[Lock], use_async_commit: bool) -> bool {
        let keys = keys(case);
        self.until("a transaction leaves its locks", async |run| {
            // GC may roll an attempt back, so each attempt is a new transaction.
            let client = &run.machines.client;
            let mut txn = client.begin().await.map_err(|error| error.to_string())?;
            for key in &keys {
                txn.delete(key.clone()).unwrap();
            }
            txn.commit().await.map_err(|error| error.to_string())?;
            let start = client.timestamp().await.map_err(|error| error.to_string())?;
            let mut is_async = true;
            for &(key, primary) in locks {
                let key = keys[key].clone();
                let request = PrewriteRequest {
                    mutations: vec![Mutation { key, value: "v".into(), ..Mutation::default() }],
                    primary_lock: keys[primary].clone(),
                    start_version: start.get(),
                    lock_ttl: 3000,
                    use_async_commit,
                    secondaries: vec![keys[1].clone()],
                    max_commit_ts: u64::MAX,
                    ..PrewriteRequest::default()
                };
                is_async &= prewrite(client, request).await?;
            }
            Ok(is_async)
        })
        .await
    }
}
