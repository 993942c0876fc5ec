//! The tasks that run during all faults: the workloads, and an administrator who moves replicas.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::time::Duration;

use parking_lot::Mutex;
use rpc::Cluster as _;
use test_support::cluster::testbed::wait_for_replicas;
use test_support::registers::Registers;
use tinykv_client::{Client, Error, MemoryQuota};
use tokio::sync::watch;
use tokio::task::JoinSet;
use util::Rng;

use crate::atomic;
use crate::machines::Machines;
use crate::workloads::{self, History, Queue};

pub(crate) const REPLICAS: usize = 3;

const SKEWED_TASKS: usize = 32;

/// The kinds of tasks whose rate must return after a fault. Each kind recovers from a timeout or a change of leader in its own way,
/// and all of them reload their regions.
///
/// | kind | what it does afterwards |
/// |---|---|
/// | `skewed` | checks the status of its atomic operations |
/// | `bank` | rolls its transactions back, and pushes or resolves the locks of others |
/// | `registers` | retries its raw requests |
/// | `mirror` | restarts its watch |
pub(crate) const MEASURED: [&str; 4] = ["skewed", "bank", "registers", "mirror"];

/// The state of the load.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum LoadState {
    Running,
    Idle,
    Over,
}

/// The context of one task.
pub(crate) struct Task {
    pub(crate) client: Client,
    pub(crate) rng: Rng,
    phase: watch::Receiver<LoadState>,
    successes: Arc<AtomicU64>,
    name: String,
    setbacks: Setbacks,
}

/// What has made each task start over since its last success, and how often. It explains a task that makes no progress.
type Setbacks = Arc<Mutex<BTreeMap<String, BTreeMap<String, u64>>>>;

impl Task {
    /// Waits until the next operation is due. Returns `false` at the end of the run. Without a pause, the clients would
    /// starve the servers on a small machine.
    pub(crate) async fn pace(&mut self, milliseconds: u64) -> bool {
        tokio::time::sleep(Duration::from_millis(milliseconds)).await;
        let phase = self.phase.wait_for(|phase| *phase != LoadState::Idle).await;
        phase.is_ok_and(|phase| *phase == LoadState::Running)
    }

    pub(crate) fn count_success(&self) {
        self.successes.fetch_add(1, SeqCst);
        self.setbacks.lock().remove(&self.name);
    }

    pub(crate) fn count_setback(&self, step: &str, error: &Error) {
        // The rest of the cause has timestamps, which differ each time.
        let cause: String =
            format!("{:?}", error.cause()).chars().take_while(|it| !it.is_ascii_digit()).collect();
        let mut setbacks = self.setbacks.lock();
        let own = setbacks.entry(self.name.clone()).or_default();
        *own.entry(format!("{step}: {cause}")).or_default() += 1;
    }
}

/// All tasks.
pub(crate) struct Load {
    tasks: JoinSet<()>,
    phase: watch::Sender<LoadState>,
    /// The name of each task, and its number of successful operations.
    successes: Vec<(String, Arc<AtomicU64>)>,
    pub(crate) setbacks: Setbacks,
    history: Arc<History>,
}

