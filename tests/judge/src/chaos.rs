//! Random faults, aimed at the moments at which Raft's rules matter.

use crate::cluster::{Cluster, TICK};
use crate::node::{ELECTION_TICKS, Node, NodeId, Role};

/// The length of a run.
const TICKS: u64 = 4000;

/// The most commands that are proposed at the same instant.
const BURST_MAX: u64 = 30;

/// The faults that a stage has, in addition to partitions, an unreliable network and clocks that jump.
#[derive(Clone, Copy, Debug)]
pub struct Chaos {
    /// Clients propose commands.
    pub has_clients: bool,
    /// Nodes crash and restart.
    pub has_crashes: bool,
}

impl Chaos {
    /// Injects faults for a while, and then repairs everything.
    pub fn run<N: Node>(self, cluster: &mut Cluster<N>) {
        for _ in 0..TICKS * TICK {
            cluster.advance();
            // A node that is cut off at once keeps what the others do not have yet.
            if let Some(id) = cluster.in_front.take()
                && cluster.rng.chance(1, 2)
            {
                self.propose(cluster, id);
                cluster.heal();
                cluster.isolate(&[id]);
            }
            if cluster.rng.chance(1, 5 * TICK) {
                self.inject(cluster);
            }
        }
        cluster.repair();
    }

    fn propose<N: Node>(self, cluster: &mut Cluster<N>, id: NodeId) {
        if self.has_clients && cluster.status(id).is_some_and(|it| it.role == Role::Leader) {
            // A burst leaves a log that differs from the others by more than one append.
            let count = if cluster.rng.chance(1, 20) { cluster.rng.range(2..BURST_MAX) } else { 1 };
            cluster.propose_many(id, count);
        }
    }

    fn inject<N: Node>(self, cluster: &mut Cluster<N>) {
        let mut ids = cluster.ids();
        cluster.rng.shuffle(&mut ids);
        match cluster.rng.below(16) {
            0 => cluster.isolate(&ids[..ids.len() / 2]),
            1 => cluster.is_unreliable = !cluster.is_unreliable,
            2 => self.contest(cluster, &ids),
            3 if self.has_crashes => cluster.crash(ids[0]),
            4..8 => {
                cluster.heal();
                for id in ids {
                    cluster.start(id);
                }
            }
            _ => ids.into_iter().for_each(|id| self.propose(cluster, id)),
        }
    }

    /// Lets two nodes campaign at almost the same time, while the voters may restart.
    fn contest<N: Node>(self, cluster: &mut Cluster<N>, ids: &[NodeId]) {
        let (candidates, voters) = ids.split_at(2);
        for id in candidates {
            let term = cluster.status(*id).map(|it| it.term);
            for _ in 0..4 * ELECTION_TICKS {
                if cluster.status(*id).map(|it| it.term) == term {
                    cluster.tick(*id);
                }
            }
        }
        if self.has_crashes {
            for _ in 0..3 {
                cluster.advance();
                for id in voters {
                    cluster.crash(*id);
                    cluster.start(*id);
                }
            }
        }
    }
}
