//! The matrix of kills: a store dies at each step of its start.
//!
//! A step is a call that creates, syncs, renames or removes a file. The steps are counted until a run ends without reaching
//! the chosen one, so new steps are covered without a change here.

use std::fmt;

use rpc::Cluster as _;
use test_support::cluster::{Cluster, DiskFault, Settings, binary, kill_at_step, last_release};
use tinykv_client::Client;
use util::Rng;

use crate::site::until;

/// Each scenario has at least this many steps. Fewer would mean that the calls are no longer intercepted.
const STEPS_MIN: u64 = 20;

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Scenario {
    /// The directory is new.
    FirstStart,
    /// All stores of a cluster of this size are killed, and killed again in each of their next two starts.
    Restart(usize),
    /// The last release is killed during its start, and this version takes over.
    Upgrade,
}

impl fmt::Display for Scenario {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "kill {self:?}")
    }
}

pub(crate) const SCENARIOS: [Scenario; 4] =
    [Scenario::FirstStart, Scenario::Restart(1), Scenario::Restart(3), Scenario::Upgrade];

/// Runs a scenario for every step, or for a single random one.
pub(crate) async fn run(scenario: Scenario, is_sample: bool, rng: &mut Rng) -> String {
    let mut run = Run::start(scenario).await;
    if is_sample {
        let step = 1 + rng.below(3 * STEPS_MIN);
        run.kill_at(step, rng).await;
        return format!("step {step}");
    }
    let mut steps = 0;
    while run.kill_at(steps + 1, rng).await {
        steps += 1;
    }
    assert!(steps >= STEPS_MIN, "only {steps} steps");
    format!("{steps} steps")
}

struct Run {
    scenario: Scenario,
    cluster: Cluster,
    client: Client,
    stores: usize,
    keys: Vec<String>,
}

impl Run {
    async fn start(scenario: Scenario) -> Self {
        let stores = match scenario {
            Scenario::FirstStart | Scenario::Upgrade => 1,
            Scenario::Restart(stores) => stores,
        };
        let settings = Settings {
            scheduler: vec!["schedule.max-store-disconnect-time=2s", "schedule.max-interval=200ms"],
            store: vec![
                "raftstore.region-heartbeat-period=200ms",
                "raftstore.store-heartbeat-period=200ms",
            ],
            is_one_of_many: true,
            ..Settings::default()
        };
        let mut cluster = Cluster::start(0, &settings);
        cluster.set_environment(vec![("LD_PRELOAD", DiskFault::library(cluster.home()))]);
        for _ in 0..stores {
            cluster.add_store();
        }
        let client = Client::connect(cluster.address()).await.unwrap();
        let run = Run { scenario, cluster, client, stores, keys: Vec::new() };
        run.expect_all_data().await;
        run
    }

    /// Returns whether the scenario has this step.
    async fn kill_at(&mut self, step: u64, rng: &mut Rng) -> bool {
        let key = format!("key{step}");
        until("a put", async || Ok(self.client.raw().put(key.clone(), vec![1; 1000]).await?)).await;
        self.keys.push(key);
        let is_reached = match self.scenario {
            Scenario::FirstStart => {
                self.delete_cluster().await;
                self.interrupt_start(0, step).await
            }
            Scenario::Restart(stores) => {
                (0..stores).for_each(|index| self.cluster.kill_store(index));
                let mut is_reached = false;
                for index in 0..stores {
                    is_reached |= self.interrupt_start(index, step).await;
                    self.interrupt_start(index, 1 + rng.below(step + STEPS_MIN)).await;
                }
                is_reached
            }
            Scenario::Upgrade => {
                let own = binary("tinykv-server").parent().unwrap().to_owned();
                self.cluster.kill_store(0);
                self.cluster.use_binaries_in(last_release().unwrap_or(own.clone()));
                let is_reached = self.interrupt_start(0, step).await;
                self.cluster.use_binaries_in(own);
                is_reached
            }
        };
        (0..self.stores).for_each(|index| self.cluster.start_store(index));
        self.expect_all_data().await;
        for (_, log) in self.cluster.logs() {
            assert!(!log.contains("damage"), "an interrupted start is no damage: {log}");
        }
        is_reached
    }

    async fn delete_cluster(&mut self) {
        self.cluster.kill_store(0);
        self.cluster.replace_machine(0);
        self.cluster.kill_scheduler();
        std::fs::remove_dir_all(self.cluster.home().join("scheduler")).unwrap();
        self.cluster.start_scheduler();
        self.client = Client::connect(self.cluster.address()).await.unwrap();
        self.keys.clear();
    }

    /// Returns whether the store was killed before it served. It does not run afterwards.
    async fn interrupt_start(&mut self, index: usize, step: u64) -> bool {
        let data = self.cluster.data_of(index);
        kill_at_step(&data, step);
        let mut store = self.cluster.spawn_store(index);
        let is_killed = is_killed_in_start(&mut store).await;
        drop(store);
        kill_at_step(&data, 0);
        is_killed
    }

    /// Waits until each store has the same data, with all keys.
    async fn expect_all_data(&self) {
        until("all stores have all data", async || {
            for key in &self.keys {
                assert!(self.client.raw().get(key.clone()).await?.is_some(), "{key} is lost");
            }
            let admin = Client::connect(self.cluster.address()).await?.admin();
            let hashed = admin.compare_replicas(b"", &mut [].into()).await?;
            assert!(!hashed.differs(), "{hashed:?}");
            let counts =
                [hashed.readable().count(), hashed.region.voters().count(), hashed.replicas.len()];
            if counts == [self.stores; 3] { Ok(()) } else { Err(format!("{hashed:?}").into()) }
        })
        .await;
    }
}

/// Waits until a store is killed, or serves.
async fn is_killed_in_start(store: &mut launcher::Process) -> bool {
    until("the store is killed or gets through", async || {
        let status = store.exit_status();
        let log = store.log();
        assert!(status.is_none_or(|it| it.code().is_none()), "the store gives up: {log}");
        match status {
            _ if log.contains("serving") => Ok(false),
            Some(_) => Ok(true),
            None => Err(log.into()),
        }
    })
    .await
}
