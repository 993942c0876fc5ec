//! Runs puts for ten minutes. The throughput must not fall while memtables are flushed and files are compacted, and the
//! memory of the stores must not grow. The first minute is ignored, because the store is still empty. Memory goes
//! up and down with the memtables, so the scenario compares the peaks of the first and the second half.

use bench::cluster::{FAST_HEARTBEATS, Settings};
use bench::number::float;
use bench::record::Slice;

use super::context::{Context, Result};
use super::report::{Report, Table, Target, shown};

/// The run has ten parts: minutes, with the default length.
const PARTS: u32 = 10;

/// The allowed growth of memory.
const GROWTH: f64 = 1.1;

const MIB: f64 = 1_048_576.0;

pub(super) async fn run(context: &Context<'_>) -> Result<Report> {
    let settings = Settings { stores: &FAST_HEARTBEATS, ..Settings::DEFAULT };
    let cluster = context.start_cluster(settings).await?;
    let clients = context.clients(&cluster).await?;
    let length = context.arguments.endurance;
    let load = context.put(clients, context.arguments.keys, length, "puts");
    let watch_memory = async {
        let mut memory = Vec::new();
        for _ in 0..PARTS {
            tokio::time::sleep(length / PARTS).await;
            let mib = cluster.memory()?.into_iter().map(|(now, _)| float(now) / MIB);
            memory.push(mib.collect::<Vec<f64>>());
        }
        Ok(memory)
    };
    let (measured, memory): (_, Result<Vec<Vec<f64>>>) = tokio::join!(load, watch_memory);
    let rates = per_part(&measured?.slices, PARTS as usize);
    let memory = memory?;
    let mut head = vec!["part".to_owned(), "puts/s".to_owned(), "highest p99, ms".to_owned()];
    head.extend(cluster.stores.iter().map(|store| format!("store {}, MiB", store.id)));
    let head: Vec<&str> = head.iter().map(String::as_str).collect();
    let mut table = Table::new(&head);
    for (part, (rate, memory)) in (1..).zip(rates.iter().zip(&memory)) {
        let cells = [part.to_string(), shown(rate.per_second), shown(rate.worst_p99_us / 1e3)];
        table.row(cells.into_iter().chain(memory.iter().map(|mib| format!("{mib:.0}"))));
    }
    let all: Vec<f64> = rates.iter().map(|part| part.per_second).collect();
    let growth_of = |store| growth(&memory.iter().map(|all| all[store]).collect::<Vec<f64>>());
    let grown = (0..cluster.stores.len()).map(growth_of).fold(0.0, f64::max);
    let what = format!("puts/s in the last {:?}, divided by the second", length / PARTS);
    Ok(Report::new(table).figure(what, last_by_second(&all), Target::AtLeast(0.9)).figure(
        "peak memory of a store in the second half, divided by the first",
        grown,
        Target::AtMost(GROWTH),
    ))
}

/// The load in one part of the run.
#[derive(Clone, Copy, Debug, PartialEq)]
struct Part {
    per_second: f64,
    /// The highest p99 of a second.
    worst_p99_us: f64,
}

/// Combines seconds into parts of equal length. Seconds that are left over at the end are dropped.
fn per_part(seconds: &[Slice], parts: usize) -> Vec<Part> {
    let length = (seconds.len() / parts).max(1);
    let part = |seconds: &[Slice]| Part {
        per_second: float(seconds.iter().map(|slice| slice.done).sum()) / float(length as u64),
        worst_p99_us: seconds.iter().map(|slice| slice.p99_us).fold(0.0, f64::max),
    };
    seconds.chunks_exact(length).take(parts).map(part).collect()
}

/// Returns the last figure divided by the second; NaN if there are fewer than two.
fn last_by_second(figures: &[f64]) -> f64 {
    match figures {
        [_, second, .., last] => last / second,
        [_, _] => 1.0,
        [] | [_] => f64::NAN,
    }
}

/// Returns the maximum of the second half divided by that of the first half. The first figure is ignored.
fn growth(figures: &[f64]) -> f64 {
    let most = |part: &[f64]| part.iter().copied().fold(0.0, f64::max);
    let (first, second) = figures.split_at(figures.len() / 2);
    most(second) / most(first.get(1..).unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seconds_are_combined_into_parts() {
        let slices = |done: &[u64]| -> Vec<Slice> {
            let slice = |(number, done): (u64, &u64)| Slice {
                done: *done,
                p50_us: 1.0,
                p99_us: float(number),
            };
            (1..).zip(done).map(slice).collect()
        };
        let rates = |done: &[u64], parts| -> Vec<f64> {
            per_part(&slices(done), parts).iter().map(|part| part.per_second).collect()
        };
        assert_eq!(rates(&[10, 20, 30, 40], 2), [15.0, 35.0]);
        assert_eq!(rates(&[10, 20, 30, 40, 50], 2), [15.0, 35.0], "one is left over");
        assert_eq!(rates(&[10, 20], 10), [10.0, 20.0], "there are fewer seconds than parts");
        assert_eq!(rates(&[], 10), Vec::<f64>::new());
        let worst = per_part(&slices(&[1, 1, 1, 1]), 2);
        assert_eq!(worst[1].worst_p99_us.to_bits(), 4.0_f64.to_bits());
    }

    #[test]
    fn last_part_is_divided_by_the_second_part() {
        let of = |figures: &[f64]| shown(last_by_second(figures));
        assert_eq!(of(&[100.0, 80.0, 90.0, 60.0]), "0.75");
        assert_eq!(of(&[100.0, 80.0]), "1.00");
        assert_eq!(of(&[100.0]), "NaN");
    }

    #[test]
    fn memory_that_goes_up_and_down_does_not_grow() {
        let of = |figures: &[f64]| shown(growth(figures));
        assert_eq!(of(&[9.0, 50.0, 100.0, 60.0, 100.0, 90.0]), "1.00");
        assert_eq!(of(&[900.0, 50.0, 100.0, 60.0, 100.0, 120.0]), "1.20");
        assert_eq!(of(&[]), "NaN");
    }
}
