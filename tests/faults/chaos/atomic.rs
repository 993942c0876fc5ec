//! Clients of atomic operations. Their transactional keys must be linearizable registers and counters.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures_util::future::join_all;
use parking_lot::Mutex;
use tinykv_client::{Atomic, Entry, Timestamp};

use crate::load::Task;
use crate::workloads::{History, PREFIXES, number_of, value};

/// Reads, writes and swaps a few keys, beside other clients.
pub(crate) async fn registers(mut task: Task, history: Arc<History>) {
    // The last version of each key that this client has seen.
    let mut seen = [Timestamp::ZERO; 2];
    while task.pace(10).await {
        let slot = usize::from(task.rng.chance(1, 2));
        let key = format!("{}/atomic", PREFIXES[slot]);
        // The raw registers have the first indexes.
        let index = PREFIXES.len() + slot;
        let begun = history.now();
        let check_read = |found: Option<&Entry>| {
            let number = number_of(found.map(|entry| &entry.value));
            let verdict = history.registers.lock().read(index, number, begun, history.now());
            assert_eq!(verdict.map_err(|violation| violation.detail), Ok(()));
            found.map_or(Timestamp::ZERO, |entry| entry.version)
        };
        if task.rng.chance(1, 3) {
            if let Ok(found) = task.client.get(&key).await {
                seen[slot] = check_read(found.as_ref());
            }
            continue;
        }
        let expected = task.rng.chance(1, 2).then_some(seen[slot]);
        let atomic = expected.map_or(Atomic::new(), |it| Atomic::new().if_version(&key, it));
        let bytes = *task.rng.pick(&[8, 512]).unwrap();
        history.registers.lock().begin(index, begun, begun);
        match task.client.atomic(atomic.get(&key).put(&key, value(begun, bytes))).await {
            Ok(executed) => {
                let before = check_read(executed.reads.get(key.as_bytes()));
                assert!(before >= seen[slot], "the version of {key} went back");
                assert_eq!(executed.failed.is_none(), expected.is_none_or(|it| it == before));
                seen[slot] = before.max(executed.version);
                if executed.failed.is_some() {
                    history.registers.lock().rejected(index, begun);
                } else {
                    history.registers.lock().written(index, begun, history.now());
                    task.count_success();
                }
            }
            Err(error) if error.is_undetermined() => {}
            Err(_) => history.registers.lock().rejected(index, begun),
        }
    }
}

/// What all clients know about a counter.
#[derive(Default)]
pub(crate) struct Counter {
    /// The number of adds that have begun, and have not failed for certain.
    possible: i64,
    /// The results of the acknowledged adds.
    sums: BTreeSet<i64>,
}

/// Increments a counter, sometimes together with a key in another region. No add may be lost or applied twice.
pub(crate) async fn count(mut task: Task, counter: Arc<Mutex<Counter>>) {
    while task.pace(10).await {
        let mut atomic = Atomic::new().add("b/counter", 1);
        if task.rng.chance(1, 8) {
            atomic = atomic.add("t/counter", 1);
        }
        counter.lock().possible += 1;
        let before = counter.lock().sums.last().copied().unwrap_or(0);
        let result = task.client.atomic(atomic).await;
        let mut counter = counter.lock();
        match result {
            Ok(executed) => {
                let sum = executed.sums[0];
                assert!(sum > before && counter.sums.insert(sum), "an add before {sum} is lost");
                assert!(sum <= counter.possible, "{sum} after at most {} adds", counter.possible);
                task.count_success();
            }
            Err(error) if error.is_undetermined() => {}
            Err(_) => counter.possible -= 1,
        }
    }
}

/// Writes its own keys blindly, several in each message. Each must then have the value and the version of its put.
pub(crate) async fn bursts(mut task: Task) {
    let keys: Vec<String> = (0..16).map(|number| format!("h/burst/{number}")).collect();
    for round in 1.. {
        if !task.pace(50).await {
            return;
        }
        let puts = join_all(keys.iter().map(|key| task.client.put(key, value(round, 8)))).await;
        let gets = join_all(keys.iter().map(|key| task.client.get(key))).await;
        for (put, get) in puts.into_iter().zip(gets) {
            let (Ok(version), Ok(found)) = (put, get) else { continue };
            let found = found.expect("an acknowledged put is not lost");
            // A put with an unknown outcome may commit after this one.
            let is_own = found.version == version && number_of(Some(&found.value)) == round;
            assert!(is_own || found.version > version, "the put at {version} is hidden");
            task.count_success();
        }
    }
}

/// Adds to a few keys, of which the first gets half of the adds. Unlike the other tasks, these compete for a latch, so their rate
/// shows whether a fault has left a queue behind.
pub(crate) async fn skewed(mut task: Task) {
    while task.pace(50).await {
        let rank = task.rng.next_u64().trailing_zeros().min(7);
        if task.client.atomic(Atomic::new().add(format!("h/skewed/{rank}"), 1)).await.is_ok() {
            task.count_success();
        }
    }
}
