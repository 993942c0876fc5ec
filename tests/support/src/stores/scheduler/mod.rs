//! A simulated scheduler that only follows the instructions of a test.
//!
//! All stores share one [`Scripted`]. It may be called from any thread. It allocates ids, accepts
//! the heartbeats of leaders if they are newer than what it knows, and executes [`Operator`]s. For
//! every heartbeat of a region, it sends the command of the region's operator to the store, until
//! the region is as requested. So the same change is proposed repeatedly, as with a real scheduler.
//!
//! A test attaches a [`Handler`] for each store, which receives the commands. [`through_router`]
//! returns a handler that uses the router of the store.
//!
//! If two heartbeats contradict each other, the stores have violated a property.
//! [`Scripted::violations`] returns these violations.

mod operator;
mod regions;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use proto::metapb::{Peer, Region, Store};
use proto::schedulerpb::StoreStats;
use proto::{PeerId, RegionId, StoreId};
use raftstore::{
    Admin, Command, CommandResult, Header, RegionHeartbeat, Router, SchedulerClient, SchedulerError,
};
use util::Rng;
use util::reply::Reply;

pub use operator::Operator;
use regions::{InvalidHeartbeat, Regions};

/// Receives the command of an operator for the region in the header.
pub type Handler = Arc<dyn Fn(Header, Admin) + Send + Sync>;

/// Returns a handler that sends commands through the router of the store. It ignores the responses,
/// because the next heartbeat shows the result.
pub fn through_router(router: Router) -> Handler {
    Arc::new(move |header, admin| {
        router.command(
            header,
            Command::Admin(admin),
            Reply::from_fn(|_response: CommandResult| ()),
        );
    })
}

/// A heartbeat that the real scheduler has not received yet.
#[derive(Debug)]
pub enum Report {
    /// The heartbeat of a region.
    Region(Box<RegionHeartbeat>),
    /// The heartbeat of a store.
    Store(Box<StoreStats>),
}

/// The simulated scheduler.
#[derive(Default)]
pub struct Scripted(Mutex<State>);

#[derive(Default)]
struct State {
    next_id: u64,
    is_bootstrapped: bool,
    stores: BTreeMap<u64, Store>,
    regions: Regions,
    /// The leader of each region, and the term of its heartbeat.
    leaders: BTreeMap<u64, (u64, Peer)>,
    pending: BTreeMap<u64, Vec<Peer>>,
    operators: BTreeMap<u64, Operator>,
    handlers: BTreeMap<u64, Handler>,
    violations: Vec<String>,
    removes_down_peers: bool,
    /// The peers that were removed because they were down.
    down: BTreeSet<u64>,
    /// The heartbeats for the real scheduler, if there is one.
    reports: Option<Vec<Report>>,
}

impl Scripted {
    /// Creates a scheduler without any data. The first id that it allocates is `first_id`.
    pub fn new(first_id: u64) -> Self {
        Scripted(Mutex::new(State { next_id: first_id, ..State::default() }))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock()
    }

    /// Sends all further commands for regions whose leader is on this store to `handler`.
    pub fn attach(&self, store: StoreId, handler: Handler) {
        self.state().handlers.insert(store.get(), handler);
    }

    /// Removes the handler of a store that is down. Commands for it are lost.
    pub fn detach(&self, store: StoreId) {
        self.state().handlers.remove(&store.get());
    }

    /// Returns a new id.
    pub fn next_id(&self) -> u64 {
        let mut state = self.state();
        state.next_id += 1;
        state.next_id - 1
    }

    /// Sets the operator of a region, and replaces any other.
    pub fn set_operator(&self, region: RegionId, operator: Operator) {
        self.state().operators.insert(region.get(), operator);
    }

    /// From now on removes peers that their leader reports as down, in addition to the operators.
    /// With the real scheduler, this has no effect.
    pub fn remove_down_peers(&self) {
        let mut state = self.state();
        state.removes_down_peers = state.reports.is_none();
    }

    /// Returns how many peers were removed because they were down.
    pub fn removed(&self) -> u64 {
        self.state().down.len() as u64
    }

    /// From now on keeps all heartbeats for the real scheduler, which makes the decisions.
    pub fn keep_reports(&self) {
        self.state().reports = Some(Vec::new());
    }

    /// From now on accepts the epochs that promotions lead to.
    pub fn expect_learners(&self) {
        self.state().regions.has_learners = true;
    }

    /// From now on accepts the epochs that merges lead to.
    pub fn expect_merges(&self) {
        self.state().regions.has_merges = true;
    }

