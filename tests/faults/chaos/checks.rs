//! Checks of liveness, and of the accuracy of `status`. Every wait also checks the stores and the workloads.

use std::time::Duration;

use futures_util::future::join_all;
use proto::metapb::Region;
use rpc::Cluster as _;
use tinykv_client::{Client, Error};
use util::clock::{Clock, SystemClock};

use crate::Run;
use crate::load::{LoadState, MEASURED};
use crate::machines::STORES;

/// Timeout of each wait for an expected event.
const TIMEOUT: Duration = Duration::from_mins(1);

/// Time limit for the writes to all regions. It is too short for a repair to hide a stuck region.
const WRITE_TIMEOUT: Duration = Duration::from_secs(30);

const POLL_PERIOD: Duration = Duration::from_millis(200);

/// The time over which the rates of the load are measured.
const RATE_WINDOW: Duration = Duration::from_secs(2);

/// After a fault, each rate must return to this part of its median. The servers share a few cores with each other, and with a
/// growing number of regions. A queue that feeds itself leaves far less.
const RATE_PARTS: u128 = 4;

/// Log events that every run must cover.
const EVENTS: [&str; 3] = ["region split", "regions merged", "snapshot installed"];

/// Puts a key into each region. Keeps the regions in which that fails, and returns the first error.
pub(crate) async fn probe(client: &Client, regions: &mut Vec<Region>) -> Option<Error> {
    // No workload uses such a key, and no key lies between it and the start of the region.
    let key = |region: &Region| [&region.start_key, &b"\0"[..]].concat();
    let raw = client.raw();
    let outcomes = join_all(regions.iter().map(|region| raw.put(key(region), "probe"))).await;
    let mut failures = outcomes.iter().map(Result::is_err);
    regions.retain(|_| failures.next().unwrap());
    outcomes.into_iter().find_map(Result::err)
}

impl Run {
    async fn poll(&mut self) {
        self.machines.check_stores();
        self.load.check();
        tokio::time::sleep(POLL_PERIOD).await;
    }

    /// Waits while a fault is active.
    pub(crate) async fn let_pass(&mut self, duration: Duration) {
        let end = SystemClock.now() + duration;
        while SystemClock.now() < end {
            self.poll().await;
        }
    }

    /// Repeats an attempt until it succeeds.
    pub(crate) async fn until<T>(
        &mut self,
        what: &str,
        attempt: impl AsyncFnMut(&mut Run) -> Result<T, String>,
    ) -> T {
        self.within(TIMEOUT, what, attempt).await
    }

    pub(crate) async fn within<T>(
        &mut self,
        timeout: Duration,
        what: &str,
        mut attempt: impl AsyncFnMut(&mut Run) -> Result<T, String>,
    ) -> T {
        let deadline = SystemClock.now() + timeout;
        loop {
            let reason = match Box::pin(attempt(self)).await {
                Ok(value) => return value,
                Err(reason) => reason,
            };
            assert!(
                SystemClock.now() < deadline,
                "liveness: timed out waiting until {what}: {reason}"
            );
            self.poll().await;
        }
    }

    /// Every region must accept a put.
    pub(crate) async fn expect_writes(&mut self) {
        let mut regions = self.regions().await;
        self.within(WRITE_TIMEOUT, "every region takes a write", async |run| {
            let error = probe(&run.machines.client, &mut regions).await;
            error.map_or(Ok(()), |error| Err(format!("{regions:?}: {error}")))
        })
        .await;
    }

    pub(crate) async fn regions(&mut self) -> Vec<Region> {
        self.until("the scheduler knows the regions", async |run| {
            let found = run.machines.client.scheduler().scan_regions(b"", b"", 0).await;
            let found = found.map_err(|error| error.to_string())?;
            Ok(found.into_iter().map(|it| it.region).collect())
        })
        .await
    }

    /// Each task must complete another operation.
    pub(crate) async fn expect_progress(&mut self) {
        let before = self.load.successes();
        self.until("the workloads make progress", async |run| {
            let mut stuck = run.load.successes();
            stuck.retain(|task| before.contains(task));
            if stuck.is_empty() {
                return Ok(());
            }
            Err(format!("{stuck:?}, after {:?}", run.load.setbacks.lock()))
        })
        .await;
    }

    /// The load must return to its earlier rates, while it goes on.
    async fn expect_rates(&mut self) {
        let median = |kind: usize| {
            let mut rates: Vec<u128> = self.rates.iter().map(|rates| rates[kind]).collect();
            rates.sort_unstable();
            rates.get(rates.len() / 2).copied().unwrap_or(0)
        };
        let earlier: [u128; MEASURED.len()] = std::array::from_fn(median);
        let rates = self
            .until("the rates return", async |run| {
                let rates = run.measure_rates().await;
                let have_returned =
                    rates.iter().zip(earlier).all(|(rate, earlier)| *rate >= earlier / RATE_PARTS);
                if have_returned {
                    Ok(rates)
                } else {
                    Err(format!("{MEASURED:?} have {rates:?}, after {earlier:?}"))
                }
            })
            .await;
        self.rates.push(rates);
    }

