//! Repairing regions that have lost their majority, on the disks of stopped stores.
//!
//! If most stores of a region are gone for good, the region can never commit a command again. [`recover`] makes one of
//! the surviving replicas the only member. After the start, the scheduler gives the region new replicas:
//!
//! ```text
//!   store 1       store 2 (lost)  store 3 (lost)           store 1       store 6       store 7
//!   [region 2  ]  [region 2 *  ]  [region 2    ]   ──►     [region 2 *]  [region 2  ]  [region 2  ]
//! ```
//!
//! For each region without a majority:
//!
//! 1. **Choose the longest log.** It must contain every entry that a surviving replica knows to be committed. Only
//!    entries that no surviving member has are lost.
//! 2. **Apply the whole log.** Its last entries may not be committed, but clients may have got a confirmation for them.
//!    Afterwards no entry is left that could add a lost member again, or split the region.
//! 3. **Change the region**: it has one member, and an epoch and a term that are much higher than before.
//! 4. **Remove the other surviving replicas**, as if they had been told of their removal. A member without a replica is
//!    told the same, so that it does not vote for a lost store.
//!
//! # Why this is safe
//!
//! - *A lost store comes back.* Its peer has an older epoch and an older term. No surviving store votes for the peer,
//!   and the first one that it asks tells it that it was removed. But two lost stores may still elect a leader of the
//!   old group if they reach no other store. Therefore the administrator must make the scheduler forget them.
//! - *Some replicas have not applied a split.* Ids grow, so a region with a higher id that begins inside this region was
//!   split off from it. If the log does not contain that split, the region ends where the other one begins.
//! - *The command is interrupted.* The steps 2 and 3 are one batch. If the process ends before step 4, the next run finds
//!   replicas that are older by a whole `RECOVERY_INCREMENT`, and removes them.
//! - *No replica of a region is left.* The region beside it takes its keys, without data. Otherwise these keys could
//!   never be written again, and the scheduler would wait for the region.
//!
//! # What is left out
//!
//! - *Transactions across regions.* Each region keeps what its own log has, so a transaction that was being committed
//!   may be visible in one region and lost in another one.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use engine::{Cf, Durability, Engines, WriteBatch};
use proto::metapb::{Peer, Region, RegionEpoch};
use proto::raft_serverpb::{RaftApplyState, RaftLocalState};
use proto::region::ends_within;
use proto::{RegionId, StoreId};
use raft::{Storage as _, StorageError};

use crate::apply::{Applier, ApplyContext, last_written};
use crate::error::{Error, Result};
use crate::message::Effect;
use crate::peer::stale;
use crate::state;
use crate::storage::PeerStorage;

/// The increase of the epoch and the term of a recovered region. The lost stores may have been ahead of the surviving
/// ones, but not by so many changes.
const RECOVERY_INCREMENT: u64 = 1_000_000;

/// Size in bytes of the log entries that are read at a time.
const ENTRIES_BYTES_MAX: u64 = 4 << 20;

/// Number of log entries among which the last commit record is searched.
const SEARCHED_ENTRIES: u64 = 1000;

/// What was found and changed.
#[derive(Debug, Default, PartialEq)]
pub struct Recovery {
    /// The number of regions with a replica on a surviving store.
    pub regions: usize,
    /// The regions that get a new beginning, in the order of their ids.
    pub recovered: Vec<Recovered>,
    /// Regions without a majority that must first install a snapshot on a surviving store, with the id of that store.
    pub installing: Vec<(RegionId, StoreId)>,
    /// The keys of which no replica is left.
    pub gaps: Vec<Gap>,
}

/// A region that begins again with one replica.
#[derive(Clone, Debug, PartialEq)]
pub struct Recovered {
    /// The region as it is now.
    pub region: Region,
    /// The store whose replica is kept.
    pub kept: StoreId,
    /// The surviving stores whose replicas are removed.
    pub removed: Vec<StoreId>,
    /// The lost stores.
    pub missing: Vec<StoreId>,
    /// The index of the last log entry of the replica that is kept.
    pub last_index: u64,
    /// The key of the newest commit record in the log, if there is one. It ends with the timestamp.
    pub last_commit: Option<Bytes>,
    /// Which writes may be lost.
    pub loss: Loss,
}

