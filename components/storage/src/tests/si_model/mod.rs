//! Tests snapshot isolation with concurrent clients that retry requests and fail.
//!
//! Each seed determines a simulation, which runs in one thread. Its storage behaves like a replicated
//! one: snapshots and writes take some time and complete in any order, responses are lost, and the
//! leader changes. A new leader has no latches, and does not receive some of the pending writes.
//! Clients are futures. A client that fails is dropped at any point, also during a request.
//! Meanwhile garbage is collected up to the oldest active transaction. In three runs of four, the
//! course's transactions share their keys with one-phase and async commits and pessimistic locks ([`modes`]). In one of
//! four, a [`Hostile`] client writes keys of its own, for which only the last rule holds.
//!
//! At the end all locks are resolved. Then the test compares all records that were ever written
//! with what the clients have read and with the responses that they got:
//!
//! 1. A transaction is committed on all its keys with the same timestamp, or on none. It is never
//!    committed on one key and rolled back on another. The client got the right outcome.
//! 2. A read has returned the newest version that was committed at or before the start of the
//!    reader. A pessimistic lock has done the same for its own timestamp.
//! 3. If two transactions wrote the same key, one was committed before the other one started,
//!    or locked the key.
//! 4. There are no locks, and every value belongs to a put.
//!
//! Write skew must occur. Otherwise the storage would be stricter than documented, or the test
//! would not reach this case.

mod client;
mod modes;
mod rules;
mod simulation;
pub(super) mod slow;

use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context as TaskContext, Waker};

use bytes::Bytes;
use proto::Timestamp;
use proto::kvrpcpb::Context;
use util::Rng;

use self::client::Client;
use self::simulation::{Coverage, Outcome, Simulation, Transaction};
use super::fixture::wait;
use crate::testing::hostile::Hostile;
use crate::txn::ScanLocks;

const KEYS: [&[u8]; 5] = [b"a", b"b", b"c", b"d", b"e"];
/// The keys of the hostile client. Scans do not reach them.
const HOSTILE_KEYS: [&[u8]; 3] = [b"x", b"y", b"z"];
/// The limit on the time to live. Each timestamp takes a millisecond.
const LOCK_TTL_MS: u64 = 60;
const CLIENTS: usize = 4;
const TRANSACTIONS: usize = 60;

/// The number of seeds in a test run, unless `TINYKV_SEEDS` sets another one.
const SEEDS: u64 = 2000;

/// How often a client retries a request.
const ATTEMPTS_MAX: usize = 12;

/// Resolves the locks of transactions that started at or before `max_ts`, if they have expired at `now`. Returns whether
/// none is left.
async fn settle_all(simulation: &Simulation, max_ts: u64, now: u64) -> bool {
    let scan =
        ScanLocks { start: Bytes::new(), end: Bytes::new(), max_ts: max_ts.into(), limit: 2 };
    for _ in 0..ATTEMPTS_MAX {
        let found = simulation.ask(async |kv| kv.read(&Context::default(), scan.clone()).await);
        let Some(Ok(found)) = found.await else { return false };
        if found.locks.is_empty() {
            return true;
        }
        for locked in found.locks {
            simulation.settle(&locked, now).await;
        }
    }
    false
}

/// Collects the garbage that no active transaction can see.
async fn collect(simulation: Rc<Simulation>) {
    let oldest = simulation.alive.borrow().values().next().copied();
    let safe_point = oldest.unwrap_or_else(|| simulation.next_ts()) - 1;
    wait(simulation.kv.borrow().raise_safe_point(safe_point.into())).unwrap();
    if !settle_all(&simulation, safe_point, u64::MAX).await {
        return;
    }
    let removed = simulation
        .ask(async |kv| kv.collect_garbage(&Context::default(), safe_point.into()).await)
        .await;
    if let Some(Ok(removed)) = removed {
        simulation.seen.borrow_mut().collected += removed;
    }
}

/// Sends the requests of a hostile client.
async fn attack(simulation: Rc<Simulation>, rng: Rng) {
    let own_keys = HOSTILE_KEYS.map(Bytes::from_static).into();
    let mut hostile = Hostile::new(rng, own_keys, &KEYS.map(Bytes::from_static));
    for _ in 0..TRANSACTIONS {
        let foreign_commit =
            simulation.history.borrow().iter().rev().find_map(|it| match it.outcome {
                Some(Outcome::CommittedAt(commit_ts)) => Some(commit_ts),
                Some(Outcome::RolledBack) | None => None,
            });
        let request = hostile.draw(simulation.next_ts().into(), foreign_commit.map(Timestamp::new));
        let response =
            simulation.ask(async |kv| request.clone().send(kv, &Context::default()).await).await;
        simulation.seen.borrow_mut().hostile += u64::from(response == Some(Ok(true)));
    }
}

type Task = Pin<Box<dyn Future<Output = ()>>>;

