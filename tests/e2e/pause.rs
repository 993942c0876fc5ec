//! Pauses a leader. When it continues, it does not know about the pause, but its lease must have expired by its own
//! clock.
//!
//! Meanwhile clients read and write a few keys. Each write has its own value, so the test can check the history: each
//! key must be a linearizable register.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::time::Duration;

use bytes::Bytes;
use sim::store::{Moment, Registers};
use test_cluster::eventually;
use tinykv_client::Raw;
use tokio::task::JoinSet;
use util::Rng;

use crate::world::World;

const CLIENTS: u64 = 6;
const KEYS: u64 = 3;

/// An operation that has ended, with its key and its times.
struct Operation {
    key: usize,
    begun: Moment,
    ended: Moment,
    outcome: Outcome,
}

enum Outcome {
    Read(u64),
    Wrote(u64),
    /// The outcome of the write is unknown.
    Unknown(u64),
    Refused(u64),
}

/// What all clients share: a common order of all times, and the end of the test.
#[derive(Default)]
struct Shared {
    moment: AtomicU64,
    is_over: AtomicBool,
    reads: AtomicU64,
}

impl Shared {
    fn now(&self) -> Moment {
        self.moment.fetch_add(1, SeqCst) + 1
    }
}

fn name(key: usize) -> String {
    format!("register{key}")
}

async fn work(raw: Raw, shared: Arc<Shared>, number: u64) -> Vec<Operation> {
    let mut rng = Rng::new(number);
    let (mut history, mut next) = (Vec::new(), 0);
    while !shared.is_over.load(SeqCst) {
        let key = usize::try_from(rng.below(KEYS)).expect("few keys");
        let begun = shared.now();
        let outcome = if rng.below(2) == 0 {
            next += 1;
            let value = next * CLIENTS + number;
            match raw.put(name(key), value.to_string()).await {
                Ok(()) => Outcome::Wrote(value),
                Err(error) if error.is_undetermined() => Outcome::Unknown(value),
                Err(_) => Outcome::Refused(value),
            }
        } else {
            // A failed read returns no value to check.
            let Ok(found) = raw.get(name(key)).await else { continue };
            shared.reads.fetch_add(1, SeqCst);
            Outcome::Read(number_of(found.as_ref()))
        };
        history.push(Operation { key, begun, ended: shared.now(), outcome });
    }
    history
}

/// Returns a value as a number. No client writes zero.
fn number_of(value: Option<&Bytes>) -> u64 {
    let text = value.map_or("0", |value| std::str::from_utf8(value).expect("digits"));
    text.parse().expect("a number")
}

fn check(history: &[Operation]) -> Result<(), String> {
    let mut registers = Registers::default();
    for Operation { key, begun, outcome, .. } in history {
        if let Outcome::Wrote(value) | Outcome::Unknown(value) | Outcome::Refused(value) = outcome {
            registers.begin(*key, *value, *begun);
        }
    }
    for Operation { key, begun, ended, outcome } in history {
        match outcome {
            Outcome::Read(value) => registers
                .read(*key, *value, *begun, *ended)
                .map_err(|violation| violation.detail)?,
            Outcome::Wrote(value) => registers.written(*key, *value, *ended),
            Outcome::Unknown(_) => {}
            Outcome::Refused(value) => registers.refused(*key, *value),
        }
    }
    registers.verify().map_err(|violation| violation.detail)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_returns_no_old_value_after_a_pause_of_five_seconds() {
    let mut world = World::start(3).await;
    let shared = Arc::new(Shared::default());
    let mut clients = JoinSet::new();
    for number in 0..CLIENTS {
        clients.spawn(work(world.client.raw(), Arc::clone(&shared), number));
    }
    let reads = async |more: u64| {
        let until = shared.reads.load(SeqCst) + more;
        eventually("reads", async || (shared.reads.load(SeqCst) >= until).then_some(())).await;
    };
    reads(200).await;
    for _ in 0..2 {
        let index = world.leader_of(b"register0").await;
        world.cluster.store(index).pause();
        // This pause is the event that the test is about. Other stores lead long before its end.
        tokio::time::sleep(Duration::from_secs(5)).await;
        world.cluster.store(index).resume();
        reads(500).await;
    }
    shared.is_over.store(true, SeqCst);
    let mut history: Vec<Operation> = clients.join_all().await.into_iter().flatten().collect();
    history.sort_by_key(|operation| operation.ended);
    let wrote = history.iter().filter(|one| matches!(one.outcome, Outcome::Wrote(_))).count();
    assert!(wrote > 300, "only {wrote} writes");
    assert_eq!(check(&history), Ok(()));

    // Check the check: it must find one old value in the history.
    let read = history.iter_mut().rev().find_map(|one| match &mut one.outcome {
        Outcome::Read(value) => Some(value),
        Outcome::Wrote(_) | Outcome::Unknown(_) | Outcome::Refused(_) => None,
    });
    *read.expect("many were read") = 0;
    assert!(check(&history).is_err());
}
