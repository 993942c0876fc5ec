//! Clients that check what they read. Any request may fail during a fault, but none may return a wrong result.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use rpc::Cluster as _;
use test_support::cluster::bank::Bank;
use test_support::registers::{Moment, Registers};
use tinykv_client::KeyRange;
use tinykv_client::error::Cause;
use tinykv_client::{Client, Result};
use tokio::time::{Instant, timeout_at};
use util::Rng;
use util::clock::{Clock as _, SystemClock};

use crate::load::Task;

/// The first letters of keys. The workloads share them, so that each has keys in many regions.
pub(crate) const PREFIXES: [&str; 4] = ["b", "h", "n", "t"];

const ACCOUNTS: usize = 8;
const ROWS_PER_WRITER: u64 = 500;
const ROW_BYTES: usize = 1024;

/// Returns a value that begins with its number. The rest follows from the number, and cannot be compressed.
pub(crate) fn value(number: u64, bytes: usize) -> Bytes {
    let mut rng = Rng::new(number);
    let words = std::iter::once(number).chain(std::iter::repeat_with(|| rng.next_u64()));
    words.take(bytes / 8).flat_map(u64::to_be_bytes).collect()
}

/// Returns the number of a [`value`], or zero if there is none.
pub(crate) fn number_of(found: Option<&Bytes>) -> u64 {
    let Some(found) = found else { return 0 };
    let number = u64::from_be_bytes(*found.first_chunk().unwrap());
    assert!(*found == value(number, found.len()), "the value {number} is corrupt");
    number
}

/// All operations on the registers.
pub(crate) struct History {
    pub(crate) clock: AtomicU64,
    pub(crate) registers: Mutex<Registers>,
}

impl History {
    pub(crate) fn now(&self) -> Moment {
        self.clock.fetch_add(1, SeqCst) + 1
    }
}

/// Reads and writes a few raw keys, beside other clients. Each key must be a linearizable register.
pub(crate) async fn registers(mut task: Task, history: Arc<History>) {
    let raw = task.client.raw();
    while task.pace(10).await {
        let index = usize::try_from(task.rng.below(PREFIXES.len() as u64)).unwrap();
        let key = format!("{}/register", PREFIXES[index]);
        let begun = history.now();
        if task.rng.chance(1, 2) {
            let Ok(found) = raw.get(key).await else { continue };
            let number = number_of(found.as_ref());
            let verdict = history.registers.lock().read(index, number, begun, history.now());
            assert_eq!(verdict.map_err(|violation| violation.detail), Ok(()));
            continue;
        }
        // No other write has begun at the same moment, so the value is unique.
        history.registers.lock().begin(index, begun, begun);
        match raw.put(key, value(begun, 8)).await {
            Ok(()) => {
                history.registers.lock().written(index, begun, history.now());
                task.count_success();
            }
            Err(error) if error.is_undetermined() => {}
            Err(_) => history.registers.lock().rejected(index, begun),
        }
    }
}

/// Overwrites its own rows in transactions. Each first reads its row, which must be as this writer has left it.
pub(crate) async fn rows(mut task: Task, writer: u64) {
    // The last acknowledged value of each row, and the later ones with an unknown outcome.
    let mut possible: BTreeMap<String, Vec<u64>> = BTreeMap::new();
    let mut number = 0;
    while task.pace(5).await {
        let prefix = task.rng.pick(&PREFIXES).unwrap();
        let row = task.rng.below(ROWS_PER_WRITER / PREFIXES.len() as u64);
        let key = format!("{prefix}/row/{row:03}/{writer}");
        let values = possible.entry(key.clone()).or_insert_with(|| vec![0]);
        let Ok(mut txn) = task.client.begin().await else { continue };
        let Ok(found) = txn.get(key.clone()).await else { continue };
        let found = number_of(found.as_ref());
        assert!(values.contains(&found), "{key} is {found}, and not one of {values:?}");
        number += 1;
        txn.put(key, value(number, ROW_BYTES)).unwrap();
        match txn.commit().await {
            Ok(_) => {
                *values = vec![number];
                task.count_success();
            }
            Err(error) if error.is_undetermined() => values.push(number),
            Err(_) => {}
        }
    }
    for (key, values) in possible {
        let txn = task.client.begin().await.expect("the faults are over");
        let found = number_of(txn.get(key.clone()).await.expect("the faults are over").as_ref());
        assert!(values.contains(&found), "{key} is {found}, and not one of {values:?}");
    }
}

