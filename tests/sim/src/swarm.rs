//! Runs many seeds on all cores, and reads lists of seeds.

use std::ops::ControlFlow;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use util::clock::{Clock, SystemClock};

/// The seeds to run.
#[derive(Clone, Copy, Debug)]
pub struct Seeds {
    /// The first seed.
    pub from: u64,
    /// The number of seeds, unless `seconds` is set.
    pub count: u64,
    /// The time for which seeds are run.
    pub seconds: Option<u64>,
}

impl Seeds {
    /// Calls `work` once for each seed, on all cores, until `work` returns `Break`.
    /// Calls in progress are completed. If `work` panics, this function panics as well.
    pub fn each(self, work: impl Fn(u64) -> ControlFlow<()> + Sync) {
        let start = SystemClock.now();
        let next = AtomicU64::new(self.from);
        let end = self.from.saturating_add(self.count);
        let is_over = AtomicBool::new(false);
        let worker = || {
            while !is_over.load(Ordering::Relaxed) {
                let seed = next.fetch_add(1, Ordering::Relaxed);
                let is_done = match self.seconds.map(Duration::from_secs) {
                    Some(limit) => SystemClock.now().since(start) >= limit,
                    None => seed >= end,
                };
                if is_done {
                    return;
                }
                if work(seed).is_break() {
                    is_over.store(true, Ordering::Relaxed);
                }
            }
        };
        std::thread::scope(|scope| {
            for _ in 0..std::thread::available_parallelism().map_or(2, usize::from) {
                scope.spawn(worker);
            }
        });
    }
}

/// Calls `work` once for each seed from 1 to `last`, on all cores. If `work` panics, this function
/// panics as well.
pub fn each_seed(last: u64, work: impl Fn(u64) + Sync) {
    Seeds { from: 1, count: last, seconds: None }.each(|seed| {
        work(seed);
        ControlFlow::Continue(())
    });
}

/// Returns the first of a million seeds that no earlier run has used.
pub fn new_seed() -> u64 {
    SystemClock.wall().as_secs() * 1_000_000
}

/// Returns the seeds in a list. Each line that is not empty and not a comment begins with a seed.
///
/// # Panics
///
/// Panics if a line does not begin with a number, or if the list is empty.
pub fn listed(text: &str) -> Vec<u64> {
    let lines = text.lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
    let first = |line: &str| line.split_whitespace().next()?.parse().ok();
    let seeds: Vec<u64> = lines
        .map(|line| first(line).unwrap_or_else(|| panic!("a line starts with a seed: {line}")))
        .collect();
    assert!(!seeds.is_empty(), "the list is empty");
    seeds
}