    async fn measure_rates(&mut self) -> [u128; MEASURED.len()] {
        let began = SystemClock.now();
        let before = MEASURED.map(|kind| (kind, self.load.successes_of(kind)));
        self.let_pass(RATE_WINDOW).await;
        let milliseconds = SystemClock.now().since(began).as_millis();
        before.map(|(kind, before)| {
            u128::from(self.load.successes_of(kind) - before) * 60_000 / milliseconds
        })
    }

    /// If `status` says that the cluster survives the loss of any store, kills one, and all regions must continue.
    pub(crate) async fn challenge_status(&mut self) {
        let status = self.machines.ctl("status").unwrap();
        if status["survives_store_loss"].as_bool().unwrap() {
            let others: Vec<_> =
                (0..STORES).filter(|index| !self.machines.is_faulty[*index]).collect();
            let victim = *self.rng.pick(&others).unwrap();
            self.machines
                .note(&format!("  accuracy: store{victim} is killed after {}", status["summary"]));
            self.machines.kill(victim);
            self.expect_writes().await;
            self.machines.restart(victim);
        }
    }

    /// After a fault the cluster must become healthy, which includes that all replicas have caught up.
    pub(crate) async fn expect_recovery(&mut self) {
        self.expect_health().await;
        self.expect_progress().await;
        self.expect_rates().await;
        self.machines.count_hibernated();
        self.machines.count_blind_writes();
    }

    /// `status` must report a problem of this kind. Returns its text.
    pub(crate) async fn expect_problem(&mut self, kind: &str) -> String {
        self.until(&format!("status reports {kind}"), async |run| {
            let status = run.machines.ctl("status")?;
            let found = status["problems"].as_array().unwrap().iter().find(|it| it["kind"] == kind);
            found.map(|problem| problem["text"].to_string()).ok_or_else(|| status.to_string())
        })
        .await
    }

    pub(crate) async fn expect_health(&mut self) {
        self.until("the cluster is healthy", async |run| {
            let status = run.machines.ctl("status")?;
            // The kills of a run are frequent enough to count as a restart loop.
            let mut problems = status["problems"].as_array().unwrap().iter();
            let is_healthy = problems.all(|problem| problem["kind"] == "restart-loop")
                && status["survives_store_loss"] == true;
            if is_healthy { Ok(()) } else { Err(status.to_string()) }
        })
        .await;
    }

    /// Ends the load, and checks what needs a quiet cluster.
    pub(crate) async fn finish(&mut self) {
        // In a short run, the load may not have caused a merge yet.
        let events = self.expect_events().await;
        let end = self.machines.client.timestamp().await.unwrap();
        self.load.set_phase(LoadState::Over);
        self.until("the workloads end", async |run| {
            if run.load.check() { Ok(()) } else { Err("a request hangs".to_owned()) }
        })
        .await;
        self.load.check_history();
        self.expect_writes().await;
        self.until("the safe point advances", async |run| {
            let safe_point = run.machines.client.scheduler().gc_safe_point().await.unwrap();
            if safe_point > end { Ok(()) } else { Err(format!("it is {safe_point}")) }
        })
        .await;
        self.until("all replicas are compared", async |run| {
            let compared = run.machines.ctl("check");
            compared.inspect_err(|error| assert!(!error.contains("differs"), "safety: {error}"))
        })
        .await;
        self.machines.ctl("backup backup").expect("liveness: a backup succeeds");
        self.expect_health().await;
        self.until("a region has hibernated", async |run| {
            run.machines.count_hibernated();
            if run.machines.peak_hibernated > 0 { Ok(()) } else { Err("none has".to_owned()) }
        })
        .await;
        assert_ne!(self.machines.peak_blind_writes, 0, "no write has skipped its seek");
        let operations: u64 = self.load.successes().iter().map(|(_, count)| count).sum();
        let memory = self.machines.peak_memory_mib;
        self.machines
            .note(&format!("clean: {operations} operations, at most {memory} MiB, {events:?}"));
    }

    /// Returns how often each of the [`EVENTS`] has happened.
    async fn expect_events(&mut self) -> [(&'static str, usize); EVENTS.len()] {
        self.until("the run has reached all cases", async |run| {
            let logs: String = run.machines.cluster.logs().map(|(_, log)| log).collect();
            assert!(
                !logs.contains("replicas differ"),
                "safety: the scheduler has found a difference"
            );
            let counts = EVENTS.map(|event| (event, logs.matches(event).count()));
            let is_complete = counts.iter().all(|(_, count)| *count > 0);
            if is_complete { Ok(counts) } else { Err(format!("{counts:?}")) }
        })
        .await
    }
}
