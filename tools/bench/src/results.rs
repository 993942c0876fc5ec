//! The results of a benchmark: stored as JSON, and printed as tables.

use std::fmt::Write as _;

use serde::{Deserialize, Serialize};

use crate::number::{Spread, spread};
use crate::record::Measurement;

/// All results of a benchmark.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Results {
    /// The machine, the load, and the user's note.
    pub(crate) about: Vec<String>,
    /// The name and the description of each system.
    pub systems: Vec<(String, String)>,
    /// Each skipped system or workload, with the reason.
    pub skipped: Vec<String>,
    /// All runs in the order in which they ran.
    pub runs: Vec<Run>,
}

/// The results of one run.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Run {
    pub load: Load,
    pub system: String,
    /// The number of the round, from 1 on.
    pub round: u32,
    pub seconds: f64,
    pub per_second: f64,
    /// CPU time for each operation.
    pub(crate) client_us: Option<f64>,
    pub(crate) servers_us: Option<f64>,
    pub measured: Measurement,
}

/// The load, which is the same for all systems in a comparison.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Load {
    pub workload: String,
    pub clients: usize,
    /// Operations per second; `None` for a closed loop.
    pub rate: Option<u64>,
}

impl Load {
    /// Returns the heading of the load's table.
    pub fn title(&self) -> String {
        let Load { workload, clients, rate } = self;
        let clients =
            if *clients == 1 { "1 client".to_owned() } else { format!("{clients} clients") };
        match rate {
            None => format!("{workload}, {clients}"),
            Some(rate) => format!("{workload}, {rate}/s planned, {clients}"),
        }
    }
}

impl Results {
    /// Returns the loads in order of appearance.
    pub fn loads(&self) -> Vec<&Load> {
        distinct(self.runs.iter().map(|run| &run.load))
    }

    /// Returns the systems that had this load, in order of appearance.
    pub(crate) fn systems_under(&self, load: &Load) -> Vec<&str> {
        distinct(self.runs.iter().filter(|run| run.load == *load).map(|run| run.system.as_str()))
    }

    /// Returns all rounds of one system under one load.
    pub fn rounds(&self, load: &Load, system: &str) -> Vec<&Run> {
        self.runs.iter().filter(|run| run.load == *load && run.system == system).collect()
    }

    /// Returns the throughput of one system divided by that of another, computed for each round.
    pub fn ratio(&self, load: &Load, system: &str, to: &str) -> Spread {
        let others = self.rounds(load, to);
        let ratios = self.rounds(load, system).into_iter().filter_map(|run| {
            let other = others.iter().find(|other| other.round == run.round)?;
            (other.per_second > 0.0).then(|| run.per_second / other.per_second)
        });
        spread(ratios)
    }

    /// Returns the results as tables.
    pub fn text(&self) -> String {
        let mut text = String::new();
        for line in &self.about {
            let _ = writeln!(text, "{line}");
        }
        for (name, what) in &self.systems {
            let _ = writeln!(text, "- {name}: {what}");
        }
        for what in &self.skipped {
            let _ = writeln!(text, "- skipped: {what}");
        }
        for load in self.loads() {
            let _ = write!(text, "\n{}\n\n{}", load.title(), self.table(load));
        }
        let errors: Vec<&String> = self.runs.iter().flat_map(|run| &run.measured.errors).collect();
        if !errors.is_empty() {
            text.push_str("\nFirst errors:\n");
        }
        for error in errors.iter().take(10) {
            let _ = writeln!(text, "- {error}");
        }
        text
    }

