//! Measures whether more machines help. Each store gets a small CPU quota, so that nine of them fit on two cores, and each
//! is as slow as if it were alone. All loads are batched, transactional requests, as fast as the cluster takes them.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bench::cluster::Settings;
use bench::drive::{self, Shape};
use bench::keys::Values;
use bench::number::{float, spread};
use bench::output;
use bench::process::StartError;
use bench::record::{Measurement, Slice};
use bench::system::{Session, System};
use bench::workload::{Generator, Workload};
use rpc::Cluster as _;
use tokio::time::sleep;

use super::arguments::ScaleOutPart;
use super::context::{Context, Result, ScenarioError, VALUE_BYTES};
use super::growth::host::Cgroup;
use super::growth::rest;
use super::report::Target::{AtLeast, AtMost};
use super::report::{Report, Table, Target, shown};
use super::sharded::data::{Data, Filled};

/// The quota of a store in thousandths of a core, and the one with which its cluster is set up.
const MILLICORES: u32 = 120;
const SETUP_MILLICORES: u32 = 1000;

const HOT_KEYS: Data = Data { keys: 10_000, value_bytes: VALUE_BYTES, is_shuffled: false };
const REGIONS_BY_HAND: u64 = 36;

/// The data of the cluster that grows.
const GROWTH_REGIONS: u64 = 24;
const GROWTH_MIB: u64 = 240;

/// The cluster with a skewed load, and the time for which that load pauses.
const SKEW_STORES: u32 = 6;
const PAUSE: Duration = Duration::from_secs(25);

/// Rates are compared over this many seconds.
const WINDOW: usize = 30;

/// A cluster has adapted when no region has changed for this long. The scheduler's figures are up to 40 seconds old.
const QUIET: Duration = Duration::from_secs(45);

pub(super) async fn run(context: &Context<'_>) -> Result<Report> {
    if let Err(error) = Cgroup::with_cpu(MILLICORES) {
        let text = format!("Skipped: cannot set a CPU quota, which usually needs root: {error}");
        return Ok(Report::new(Table::sentence(text)));
    }
    let table = Table::new(&["", "median", "min to max"]);
    let mut scenario = ScaleOut { context, table, figures: Vec::new() };
    for part in &context.arguments.scale_out {
        match part {
            ScaleOutPart::Stores => Box::pin(scenario.stores()).await?,
            ScaleOutPart::Growth => Box::pin(scenario.growth()).await?,
            ScaleOutPart::Skew => Box::pin(scenario.skew()).await?,
            ScaleOutPart::Overload => Box::pin(scenario.overload()).await?,
        }
    }
    let add = |report: Report, (name, figure, target)| report.figure(name, figure, target);
    Ok(scenario.figures.into_iter().fold(Report::new(scenario.table), add))
}

struct ScaleOut<'a> {
    context: &'a Context<'a>,
    table: Table,
    figures: Vec<(String, f64, Target)>,
}

/// A cluster whose stores have quotas.
struct Limited<'a> {
    filled: Filled<'a>,
    /// Dropped after the processes.
    cgroups: Vec<Cgroup>,
}

impl Limited<'_> {
    async fn add_store(&mut self) -> Result<()> {
        let cgroup = Cgroup::with_cpu(MILLICORES)?;
        let wrapper = cgroup.wrapper();
        self.cgroups.push(cgroup);
        self.filled.cluster.0.add_store(wrapper).await?;
        Ok(())
    }

    /// Waits until no region has been split or moved, and no leader transferred, for some time. Returns the number of regions.
    async fn await_rest(&self, quiet: Duration) -> Result<usize> {
        let scheduler = self.filled.cluster.client.scheduler();
        let mut last = Vec::new();
        let mut quiet_seconds = 0;
        while quiet_seconds < quiet.as_secs() {
            sleep(Duration::from_secs(1)).await;
            let regions = scheduler.scan_regions(b"", b"", 0).await?;
            quiet_seconds = if regions == last { quiet_seconds + 1 } else { 0 };
            last = regions;
        }
        Ok(last.len())
    }
}