pub(crate) fn bank() -> Bank {
    Bank::new(
        (0..ACCOUNTS).map(|index| format!("{}/account/{index}", PREFIXES[index % PREFIXES.len()])),
    )
}

/// Moves money between accounts in different regions.
pub(crate) async fn teller(mut task: Task, number: usize) {
    let mut teller = bank().teller(format!("{}/journal", PREFIXES[number]));
    while task.pace(20).await {
        if teller.transfer(&task.client, &mut task.rng).await.is_ok() {
            task.count_success();
        }
    }
}

/// Keeps a mirror of all accounts and rows with a watch, which it sometimes cuts and resumes. It scans again if the
/// watch has lost its history, for example after a long outage.
///
/// It pauses for up to `late_ms` before it resumes and in the middle of a watch, and so falls behind the other mirrors.
pub(crate) async fn mirror(mut task: Task, late_ms: u64) {
    // The transactional queue, which deletes ranges, follows this range.
    const END: &str = "t0";
    let client = task.client.clone();
    let bank = bank();
    let scan = async |at| {
        let pairs = client.snapshot(at).scan(KeyRange::new(PREFIXES[0], END)).await?;
        Result::<BTreeMap<Bytes, Bytes>>::Ok(pairs.into_iter().filter(is_mirrored).collect())
    };
    'scan: while task.pace(100).await {
        // This cluster keeps five seconds of history, and on a busy machine a round takes longer. So an open transaction holds
        // GC back until the first round has succeeded. Otherwise the mirror could start over for ever.
        let Ok(txn) = client.begin().await else { continue };
        let mut at = txn.start();
        let mut hold = Some(txn);
        let first = scan(at).await.inspect_err(|error| task.count_setback("first scan", error));
        let Ok(mut mirror) = first else { continue };
        loop {
            let pause = task.rng.below(late_ms + 1);
            if !task.pace(pause).await {
                return;
            }
            let since = at;
            let mut watch = client.watch(KeyRange::new(PREFIXES[0], END), since);
            let cut = Instant::now() + Duration::from_millis(task.rng.range(100..3000));
            while let Ok(event) = timeout_at(cut, watch.recv()).await {
                let event = match event {
                    Err(error) if matches!(error.cause(), Cause::HistoryLost(_)) => {
                        let is_unrelated = error.to_string().contains("range of keys was deleted");
                        assert!(
                            !is_unrelated,
                            "a delete beside the range has ended a watch: {error}"
                        );
                        task.count_setback("watch", &error);
                        continue 'scan;
                    }
                    event => event.unwrap(),
                };
                assert!(
                    event.at > at || (event.at == at && event.changes.is_empty()),
                    "{event:?} after {at}"
                );
                at = event.at;
                for (key, value) in event.changes.iter().cloned() {
                    match value {
                        Some(value) => mirror.insert(key, value),
                        None => mirror.remove(&key),
                    };
                }
                bank.audit(at.get(), |account| mirror.get(account));
                if task.rng.chance(1, 500) {
                    task.pace(pause).await;
                }
            }
            if at == since {
                // A watch that starves must not count as progress.
                continue;
            }
            let scanned = scan(at).await.inspect_err(|error| task.count_setback("scan", error));
            let Ok(scanned) = scanned else { continue };
            mirror.retain(|key, value| is_mirrored(&(key.clone(), value.clone())));
            assert!(mirror == scanned, "the mirror differs from a scan at {at}");
            task.count_success();
            drop(hold.take());
        }
    }
}

/// Whether a key belongs to the bank or to the rows. The abandoned locks of a fault break the rules of transactions.
fn is_mirrored((key, _): &(Bytes, Bytes)) -> bool {
    key[1..].starts_with(b"/account/") || key[1..].starts_with(b"/row/")
}