/// Which writes of a region may be lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Loss {
    /// None: the region had its majority, and begins again because it takes the keys of a gap.
    Nothing,
    /// Writes after the last log entry, if only lost stores have confirmed them.
    LastWrites,
    /// The same, and the region has changed its members since then. So there may be many such writes.
    ManyWrites,
}

/// A range of keys of which no replica is left.
#[derive(Clone, Debug, PartialEq)]
pub struct Gap {
    /// The first key.
    pub start: Bytes,
    /// The first key after the gap; empty for infinity.
    pub end: Bytes,
    /// The region that takes the keys.
    pub taken_by: RegionId,
}

/// Makes one surviving replica the only member of each region that has lost its majority. `stores` must contain all
/// surviving stores, and none of them may run. Without `writes`, nothing is changed, and the result is the same.
///
/// After an error or an interruption, the next call continues.
pub fn recover(stores: &BTreeMap<StoreId, Engines>, writes: bool) -> Result<Recovery> {
    // Only a region that begins again can take the keys of a gap, so some regions must do so although they have their
    // majority.
    let mut fillers = BTreeSet::new();
    loop {
        let planned = RecoveryPass::run(stores, &fillers, false)?;
        let known = fillers.len();
        fillers.extend(planned.gaps.iter().map(|gap| gap.taken_by));
        if fillers.len() == known {
            return if writes { RecoveryPass::run(stores, &fillers, true) } else { Ok(planned) };
        }
    }
}

/// A replica on a surviving store.
struct Replica {
    store: StoreId,
    own: Peer,
    region: Region,
    /// `None` while the replica is installing a snapshot.
    storage: Option<PeerStorage>,
}

impl Replica {
    fn storage(&self) -> Option<&PeerStorage> {
        self.storage.as_ref()
    }
}

/// The effect of the whole log of a replica.
struct Replayed {
    region: Region,
    batch: WriteBatch,
    /// The right parts of splits.
    right_parts: Vec<Region>,
}

struct RecoveryPass<'a> {
    stores: &'a BTreeMap<StoreId, Engines>,
    /// Regions that begin again in any case.
    fillers: &'a BTreeSet<RegionId>,
    writes: bool,
    /// The replicas of the regions that are not decided yet.
    replicas: BTreeMap<RegionId, Vec<Replica>>,
    /// The tombstones on surviving stores.
    tombstones: BTreeMap<(RegionId, StoreId), Region>,
    /// The decided regions.
    decided: Vec<Region>,
    /// The decided regions, as they are when their whole logs are applied.
    replayed: Vec<Region>,
    found: Recovery,
}

impl<'a> RecoveryPass<'a> {
    fn run(
        stores: &'a BTreeMap<StoreId, Engines>,
        fillers: &'a BTreeSet<RegionId>,
        writes: bool,
    ) -> Result<Recovery> {
        let (replicas, tombstones) = (BTreeMap::new(), BTreeMap::new());
        let (decided, replayed, found) = (Vec::new(), Vec::new(), Recovery::default());
        let mut work = RecoveryPass {
            stores,
            fillers,
            writes,
            replicas,
            tombstones,
            decided,
            replayed,
            found,
        };
        for (&store, engines) in stores {
            work.load(store, engines)?;
        }
        // A log may contain the split that creates a region with a higher id.
        while let Some((id, replicas)) = work.replicas.pop_first() {
            work.found.regions += 1;
            let region = work.decide(id, &replicas)?;
            work.decided.push(region);
        }
        check_disjoint(std::mem::take(&mut work.replayed))?;
        work.found.gaps = find_gaps(std::mem::take(&mut work.decided));
        for gap in work.found.gaps.clone() {
            work.fill(&gap)?;
        }
        Ok(work.found)
    }

    fn load(&mut self, store: StoreId, engines: &Engines) -> Result<()> {
        let markers = state::install_markers(&*engines.kv)?;
        for (id, state) in state::region_states(&*engines.kv)? {
            let region = state::region_of(&state);
            if state::is_tombstone(&state) {
                self.tombstones.insert((id, store), region);
            } else if !markers.contains_key(&id) {
                let storage = PeerStorage::load(engines.clone(), region.clone())?;
                self.add(store, region, Some(storage))?;
            }
        }
        for marker in markers.into_values() {
            self.add(store, marker.region.unwrap_or_default(), None)?;
        }
        Ok(())
    }

