//! Compares the functions of the lessons with simple models, over random requests. A failure shows the fewest requests
//! that cause it.

mod percolator;
mod project1;

use test_support::steps::check;
use util::Rng;

use self::percolator::{Change, Step, play};
use crate::mvcc::WriteKind;

/// One key is a prefix of another one.
const KEYS: [&str; 3] = ["a", "aa", "b"];

fn pick<T: Copy>(rng: &mut Rng, choices: &[T]) -> T {
    *rng.pick(choices).expect("there are choices")
}

fn some_keys(rng: &mut Rng) -> Vec<&'static str> {
    let mut keys = KEYS.to_vec();
    rng.shuffle(&mut keys);
    keys.truncate(pick(rng, &[1, 1, 2, 3]));
    keys
}

/// Returns one of few start timestamps, so that the requests of a transaction meet.
fn start_ts(rng: &mut Rng) -> u64 {
    10 * rng.range(1..5)
}

/// Returns a timestamp at which a transaction may also start or commit.
fn any_ts(rng: &mut Rng) -> u64 {
    5 * rng.below(14)
}

fn commit_ts(rng: &mut Rng, start_ts: u64) -> u64 {
    start_ts + pick(rng, &[5, 5, 5, 10, 25])
}

fn change(rng: &mut Rng) -> Change {
    let length = pick(rng, &[0, 1, percolator::SHORT_BYTES - 1, percolator::SHORT_BYTES]);
    pick(rng, &[Change::Put(length), Change::Put(length), Change::Delete, Change::Lock])
}

/// Returns a record of a transaction that has ended. With these, a key has many versions.
fn record(rng: &mut Rng) -> Step {
    let start_ts = rng.range(1..60);
    let change = change(rng);
    let ts = commit_ts(rng, start_ts);
    let commit = rng.chance(2, 3).then_some((change, ts));
    Step::Record { key: pick(rng, &KEYS), start_ts, commit }
}

fn step_of_4a(rng: &mut Rng) -> Step {
    let key = pick(rng, &KEYS);
    match rng.below(8) {
        0 => Step::PutLock { key, start_ts: start_ts(rng) },
        1 => Step::DeleteLock { key },
        2..5 => record(rng),
        _ => Step::Read { key, ts: rng.below(90) },
    }
}

fn step_of_4b(rng: &mut Rng) -> Step {
    let start_ts = start_ts(rng);
    match rng.below(10) {
        0 => Step::Record { key: pick(rng, &KEYS), start_ts, commit: None },
        1..4 => {
            let changes = some_keys(rng).into_iter().map(|key| (key, change(rng))).collect();
            Step::Prewrite {
                start_ts,
                changes,
                primary: pick(rng, &KEYS),
                ttl: pick(rng, &[0, 10]),
            }
        }
        4..8 => {
            Step::Commit { start_ts, commit_ts: commit_ts(rng, start_ts), keys: some_keys(rng) }
        }
        _ => Step::Get { key: pick(rng, &KEYS), version: any_ts(rng) },
    }
}

fn step_of_4c(rng: &mut Rng) -> Step {
    let start_ts = start_ts(rng);
    match rng.below(12) {
        0 | 1 => Step::Rollback { start_ts, keys: some_keys(rng) },
        2 | 3 => {
            Step::CheckStatus { start_ts, key: pick(rng, &KEYS), now_ms: pick(rng, &[9, 10, 11]) }
        }
        4 => Step::Resolve { start_ts, commit_ts: rng.chance(1, 2).then_some(start_ts + 5) },
        5 => scan(rng),
        _ => step_of_4b(rng),
    }
}

fn scan(rng: &mut Rng) -> Step {
    let start = pick(rng, &["", "a", "aa", "ab"]);
    Step::Scan { start, limit: pick(rng, &[1, 2, 9, 9]), version: any_ts(rng) }
}

fn kind_of(change: Change) -> WriteKind {
    match change {
        Change::Put(_) => WriteKind::Put,
        Change::Delete => WriteKind::Delete,
        Change::Lock => WriteKind::Lock,
    }
}

mod project4a {
    use super::*;

    /// Each function of the reader finds what a search through a list of all records finds.
    #[test]
    fn random_records_are_read() {
        check(40, 40, step_of_4a, play);
    }
}

mod project4b {
    use super::*;

    /// Any order of prewrites, commits and gets leaves the responses and the records of Percolator's protocol.
    #[test]
    fn random_requests_follow_the_protocol() {
        check(100, 25, step_of_4b, play);
    }
}

mod project4c {
    use super::*;

    /// Any order of all requests leaves the responses and the records of Percolator's protocol.
    #[test]
    fn random_requests_of_all_kinds() {
        check(150, 30, step_of_4c, play);
    }

    /// A scan returns what a get of each key returns, however many versions are above and below.
    #[test]
    fn random_versions_are_scanned() {
        check(20, 100, |rng| if rng.chance(3, 4) { record(rng) } else { scan(rng) }, play);
    }
}