/// Writes raw keys that expire after two seconds. Each must exist before that, and never afterwards.
pub(crate) async fn expiring(mut task: Task) {
    const TTL_MS: u64 = 2000;
    let client = task.client.clone();
    let raw = client.raw().with_ttl(Duration::from_millis(TTL_MS));
    let now = async || {
        let time = client.scheduler().timestamps_and_time(1).await.ok()?.1?;
        let limit = SystemClock.wall() + Duration::from_secs(1);
        assert!(Duration::from_millis(time.earliest_ms) <= limit, "keys expire early: {time:?}");
        Some(time)
    };
    // The keys, with the earliest and the latest time at which they may expire.
    let mut written = Vec::new();
    while task.pace(50).await {
        let Some(before) = now().await.map(|it| it.earliest_ms) else { continue };
        let key = format!("{}/expiring/{before}", task.rng.pick(&PREFIXES).unwrap());
        // The clock may stand still, so this may renew a key, even if the put fails.
        written.retain(|(other, _, _)| *other != key);
        let Ok(()) = raw.put(key.clone(), "v").await else { continue };
        let Some(after) = now().await else { continue };
        written.push((key, before + TTL_MS, after.latest_ms + TTL_MS));
        let (key, earliest, latest) =
            task.rng.pick(&written[written.len().saturating_sub(60)..]).unwrap();
        let Ok(found) = raw.get(key.clone()).await else { continue };
        let Some(ended) = now().await.map(|it| it.earliest_ms) else { continue };
        assert!(found.is_some() || ended >= *earliest, "{key} is gone at {ended}");
        assert!(found.is_none() || after.earliest_ms < *latest, "{key} still exists at {after:?}");
        task.count_success();
    }
}

/// Appends items at one end, and deletes the range at the other. Regions of large items split and merge all the time.
#[derive(Clone, Copy)]
pub(crate) struct Queue {
    pub(crate) name: &'static str,
    is_raw: bool,
    item_bytes: usize,
    pause_milliseconds: u64,
}

impl Queue {
    pub(crate) const ALL: [Queue; 3] = [
        Queue { name: "small-queue", is_raw: true, item_bytes: 64, pause_milliseconds: 10 },
        Queue {
            name: "large-queue",
            is_raw: true,
            item_bytes: 512 << 10,
            pause_milliseconds: 1500,
        },
        Queue { name: "txn-queue", is_raw: false, item_bytes: 32 << 10, pause_milliseconds: 200 },
    ];

    /// The number of items that a trim leaves.
    const LENGTH: u64 = 6;

    pub(crate) async fn run(self, mut task: Task) {
        let mut acknowledged = BTreeSet::new();
        // These items may appear at any time, even after a trim.
        let mut undetermined = BTreeSet::new();
        // Items before the first number are certainly deleted, and those before the second one perhaps.
        let mut trimmed = 0;
        let mut maybe_trimmed = 0;
        let mut last = 0;
        while task.pace(self.pause_milliseconds).await {
            last += 1;
            match self.put(&task.client, last).await {
                Ok(()) => drop(acknowledged.insert(last)),
                Err(error) if error.is_undetermined() => drop(undetermined.insert(last)),
                Err(_) => {}
            }
            if task.rng.chance(1, 2) {
                maybe_trimmed = last.saturating_sub(Self::LENGTH).max(1);
                if self.trim(&task.client, maybe_trimmed).await.is_ok() {
                    trimmed = maybe_trimmed;
                }
            }
            let item = last - task.rng.below(last.min(2 * Self::LENGTH));
            let Ok(found) = self.get(&task.client, item).await else { continue };
            let must_exist = item >= maybe_trimmed && acknowledged.contains(&item);
            let may_exist =
                undetermined.contains(&item) || (item >= trimmed && acknowledged.contains(&item));
            match number_of(found.as_ref()) {
                0 => assert!(!must_exist, "{} is lost", self.key(item)),
                number => assert!(number == item && may_exist, "{} is {number}", self.key(item)),
            }
            task.count_success();
        }
    }

    fn key(self, item: u64) -> String {
        format!("{}/{item:08}", self.name)
    }

    async fn put(self, client: &Client, item: u64) -> Result<()> {
        let value = value(item, self.item_bytes);
        if self.is_raw {
            return client.raw().put(self.key(item), value).await;
        }
        let mut txn = client.begin().await?;
        txn.put(self.key(item), value)?;
        txn.commit().await.map(drop)
    }

    async fn get(self, client: &Client, item: u64) -> Result<Option<Bytes>> {
        if self.is_raw {
            return client.raw().get(self.key(item)).await;
        }
        client.begin().await?.get(self.key(item)).await
    }

    async fn trim(self, client: &Client, end: u64) -> Result<()> {
        if self.is_raw {
            return client.raw().delete_range(self.key(0)..self.key(end)).await;
        }
        client.delete_range(self.key(0)..self.key(end)).await
    }
}
