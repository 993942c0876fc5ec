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
    /// Calls `work` once for each seed, on this number of cores, until `work` returns `Break`.
    /// Calls in progress are completed. If `work` panics, this function panics as well.
    pub fn each(self, cores: usize, work: impl Fn(u64) -> ControlFlow<()> + Sync) {
        let start = SystemClock.now();
        let from = match self.seconds {
            // A run with a time limit uses new seeds each time.
            Some(_) if self.from == 1 => SystemClock.wall().as_secs() * 1_000_000,
            Some(_) | None => self.from,
        };
        let (next, end) = (AtomicU64::new(from), from.saturating_add(self.count));
        let is_over = AtomicBool::new(false);
        let labour = || {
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
            for _ in 0..cores {
                scope.spawn(labour);
            }
        });
    }
}

/// Calls `work` once for each seed from 1 to `last`, on all cores. If `work` panics, this function
/// panics as well.
pub fn each_seed(last: u64, work: impl Fn(u64) + Sync) {
    let cores = std::thread::available_parallelism().map_or(2, usize::from);
    Seeds { from: 1, count: last, seconds: None }.each(cores, |seed| {
        work(seed);
        ControlFlow::Continue(())
    });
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
