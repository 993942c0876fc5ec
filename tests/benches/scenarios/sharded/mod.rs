//! Measures what the users of a sharded store have: many busy regions, more data than the block cache holds, transactions
//! across regions, and a store that must be refilled. All requests are batched and transactional.
//!
//! With `--baseline`, each row also runs on a cluster of another build. The clusters take turns in each round, because the
//! speed of a machine drifts.

pub(crate) mod data;
mod postgres;

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bench::drive::{self, Shape};
use bench::number::{float, spread};
use bench::output;
use bench::record::Measurement;
use bench::system::Session;
use bench::system::tinykv::account;
use bench::wait::Timeout;
use bench::workload::{Generator, Workload};

use self::data::{Data, Filled};
use self::postgres::Postgres;
use super::arguments::ShardedPart;
use super::context::{Context, Result, VALUE_BYTES};
use super::growth::rest;
use super::report::Target::AtLeast;
use super::report::{Report, Table, shown};

/// The same 28 GiB make this many regions of 256 MiB, and of the 96 MiB that version 0.5.0 has.
const LARGE_REGIONS: u64 = 112;
const SMALL_REGIONS: u64 = 300;

/// Large data is split into regions of this size, which no version splits again.
const REGION_MIB: u64 = 96;

const BANK_REGIONS: u64 = 30;
const BANK_CLIENTS: u32 = 32;

/// A split by load would change the number of regions.
const FIXED_REGIONS: &str = "hot-regions.qps-threshold=0";

/// The settings of a store that has much more data than block cache, on any machine.
const SMALL_STORE: [&str; 2] = [FIXED_REGIONS, "memory=1GiB"];

/// The values of a store that is refilled are in blob files.
const LARGE_VALUE_BYTES: usize = 1008;

/// The operations per second beside a refill, and the time after which the refill has failed.
const REFILL_LOAD: u64 = 2000;
const REFILL_TIMEOUT: Duration = Duration::from_mins(30);

const BUILD_NAMES: [&str; 2] = ["this build", "baseline"];

pub(super) async fn run(context: &Context<'_>) -> Result<Report> {
    let mut builds = vec![None];
    builds.extend(context.arguments.baseline.as_deref().map(Some));
    let mut scenario = Sharded { context, builds, rows: Vec::new() };
    for part in &context.arguments.sharded {
        match part {
            ShardedPart::Puts => Box::pin(scenario.puts()).await?,
            ShardedPart::Gets => Box::pin(scenario.gets()).await?,
            ShardedPart::Bank => Box::pin(scenario.bank()).await?,
            ShardedPart::Refill => Box::pin(scenario.refill()).await?,
        }
    }
    Ok(scenario.report())
}

struct Sharded<'a> {
    context: &'a Context<'a>,
    /// The directories of the binaries: first this build, which has none, and then the baseline.
    builds: Vec<Option<&'a Path>>,
    rows: Vec<Row>,
}

/// The rounds of one load, for each build.
struct Row {
    name: String,
    /// What the rate should be at least, as a multiple of the baseline's.
    target: Option<f64>,
    rounds: [Vec<Round>; 2],
}

#[derive(Clone, Copy)]
struct Round {
    rate: f64,
    /// The CPU time of all servers for one operation.
    cpu_us: Option<f64>,
    p99_ms: Option<f64>,
}

/// A row that is measured with a load.
struct Case<'a> {
    name: String,
    target: Option<f64>,
    /// One for each build.
    clusters: &'a [Filled<'a>],
    workload: Workload,
    clients: u32,
    files: Files,
}

/// Where a read finds the blocks that are not in the block cache.
#[derive(Clone, Copy, PartialEq)]
enum Files {
    InPageCache,
    OnDisk,
}

impl<'a> Sharded<'a> {
    async fn puts(&mut self) -> Result<()> {
        let data = self.small_data();
        let one = self.start(&[FIXED_REGIONS], data, 1).await?;
        let large = self.start(&[FIXED_REGIONS], data, LARGE_REGIONS).await?;
        let small = self.start(&[FIXED_REGIONS], data, SMALL_REGIONS).await?;
        let spread = |regions, clusters| Case {
            target: None,
            ..self.case(&puts_over(regions), clusters, Workload::Put)
        };
        let cases = [
            spread(LARGE_REGIONS, &large),
            spread(SMALL_REGIONS, &small),
            self.case("gets/s from the block cache", &one, Workload::Get),
            self.case("puts/s into one region", &one, Workload::Put),
            Case { clients: 1, ..self.case("puts/s of one client", &one, Workload::Put) },
            Case { clients: 1, ..self.case("gets/s of one client", &one, Workload::Get) },
        ];
        self.compare(&cases).await
    }