    /// Returns the heartbeats since the last call.
    pub fn take_reports(&self) -> Vec<Report> {
        self.state().reports.as_mut().map_or_default(std::mem::take)
    }

    /// Removes the operator of a region.
    pub fn clear_operator(&self, region: RegionId) {
        self.state().operators.remove(&region.get());
    }

    /// Returns the operator of a region, if it is not complete.
    pub fn operator(&self, region: RegionId) -> Option<Operator> {
        self.state().operators.get(&region.get()).copied()
    }

    /// Returns the region that contains `key`, according to the last heartbeats.
    pub fn region_by_key(&self, key: &[u8]) -> Option<Region> {
        self.state().regions.holder(key).cloned()
    }

    /// Returns the region with this id, according to the last heartbeats.
    pub fn region_by_id(&self, id: RegionId) -> Option<Region> {
        self.state().regions.get(id.get()).cloned()
    }

    /// Returns all regions according to the last heartbeats, in the order of their keys.
    pub fn regions(&self) -> Vec<Region> {
        self.state().regions.iter().cloned().collect()
    }

    /// Returns a random region whose leader is known.
    pub fn random_region(&self, rng: &mut Rng) -> Option<Region> {
        let state = self.state();
        let known: Vec<&Region> =
            state.regions.iter().filter(|region| state.leaders.contains_key(&region.id)).collect();
        rng.pick(&known).map(|region| (*region).clone())
    }

    /// Returns the leader of a region, according to the heartbeat with the highest term.
    pub fn leader(&self, region: RegionId) -> Option<Peer> {
        self.state().leaders.get(&region.get()).map(|(_, leader)| *leader)
    }

    /// Returns the peers of a region that its leader reports as pending.
    pub fn pending_peers(&self, region: RegionId) -> Vec<Peer> {
        self.state().pending.get(&region.get()).cloned().unwrap_or_default()
    }

    /// Returns the stores that have registered.
    pub fn stores(&self) -> Vec<Store> {
        self.state().stores.values().cloned().collect()
    }

    /// Returns the contradictions between heartbeats.
    pub fn violations(&self) -> Vec<String> {
        self.state().violations.clone()
    }
}

impl State {
    /// Handles a heartbeat. Returns the command of the region's operator, and the handler for it.
    fn handle_heartbeat(
        &mut self,
        heartbeat: &RegionHeartbeat,
    ) -> Result<Option<(Handler, Header, Admin)>, InvalidHeartbeat> {
        let RegionHeartbeat { region, leader, term, down_peers, pending_peers, .. } = heartbeat;
        // A deposed leader may send a late heartbeat. The leader with the highest term wins.
        let known = self.leaders.get(&region.id).map_or(0, |(term, _)| *term);
        if *term >= known {
            self.pending.insert(region.id, pending_peers.clone());
            if let Some((known, other)) = self.leaders.insert(region.id, (*term, *leader))
                && known == *term
                && other != *leader
            {
                let what = format!(
                    "a term has at most one leader, but stores {} and {} lead region {} in term {term}",
                    other.store_id, leader.store_id, region.id
                );
                return Err(InvalidHeartbeat::Contradiction(what));
            }
        }
        self.regions.report(region)?;
        if let Some(down) = down_peers.first().and_then(|stats| stats.peer)
            && self.removes_down_peers
        {
            self.down.insert(down.id);
            self.operators.insert(region.id, Operator::RemovePeer(down));
        }
        let Some(operator) = self.operators.get(&region.id) else { return Ok(None) };
        if operator.is_done(region, *leader, pending_peers) {
            self.operators.remove(&region.id);
            return Ok(None);
        }
        let header = Header {
            region: region.region_id(),
            peer: Some(*leader),
            epoch: region.epoch(),
            term: 0,
        };
        let handler = self.handlers.get(&leader.store_id).map(Arc::clone);
        Ok(handler.zip(operator.command(region)).map(|(handler, admin)| (handler, header, admin)))
    }
}

impl SchedulerClient for Scripted {
    fn alloc_id(&self) -> Result<u64, SchedulerError> {
        Ok(self.next_id())
    }

    fn is_bootstrapped(&self) -> Result<bool, SchedulerError> {
        Ok(self.state().is_bootstrapped)
    }

