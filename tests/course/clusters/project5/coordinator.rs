//! The real client, with the coordinator of lesson 4D, beside the clients of this lesson.

use std::cell::Cell;
use std::rc::Rc;

use course_coordinator::link::{Call, Link, connect};
use course_coordinator::serve;
use proto::Timestamp;
use rpc::failure::Failure;
use storage::mvcc::encode_user_key;
use test_support::property::enforce;
use tinykv_client::{Client, Config, Options};

use super::bank::{Bank, key};
use super::history::{self, Balance, Transaction};
use super::service::{Service, TIMEOUT};
use super::{KEYS, config};
use crate::cluster::millis;
use crate::runner::run;

/// A run in which the coordinator commits fewer transfers proves too little.
const COMMITS_MIN: usize = 10;

/// Your coordinator keeps snapshot isolation on whole stores under faults, also when it meets the locks of clients that die.
#[test]
fn your_client_has_snapshot_isolation() {
    run(5, &config(), async |cluster| {
        let service = Service::new(cluster);
        let bank = Rc::new(Bank::default());
        let client = start_client(&service, &bank);
        let commits = Rc::new(Cell::new(0));
        let operation = {
            let bank = Rc::clone(&bank);
            let commits = Rc::clone(&commits);
            async move |service: &Service| {
                let [from, to] = [service.pick_key(), service.pick_key()];
                if from == to || service.cluster.chance(|rng| rng.chance(1, 4)) {
                    bank.run_any(service).await;
                } else if transfer(&client, &bank, [from, to]).await.is_some() {
                    commits.update(|commits| commits + 1);
                }
            }
        };
        let faults =
            service.disturb(KEYS.map(|key| encode_user_key(key.as_bytes())), operation).await;
        enforce(history::check(&bank.close(&service).await));
        let commits = commits.get();
        assert!(
            commits >= COMMITS_MIN,
            "A cluster works between faults, but your client has committed only {commits} transfers."
        );
        println!(
            "Verdict: snapshot isolation with your coordinator. It has committed {commits} transfers, under {faults}."
        );
    });
}

/// Moves money in two phases, and records that in the history. Returns the commit timestamp.
async fn transfer(client: &Client<Link>, bank: &Bank, accounts: [usize; 2]) -> Option<u64> {
    let mut txn =
        client.begin_with(Options { two_phase: true, ..Options::default() }).await.ok()?;
    let mut transfer = Transaction { start_ts: txn.start().get(), ..Transaction::default() };
    for account in accounts {
        let value = txn.get(key(account)).await.ok()?;
        transfer.reads.push((account, value.map_or_default(|it| Balance::decode(&it))));
    }
    transfer.move_money();
    for &(account, balance) in &transfer.writes {
        if balance == Balance::default() {
            txn.delete(key(account)).ok()?;
        } else {
            txn.put(key(account), balance.encode()).ok()?;
        }
    }
    let result = txn.commit().await;
    if result.as_ref().is_err_and(tinykv_client::Error::is_undetermined) {
        let primary = key(accounts[0].min(accounts[1]));
        bank.undetermined.borrow_mut().push((transfer, primary));
        return None;
    }
    let commit_ts = result.ok().and_then(|committed| committed.at()).map(Timestamp::get);
    bank.history.borrow_mut().push(Transaction { commit_ts, ..transfer });
    commit_ts
}

/// Returns a client of the cluster. It gives up early, so that some of its outcomes are unknown.
fn start_client(service: &Rc<Service>, bank: &Rc<Bank>) -> Client<Link> {
    let config = Config {
        store_timeout: TIMEOUT,
        scheduler_timeout: TIMEOUT,
        operation_total: 2 * TIMEOUT,
        commit_total: 3 * TIMEOUT,
        ..Config::default()
    };
    let cluster = Rc::clone(&service.cluster);
    let (client, mut calls) =
        connect(cluster.time(), config, cluster.chance(|rng| rng.fork("client")));
    let service = Rc::clone(service);
    let bank = Rc::clone(bank);
    cluster.spawn(async move {
        while let Some(call) = calls.recv().await {
            service.cluster.spawn(answer(Rc::clone(&service), Rc::clone(&bank), call));
        }
    });
    client
}

/// Handles a call. The client may have stopped waiting for the response.
async fn answer(service: Rc<Service>, bank: Rc<Bank>, call: Call) {
    let cluster = &service.cluster;
    cluster.sleep(millis(cluster.chance(|rng| rng.range(1..20)))).await;
    match call {
        Call::Spawn(task) => task.await,
        Call::Timestamp(reply) => {
            let _ = reply.send(bank.next_ts(&service).into());
        }
        Call::Region(key, reply) => {
            let Some(region) = cluster.scheduler().region_by_key(&key) else { return };
            let leader = cluster.scheduler().leader(region.region_id());
            let _ = reply.send((region, leader));
        }
        Call::Store(addressed, reply) => {
            let (context, request) = *addressed;
            let response = match context.peer.and_then(|peer| service.kv(peer.on_store())) {
                Some(kv) => cluster.timeout(TIMEOUT, serve(&kv, &context, &request)).await,
                None => Some(Err(Failure::Unreachable("the store is down".to_owned()))),
            };
            if let Some(response) = response {
                let _ = reply.send(response);
            }
        }
    }
}