impl<'a> ScaleOut<'a> {
    /// The same hot keys on more and more stores, split by hand and by the cluster itself.
    async fn stores(&mut self) -> Result<()> {
        let arguments = self.context.arguments;
        let mut rates = Vec::new();
        for &stores in &arguments.stores {
            // Each store gets as many clients as in a cluster of three.
            let clients = arguments.clients * stores / 3;
            let by_hand = self.start(Settings::DEFAULT, stores, HOT_KEYS, REGIONS_BY_HAND).await?;
            let by_itself = self.start(Settings::DEFAULT, stores, HOT_KEYS, 1).await?;

            let began = self.context.clock.now();
            tokio::select! {
                ended = self.load(&by_itself, Workload::Put, clients, arguments.adapt) => drop(ended?),
                rested = by_itself.await_rest(QUIET) => drop(rested?),
            }
            let took = self.context.clock.now().since(began).as_secs_f64();
            let regions = by_itself.await_rest(Duration::from_secs(1)).await?;

            // The clusters take turns, because the speed of a machine drifts.
            let mut manual = Vec::new();
            let mut automatic = Vec::new();
            for _ in 0..arguments.rounds {
                automatic.push(self.rate(&by_itself, clients).await?);
                manual.push(self.rate(&by_hand, clients).await?);
            }
            let name = format!("puts/s on {stores} stores");
            let manual = self
                .table
                .add_spread(&format!("{name}, {REGIONS_BY_HAND} regions by hand"), &manual);
            let automatic = self
                .table
                .add_spread(&format!("{name}, {regions} regions after {took:.0} s"), &automatic);
            self.figure(&format!("{name} / by hand"), automatic / manual, AtLeast(0.8));
            rates.push((stores, automatic));
        }
        if let [(3, few), .., (9, many)] = rates[..] {
            self.figure("puts/s on 9 stores / on 3", many / few, AtLeast(2.2));
        }
        self.etcd().await
    }

    async fn etcd(&mut self) -> Result<()> {
        let arguments = self.context.arguments;
        let cgroups = [(); 3].map(|()| Cgroup::with_cpu(MILLICORES));
        let cgroups = cgroups.into_iter().collect::<std::io::Result<Vec<_>>>()?;
        let etcd = match self.context.start_etcd().await {
            Err(ScenarioError::Start(StartError::Missing(_))) => return Ok(()),
            started => started?,
        };
        for (cgroup, process) in cgroups.iter().zip(etcd.process_ids()) {
            cgroup.add(process)?;
        }
        let values = Arc::new(Values::new(VALUE_BYTES));
        let system = System::connect(&etcd.address, &etcd.security, &values, false).await?;
        let mut rates = Vec::new();
        for _ in 0..arguments.rounds {
            let mut sessions = Vec::new();
            for _ in 0..arguments.clients {
                sessions.push(system.session().await?);
            }
            let measured = self.context.put(sessions, HOT_KEYS.keys, arguments.seconds, "etcd");
            rates.push(float(measured.await?.counts.done) / arguments.seconds.as_secs_f64());
        }
        self.table.add_spread("puts/s on 3 members of etcd", &rates);
        Ok(())
    }

    async fn growth(&mut self) -> Result<()> {
        let (lowest, last, p99) = self.grow(None, "").await?;
        self.figure("growth: the slowest 30 s / before", lowest, AtLeast(0.5));
        self.figure("growth: the last 30 s / before", last, AtLeast(1.7));
        self.figure("growth: p99 of the worst second, s", p99, AtMost(3.0));
        if let Some(baseline) = &self.context.arguments.baseline {
            self.grow(Some(baseline), ", in the baseline").await?;
        }
        Ok(())
    }

