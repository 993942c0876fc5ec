//! Checks Raft's safety rules after each step of simulated stores.

use std::collections::BTreeMap;

use engine::Cf;
use prost::Message as _;
use proto::RegionId;
use proto::eraftpb::Entry;
use proto::raft_serverpb::{RaftLocalState, RaftMessage};
use raft::Position;
use raftstore::{keys, state};
use test_support::property::{Property, Verdict, Violation};
use test_support::rules::Node;
use test_support::safety::{Safety, check_durable};
use test_support::stores::{SimulatedCluster, ends};

static DESCRIBED: Property = Property {
    name: "the raft state on a disk describes the log on that disk",
    source: "a restart knows the log only from it",
};

/// The history of each region.
#[derive(Default)]
pub(crate) struct Observer {
    regions: BTreeMap<RegionId, Safety>,
    /// For each store, the id of its peer in each region.
    peers: BTreeMap<u64, BTreeMap<RegionId, u64>>,
    /// For each store, its peers at their last check, in the order of their regions.
    checked: BTreeMap<u64, Vec<Summary>>,
}

/// The region, the id, the term, whether it leads, the commit index and the end of the log of a peer.
type Summary = (RegionId, u64, u64, bool, u64, Option<Position>);

impl Observer {
    /// Checks the peers of a store.
    pub(crate) fn check_peers(&mut self, cluster: &SimulatedCluster, store: u64) -> Verdict {
        let Some(worker) = cluster.peers(store) else { return Ok(()) };
        let peers = self.peers.entry(store).or_default();
        let checked = self.checked.entry(store).or_default();
        let mut present = 0;
        for (region, node) in worker.nodes() {
            let raft = node.raft();
            let log = raft.log();
            let summary = (
                region,
                raft.id(),
                raft.term(),
                raft.is_leader(),
                log.committed(),
                log.last().ok(),
            );
            present += 1;
            // A store has hundreds of regions, of which a step changes few.
            match checked.get_mut(present - 1) {
                Some(before) if *before == summary => continue,
                Some(before) => *before = summary,
                None => checked.push(summary),
            }
            let node = Node {
                id: raft.id(),
                term: raft.term(),
                is_leader: raft.is_leader(),
                commit: log.committed(),
                last_index: log.last_index(),
                // A peer without data has no entry 0.
                term_at: &|index| log.term(index).ok().filter(|term| *term > 0),
            };
            peers.insert(region, node.id);
            self.regions.entry(region).or_default().observe(&node).map_err(of(region))?;
        }
        checked.truncate(present);
        if peers.len() > present {
            // The id of a removed peer may be added again, with an empty disk.
            let is_gone = |region: &RegionId, _: &mut u64| worker.nodes().all(|it| it.0 != *region);
            for (region, id) in peers.extract_if(.., is_gone) {
                self.regions.entry(region).or_default().forget(id);
            }
        }
        Ok(())
    }

    /// Checks a message that has just been sent.
    pub(crate) fn check_sent(&mut self, cluster: &SimulatedCluster, sent: &RaftMessage) -> Verdict {
        let region = RegionId::new(sent.region_id);
        let (store, _) = ends(sent);
        let Some(message) = &sent.message else { return Ok(()) };
        // The last messages of a removed peer leave after its log is deleted.
        if self.peers.get(&store).and_then(|peers| peers.get(&region)) != Some(&message.from) {
            return Ok(());
        }
        self.regions.entry(region).or_default().sent(message).map_err(of(region))?;
        // Each write of the raft engine is synced, so it has only what is durable.
        let engines = cluster.engines(store);
        let saved = state::raft_state(&*engines.raft, region).expect("the disk works");
        let saved = saved.unwrap_or_default();
        let last_index = saved.last_index;
        check_durable(message, saved.hard_state.unwrap_or_default(), last_index)
            .map_err(of(region))?;
        let entry = |index| {
            let bytes = engines.raft.get(Cf::Local, &keys::raft_log(region, index));
            bytes.expect("the disk works").map(|it| Entry::decode(it).expect("it is an entry"))
        };
        check_described(message.from, saved, entry(saved.last_index).map(|it| it.term))
            .map_err(of(region))
    }

    /// Records that a store has lost its memory.
    pub(crate) fn crashed(&mut self, store: u64) {
        self.checked.remove(&store);
        for (region, id) in self.peers.get(&store).into_iter().flatten() {
            self.regions.entry(*region).or_default().crashed(*id);
        }
    }
}

fn check_described(id: u64, saved: RaftLocalState, entry_term: Option<u64>) -> Verdict {
    let RaftLocalState { last_index, last_term, .. } = saved;
    // The last entry may be compacted.
    let Some(term) = entry_term else { return Ok(()) };
    DESCRIBED.require(term == last_term, || {
        format!("Node {id} has saved that its log ends at {last_index}@{last_term}, but the entry is {last_index}@{term}.")
    })
}

fn of(region: RegionId) -> impl Fn(Violation) -> Violation {
    move |violation| violation.in_region(region.get())
}
