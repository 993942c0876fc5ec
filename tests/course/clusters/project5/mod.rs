//! Lesson 5: clients use all layers of a cluster under faults, and a checker judges the history that they have seen.

#![expect(clippy::print_stdout, reason = "the verdict is the result of the lesson")]

mod bank;
#[cfg(feature = "coordinator")]
mod coordinator;
mod history;
mod service;

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use bytes::Bytes;
use raftstore::Config;
use storage::mvcc::encode_user_key;
use storage::raw::RawPut;
use test_support::property::enforce;
use test_support::registers::Registers;

use self::service::Service;
use crate::cluster::{millis, settings};
use crate::runner::run;

const KEYS: [&str; 6] = ["a", "b", "c", "d", "e", "f"];
const CLIENTS: usize = 5;

/// A run with fewer successful operations proves too little.
const OPERATIONS_MIN: usize = 50;

/// Short logs, so that a store which was down needs snapshots.
fn config() -> Config {
    Config { log_gc_count: 20, ..settings() }
}

/// The history of raw keys.
#[derive(Default)]
struct RawHistory {
    registers: RefCell<Registers>,
    clock: Cell<u64>,
    done: Cell<usize>,
}

impl RawHistory {
    fn next_moment(&self) -> u64 {
        self.clock.set(self.clock.get() + 1);
        self.clock.get()
    }

    /// Writes a value that no other put has. It is never retried, because it could then take effect twice.
    async fn put(&self, service: &Service, number: usize) {
        let key = Bytes::from(KEYS[number]);
        let value = self.next_moment();
        self.registers.borrow_mut().begin(number, value, value);
        let put = async |kv: &storage::Kv, context: &_| {
            kv.raw()
                .put(context, "default", RawPut::new(key.clone(), value.to_string().into()))
                .await
        };
        if let Some(Ok(())) = service.attempt(&key, put).await {
            service.cluster.note(|| format!("the put of {value} into key {number} is done"));
            self.registers.borrow_mut().written(number, value, self.next_moment());
            self.done.update(|done| done + 1);
        }
    }

    async fn get(&self, service: &Service, number: usize) -> bool {
        let key = Bytes::from(KEYS[number]);
        let begun = self.next_moment();
        let get = async |kv: &storage::Kv, context: &_| {
            kv.raw().get(context, "default", key.clone()).await
        };
        let Some(Ok(found)) = service.attempt(&key, get).await else { return false };
        let value =
            found.map_or(0, |(it, _)| String::from_utf8_lossy(&it).parse().unwrap_or(u64::MAX));
        service.cluster.note(|| format!("a get of key {number} returns {value}"));
        enforce(self.registers.borrow_mut().read(number, value, begun, self.next_moment()));
        self.done.update(|done| done + 1);
        true
    }
}

/// Under faults, each raw key behaves like one variable on one machine: a get returns the latest put that is done.
#[test]
fn raw_keys_are_linearizable() {
    run(5, &config(), async |cluster| {
        let service = Service::new(cluster);
        let history = Rc::new(RawHistory::default());
        let operation = {
            let history = Rc::clone(&history);
            async move |service: &Service| {
                let number = service.pick_key();
                if service.cluster.chance(|rng| rng.chance(1, 2)) {
                    history.put(service, number).await;
                } else {
                    history.get(service, number).await;
                }
            }
        };
        let faults = service.disturb(KEYS.map(Into::into), operation).await;
        for number in 0..KEYS.len() {
            while !history.get(&service, number).await {
                service.cluster.sleep(millis(100)).await;
            }
        }
        enforce(history.registers.borrow().verify());
        let done = history.done.get();
        assert!(
            done >= OPERATIONS_MIN,
            "A cluster works between faults, but only {done} operations are done."
        );
        println!("Verdict: linearizable. {done} puts and gets, under {faults}.");
    });
}

/// Under faults, each transaction reads one snapshot, and no two concurrent ones commit the same key.
#[test]
fn transactions_have_snapshot_isolation() {
    run(5, &config(), async |cluster| {
        let service = Service::new(cluster);
        let bank = Rc::new(bank::Bank::default());
        let operation = {
            let bank = Rc::clone(&bank);
            async move |service: &Service| bank.run_any(service).await
        };
        let faults =
            service.disturb(KEYS.map(|key| encode_user_key(key.as_bytes())), operation).await;
        let history = bank.close(&service).await;
        let commits = enforce(history::check(&history));
        assert!(
            commits >= OPERATIONS_MIN / 5,
            "A cluster works between faults, but only {commits} transfers are committed."
        );
        let count = history.len();
        println!(
            "Verdict: snapshot isolation. {count} transactions, of which {commits} have moved money, under {faults}."
        );
    });
}
