//! Measures what an operation costs under a few fixed loads. All figures are counted in simulated time.

use std::fmt;
use std::time::Duration;

use crate::clock::TICK;
use crate::cluster::{Cluster, TICK_MILLIS};
use crate::node::Node;
use crate::service::{Key, Operation, Service};

/// The number of clients in each load.
pub(crate) const CLIENTS: u64 = 48;

/// The mean time between the return of an operation and the next one of its client. Without this random pause, all clients
/// would soon move in one batch, whatever the nodes do.
const THINK_MILLIS: u64 = 40;

/// For how long the clients work before the measurement, so that all of them have found the leader.
const WARM_UP_TICKS: u64 = 30;

/// The number of operations that are measured.
const OPERATIONS: u32 = 1000;

/// What a save and a tick cost, in messages.
const SAVE_WEIGHT: f64 = 2.0;
const TICK_WEIGHT: f64 = 10.0;

/// The highest score of each level, from level 1 on.
const LEVELS: [f64; 3] = [107.0, 103.0, 90.0];

/// A group, its network and disks, and what its clients do.
pub(crate) struct Load {
    name: &'static str,
    pub(crate) size: u64,
    read_percent: u64,
    /// The time that a message takes from one node to another.
    latency_millis: u64,
    save_millis: u64,
}

pub(crate) const LOADS: [Load; 3] = [
    Load { name: "writes", size: 3, read_percent: 0, latency_millis: 1, save_millis: 5 },
    Load { name: "reads", size: 3, read_percent: 90, latency_millis: 1, save_millis: 5 },
    Load { name: "distant", size: 5, read_percent: 20, latency_millis: 20, save_millis: 5 },
];

/// What one operation costs on average.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Cost {
    /// The messages of all nodes and clients.
    pub messages: f64,
    /// The saves of all nodes.
    pub saves: f64,
    /// The time from the beginning of the operation to its return.
    pub ticks: f64,
}

/// What the clients have done in some time.
#[derive(Default)]
struct Work {
    begun: u32,
    /// The sum of the times for which they have waited.
    waited: Duration,
}

impl Load {
    pub(crate) fn measure<N: Node, S: Service>(&self, cluster: &mut Cluster<'_, N, S>) -> Cost {
        cluster.leader_of(&cluster.ids());
        // With a fixed latency the messages of a link keep their order, as they do in TCP.
        cluster.latency = self.latency_millis..self.latency_millis + 1;
        cluster.save_millis = self.save_millis;
        for _ in 0..WARM_UP_TICKS * TICK_MILLIS {
            self.work(cluster, &mut Work::default());
        }

        let messages_before = cluster.sent();
        let saves_before = cluster.saves();
        let mut work = Work::default();
        // A solution that needs longer is stuck, or has lost its leader again and again.
        let millis_max = u64::from(OPERATIONS) * TICK_MILLIS;
        for _ in 0..millis_max {
            if work.begun < OPERATIONS {
                self.work(cluster, &mut work);
            }
        }
        assert!(
            work.begun >= OPERATIONS,
            "A group completes at least one operation per tick, but under the load \"{}\" its clients have begun only {} in {OPERATIONS} ticks.",
            self.name,
            work.begun
        );
        let per_operation = |total: usize| {
            f64::from(u32::try_from(total).expect("a run is short")) / f64::from(work.begun)
        };
        let cost = Cost {
            messages: per_operation(cluster.sent() - messages_before),
            saves: per_operation(cluster.saves() - saves_before),
            ticks: work.waited.div_duration_f64(TICK) / f64::from(work.begun),
        };
        // A solution gains nothing if it lets some of the clients starve.
        cluster.finish();
        cost
    }

    /// Lets the clients work for one millisecond.
    fn work<N: Node, S: Service>(&self, cluster: &mut Cluster<'_, N, S>, work: &mut Work) {
        for client in cluster.clients() {
            if !cluster.is_pending(client) && cluster.random(0..THINK_MILLIS) == 0 {
                let key = Key::try_from(cluster.random(0..64)).expect("it is small");
                let is_read = cluster.random(0..100) < self.read_percent;
                cluster.begin(
                    client,
                    if is_read { Operation::Get(key) } else { Operation::Add(key, 1) },
                );
                work.begun += 1;
            }
            work.waited += Duration::from_millis(cluster.is_pending(client).into());
        }
        cluster.run_for_millis(1);
    }
}

/// The costs of an operation under the three loads: "writes", "reads" and "distant".
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Score(pub [Cost; 3]);

impl Score {
    /// Returns the weighted sum of all costs, to one decimal. Lower is better.
    pub fn total(&self) -> f64 {
        let weigh = |it: &Cost| it.messages + SAVE_WEIGHT * it.saves + TICK_WEIGHT * it.ticks;
        (self.0.iter().map(weigh).sum::<f64>() * 10.0).round() / 10.0
    }

    /// Returns the level from 1 to 3 that the total reaches, or 0.
    pub fn level(&self) -> usize {
        LEVELS.iter().filter(|most| self.total() <= **most).count()
    }
}

/// The tool of the course looks for the beginnings of these lines.
impl fmt::Display for Score {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (Load { name, .. }, Cost { messages, saves, ticks }) in LOADS.iter().zip(self.0) {
            writeln!(f, "Cost: {name:8}{messages:6.2} messages{saves:6.2} saves{ticks:6.2} ticks")?;
        }
        write!(f, "Score: {:.1}, which is level {} of {}", self.total(), self.level(), LEVELS.len())
    }
}
