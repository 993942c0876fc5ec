//! Checks that a cluster scales: in regions, in bytes, and over zones.
//!
//! Most ratios compare one cluster before and after a change. With two running clusters, the idle regions of one would
//! slow down both. Regions are neither merged nor split by their load, so that their number is known.

pub(crate) mod host;
pub(crate) mod regions;

use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use bench::cluster::{FAST_HEARTBEATS, Settings, Wrapper};
use bench::drive::{self, Shape};
use bench::keys::{Values, key};
use bench::number::{float, spread};
use bench::output;
use bench::wait::INTERVAL;
use bench::workload::{Generator, Workload};
use tokio::task::JoinSet;
use tokio::time::sleep;
use util::Rng;

use self::host::execute;
use self::regions::{divide, idle_start, place_leaders, split, starts};
use super::arguments::{Arguments, Row};
use super::cluster::Cluster;
use super::context::{Context, Result};
use super::progress::Progress;
use super::report::Target::{AtLeast, AtMost};
use super::report::{Report, Table, Target, shown};

pub(super) const NO_MERGES: &str = "schedule.merge-schedule-limit=0";

/// Settings for the rows in which the heartbeat period matters.
const USUAL: Settings<'static> = Settings { scheduler: &[NO_MERGES], ..Settings::DEFAULT };

/// Settings with which a cluster starts sooner.
const QUICK: Settings<'static> = Settings { stores: &FAST_HEARTBEATS, ..USUAL };

/// The number of regions that get puts.
const ACTIVE: u64 = 8;

/// The least time under load after a crash. A longer downtime counts as this time, which is above the targets.
const AFTER_CRASH: Duration = Duration::from_secs(6);

const SECOND: Duration = Duration::from_secs(1);

pub(super) async fn run(context: &Context<'_>) -> Result<Report> {
    let table = Table::new(&["", "median", "min to max"]);
    let mut scenario = Growth { context, arguments: context.arguments, table, figures: Vec::new() };
    let shares_cluster = |row: &Row| matches!(row, Row::Idle | Row::Beside | Row::Crash);
    let mut rows = context.arguments.rows.clone();
    rows.sort_unstable();
    rows.dedup_by(|a, b| shares_cluster(a) && shares_cluster(b));
    let mut outcome = Ok(());
    for row in rows {
        let measured = match row {
            Row::Idle | Row::Beside | Row::Crash => Box::pin(scenario.idle_regions()).await,
            Row::Restore => Box::pin(scenario.restore()).await,
            Row::Zones => Box::pin(scenario.zones()).await,
        };
        if let Err(error) = measured {
            scenario.note(&format!("{row:?} failed: {error}"));
            outcome = Err(error);
        }
    }
    let add = |report: Report, (name, figure, target)| report.figure(name, figure, target);
    let report = scenario.figures.into_iter().fold(Report::new(scenario.table), add);
    if outcome.is_err() {
        output::print(&format!("\n{report}"));
    }
    outcome.map(|()| report)
}

struct Growth<'a> {
    context: &'a Context<'a>,
    arguments: &'a Arguments,
    table: Table,
    figures: Vec<(String, f64, Target)>,
}