    fn bootstrap(&self, store: &Store, region: &Region) -> Result<bool, SchedulerError> {
        let mut state = self.state();
        if state.is_bootstrapped {
            return Ok(false);
        }
        state.is_bootstrapped = true;
        state.stores.insert(store.id, store.clone());
        match state.regions.report(region) {
            Ok(()) => Ok(true),
            Err(InvalidHeartbeat::Stale(why) | InvalidHeartbeat::Contradiction(why)) => {
                Err(SchedulerError(why))
            }
        }
    }

    fn put_store(&self, store: &Store) -> Result<(), SchedulerError> {
        self.state().stores.insert(store.id, store.clone());
        Ok(())
    }

    fn store_heartbeat(&self, stats: &StoreStats) -> Result<(), SchedulerError> {
        if let Some(reports) = &mut self.state().reports {
            reports.push(Report::Store(Box::new(stats.clone())));
        }
        Ok(())
    }

    fn region_heartbeat(&self, heartbeat: RegionHeartbeat) -> Result<(), SchedulerError> {
        let mut state = self.state();
        let outcome = state.handle_heartbeat(&heartbeat);
        if let Some(reports) = &mut state.reports {
            reports.push(Report::Region(Box::new(heartbeat)));
        }
        if let Err(InvalidHeartbeat::Contradiction(what)) = &outcome {
            state.violations.push(what.clone());
        }
        // The handler may call the scheduler again, so it is called without the lock.
        drop(state);
        match outcome {
            Ok(Some((handler, header, admin))) => handler(header, admin),
            Ok(None) => {}
            Err(InvalidHeartbeat::Stale(why) | InvalidHeartbeat::Contradiction(why)) => {
                return Err(SchedulerError(why));
            }
        }
        Ok(())
    }

    fn ask_split(&self, region: &Region) -> Result<(RegionId, Vec<PeerId>), SchedulerError> {
        let mut state = self.state();
        let Some(known) = state.regions.get(region.id) else {
            return Err(SchedulerError(format!("region {} not found", region.id)));
        };
        if region.epoch().is_older_than(&known.epoch()) {
            return Err(SchedulerError("epoch is stale".to_owned()));
        }
        let mut next = || {
            state.next_id += 1;
            state.next_id - 1
        };
        let id = RegionId::new(next());
        Ok((id, region.peers.iter().map(|_| PeerId::new(next())).collect()))
    }

    fn region(&self, id: RegionId) -> Result<Option<Region>, SchedulerError> {
        Ok(self.region_by_id(id))
    }

    fn region_at(&self, key: &[u8]) -> Result<Option<Region>, SchedulerError> {
        Ok(self.region_by_key(key))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(scheduler: &Scripted, term: u64, leader: Peer, peers: &[Peer], conf_ver: u64) {
        let mut region = Region::new(1.into(), "", "").with_peers(peers.iter().copied());
        region.region_epoch = Some(proto::metapb::RegionEpoch { conf_ver, version: 1 });
        let heartbeat = RegionHeartbeat {
            region,
            leader,
            term,
            down_peers: Vec::new(),
            pending_peers: Vec::new(),
            approximate_size: 0,
            split_size: 0,
            is_hibernated: false,
        };
        drop(scheduler.region_heartbeat(heartbeat));
    }

    #[test]
    fn an_operator_is_repeated_at_every_heartbeat_until_it_is_done() {
        let [one, two] = [1, 2].map(|id| Peer { id, store_id: id });
        let scheduler = Scripted::new(10);
        let said = Arc::new(Mutex::new(Vec::new()));
        let sink = Arc::clone(&said);
        let handler: Handler = Arc::new(move |header, _| sink.lock().push(header.epoch));
        scheduler.attach(1.into(), handler);
        scheduler.set_operator(1.into(), Operator::AddPeer(two));
        report(&scheduler, 6, one, &[one], 1);
        report(&scheduler, 6, one, &[one], 1);
        assert_eq!(said.lock().len(), 2);
        report(&scheduler, 6, one, &[one, two], 2);
        assert_eq!((said.lock().len(), scheduler.operator(1.into())), (2, None));
    }

    #[test]
    fn late_heartbeat_of_a_deposed_leader_is_ignored() {
        let [one, two] = [1, 2].map(|id| Peer { id, store_id: id });
        let scheduler = Scripted::new(10);
        report(&scheduler, 7, two, &[one, two], 2);
        report(&scheduler, 6, one, &[one, two], 2);
        assert_eq!(scheduler.leader(1.into()), Some(two));
        assert_eq!(scheduler.violations(), Vec::<String>::new());
        report(&scheduler, 7, one, &[one, two], 2);
        assert_eq!(scheduler.violations().len(), 1);
    }
}