    fn add(&mut self, store: StoreId, region: Region, storage: Option<PeerStorage>) -> Result<()> {
        let id = region.region_id();
        let Some(own) = region.peer_on_store(store).copied() else {
            return Err(Error::corrupt("region state", id.get(), "it has no peer on its store"));
        };
        self.replicas.entry(id).or_default().push(Replica { store, own, region, storage });
        Ok(())
    }

    /// Recovers a region if that is necessary. Returns the region as it is afterwards.
    fn decide(&mut self, id: RegionId, replicas: &[Replica]) -> Result<Region> {
        let newest = replicas.iter().max_by_key(|replica| {
            let epoch = replica.region.epoch();
            (epoch.conf_ver, epoch.version)
        });
        let newest = &newest.expect("a region has a replica").region;
        if let Some(replica) = replicas.iter().find(|replica| replica.storage.is_none()) {
            if !self.has_majority(newest) {
                self.found.installing.push((id, replica.store));
            }
            self.replayed.push(newest.clone());
            return Ok(newest.clone());
        }
        let (kept, storage) = choose(replicas)?;
        let replayed = self.replay(kept, storage)?;
        let after = &replayed.region;
        let members = newest.peers.iter().chain(&after.peers).map(Peer::on_store);
        let missing: BTreeSet<_> = members.filter(|id| !self.stores.contains_key(id)).collect();
        let loss = if self.is_outdated(after) {
            Loss::ManyWrites
        } else if self.has_majority(newest) && self.has_majority(after) {
            Loss::Nothing
        } else {
            Loss::LastWrites
        };
        let begins_again = loss != Loss::Nothing || self.fillers.contains(&id);
        let after = after.clone();
        let region = if begins_again {
            self.force_single_member(kept, storage, replayed)?
        } else {
            newest.clone()
        };
        self.replayed.push(if begins_again { region.clone() } else { after });
        let is_older = |other: &&Replica| {
            other.region.epoch().conf_ver + RECOVERY_INCREMENT <= region.epoch().conf_ver
        };
        let others = replicas.iter().filter(|other| other.store != kept.store).filter(is_older);
        let removed = others
            .map(|other| self.remove(other.store, other.own, &region))
            .collect::<Result<Vec<_>>>()?;
        if begins_again {
            let has_replica = |peer: &Peer| replicas.iter().any(|it| it.store == peer.on_store());
            let here =
                newest.peers.iter().filter(|peer| self.stores.contains_key(&peer.on_store()));
            for peer in here.filter(|peer| !has_replica(peer)) {
                self.remove(peer.on_store(), *peer, &region)?;
            }
        }
        if begins_again || !removed.is_empty() {
            self.found.recovered.push(Recovered {
                region: region.clone(),
                kept: kept.store,
                removed,
                missing: missing.into_iter().collect(),
                last_index: storage.last_index(),
                last_commit: last_commit(storage),
                loss,
            });
        }
        Ok(region)
    }

    /// Returns whether a replica was removed from a surviving store in a later epoch than this one.
    fn is_outdated(&self, region: &Region) -> bool {
        let (id, known) = (region.region_id(), region.epoch().conf_ver);
        let tombstones = self.stores.keys().filter_map(|store| self.tombstones.get(&(id, *store)));
        tombstones.into_iter().any(|tombstone| tombstone.epoch().conf_ver > known)
    }

    /// Returns whether the region can elect a leader with its members on surviving stores. A member without data counts,
    /// because it votes as soon as it is asked.
    fn has_majority(&self, region: &Region) -> bool {
        let is_here = |peer: &&Peer| {
            let key = (region.region_id(), peer.on_store());
            let tombstone = self.tombstones.get(&key);
            self.stores.contains_key(&key.1)
                && tombstone.is_none_or(|gone| stale::is_newer_peer(**peer, region.epoch(), gone))
        };
        region.peers.iter().filter(is_here).count() > region.peers.len() / 2
    }