    /// Three saturated stores get three more. Returns the lowest and the last rate relative to the first, and the worst p99.
    async fn grow(&mut self, binaries: Option<&'a Path>, label: &str) -> Result<(f64, f64, f64)> {
        let arguments = self.context.arguments;
        let data = Data::of_size(GROWTH_MIB, VALUE_BYTES, false);
        let mut limited =
            self.start(Settings { binaries, ..Settings::DEFAULT }, 3, data, GROWTH_REGIONS).await?;
        let before = Duration::from_secs(3 * WINDOW as u64);
        // As many clients as six stores get in the table, or they would be busy with smaller batches instead of more puts.
        let clients = 2 * arguments.clients;
        let load = self.load(&limited, Workload::Put, clients, before + arguments.adapt);
        let grow = async {
            sleep(before).await;
            for _ in 0..3 {
                limited.add_store().await?;
            }
            Ok(())
        };
        let (measured, ()) = tokio::try_join!(load, grow)?;

        let (earlier, later) = measured.slices.split_at(3 * WINDOW);
        // A compaction halves the rate for a while, and would flatter all that follows.
        let first = spread(earlier.windows(WINDOW).map(mean_rate)).max;
        let rates: Vec<f64> = later.windows(WINDOW.min(later.len())).map(mean_rate).collect();
        let course: Vec<String> = later.chunks(10).map(|it| shown(mean_rate(it))).collect();
        output::report(&format!("puts/s in each 10 s of the growth: {}", course.join(" ")));
        self.table
            .add_spread(&format!("puts/s in the best 30 s before the growth{label}"), &[first]);
        self.table.add_spread(&format!("puts/s in each 30 s of the growth{label}"), &rates);
        let last =
            self.table.add_spread(&format!("puts/s at its end{label}"), &rates[rates.len() - 1..]);
        let p99: Vec<f64> = later.iter().map(|slice| slice.p99_us / 1e6).collect();
        self.table.add_spread(&format!("p99 in each second, s{label}"), &p99);
        Ok((spread(rates).min / first, last / first, spread(p99).max))
    }

    /// Gets and puts of zipfian keys, with and without splits for load, and then a pause.
    async fn skew(&mut self) -> Result<()> {
        let arguments = self.context.arguments;
        let clients = 8 * arguments.clients;
        let data = Data { keys: arguments.keys, ..HOT_KEYS };
        let ignoring_load =
            Settings { scheduler: &["schedule.hot-store-percent=0"], ..Settings::DEFAULT };
        let unsplit = self.start(ignoring_load, SKEW_STORES, data, 1).await?;
        let split = self.start(Settings::DEFAULT, SKEW_STORES, data, 1).await?;

        // Both clusters get the load at the same time, so that they age alike, and the machine is equally fast for both.
        let load = |limited| self.load(limited, Workload::YcsbA, clients, arguments.adapt);
        let (control, measured) = tokio::try_join!(load(&unsplit), load(&split))?;
        // A move that has begun for the load would go on in the pause.
        tokio::select! {
            ended = load(&split) => drop(ended?),
            rested = split.await_rest(QUIET) => drop(rested?),
        }
        let scheduler = split.filled.cluster.client.scheduler();
        let before = scheduler.scan_regions(b"", b"", 0).await?;
        sleep(PAUSE).await;
        let after = scheduler.scan_regions(b"", b"", 0).await?;

        let mut last_rates = |name: &str, measured: &Measurement| {
            let rates: Vec<f64> = measured.slices.chunks(WINDOW).map(mean_rate).collect();
            output::report(&format!(
                "{name} in each 30 s: {rates:.0?}; {:?} {:?}",
                measured.counts, measured.errors
            ));
            self.table.add_spread(name, &rates[rates.len().saturating_sub(3)..])
        };
        let without_splits = last_rates("zipfian operations/s in one region", &control);
        let rate =
            last_rates(&format!("zipfian operations/s in {} regions", before.len()), &measured);
        self.figure("zipfian operations/s / without splits", rate / without_splits, AtLeast(1.5));
        self.figure("zipfian: unknown outcomes", float(measured.counts.unknown), AtMost(0.0));
        let moved = before.iter().filter(|region| !after.contains(region)).count();
        self.figure("regions that move in a pause", float(moved as u64), AtMost(0.0));
        Ok(())
    }