impl Growth<'_> {
    async fn idle_regions(&mut self) -> Result<()> {
        let context = self.context;
        let arguments = self.arguments;
        let count = self.arguments.idle_regions;
        let mut cluster = self.start(USUAL, vec![Vec::new(); 3]).await?;
        let mut active = starts(arguments.keys, ACTIVE);
        active[0] = idle_start(count);
        divide(context, &cluster, &active).await?;
        let mut puts = None;
        let mut downtime = None;
        if arguments.rows.contains(&Row::Beside) {
            place_leaders(context, &cluster, &active).await?;
            puts = Some(self.puts(&cluster, "into 8 regions, alone").await?);
        }
        if arguments.rows.contains(&Row::Crash) {
            downtime = Some(self.crashes(&mut cluster, "alone").await?);
        }
        let begin = context.clock.now();
        let idle = (0..count).map(idle_start).collect::<Vec<_>>();
        divide(context, &cluster, &idle).await?;
        // The region whose leader crashes gets the highest id, so that the order of ids does not favour it.
        split(&cluster.client, &key(0)).await?;
        active[0] = key(0);
        let took = context.clock.now().since(begin).as_secs_f64();
        self.add(&format!("time to make {count} regions, s"), &[took]);
        rest(self.context, &cluster).await?;
        if arguments.rows.contains(&Row::Idle) {
            let name = format!("cores for {count} idle regions");
            let cores = cores(&cluster, arguments.watch).await?;
            self.add(&name, &[cores]);
            self.figure(&name, cores, AtMost(0.1));
            self.memory(&cluster, "with idle regions")?;
        }
        let beside = format!("beside {count} idle regions");
        if let Some(alone) = puts {
            place_leaders(context, &cluster, &active).await?;
            let ratio = self.puts(&cluster, &format!("into 8 regions, {beside}")).await? / alone;
            self.figure(&format!("puts {beside} / alone"), ratio, AtLeast(0.9));
        }
        if let Some(alone) = downtime {
            let ratio = self.crashes(&mut cluster, &beside).await? / alone;
            self.figure("downtime after a leader crash, alone, s", alone, AtMost(2.5));
            self.figure(&format!("downtime {beside} / alone"), ratio, AtMost(2.0));
        }
        Ok(())
    }

    /// Returns the median downtime of one region: the longest time in which no client gets a response to a put.
    async fn crashes(&mut self, cluster: &mut Cluster<'_>, name: &str) -> Result<f64> {
        let context = self.context;
        let arguments = self.arguments;
        let length = SECOND + arguments.seconds.max(AFTER_CRASH);
        let mut gaps = Vec::new();
        for _ in 0..arguments.kills {
            rest(self.context, cluster).await?;
            let clients = context.clients(cluster).await?;
            let progress = Progress::new(&context.clock, length);
            let keys = (arguments.keys / ACTIVE).max(2);
            let load = context.put(progress.over(clients), keys, length, "puts");
            let crash = async {
                sleep(SECOND).await;
                let (leader, _) = cluster.leader(&key(0)).await?;
                cluster.kill(leader);
                Result::<u64>::Ok(leader)
            };
            let (measured, leader) = tokio::join!(load, crash);
            measured?;
            gaps.push(progress.longest_gap().as_secs_f64());
            cluster.restart(leader?).await?;
            cluster.wait_until_applied(&key(0)).await?;
        }
        let longest = spread(gaps.iter().copied()).max;
        self.figure(&format!("longest downtime, {name}, s"), longest, AtMost(5.0));
        Ok(self.add(&format!("downtime after a leader crash, {name}, s"), &gaps))
    }

    async fn restore(&mut self) -> Result<()> {
        let clock = &self.context.clock;
        let mib = self.arguments.backup_mib;
        let mut cluster = self.start(QUICK, vec![Vec::new(); 3]).await?;
        // A key and its value have 1 KiB.
        let values = Values::new(1008);
        let mut rng = Rng::new(1);
        for part in 0..mib {
            let mut txn = cluster.client.begin().await?;
            for number in part * 1024..(part + 1) * 1024 {
                txn.put(key(number), values.of(number, &mut rng))?;
            }
            txn.commit().await?;
        }
        let mut backups = Vec::new();
        let mut restores = Vec::new();
        for _ in 0..self.arguments.rounds {
            let home = tempfile::TempDir::new()?;
            let directory = home.path().join("backup").display().to_string();
            rest(self.context, &cluster).await?;
            let begin = clock.now();
            ctl(&cluster, &["backup", &directory])?;
            backups.push(float(mib) / clock.now().since(begin).as_secs_f64());
            cluster = self.start(QUICK, vec![Vec::new(); 3]).await?;
            let begin = clock.now();
            ctl(&cluster, &["restore", &directory])?;
            restores.push(float(mib) / clock.now().since(begin).as_secs_f64());
        }
        let backup = self.add(&format!("backup of {mib} MiB, MiB/s"), &backups);
        let restore = self.add(&format!("restore of {mib} MiB, MiB/s"), &restores);
        self.figure("restore / backup", restore / backup, AtLeast(0.33));
        Ok(())
    }

    /// The first two stores share a zone, so the first replicas are placed badly.
    async fn zones(&mut self) -> Result<()> {
        let labels = "aabbcc".chars().map(|zone| vec![format!("TINYKV_LABELS=zone={zone}")]);
        let mut cluster = self.start(QUICK, labels.collect()).await?;
        let starts = starts(self.arguments.keys, 60);
        divide(self.context, &cluster, &starts).await?;
        let is_zone_safe = async || {
            let status = ctl(&cluster, &["status"]).ok()?;
            status.contains("survives the loss of any zone").then_some(())
        };
        if let Err(error) =
            self.context.wait_for(INTERVAL, "replicas in all zones", is_zone_safe).await
        {
            self.note(&error.to_string());
        }
        for store in [cluster.stores[0].id, cluster.stores[1].id] {
            cluster.kill(store);
        }
        let begin = self.context.clock.now();
        let mut probes = JoinSet::new();
        let name = format!("of {} regions, those that stop when a zone dies", starts.len());
        for start in starts {
            let client = cluster.client.clone();
            // The client retries a get until it finds a leader, but it does not retry a put on a lost connection.
            probes.spawn(async move {
                client.raw().get(start.clone()).await?;
                client.raw().put(start.clone(), start).await
            });
        }
        let stopped = probes.join_all().await.iter().filter(|probe| probe.is_err()).count();
        let took = self.context.clock.now().since(begin).as_secs_f64();
        self.add("a put into each region after the loss of a zone, s", &[took]);
        self.figure(&name, float(stopped as u64), AtMost(0.0));
        Ok(())
    }

    async fn start(
        &self,
        settings: Settings<'static>,
        mut stores: Vec<Wrapper>,
    ) -> Result<Cluster<'static>> {
        for wrapper in &mut stores {
            // Earlier versions ignore an unknown variable, but reject an unknown flag.
            wrapper.insert(0, "TINYKV_HOT_REGIONS_QPS_THRESHOLD=0".to_owned());
        }
        Box::pin(self.context.start_wrapped(stores, settings)).await
    }

    /// Returns the median of the rounds, in puts per second.
    async fn puts(&mut self, cluster: &Cluster<'_>, name: &str) -> Result<f64> {
        let mut rates = Vec::new();
        for _ in 0..self.arguments.rounds {
            rates.push(self.rate(cluster, self.arguments.warm_up, self.arguments.seconds).await?);
        }
        Ok(self.add(&format!("puts/s {name}"), &rates))
    }

    async fn rate(
        &self,
        cluster: &Cluster<'_>,
        warm_up: Duration,
        length: Duration,
    ) -> Result<f64> {
        let clients = self.context.clients(cluster).await?;
        let generator = Arc::new(Generator::new(Workload::Put, None, self.arguments.keys, 1));
        let shape = Shape { rate: None, warm_up, length, seed: 1 };
        let clock = Arc::clone(&self.context.clock);
        let measured = drive::run(clients, generator, &shape, clock, "puts").await?;
        Ok(float(measured.counts.done) / length.as_secs_f64())
    }

    /// Fails if a store has ended.
    fn memory(&mut self, cluster: &Cluster<'_>, name: &str) -> Result<()> {
        let peaks: Vec<f64> = cluster.memory()?.iter().map(|(_, peak)| float(peak >> 20)).collect();
        self.add(&format!("peak memory of a store {name}, MiB"), &peaks);
        Ok(())
    }

    /// Adds measurements to the table, and returns their median. The scenario is long, so they are also printed now.
    fn add(&mut self, name: &str, values: &[f64]) -> f64 {
        let all = spread(values.iter().copied());
        let range = (values.len() > 1).then(|| format!("{} to {}", shown(all.min), shown(all.max)));
        let cells = [name.to_owned(), shown(all.median), range.unwrap_or_default()];
        output::report(&cells.join(" | "));
        self.table.row(cells);
        all.median
    }

    fn note(&mut self, text: &str) {
        output::report(text);
        self.table.row([text.to_owned(), String::new(), String::new()]);
    }

    fn figure(&mut self, name: &str, figure: f64, target: Target) {
        self.figures.push((name.to_owned(), figure, target));
    }
}

/// Waits for a quiet second, but no longer than `--watch`.
pub(super) async fn rest(context: &Context<'_>, cluster: &Cluster<'_>) -> Result<()> {
    for _ in 0..context.arguments.watch.as_secs() {
        if cores(cluster, SECOND).await? < 0.1 {
            break;
        }
    }
    Ok(())
}

/// Returns the cores that all servers use during the next period.
async fn cores(cluster: &Cluster<'_>, period: Duration) -> Result<f64> {
    let before = cluster.cpu()?;
    sleep(period).await;
    Ok(cluster.cpu()?.saturating_sub(before).div_duration_f64(period))
}

/// Runs `tinykv-ctl`. It blocks the thread, so no load may run.
fn ctl(cluster: &Cluster<'_>, arguments: &[&str]) -> std::io::Result<String> {
    let mut command = Command::new(launcher::binary("tinykv-ctl")?);
    execute(command.env_clear().args(["--scheduler", &cluster.address]).args(arguments))
}