/// Runs one simulation and checks it.
fn run(seed: u64) -> Coverage {
    let mut rng = Rng::new(seed);
    let simulation = Simulation::new(&rng);
    let mut tasks: Vec<(Option<usize>, Task)> = Vec::new();
    if seed % 4 == 1 {
        tasks.push((None, Box::pin(attack(Rc::clone(&simulation), rng.fork("hostile")))));
    }
    let mut started = 0;
    while started < TRANSACTIONS || !tasks.is_empty() {
        let clients = tasks.iter().filter(|(id, _)| id.is_some()).count();
        if started < TRANSACTIONS && clients < CLIENTS {
            let is_course = seed.is_multiple_of(4) || rng.chance(1, 3);
            tasks.push(begin(
                &simulation,
                rng.fork(&format!("client {started}")),
                started,
                is_course,
            ));
            started += 1;
        }
        match rng.below(100) {
            0 => kill_one(&simulation, &mut rng, &mut tasks),
            1 if rng.chance(1, 4) => simulation.change_leader(),
            2 if rng.chance(1, 4) => tasks.push((None, Box::pin(collect(Rc::clone(&simulation))))),
            3..30 => simulation.storage.apply_one(),
            30..33 => {
                let mut late = simulation.late.borrow_mut();
                rng.shuffle(&mut late);
                if let Some(request) = late.pop() {
                    tasks.push((None, Box::pin(request.deliver(Rc::clone(&simulation)))));
                }
            }
            _ => poll_one(&simulation, &mut rng, &mut tasks),
        }
    }
    while !simulation.storage.state.lock().in_flight.is_empty() {
        simulation.storage.apply_one();
    }
    finish(&simulation);
    rules::check(&simulation);
    let simulation = Rc::into_inner(simulation).expect("all clients are gone");
    simulation.seen.into_inner()
}

fn begin(
    simulation: &Rc<Simulation>,
    rng: Rng,
    id: usize,
    is_course: bool,
) -> (Option<usize>, Task) {
    let start_ts = simulation.next_ts();
    simulation.history.borrow_mut().push(Transaction { start_ts, ..Transaction::default() });
    simulation.alive.borrow_mut().insert(id, start_ts);
    (
        Some(id),
        Box::pin(Client { simulation: Rc::clone(simulation), rng, id, start_ts }.run(is_course)),
    )
}

fn kill_one(simulation: &Simulation, rng: &mut Rng, tasks: &mut Vec<(Option<usize>, Task)>) {
    rng.shuffle(tasks);
    if let Some((Some(id), _)) = tasks.pop() {
        simulation.alive.borrow_mut().remove(&id);
        simulation.seen.borrow_mut().deaths += 1;
    }
}

fn poll_one(simulation: &Simulation, rng: &mut Rng, tasks: &mut Vec<(Option<usize>, Task)>) {
    if tasks.is_empty() {
        return;
    }
    let index = usize::try_from(rng.below(tasks.len() as u64)).unwrap();
    let mut context = TaskContext::from_waker(Waker::noop());
    if tasks[index].1.as_mut().poll(&mut context).is_ready()
        && let (Some(id), _) = tasks.swap_remove(index)
    {
        simulation.alive.borrow_mut().remove(&id);
    }
}

/// Resolves the remaining locks without faults, when all of them must have expired.
fn finish(simulation: &Rc<Simulation>) {
    let later = simulation.next_ts() + (2 * LOCK_TTL_MS) * Timestamp::PER_MS;
    for _ in 0..100 {
        let mut settling = Box::pin(settle_all(simulation, u64::MAX, later));
        let mut context = TaskContext::from_waker(Waker::noop());
        while settling.as_mut().poll(&mut context).is_pending() {
            simulation.storage.apply_one();
        }
    }
}

#[test]
fn concurrent_transactions_keep_snapshot_isolation() {
    let number = |name| {
        let text = std::env::var(name).ok()?;
        Some(text.parse::<u64>().unwrap_or_else(|_| panic!("{name} is a number")))
    };
    let (first, count) = match number("TINYKV_SEED") {
        Some(seed) => (seed, 1),
        None => (0, number("TINYKV_SEEDS").unwrap_or(SEEDS)),
    };
    let mut total = Coverage::default();
    for seed in first..first + count {
        let seen = std::panic::catch_unwind(|| run(seed)).unwrap_or_else(|panic| {
            let text = panic.downcast_ref::<String>().map_or("", String::as_str);
            panic!("seed {seed}: {text}; run it alone with TINYKV_SEED={seed}")
        });
        total.add(&seen);
    }
    if count >= SEEDS {
        total.assert_interesting();
    }
}

#[test]
fn same_seed_gives_same_result() {
    for seed in [1, 2] {
        assert_eq!(format!("{:?}", run(seed)), format!("{:?}", run(seed)));
    }
}