    /// Many more clients than three stores need to be busy.
    async fn overload(&mut self) -> Result<()> {
        let arguments = self.context.arguments;
        let limited = self.start(Settings::DEFAULT, 3, HOT_KEYS, REGIONS_BY_HAND).await?;
        let factors = [1, 4, 16];
        let mut rounds = factors.map(|_| Vec::new());
        for _ in 0..arguments.rounds {
            for (factor, rates) in factors.iter().zip(&mut rounds) {
                rates.push(self.rate(&limited, factor * arguments.clients).await?);
            }
        }
        let mut best = 0.0_f64;
        for (factor, rates) in factors.iter().zip(&rounds) {
            let name = format!("puts/s of {} clients", factor * arguments.clients);
            let rate = self.table.add_spread(&name, rates);
            best = best.max(rate);
            if *factor > 1 {
                self.figure(&format!("{name} / the best of fewer"), rate / best, AtLeast(0.8));
            }
        }
        Ok(())
    }

    /// Returns a filled cluster that is at rest.
    async fn start(
        &self,
        settings: Settings<'a>,
        stores: u32,
        data: Data,
        regions: u64,
    ) -> Result<Limited<'a>> {
        let context = self.context;
        let cgroups = (0..stores).map(|_| Cgroup::with_cpu(SETUP_MILLICORES));
        let cgroups = cgroups.collect::<std::io::Result<Vec<_>>>()?;
        let wrappers = cgroups.iter().map(Cgroup::wrapper).collect();
        let cluster = Box::pin(context.start_wrapped(wrappers, settings)).await?;
        let filled = Filled::new(context, cluster, data, regions).await?;
        let limited = Limited { filled, cgroups };
        // A new store gets nothing before its first heartbeat, and the balancers pause for up to five seconds.
        limited.await_rest(Duration::from_secs(6)).await?;
        if stores == 3 {
            rest(context, &limited.filled.cluster).await?;
        }
        for cgroup in &limited.cgroups {
            cgroup.set_cpu(MILLICORES)?;
        }
        Ok(limited)
    }

    async fn rate(&self, limited: &Limited<'_>, clients: u32) -> Result<f64> {
        let arguments = self.context.arguments;
        let measured = self
            .load(limited, Workload::Put, clients, arguments.warm_up + arguments.seconds)
            .await?;
        let warm_up = usize::try_from(arguments.warm_up.as_secs()).unwrap_or(usize::MAX);
        Ok(mean_rate(measured.slices.get(warm_up..).unwrap_or_default()))
    }

    /// The future does not borrow the cluster, whose stores may change meanwhile.
    fn load(
        &self,
        limited: &Limited<'_>,
        workload: Workload,
        clients: u32,
        length: Duration,
    ) -> impl Future<Output = Result<Measurement>> + use<> {
        let Filled { client, data, .. } = &limited.filled;
        let sessions = (0..clients).map(|_| Session::TinyKv(client.clone())).collect();
        let generator = Arc::new(Generator::new(workload, None, data.keys, 1));
        let clock = Arc::clone(&self.context.clock);
        let shape = Shape { rate: None, warm_up: Duration::ZERO, length, seed: clock.seed() };
        async move { Ok(drive::run(sessions, generator, &shape, clock, &workload.name()).await?) }
    }

    fn figure(&mut self, name: &str, figure: f64, target: Target) {
        self.figures.push((name.to_owned(), figure, target));
    }
}

fn mean_rate(seconds: &[Slice]) -> f64 {
    float(seconds.iter().map(|slice| slice.done).sum()) / float(seconds.len() as u64)
}
