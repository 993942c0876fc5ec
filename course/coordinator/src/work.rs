//! The applications that use the clients.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use proto::tikvpb::{CommitRequest, Mutation, PrewriteRequest};
use rpc::keys::encode;
use rpc::request::Requests;
use rpc::{Environment as _, Result, Rpc};
use test_support::property::enforce;
use tinykv_client::{Client, Committed, Options};

use crate::judge::LOCK_TTL_MS;
use crate::link::Link;
use crate::script::{Name, Work};
use crate::world::World;

/// What a transfer gives to each account.
const AMOUNT: i64 = 30;

/// Runs the transaction of a client, and tells the judge what the application sees.
pub(crate) async fn run(world: &World, name: Name, client: &Client<Link>, work: &Work) {
    if let Work::Foreign(keys, pause_ms) = work {
        foreign(world, name, client.as_ref(), keys, *pause_ms).await;
    } else {
        let result = transact(world, name, client, work).await;
        world.on_return(name, result.as_ref().map(Committed::at));
        if let Ok(committed) = result {
            committed.settled().await;
            enforce(world.judge().check_tidy(name));
        }
    }
}

async fn transact(
    world: &World,
    name: Name,
    client: &Client<Link>,
    work: &Work,
) -> Result<Committed> {
    let mut txn = client.begin_with(Options { two_phase: true, ..Options::default() }).await?;
    world.judge().begin(name, txn.start());
    let mut balances = Vec::new();
    for key in reads(world, work) {
        let value = txn.get(key.clone()).await?.unwrap_or_default();
        balances.push(String::from_utf8_lossy(&value).parse().unwrap_or_default());
        world.judge().read(name, key, value);
    }
    let writes = writes(name, work, &balances);
    for (key, value) in &writes {
        txn.put(key.clone(), value.clone())?;
    }
    world.judge().write(name, writes);
    txn.commit().await
}

fn reads(world: &World, work: &Work) -> Vec<Bytes> {
    match work {
        Work::Transfer(keys) | Work::Audit(keys) => keys.iter().copied().map(Bytes::from).collect(),
        Work::ReadAll => {
            let judge = world.judge();
            let written: BTreeSet<_> =
                judge.txns.values().flat_map(|txn| txn.writes.keys()).collect();
            // Backwards, so that it finds a secondary lock while the primary key is still locked.
            written.into_iter().rev().cloned().collect()
        }
        Work::Overwrite(_) | Work::Load(..) | Work::Foreign(..) => Vec::new(),
    }
}

fn writes(name: Name, work: &Work, balances: &[i64]) -> BTreeMap<Bytes, Bytes> {
    let balance = |key: &'static str, amount: i64| (key.into(), amount.to_string().into());
    match work {
        Work::Audit(_) | Work::ReadAll => BTreeMap::new(),
        Work::Transfer(keys) => {
            let credits = keys
                .iter()
                .zip(balances)
                .skip(1)
                .map(|(key, before)| balance(key, before + AMOUNT));
            let paid: i64 = keys.iter().skip(1).map(|_| AMOUNT).sum();
            credits.chain([balance(keys[0], balances[0] - paid)]).collect()
        }
        Work::Overwrite(keys) | Work::Foreign(keys, _) => {
            // A writes 1000, B writes 2000, and so on.
            let amount = 1000 * (i64::from(u32::from(name)) - i64::from(b'A') + 1);
            keys.iter().map(|key| balance(key, amount)).collect()
        }
        Work::Load(accounts, count, bytes) => {
            let keys = accounts
                .iter()
                .flat_map(|it| (0..*count).map(move |number| format!("{it}/{number:02}")));
            keys.map(|key| (key.into(), vec![b'0'; *bytes].into())).collect()
        }
    }
}

/// Like TiKV's clients, this does not lock the primary key first. It gives up at the first obstacle, and cleans nothing up.
async fn foreign(
    world: &World,
    name: Name,
    requests: &Requests<Link>,
    keys: &[&'static str],
    pause_ms: Option<u64>,
) -> Option<()> {
    let start_ts = requests.timestamp().await.ok()?;
    let writes = writes(name, &Work::Overwrite(keys.to_vec()), &[]);
    world.judge().begin(name, start_ts);
    world.judge().write(name, writes.clone());
    let primary = Bytes::from(keys[0]);
    for (key, value) in writes.into_iter().rev() {
        if key == primary {
            requests.environment.sleep(Duration::from_millis(pause_ms?)).await;
        }
        let prewrite = PrewriteRequest {
            mutations: vec![Mutation { key: key.clone(), value, ..Mutation::default() }],
            primary_lock: primary.clone(),
            start_version: start_ts.get(),
            lock_ttl: LOCK_TTL_MS,
            ..PrewriteRequest::default()
        };
        send(requests, &key, &prewrite).await.filter(|response| response.errors.is_empty())?;
    }
    let commit = CommitRequest {
        context: None,
        start_version: start_ts.get(),
        keys: vec![primary.clone()],
        commit_version: requests.timestamp().await.ok()?.get(),
    };
    send(requests, &primary, &commit).await.map(drop)
}

async fn send<R: Rpc>(requests: &Requests<Link>, key: &[u8], request: &R) -> Option<R::Response> {
    let sent = requests
        .run("write", async |operation| requests.send(operation, &encode(key), request).await);
    sent.await.ok().map(|(response, _)| response)
}
