//! Transaction commands on an engine in memory. The times contain the computation, but no disk.

use std::pin::pin;
use std::sync::Arc;
use std::task::{Context as TaskContext, Poll, Waker};

use bytes::Bytes;
use criterion::{BatchSize, Criterion};
use proto::Timestamp;
use proto::kvrpcpb::Context;
use storage::txn::{Commit, Get, Mutation, Prewrite};
use storage::{Kv, Limits, Standalone};

fn kv() -> Kv {
    Kv::new(Arc::new(Standalone::in_memory()), Limits::default())
}

fn key(number: u64) -> Bytes {
    format!("key{:013}", number % KEYS).into()
}

/// Each of these keys gets one version after the other.
const KEYS: u64 = 10_000;

/// Waits for a future that never waits for I/O. It may only yield during long work.
fn wait<T>(future: impl Future<Output = storage::Result<T>>) -> T {
    let mut context = TaskContext::from_waker(Waker::noop());
    let mut future = pin!(future);
    loop {
        if let Poll::Ready(done) = future.as_mut().poll(&mut context) {
            return done.expect("the command succeeds");
        }
    }
}

/// Prewrites one key in transaction number n, which starts at timestamp 2n + 1.
fn prewrite(kv: &Kv, number: u64) {
    let start_ts = 2 * number + 1;
    let ttl = 3000;
    let primary = key(number);
    let mutations = vec![Mutation::Put(primary.clone(), Bytes::from_static(&[7; 100]))];
    let prewritten = wait(kv.run(
        &Context::default(),
        Prewrite { mutations, primary, start_ts: start_ts.into(), ttl, ..Default::default() },
    ));
    assert!(prewritten.into_errors().is_empty(), "there is no conflict");
}

fn commit(kv: &Kv, number: u64) {
    let start_ts = 2 * number + 1;
    let commit_ts = 2 * number + 2;
    let keys = vec![key(number)];
    wait(kv.run(
        &Context::default(),
        Commit { keys, start_ts: start_ts.into(), commit_ts: commit_ts.into() },
    ));
}

/// Measures the prewrite and the commit of a transaction with one key.
pub(crate) fn transaction(criterion: &mut Criterion) {
    let first = kv();
    let second = kv();
    let mut number = 0;
    criterion.bench_function("storage/prewrite of a key", |bencher| {
        let next = || {
            // The previous transaction is committed, so that its lock does not conflict.
            if number > 0 {
                commit(&first, number - 1);
            }
            number += 1;
            number - 1
        };
        bencher.iter_batched(next, |number| prewrite(&first, number), BatchSize::PerIteration);
    });
    let mut number = 0;
    criterion.bench_function("storage/commit of a key", |bencher| {
        let next = || {
            number += 1;
            prewrite(&second, number);
            number
        };
        bencher.iter_batched(next, |number| commit(&second, number), BatchSize::PerIteration);
    });
}

/// Measures reading the newest of several versions.
pub(crate) fn get(criterion: &mut Criterion) {
    let kv = kv();
    for number in 0..2 * KEYS {
        prewrite(&kv, number);
        commit(&kv, number);
    }
    let mut number = 0;
    criterion.bench_function("storage/get of a key with two versions", |bencher| {
        bencher.iter(|| {
            number += 7919;
            let get = Get::new(key(number), Timestamp::MAX);
            wait(kv.read(&Context::default(), get)).expect("it is there")
        });
    });
}
