//! Compares membership changes and leader transfers with a model, which is the set of the voters.

mod project3a {
    use std::collections::BTreeSet;

    use test_support::steps::check;
    use util_core::Rng;

    use crate::tests::cluster::Cluster;
    use crate::tests::{add_node, remove_node};
    use crate::{Config, NodeId};

    const SIZE: u64 = 5;

    #[derive(Clone, Debug)]
    enum Step {
        Add(NodeId),
        Remove(NodeId),
        /// The transferee may have missed a command.
        Transfer {
            to: NodeId,
            lags: bool,
        },
        /// A command, while these followers are cut off.
        Propose {
            without: Vec<NodeId>,
        },
    }

    fn generate(rng: &mut Rng) -> Step {
        let id = rng.range(1..SIZE + 1);
        match rng.below(6) {
            0 => Step::Add(id),
            1 | 2 => Step::Remove(id),
            3 => Step::Transfer { to: id, lags: rng.chance(1, 2) },
            _ => Step::Propose { without: (1..=SIZE).filter(|_| rng.chance(1, 2)).collect() },
        }
    }

    fn leader_of(cluster: &mut Cluster, voters: &BTreeSet<NodeId>) -> Option<NodeId> {
        voters.iter().copied().find(|id| cluster.node(*id).raft().is_leader())
    }

    /// Returns whether a command is committed without these followers.
    fn commits(cluster: &mut Cluster, leader: NodeId, without: &[NodeId]) -> bool {
        without.iter().filter(|id| **id != leader).for_each(|id| cluster.group.isolate(*id));
        let position = cluster.node(leader).propose("x").expect("The leader accepts a proposal.");
        cluster.run().unwrap();
        cluster.group.recover();
        cluster.node(leader).status().committed >= position.index
    }

    fn play(steps: &[Step]) {
        let mut cluster = Cluster::new(SIZE, Config { heartbeat_ticks: 1, ..Config::default() });
        let mut voters: BTreeSet<NodeId> = (1..=SIZE).collect();
        for step in steps {
            if leader_of(&mut cluster, &voters).is_none() {
                cluster.node(*voters.first().unwrap()).campaign().unwrap();
                cluster.run().unwrap();
            }
            let leader = leader_of(&mut cluster, &voters).expect("The voters elect a leader.");
            let mut next_leader = Some(leader);
            match *step {
                Step::Add(id) => {
                    cluster.node(leader).propose_conf_change(&add_node(id)).unwrap();
                    voters.insert(id);
                }
                Step::Remove(id) if voters.len() > 1 => {
                    cluster.node(leader).propose_conf_change(&remove_node(id)).unwrap();
                    voters.remove(&id);
                    next_leader.take_if(|_| id == leader);
                }
                Step::Remove(_) => {}
                Step::Transfer { to, lags } => {
                    commits(&mut cluster, leader, &Vec::from_iter(lags.then_some(to)));
                    cluster.node(leader).transfer_leader(to).unwrap();
                    next_leader = Some(if voters.contains(&to) { to } else { leader });
                }
                Step::Propose { ref without } => {
                    let present =
                        voters.iter().filter(|id| **id == leader || !without.contains(id));
                    let has_majority = present.count() > voters.len() / 2;
                    let is_committed = commits(&mut cluster, leader, without);
                    assert_eq!(
                        is_committed, has_majority,
                        "whether {voters:?} commit the last command"
                    );
                }
            }
            cluster.run().unwrap();
            assert_eq!(
                leader_of(&mut cluster, &voters),
                next_leader,
                "the leader after the last step"
            );
            assert!(
                next_leader.is_some() || !cluster.node(leader).raft().is_leader(),
                "A removed leader steps down."
            );
            if let Some(leader) = next_leader {
                // A heartbeat lets the followers catch up.
                cluster.node(leader).tick().unwrap();
                cluster.run().unwrap();
            }
            for id in &voters {
                let known = cluster.node(*id).raft().voters();
                assert!(
                    known.iter().eq(&voters),
                    "The voters are {voters:?}, but node {id} has {known:?}."
                );
            }
        }
    }

    /// After any changes, a command needs a majority of the current voters, and a transfer makes its voter the leader.
    #[test]
    fn random_changes_and_transfers() {
        check(20, 15, generate, play);
    }
}