    /// Computes the effect of all entries that a replica has not applied yet.
    fn replay(&self, replica: &Replica, storage: &PeerStorage) -> Result<Replayed> {
        // An entry that removes this replica must not delete its data. So the peer gets an id that no entry names.
        let placeholder = Peer { id: 0, store_id: replica.store.get() };
        let (mut next, last) = (storage.applied_index() + 1, storage.last_index());
        let (applied_index, truncated_state) = (storage.applied_index(), Some(storage.truncated()));
        let state = RaftApplyState { applied_index, truncated_state };
        let mut applier =
            Applier::new(placeholder, replica.region.clone(), state, storage.applied_term());
        let mut context = ApplyContext::default();
        while next <= last {
            let entries = storage.entries(next, last + 1, ENTRIES_BYTES_MAX);
            for entry in entries.map_err(unreadable(&replica.region))? {
                applier.apply(&entry, &*self.stores[&replica.store].kv, &mut context)?;
                next = entry.index + 1;
            }
        }
        assert!(!applier.is_destroyed(), "no entry removes the replica that is kept");
        applier.save(&mut context.batch);
        let right_part = |effect| match effect {
            Effect::Split { right, is_right_here: true, .. } => Some(right),
            Effect::Split { .. }
            | Effect::PeersChanged { .. }
            | Effect::LogTruncated { .. }
            | Effect::Destroyed => None,
        };
        let right_parts = applier.take_effects().0.into_iter().filter_map(right_part).collect();
        Ok(Replayed { region: applier.region().clone(), batch: context.batch, right_parts })
    }

    /// Makes a replica the only member of its region. Returns the region.
    fn force_single_member(
        &mut self,
        replica: &Replica,
        storage: &PeerStorage,
        replayed: Replayed,
    ) -> Result<Region> {
        let Replayed { mut region, mut batch, right_parts } = replayed;
        let id = region.region_id();
        let others = self.replicas.values().flatten().map(|other| &other.region.start_key);
        if let Some(end) = others.filter(|start| region.contains_inside(start)).min().cloned() {
            state::clear_data(&mut batch, &end, &region.end_key);
            region.end_key = end;
        }
        region.peers = vec![replica.own];
        let epoch = region.epoch();
        region.region_epoch = Some(RegionEpoch::new(
            epoch.conf_ver + RECOVERY_INCREMENT,
            epoch.version + RECOVERY_INCREMENT,
        ));
        state::put_region(&mut batch, &region);

        let engines = &self.stores[&replica.store];
        for right in right_parts {
            let saved = state::raft_state(&*engines.raft, right.region_id())?;
            let begin = state::initial_apply_state();
            let storage = PeerStorage::of_records(engines.clone(), right.clone(), saved, begin)?;
            self.add(replica.store, right, Some(storage))?;
        }
        if self.writes {
            let mut hard_state = storage.hard_state();
            (hard_state.term, hard_state.vote) = (hard_state.term + RECOVERY_INCREMENT, 0);
            let last_index = storage.last_index();
            let last_term = storage.term(last_index).map_err(unreadable(&region))?;
            let hard_state = Some(hard_state);
            let raft_state = RaftLocalState { hard_state, last_index, last_term };
            let mut log = WriteBatch::new();
            state::put_raft_state(&mut log, id, &raft_state);
            // A higher term alone does no harm, so this write comes first.
            engines.raft.write(&log, Durability::Synced)?;
            engines.kv.write(&batch, Durability::Synced)?;
        }
        Ok(region)
    }

    /// Gives the keys of a gap to a region that begins again. No other replica on its store can have one of these keys,
    /// because a region always keeps its first key.
    fn fill(&mut self, gap: &Gap) -> Result<()> {
        let is_taker = |found: &&mut Recovered| found.region.region_id() == gap.taken_by;
        let Some(taker) = self.found.recovered.iter_mut().find(is_taker) else { return Ok(()) };
        // Only the first gap has no region before it.
        if gap.start.is_empty() {
            taker.region.start_key = Bytes::new();
        } else {
            taker.region.end_key = gap.end.clone();
        }
        if self.writes {
            let mut batch = WriteBatch::new();
            state::clear_data(&mut batch, &gap.start, &gap.end);
            state::put_region(&mut batch, &taker.region);
            self.stores[&taker.kept].kv.write(&batch, Durability::Synced)?;
        }
        Ok(())
    }