    async fn gets(&mut self) -> Result<()> {
        let mib = self.context.arguments.uncached_mib;
        let data = Data::of_size(mib, VALUE_BYTES, false);
        let clusters = self.start(&SMALL_STORE, data, mib.div_ceil(REGION_MIB)).await?;
        let case =
            |place| self.case(&format!("gets/s of {mib} MiB {place}"), &clusters, Workload::Get);
        let warm = Case { target: Some(1.8), ..case("in the page cache") };
        let cold = Case { files: Files::OnDisk, ..case("on disk") };
        self.compare(&[warm]).await?;
        self.compare(&[cold]).await
    }

    async fn bank(&mut self) -> Result<()> {
        let context = self.context;
        let data = self.small_data();
        let one = self.start(&[FIXED_REGIONS], data, 1).await?;
        let many = self.start(&[FIXED_REGIONS], data, 1).await?;
        for filled in &many {
            filled.divide(context, account, BANK_REGIONS).await?;
        }
        for filled in one.iter().chain(&many) {
            filled.client.create_bank(data.keys).await?;
        }
        let postgres = Postgres::start(context, data.keys).await?;
        if postgres.is_none() {
            output::report("skipped: PostgreSQL; Debian's package postgresql has it");
        }
        let case = |place: &str, clusters| Case {
            clients: BANK_CLIENTS,
            ..self.case(&format!("transfers/s {place}"), clusters, Workload::Bank)
        };
        let cases =
            [case(&format!("over {BANK_REGIONS} regions"), &many), case("in one region", &one)];
        for round in 0..context.arguments.rounds {
            self.run_round(&cases, round).await?;
            if let Some(postgres) = &postgres {
                postgres.transfer(BANK_CLIENTS, context.arguments.warm_up)?;
                let rate = postgres.transfer(BANK_CLIENTS, context.arguments.seconds)?;
                let name = format!("transfers/s in {} with two standbys", postgres.name());
                self.record(&name, None, 0, Round { rate, cpu_us: None, p99_ms: None });
            }
        }
        for filled in one.iter().chain(&many) {
            filled.client.check_bank(data.keys).await?;
        }
        Ok(())
    }

    /// Each round replaces another store of the same cluster.
    async fn refill(&mut self) -> Result<()> {
        let context = self.context;
        let mib = context.arguments.refill_mib;
        let data = Data::of_size(mib, LARGE_VALUE_BYTES, true);
        let mut clusters = self.start(&SMALL_STORE, data, mib.div_ceil(REGION_MIB)).await?;
        let name =
            format!("MiB/s into a new store, of {mib} MiB, beside {REFILL_LOAD} operations/s");
        for round in 0..context.arguments.rounds {
            for build in self.order(round) {
                let filled = &mut clusters[build];
                filled.lose_store(context).await?;
                rest(context, &filled.cluster).await?;
                let shape = Shape { rate: Some(REFILL_LOAD), ..shape(REFILL_TIMEOUT, round) };
                let load = self.load(filled, Workload::Mixed, context.arguments.clients, shape);
                let refill = async {
                    let begin = context.clock.now();
                    let store = filled.cluster.add_store().await?;
                    filled.await_replicas(store).await?;
                    Result::<_>::Ok(context.clock.now().since(begin))
                };
                let took = tokio::select! {
                    ended = load => ended.and(Err(Timeout("a refill".to_owned()).into())),
                    took = refill => took,
                };
                let rate = data.mib() / took?.as_secs_f64();
                self.record(&name, Some(1.4), build, Round { rate, cpu_us: None, p99_ms: None });
            }
        }
        Ok(())
    }

    fn small_data(&self) -> Data {
        Data { keys: self.context.arguments.keys, value_bytes: VALUE_BYTES, is_shuffled: false }
    }

