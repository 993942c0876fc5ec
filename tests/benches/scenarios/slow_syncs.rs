//! Measures transactional puts on disks that need milliseconds for a sync, as most disks of clouds do.

use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use bench::cluster::{Settings, Wrapper};
use bench::drive::{self, Shape};
use bench::keys::{Values, key};
use bench::number::{float, spread};
use bench::output;
use bench::process::StartError;
use bench::record::Measurement;
use bench::system::System;
use bench::workload::{Generator, Workload};
use tempfile::TempDir;
use tokio::time::sleep;

use super::context::{Context, Result, ScenarioError, VALUE_BYTES};
use super::growth::NO_MERGES;
use super::growth::host::execute;
use super::report::Target::{AtLeast, AtMost};
use super::report::{Report, Table};
use super::sharded::data::{Data, Filled};

/// The delay of each sync in the measurements without a failover.
const DELAY_MS: u32 = 2;

const REGIONS: u64 = 120;

/// The puts per second at which the latency is measured.
const STEADY_RATE: u64 = 1000;

/// The seconds of load before a leader is killed, and after that.
const BEFORE_KILL: usize = 6;
const AFTER_KILL: usize = 18;

pub(super) async fn run(context: &Context<'_>) -> Result<Report> {
    let disks = SlowDisks::new()?;
    let table = Table::new(&["", "median", "min to max"]);
    let mut scenario = SlowSyncs { context, disks, table };
    let mut figures = Vec::new();
    for delay_ms in [2, 5] {
        let mut seconds = Vec::new();
        for (name, binaries) in builds(context) {
            let name = format!("{name}, {delay_ms} ms more");
            seconds.push(Box::pin(scenario.failover(&name, binaries, delay_ms)).await?);
        }
        let name =
            format!("one key, {delay_ms} ms more: seconds below half of the rate after a kill");
        figures.push((name, seconds[0], AtMost(3.0)));
    }
    let [latency, _] = Box::pin(scenario.compare(DELAY_MS)).await?;
    let [_, rate] = Box::pin(scenario.compare(0)).await?;
    if context.arguments.baseline.is_some() {
        let name = format!("{DELAY_MS} ms more: median latency / the baseline's");
        figures.push((name, latency[0] / latency[1], AtMost(0.85)));
        let name = "no delay: puts/s / the baseline's".to_owned();
        figures.push((name, rate[0] / rate[1], AtLeast(0.9)));
    }
    let add = |report: Report, (name, figure, target)| report.figure(name, figure, target);
    Ok(figures.into_iter().fold(Report::new(scenario.table), add))
}

/// Returns this build, and then the baseline if there is one.
fn builds<'a>(context: &Context<'a>) -> Vec<(&'static str, Option<&'a Path>)> {
    let baseline = context.arguments.baseline.as_deref().map(|it| ("the baseline", Some(it)));
    [("TinyKV", None)].into_iter().chain(baseline).collect()
}

/// The program that delays the syncs of a server.
struct SlowDisks(TempDir);

impl SlowDisks {
    fn new() -> Result<Self> {
        let home = TempDir::new()?;
        std::fs::write(home.path().join("delay_syncs.c"), include_str!("delay_syncs.c"))?;
        let arguments = ["-O1", "-pthread", "-o", "delay_syncs", "delay_syncs.c"];
        execute(Command::new("cc").args(arguments).current_dir(home.path()))?;
        Ok(SlowDisks(home))
    }

    fn wrapper(&self, delay_ms: u32) -> Wrapper {
        if delay_ms == 0 {
            return Wrapper::new();
        }
        let program = self.0.path().join("delay_syncs").display().to_string();
        vec![program, (1000 * delay_ms).to_string()]
    }
}

struct SlowSyncs<'a> {
    context: &'a Context<'a>,
    disks: SlowDisks,
    table: Table,
}