    fn table(&self, load: &Load) -> String {
        let systems = self.systems_under(load);
        let first = systems[0];
        let mut table = format!(
            "| | per second | min to max | / {first} | p50, ms | p99 | p99.9 | p99.99 | max | \
             client, µs/op | servers, µs/op | rows/s | failed or retried |\n\
             |---|---:|---:|---:|---:|---:|---:|---:|---:|---:|---:|---:|---:|\n"
        );
        for system in &systems {
            let runs = self.rounds(load, system);
            let of = |figure: &dyn Fn(&Run) -> f64| spread(runs.iter().map(|run| figure(run)));
            let rate = of(&|run| run.per_second);
            let ms = |figure: &dyn Fn(&Run) -> f64| format!("{:.2}", of(figure).median / 1e3);
            let cpu = |figure: &dyn Fn(&Run) -> Option<f64>| {
                let known: Vec<f64> = runs.iter().filter_map(|run| figure(run)).collect();
                if known.is_empty() {
                    String::new()
                } else {
                    format!("{:.1}", spread(known).median)
                }
            };
            let rows = of(&|run| crate::number::float(run.measured.counts.rows) / run.seconds);
            let _ = writeln!(
                table,
                "| {system} | **{:.0}** | {:.0} to {:.0} | {:.2} | {} | {} | {} | {} | {:.2} | {} | {} | {:.0} | {} |",
                rate.median,
                rate.min,
                rate.max,
                self.ratio(load, system, first).median,
                ms(&|run| run.measured.latency.p50_us),
                ms(&|run| run.measured.latency.p99_us),
                ms(&|run| run.measured.latency.p999_us),
                ms(&|run| run.measured.latency.p9999_us),
                of(&|run| run.measured.latency.max_us).max / 1e3,
                cpu(&|run| run.client_us),
                cpu(&|run| run.servers_us),
                rows.median,
                failures(&runs),
            );
        }
        table
    }

    /// Returns the results as CSV, with one line for each run.
    pub(crate) fn csv(&self) -> String {
        let mut csv = String::from(
            "workload,clients,rate,system,round,seconds,done,per_second,rows,p50_us,p90_us,p95_us,\
             p99_us,p999_us,p9999_us,max_us,client_us,servers_us,failed,unknown,retries,not_started\n",
        );
        let maybe = |figure: Option<f64>| figure.map_or(String::new(), |figure| figure.to_string());
        for run in &self.runs {
            let counts = &run.measured.counts;
            let latency = &run.measured.latency;
            let cells = [
                run.load.workload.clone(),
                run.load.clients.to_string(),
                run.load.rate.map_or(String::new(), |rate| rate.to_string()),
                quoted(&run.system),
                run.round.to_string(),
                run.seconds.to_string(),
                counts.done.to_string(),
                run.per_second.to_string(),
                counts.rows.to_string(),
                latency.p50_us.to_string(),
                latency.p90_us.to_string(),
                latency.p95_us.to_string(),
                latency.p99_us.to_string(),
                latency.p999_us.to_string(),
                latency.p9999_us.to_string(),
                latency.max_us.to_string(),
                maybe(run.client_us),
                maybe(run.servers_us),
                counts.failed.to_string(),
                counts.unknown.to_string(),
                counts.retries.to_string(),
                counts.not_started.to_string(),
            ];
            let _ = writeln!(csv, "{}", cells.join(","));
        }
        csv
    }
}

/// Returns the distinct items in order of appearance.
fn distinct<T: PartialEq>(items: impl Iterator<Item = T>) -> Vec<T> {
    let mut distinct = Vec::new();
    for item in items {
        if !distinct.contains(&item) {
            distinct.push(item);
        }
    }
    distinct
}

/// Quotes a name if CSV needs it.
fn quoted(cell: &str) -> String {
    if cell.contains([',', '"', '\n']) {
        format!("\"{}\"", cell.replace('"', "\"\""))
    } else {
        cell.to_owned()
    }
}