    /// Returns a cluster of each build.
    async fn start(
        &self,
        stores: &'a [&'a str],
        data: Data,
        regions: u64,
    ) -> Result<Vec<Filled<'a>>> {
        let mut clusters = Vec::new();
        for binaries in &self.builds {
            let filled = Filled::start(self.context, *binaries, stores, data, regions).await?;
            rest(self.context, &filled.cluster).await?;
            clusters.push(filled);
        }
        Ok(clusters)
    }

    /// Returns a case that should be no slower than in the baseline.
    fn case<'c>(&self, name: &str, clusters: &'c [Filled<'c>], workload: Workload) -> Case<'c> {
        Case {
            name: name.to_owned(),
            target: Some(0.95),
            clusters,
            workload,
            clients: self.context.arguments.clients,
            files: Files::InPageCache,
        }
    }

    /// Returns the positions in `builds`. Another build begins in each round.
    fn order(&self, round: u32) -> Vec<usize> {
        let mut order: Vec<usize> = (0..self.builds.len()).collect();
        order.rotate_left(round as usize % self.builds.len());
        order
    }

    async fn compare(&mut self, cases: &[Case<'_>]) -> Result<()> {
        for round in 0..self.context.arguments.rounds {
            self.run_round(cases, round).await?;
        }
        Ok(())
    }

    async fn run_round(&mut self, cases: &[Case<'_>], round: u32) -> Result<()> {
        for case in cases {
            for build in self.order(round) {
                let filled = &case.clusters[build];
                let measured = if case.files == Files::OnDisk {
                    tokio::select! {
                        measured = self.measure(case, filled, round) => measured?,
                        () = filled.evict_files() => unreachable!("it runs until it is dropped"),
                    }
                } else {
                    filled.warm_files();
                    self.measure(case, filled, round).await?
                };
                self.record(&case.name, case.target, build, measured);
                // Compactions would slow down the next cluster.
                rest(self.context, &filled.cluster).await?;
            }
        }
        Ok(())
    }

    async fn measure(&self, case: &Case<'_>, filled: &Filled<'_>, round: u32) -> Result<Round> {
        let arguments = self.context.arguments;
        let load = |shape| self.load(filled, case.workload, case.clients, shape);
        // The warm-up has keys of its own. Otherwise it would bring those of the measurement into the cache.
        load(shape(arguments.warm_up, 2 * round)).await?;
        let cpu_before = filled.cluster.cpu()?;
        let measured = load(shape(arguments.seconds, 2 * round + 1)).await?;
        let cpu = filled.cluster.cpu()?.saturating_sub(cpu_before);
        let done = float(measured.counts.done);
        Ok(Round {
            rate: done / arguments.seconds.as_secs_f64(),
            cpu_us: Some(cpu.as_secs_f64() * 1e6 / done),
            p99_ms: Some(measured.latency.p99_us / 1e3),
        })
    }

    /// The future does not borrow the cluster, whose stores may change meanwhile.
    fn load(
        &self,
        filled: &Filled<'_>,
        workload: Workload,
        clients: u32,
        shape: Shape,
    ) -> impl Future<Output = Result<Measurement>> + use<> {
        let sessions = (0..clients).map(|_| Session::TinyKv(filled.client.clone())).collect();
        let generator = Arc::new(Generator::new(workload, None, filled.data.keys, 1));
        let clock = Arc::clone(&self.context.clock);
        async move { Ok(drive::run(sessions, generator, &shape, clock, &workload.name()).await?) }
    }

    /// The scenario is long, so each round is also printed now.
    fn record(&mut self, name: &str, target: Option<f64>, build: usize, round: Round) {
        let cpu = round.cpu_us.map_or_default(|us| format!(", {us:.0} µs"));
        output::report(&format!("{name}, {}: {}{cpu}", BUILD_NAMES[build], shown(round.rate)));
        let position = self.rows.iter().position(|row| row.name == name).unwrap_or_else(|| {
            self.rows.push(Row { name: name.to_owned(), target, rounds: Default::default() });
            self.rows.len() - 1
        });
        self.rows[position].rounds[build].push(round);
    }

    fn report(&self) -> Report {
        let mut table = Table::new(&["", "median", "min to max", "p99, ms", "servers' CPU, µs"]);
        for row in &self.rows {
            let [own, baseline] = &row.rounds;
            table.row(cells(row.name.clone(), own));
            if !baseline.is_empty() {
                table.row(cells("the same in the baseline".to_owned(), baseline));
            }
        }
        let mut report = Report::new(table);
        if self.builds.len() == 1 {
            return report;
        }
        let find = |regions| self.rows.iter().find(|row| row.name == puts_over(regions));
        if let (Some(large), Some(small)) = (find(LARGE_REGIONS), find(SMALL_REGIONS)) {
            let name = format!("{} / the baseline's over {SMALL_REGIONS}", large.name);
            report = report.figure(name, ratio(large, small), AtLeast(1.35));
        }
        for row in &self.rows {
            if let Some(target) = row.target {
                let name = format!("{} / the baseline's", row.name);
                report = report.figure(name, ratio(row, row), AtLeast(target));
            }
        }
        report
    }
}

fn puts_over(regions: u64) -> String {
    format!("puts/s over {regions} regions")
}

fn shape(length: Duration, seed: u32) -> Shape {
    Shape { rate: None, warm_up: Duration::ZERO, length, seed: seed.into() }
}

/// Returns the rate of this build in one row, divided by that of the baseline in another: the median of the rounds.
fn ratio(own: &Row, baseline: &Row) -> f64 {
    let rounds = own.rounds[0].iter().zip(&baseline.rounds[1]);
    spread(rounds.map(|(own, baseline)| own.rate / baseline.rate)).median
}

fn cells(name: String, rounds: &[Round]) -> [String; 5] {
    let rate = spread(rounds.iter().map(|round| round.rate));
    let median = |figure: fn(&Round) -> Option<f64>| {
        let figures: Option<Vec<f64>> = rounds.iter().map(figure).collect();
        figures.map_or_default(|figures| shown(spread(figures).median))
    };
    [
        name,
        shown(rate.median),
        format!("{} to {}", shown(rate.min), shown(rate.max)),
        median(|round| round.p99_ms),
        median(|round| round.cpu_us),
    ]
}