impl<'a> SlowSyncs<'a> {
    /// Kills the leader of a key that many clients put. Returns the median number of seconds with less than half of the rate.
    async fn failover(
        &mut self,
        name: &str,
        binaries: Option<&'a Path>,
        delay_ms: u32,
    ) -> Result<f64> {
        let arguments = self.context.arguments;
        let mut filled = self.start(binaries, delay_ms, 1, 1).await?;
        let system = System::TinyKv(filled.client.clone());
        let seconds = |count: usize| Duration::from_secs(count as u64);
        let mut rates = Vec::new();
        let mut slow_seconds = Vec::new();
        for _ in 0..arguments.rounds {
            let load = self.put(
                &system,
                1,
                8 * arguments.clients,
                None,
                seconds(BEFORE_KILL + AFTER_KILL),
            );
            let kill = async {
                sleep(seconds(BEFORE_KILL)).await;
                let (leader, _) = filled.cluster.leader(&key(0)).await?;
                filled.cluster.kill(leader);
                Ok(leader)
            };
            let (measured, killed) = tokio::try_join!(load, kill)?;
            filled.cluster.restart(killed).await?;
            filled.cluster.wait_until_applied(&key(0)).await?;

            let done: Vec<f64> = measured.slices.iter().map(|it| float(it.done)).collect();
            output::report(&format!(
                "{name}, puts in each second: {done:?}; {:?}",
                measured.counts
            ));
            let (before, after) = done.split_at(BEFORE_KILL);
            let rate = spread(before.iter().copied()).median;
            rates.push(rate);
            slow_seconds.push(float(after.iter().filter(|it| **it < rate / 2.0).count() as u64));
        }
        self.table.add_spread(&format!("{name}: puts/s of one key"), &rates);
        Ok(self
            .table
            .add_spread(&format!("{name}: seconds below half of that after a kill"), &slow_seconds))
    }

    /// Returns the median latency at a steady rate, and the highest rate, of each build and of etcd.
    async fn compare(&mut self, delay_ms: u32) -> Result<[Vec<f64>; 2]> {
        let arguments = self.context.arguments;
        let mut clusters = Vec::new();
        let mut systems = Vec::new();
        for (name, binaries) in builds(self.context) {
            let filled = self.start(binaries, delay_ms, arguments.keys, REGIONS).await?;
            systems.push((name, System::TinyKv(filled.client.clone())));
            clusters.push(filled);
        }
        let etcd = match self.context.start_etcd_wrapped(&self.disks.wrapper(delay_ms)).await {
            Err(ScenarioError::Start(StartError::Missing(_))) => None,
            started => Some(started?),
        };
        if let Some(etcd) = &etcd {
            let values = Arc::new(Values::new(VALUE_BYTES));
            systems.push((
                "etcd",
                System::connect(&etcd.address, &etcd.security, &values, false).await?,
            ));
        }

        let mut latencies = vec![Vec::new(); systems.len()];
        let mut rates = latencies.clone();
        // The systems take turns, because the speed of a machine drifts.
        for _ in 0..arguments.rounds {
            for (index, (_, system)) in systems.iter().enumerate() {
                let put = |rate| {
                    self.put(system, arguments.keys, arguments.clients, rate, arguments.seconds)
                };
                latencies[index].push(put(Some(STEADY_RATE)).await?.latency.p50_us / 1e3);
                rates[index]
                    .push(float(put(None).await?.counts.done) / arguments.seconds.as_secs_f64());
            }
        }
        let mut medians = [Vec::new(), Vec::new()];
        for (index, (name, _)) in systems.iter().enumerate() {
            let name = format!("{name}, {delay_ms} ms more");
            medians[0].push(self.table.add_spread(
                &format!("{name}: median latency at {STEADY_RATE} puts/s, ms"),
                &latencies[index],
            ));
            medians[1].push(self.table.add_spread(
                &format!("{name}: puts/s of {} clients", arguments.clients),
                &rates[index],
            ));
        }
        Ok(medians)
    }

    async fn start(
        &self,
        binaries: Option<&'a Path>,
        delay_ms: u32,
        keys: u64,
        regions: u64,
    ) -> Result<Filled<'a>> {
        let settings = Settings { scheduler: &[NO_MERGES], binaries, ..Settings::DEFAULT };
        let wrappers = vec![self.disks.wrapper(delay_ms); 3];
        let cluster = Box::pin(self.context.start_wrapped(wrappers, settings)).await?;
        let data = Data { keys, value_bytes: VALUE_BYTES, is_shuffled: false };
        Filled::new(self.context, cluster, data, regions).await
    }

    async fn put(
        &self,
        system: &System,
        keys: u64,
        clients: u32,
        rate: Option<u64>,
        length: Duration,
    ) -> Result<Measurement> {
        let mut sessions = Vec::new();
        for _ in 0..clients {
            sessions.push(system.session().await?);
        }
        let generator = Arc::new(Generator::new(Workload::Put, None, keys, 1));
        let clock = Arc::clone(&self.context.clock);
        let shape = Shape { rate, warm_up: Duration::ZERO, length, seed: clock.seed() };
        Ok(drive::run(sessions, generator, &shape, clock, "put").await?)
    }
}