fn failures(runs: &[&Run]) -> String {
    let sum = |figure: fn(&Run) -> u64| runs.iter().map(|run| figure(run)).sum::<u64>();
    let parts = [
        (sum(|run| run.measured.counts.failed), "failed"),
        (sum(|run| run.measured.counts.unknown), "unknown"),
        (sum(|run| run.measured.counts.not_started), "not started"),
        (sum(|run| run.measured.counts.retries), "retried"),
    ];
    let parts = parts.iter().filter(|(count, _)| *count > 0);
    parts.map(|(count, what)| format!("{count} {what}")).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::latency::Summary;
    use crate::record::{Counts, Slice};

    /// Returns a run with figures that are easy to recognize.
    pub(crate) fn run(system: &str, round: u32, per_second: f64, p99_us: f64) -> Run {
        let done = crate::number::whole(per_second) * 2;
        let latency = Summary {
            count: done,
            p50_us: p99_us / 10.0,
            p99_us,
            max_us: p99_us * 3.0,
            ..Summary::default()
        };
        let slice = Slice { done: done / 2, p50_us: p99_us / 10.0, p99_us };
        Run {
            load: Load { workload: "put".to_owned(), clients: 64, rate: None },
            system: system.to_owned(),
            round,
            seconds: 2.0,
            per_second,
            client_us: Some(10.5),
            servers_us: None,
            measured: Measurement {
                counts: Counts { done, ..Counts::default() },
                latency,
                slices: vec![slice; 2],
                ..Measurement::default()
            },
        }
    }

    pub(crate) fn results() -> Results {
        let mut results = Results {
            about: vec!["2 cores".to_owned()],
            systems: vec![("ours".to_owned(), "TinyKV".to_owned())],
            skipped: vec!["other: it is missing".to_owned()],
            runs: vec![
                run("ours", 1, 3000.0, 9000.0),
                run("etcd", 1, 1000.0, 20_000.0),
                run("etcd", 2, 1200.0, 18_000.0),
                run("ours", 2, 3600.0, 8000.0),
            ],
        };
        results.runs[1].measured.counts.unknown = 2;
        results.runs[2].measured.errors = vec!["unknown: lost".to_owned()];
        results
    }

    #[test]
    fn a_table_compares_systems_round_by_round() {
        let expected = "\
2 cores
- ours: TinyKV
- skipped: other: it is missing

put, 64 clients

| | per second | min to max | / ours | p50, ms | p99 | p99.9 | p99.99 | max | client, µs/op | servers, µs/op | rows/s | failed or retried |
|---|---:|---:|---:|---:|---:|---:|---:|---:|---:|---:|---:|---:|
| ours | **3300** | 3000 to 3600 | 1.00 | 0.85 | 8.50 | 0.00 | 0.00 | 27.00 | 10.5 |  | 0 |  |
| etcd | **1100** | 1000 to 1200 | 0.33 | 1.90 | 19.00 | 0.00 | 0.00 | 60.00 | 10.5 |  | 0 | 2 unknown |

First errors:
- unknown: lost
";
        assert_eq!(results().text(), expected);
    }

    #[test]
    fn every_run_is_a_line_of_csv_with_all_columns() {
        let mut results = results();
        results.runs.truncate(2);
        results.runs[1].system = "a, \"b\"".to_owned();
        let csv = results.csv();
        let lines: Vec<&str> = csv.lines().collect();
        assert_eq!(lines[1], "put,64,,ours,1,2,6000,3000,0,900,0,0,9000,0,0,27000,10.5,,0,0,0,0");
        assert!(lines[2].starts_with("put,64,,\"a, \"\"b\"\"\",1,2,2000,"), "{}", lines[2]);
        assert_eq!(lines[0].split(',').count(), lines[1].split(',').count());
    }

    #[test]
    fn results_can_be_stored_as_json() {
        let json = serde_json::to_string(&results()).unwrap();
        assert_eq!(serde_json::from_str::<Results>(&json).unwrap(), results());
    }

    #[test]
    fn the_title_of_a_load_describes_it() {
        let load = Load { workload: "get".to_owned(), clients: 1, rate: Some(5000) };
        assert_eq!(load.title(), "get, 5000/s planned, 1 client");
    }
}