    /// Removes a member that is not the one that was kept. Returns its store.
    fn remove(&self, store: StoreId, member: Peer, region: &Region) -> Result<StoreId> {
        if self.writes {
            let kv = &self.stores[&store].kv;
            let tombstone = state::tombstone_region(region, member, region.epoch());
            let batch = state::removal(&**kv, region.region_id(), &tombstone)?;
            kv.write(&batch, Durability::Synced)?;
        }
        Ok(store)
    }
}

/// Returns the replica with the longest log. Only a log that contains all entries that are known to be committed counts:
/// a longer log can be that of a leader that was deposed. A replica counts although an entry has removed it, because it
/// may have the only copy of a write before this entry.
fn choose(replicas: &[Replica]) -> Result<(&Replica, &PeerStorage)> {
    let with_log = |replica| Some((replica, Replica::storage(replica)?));
    let members: Vec<_> = replicas.iter().filter_map(with_log).collect();
    let committed = |(_, storage): &&(&Replica, &PeerStorage)| storage.hard_state().commit;
    let known = members.iter().max_by_key(committed).expect("no replica is installing a snapshot");
    let index = committed(&known);
    let term = known.1.term(index).map_err(unreadable(&known.0.region))?;
    let mut longest = None;
    for (replica, storage) in members {
        let last_index = storage.last_index();
        let term_of_last = storage.term(last_index).map_err(unreadable(&replica.region))?;
        let length = (term_of_last, last_index);
        let is_longer = longest.is_none_or(|(other, _)| other < length);
        if storage.term(index).is_ok_and(|found| found == term) && is_longer {
            longest = Some((length, (replica, storage)));
        }
    }
    Ok(longest.expect("one of them has the committed entry").1)
}

/// Searches the end of a log for a commit record. An entry that cannot be read here was reported before.
fn last_commit(storage: &PeerStorage) -> Option<Bytes> {
    let last = storage.last_index();
    let searched = storage.first_index().max(last.saturating_sub(SEARCHED_ENTRIES))..=last;
    searched.rev().find_map(|index| {
        let entries = storage.entries(index, index + 1, ENTRIES_BYTES_MAX).ok()?;
        last_written(&entries.first()?.data, Cf::Write)
    })
}

/// Fails if two regions have the same keys. A region takes the keys of a lost one, so this happens if the directory with
/// the lost one is found later.
fn check_disjoint(mut regions: Vec<Region>) -> Result<()> {
    regions.sort_by(|a, b| a.start_key.cmp(&b.start_key));
    let overlap = regions
        .windows(2)
        .find(|pair| pair[0].end_key.is_empty() || pair[0].end_key > pair[1].start_key);
    match overlap {
        Some(pair) => Err(Error::Overlap { first: pair[0].id, second: pair[1].id }),
        None => Ok(()),
    }
}

/// Returns the ranges of keys that no region covers.
fn find_gaps(mut regions: Vec<Region>) -> Vec<Gap> {
    regions.sort_by(|a, b| a.start_key.cmp(&b.start_key));
    let mut gaps = Vec::new();
    let mut before: Option<&Region> = None;
    for region in &regions {
        let covered = before.map_or(&b""[..], |before| &before.end_key);
        if region.start_key > covered {
            let taken_by = before.unwrap_or(region).region_id();
            let start = Bytes::copy_from_slice(covered);
            gaps.push(Gap { start, end: region.start_key.clone(), taken_by });
        }
        if before.is_none_or(|before| !ends_within(&region.end_key, &before.end_key)) {
            before = Some(region);
        }
        if region.end_key.is_empty() {
            return gaps;
        }
    }
    let last = before.map(|last| Gap {
        start: last.end_key.clone(),
        end: Bytes::new(),
        taken_by: last.region_id(),
    });
    gaps.extend(last);
    gaps
}

fn unreadable(region: &Region) -> impl Fn(StorageError) -> Error {
    let region = region.id;
    move |error| Error::Raft { region, source: error.into() }
}