impl Load {
    pub(crate) async fn start(machines: &Machines, rng: &Rng) -> Self {
        let client = &machines.client;
        wait_for_replicas(client).await;
        workloads::bank().open(client).await;
        let history =
            History { clock: AtomicU64::new(0), registers: Mutex::new(Registers::default()) };
        let mut load = Load {
            tasks: JoinSet::new(),
            phase: watch::Sender::new(LoadState::Running),
            successes: Vec::new(),
            setbacks: Arc::default(),
            history: Arc::new(history),
        };
        let source = (client, rng);
        for number in 0..4 {
            let history = Arc::clone(&load.history);
            load.spawn(source, format!("registers{number}"), |task| {
                workloads::registers(task, history)
            });
            load.spawn(source, format!("rows{number}"), |task| workloads::rows(task, number));
        }
        let counter = Arc::default();
        for number in 0..3 {
            let history = Arc::clone(&load.history);
            load.spawn(source, format!("atomic{number}"), |task| atomic::registers(task, history));
            let counter = Arc::clone(&counter);
            load.spawn(source, format!("count{number}"), |task| atomic::count(task, counter));
        }
        for number in 0..2 {
            load.spawn(source, format!("bank{number}"), |task| workloads::teller(task, number));
            load.spawn(source, format!("etcd{number}"), crate::etcd::lock);
        }
        // The mirrors share feeds, and compete for so little memory that a late one needs several rounds.
        let watcher = client.clone().with_watch_memory(MemoryQuota::new(256 << 10, None));
        for late_ms in [0, 500, 2000] {
            load.spawn((&watcher, rng), format!("mirror{late_ms}"), |task| {
                workloads::mirror(task, late_ms)
            });
        }
        for number in 0..SKEWED_TASKS {
            load.spawn(source, format!("skewed{number}"), atomic::skewed);
        }
        load.spawn(source, "puts".to_owned(), atomic::bursts);
        load.spawn(source, "expiring".to_owned(), workloads::expiring);
        for queue in Queue::ALL {
            load.spawn(source, queue.name.to_owned(), |task| queue.run(task));
        }
        load.spawn(source, "timestamps".to_owned(), crate::schedulers::take_timestamps);
        load.spawn(source, "bursts".to_owned(), crate::schedulers::use_up_timestamps);
        load.spawn(source, "moves".to_owned(), move_replicas);
        load
    }

    fn spawn<F: Future<Output = ()> + Send + 'static>(
        &mut self,
        (client, rng): (&Client, &Rng),
        name: String,
        work: impl FnOnce(Task) -> F,
    ) {
        let task = Task {
            client: client.clone(),
            rng: rng.fork(&name),
            phase: self.phase.subscribe(),
            successes: Arc::default(),
            name: name.clone(),
            setbacks: Arc::clone(&self.setbacks),
        };
        self.successes.push((name, Arc::clone(&task.successes)));
        self.tasks.spawn(work(task));
    }

    pub(crate) fn set_phase(&self, phase: LoadState) {
        self.phase.send_replace(phase);
    }

    /// Returns the number of successful operations of each task.
    pub(crate) fn successes(&self) -> Vec<(String, u64)> {
        self.successes.iter().map(|(name, count)| (name.clone(), count.load(SeqCst))).collect()
    }

    /// Returns the number of successful operations of all tasks of a kind.
    pub(crate) fn successes_of(&self, kind: &str) -> u64 {
        let tasks = self.successes.iter().filter(|(name, _)| name.starts_with(kind));
        tasks.map(|(_, count)| count.load(SeqCst)).sum()
    }

    /// Fails if a task has failed. Returns whether all tasks have ended.
    pub(crate) fn check(&mut self) -> bool {
        while let Some(outcome) = self.tasks.try_join_next() {
            outcome.expect("safety: a task has found a violation");
        }
        self.tasks.is_empty()
    }

    /// Checks the history of the registers, after all tasks have ended.
    pub(crate) fn check_history(&self) {
        let verdict = self.history.registers.lock().verify();
        assert_eq!(verdict.map_err(|violation| violation.detail), Ok(()), "safety");
    }
}

/// Moves random replicas to random stores, and checks that neither a move nor a repair reduces the voters of a region.
async fn move_replicas(mut task: Task) {
    let client = task.client.clone();
    let scheduler = client.scheduler();
    while task.pace(100).await {
        let Ok(regions) = scheduler.scan_regions(b"", b"", 0).await else { continue };
        let Ok(stores) = scheduler.stores(false).await else { continue };
        for region in regions.iter().map(|found| &found.region) {
            assert!(region.voters().count() >= REPLICAS, "safety: too few voters: {region:?}");
        }
        let Some(found) = task.rng.pick(&regions) else { continue };
        let from = task.rng.pick(&found.region.peers).unwrap().store_id;
        let to = task.rng.pick(&stores).unwrap().id;
        if scheduler.move_peer(found.region.id.into(), from.into(), to.into()).await.is_ok() {
            task.count_success();
        }
    }
}
