//! Compares the time of two alternatives by measuring them in alternating rounds.
//!
//! The speed of a shared machine changes all the time, so a single time says little. The *ratio* of two times that
//! were measured within the same second is reliable. Each of the alternatives "ours" and "theirs" runs first in every
//! other round:
//!
//! ```text
//! round 1: ours theirs    round 2: theirs ours    round 3: ours theirs   ...
//! ```
//!
//! Each round has one ratio. The table shows the median of the ratios with the minimum and the
//! maximum, which show how much the load of the machine has changed.

use std::fmt;
use std::hint::black_box;
use std::time::Duration;

use util::clock::{Clock, SystemClock};

/// The default number of rounds. It is odd, so that the median is one of them.
pub const ROUNDS: usize = 9;

/// A table of comparisons, which is printed as Markdown.
pub struct Table {
    ours: &'static str,
    theirs: &'static str,
    rounds: usize,
    rows: Vec<Row>,
}

/// The comparison of one operation.
#[derive(Clone, Debug, PartialEq)]
pub struct Row {
    /// The name of the operation.
    pub what: String,
    /// The median time of one operation of the first alternative.
    pub ours_ns: f64,
    /// The median time of one operation of the second alternative.
    pub theirs_ns: f64,
    /// The ratio of the first time to the second time in each round, in ascending order.
    pub ratios: Vec<f64>,
}

impl Row {
    /// Returns the median of the ratios. If it is below 1, the first alternative is faster.
    pub fn ratio(&self) -> f64 {
        self.ratios[self.ratios.len() / 2]
    }
}

impl Table {
    /// Creates an empty table. The names are the headings of its columns.
    pub fn new(ours: &'static str, theirs: &'static str) -> Self {
        Table { ours, theirs, rounds: ROUNDS, rows: Vec::new() }
    }

    /// Sets the number of rounds. On a busy machine, many short rounds are better than a few long
    /// ones: the load of other processes lasts for seconds, so it affects both alternatives in a
    /// short round.
    #[must_use]
    pub fn in_rounds(self, rounds: usize) -> Self {
        assert!(rounds % 2 == 1, "the median is one of them");
        Table { rounds, ..self }
    }

    /// Measures one row with the clock. Each closure executes `operations` operations and returns a
    /// value that depends on the work, so that the compiler cannot remove the work.
    pub fn compare<A, B>(
        &mut self,
        what: impl Into<String>,
        operations: u64,
        ours: impl FnMut() -> A,
        theirs: impl FnMut() -> B,
    ) -> &Row {
        let clock = SystemClock;
        let start = SystemClock.now();
        self.compare_by(&|| clock.now().since(start), what, operations, ours, theirs)
    }

    /// Measures one row with another monotonic timer, such as the CPU time of a server.
    pub fn compare_by<A, B>(
        &mut self,
        timer: &dyn Fn() -> Duration,
        what: impl Into<String>,
        operations: u64,
        mut ours: impl FnMut() -> A,
        mut theirs: impl FnMut() -> B,
    ) -> &Row {
        black_box((ours(), theirs()));
        let rounds: Vec<_> = (0..self.rounds)
            .map(|round| {
                if round % 2 == 0 {
                    let first = spend(timer, &mut ours);
                    (first, spend(timer, &mut theirs))
                } else {
                    let first = spend(timer, &mut theirs);
                    (spend(timer, &mut ours), first)
                }
            })
            .collect();
        self.rows.push(row(what.into(), operations, &rounds));
        &self.rows[self.rows.len() - 1]
    }

    /// Returns the rows so far.
    pub fn rows(&self) -> &[Row] {
        &self.rows
    }
}

fn spend<T>(timer: &dyn Fn() -> Duration, work: &mut impl FnMut() -> T) -> Duration {
    let start = timer();
    black_box(work());
    timer().saturating_sub(start)
}

fn row(what: String, operations: u64, rounds: &[(Duration, Duration)]) -> Row {
    #[expect(clippy::cast_precision_loss, reason = "counts of operations are far below 2^52")]
    let each = |time: Duration| time.as_secs_f64() * 1e9 / operations as f64;
    let sorted = |values: &mut dyn Iterator<Item = f64>| {
        let mut values: Vec<f64> = values.collect();
        values.sort_by(f64::total_cmp);
        values
    };
    let median = |values: Vec<f64>| values[values.len() / 2];
    Row {
        what,
        ours_ns: median(sorted(&mut rounds.iter().map(|&(ours, _)| each(ours)))),
        theirs_ns: median(sorted(&mut rounds.iter().map(|&(_, theirs)| each(theirs)))),
        ratios: sorted(&mut rounds.iter().map(|(ours, theirs)| {
            ours.as_secs_f64() / theirs.as_secs_f64().max(f64::MIN_POSITIVE)
        })),
    }
}

impl fmt::Display for Table {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ours = self.ours;
        let theirs = self.theirs;
        writeln!(f, "| | {ours}, ns | {theirs}, ns | {ours} / {theirs} | min to max |")?;
        writeln!(f, "|---|---:|---:|---:|---:|")?;
        for row in &self.rows {
            let least = row.ratios[0];
            let most = row.ratios[row.ratios.len() - 1];
            writeln!(
                f,
                "| {} | {:.0} | {:.0} | **{:.2}** | {least:.2} to {most:.2} |",
                row.what,
                row.ours_ns,
                row.theirs_ns,
                row.ratio()
            )?;
        }
        write!(f, "\nMedian of {} alternating rounds; per operation.", self.rounds)
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[test]
    fn the_median_ratio_is_taken_round_by_round() {
        let ms = Duration::from_millis;
        // In the second round the machine was ten times slower for both alternatives.
        let rounds = [(ms(10), ms(20)), (ms(100), ms(200)), (ms(30), ms(20))];
        let row = row("work".to_owned(), 10_000, &rounds);
        assert_eq!(row.ratios, [0.5, 0.5, 1.5]);
        assert!((row.ratio() - 0.5).abs() < 1e-9);
        assert!((row.ours_ns - 3000.0).abs() < 1e-6);
        assert!((row.theirs_ns - 2000.0).abs() < 1e-6);
    }

    #[test]
    fn another_timer_can_replace_the_clock() {
        let used = Cell::new(0);
        let timer = || Duration::from_millis(used.get());
        let mut table = Table::new("ours", "theirs");
        let ours = || used.set(used.get() + 30);
        let theirs = || used.set(used.get() + 20);
        let row = table.compare_by(&timer, "work", 10, ours, theirs);
        assert!(row.ratios.iter().all(|ratio| (ratio - 1.5).abs() < 1e-9), "{row:?}");
    }

    #[test]
    fn both_ways_are_run_in_every_round() {
        let mut ours = 0;
        let mut theirs = 0;
        let mut table = Table::new("ours", "theirs").in_rounds(3);
        table.compare("counting", 1, || ours += 1, || theirs += 1);
        assert_eq!((ours, theirs), (4, 4), "three rounds and one warm-up");
        let text = table.to_string();
        assert!(text.starts_with("| | ours, ns | theirs, ns | ours / theirs |"), "{text}");
        assert!(text.contains("| counting |"), "{text}");
    }
}
