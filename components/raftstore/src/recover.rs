//! Repairing regions that have lost their majority, on the disks of stopped stores.
//!
//! If most stores of a region are permanently lost, the region can never commit again. [`recover`] makes one of
//! the surviving replicas the only member. After the start, the scheduler gives the region new replicas:
//!
//! ```text
//!   store 1       store 2 (lost)  store 3 (lost)           store 1       store 6       store 7
//!   [region 2  ]  [region 2 *  ]  [region 2    ]   ──►     [region 2 *]  [region 2  ]  [region 2  ]
//! ```
//!
//! Replicas that have missed splits overlap newer ones, so the decision is made for each key, not for each region:
//!
//! ```text
//!   store 1, version 1    [a ───────────────────── z)
//!   store 8, version 3             [m ──── p)
//!   afterwards            [store 1)[store 8)[store 1)
//! ```
//!
//! 1. **Choose a replica for each key.** Among the replicas that cover the key, the highest version names the region.
//!    The longest log of this region wins. A region stays as it is if it has its majority, and would serve exactly the
//!    keys that it has won.
//! 2. **Apply the whole log.** Its last entries may not be committed, but clients may have got a confirmation for them.
//!    Afterwards no entry is left that could add a lost member again, or split the region.
//! 3. **Make a region of each range** that the replica has won, with one member and an epoch of a new
//!    [generation](RegionEpoch::generation).
//! 4. **Remove the other surviving replicas**, as if they had been told of their removal. A member without a replica is
//!    told the same, so that it does not vote for a lost store.
//!
//! # Why this is safe
//!
//! - *A lost store comes back.* Its peer has an older epoch and an older term. No surviving store votes for the peer,
//!   and the first one that it asks tells it that it was removed. But two lost stores may still elect a leader of the
//!   old group if they reach no other store. Therefore the administrator must make the scheduler forget them.
//! - *Keys are deleted.* A replica loses only keys that another replica has won.
//! - *The command is interrupted.* The steps 2 and 3 are one batch. If the process ends before step 4, the next run finds
//!   replicas of different generations, and recovers their region again.
//! - *A snapshot is being installed.* It may be the newest copy of its keys, or corrupt. Nothing is changed until its store
//!   has found out. A replica with a corrupt snapshot counts as removed.
//! - *Regions are being merged.* Both restart, because each would wait for the other. If a log commits the merge, its
//!   store has all data of the source, and the replica covers both ranges. Replicas of a merged source are removed.
//! - *No replica of a region is left.* The region beside it takes its keys, without data. Otherwise these keys could
//!   never be written again, and the scheduler would wait for the region.
//!
//! # What is left out
//!
//! - *Transactions across regions.* Each region keeps what its own log has, so a transaction that was being committed
//!   may be visible in one region and lost in another one.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use engine::{Cf, Durability, Engines, WriteBatch};
use proto::metapb::{Peer, Region, RegionEpoch};
use proto::raft_serverpb::RaftLocalState;
use proto::region::is_before_end;
use proto::{RegionId, StoreId, Timestamp};
use raft::{Storage as _, StorageError};

use crate::apply::{Applier, ApplyContext, last_written};
use crate::error::{Error, Result};
use crate::keys;
use crate::message::Effect;
use crate::peer::stale;
use crate::state::{self, ApplyingState};
use crate::storage::PeerStorage;

/// The increase of the term of a recovered region. The lost stores may have been ahead of the surviving ones, but not by
/// so many elections.
const TERM_INCREMENT: u64 = 1_000_000;

/// Size in bytes of the log entries that are read at a time.
const ENTRIES_BYTES_MAX: u64 = 4 << 20;

/// Number of log entries among which the last commit record is searched.
const SEARCHED_ENTRIES: u64 = 1000;

/// The result of a recovery.
#[derive(Debug, Default, PartialEq)]
pub struct Recovery {
    /// The number of regions with a replica on a surviving store.
    pub regions: usize,
    /// The regions that are recovered, in the order of their ids.
    pub recovered: Vec<Recovered>,
    /// Regions that must first install a snapshot, each with its store. If there is one, nothing is recovered.
    pub installing: Vec<(RegionId, StoreId)>,
    /// The keys of which no replica is left.
    pub gaps: Vec<Gap>,
}

/// A region that restarts with one replica.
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
    /// None: the region had its majority, and restarts for another reason, such as a changed range or a merge.
    Nothing,
    /// Writes after the last log entry, if only lost stores have confirmed them.
    LastWrites,
    /// Like `LastWrites`, but the region's members or range have changed since, so there may be many such writes.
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
/// `now` is the time since 1970. After an error or an interruption, the next call continues.
pub fn recover(
    stores: &BTreeMap<StoreId, Engines>,
    now: Duration,
    writes: bool,
) -> Result<Recovery> {
    let survivors = Survivors::load(stores)?;
    let plan = Plan::new(&survivors, now)?;
    if writes && plan.installing.is_empty() {
        plan.execute()?;
    }
    Ok(plan.describe())
}

/// What a recovery does. Making the plan writes nothing.
struct Plan<'a> {
    survivors: &'a Survivors<'a>,
    /// The epoch of all regions that restart.
    epoch: RegionEpoch,
    /// The ranges of which no replica is left.
    gaps: Vec<Region>,
    /// All replicas of the regions that restart or disappear.
    changed: Vec<&'a Replica>,
    /// Those of them whose data stays.
    kept: Vec<Kept<'a>>,
    /// The regions whose first key goes to another region, as after a merge.
    merged: BTreeSet<RegionId>,
    /// The replicas that have lost their data to a corrupt snapshot, and are in the way.
    corrupt: Vec<&'a Install>,
    /// The replicas that must first finish their snapshot. While there are any, the plan cannot be executed.
    installing: Vec<(RegionId, StoreId)>,
}

impl<'a> Plan<'a> {
    fn new(survivors: &'a Survivors<'a>, now: Duration) -> Result<Self> {
        let epoch = survivors.next_epoch(now);
        let (mut winners, gaps) = survivors.divide_keys()?;
        // The scheduler's ids never come near this number.
        let mut next_id = epoch.version;
        let mut changed = Vec::new();
        let mut all_kept = Vec::new();
        let mut merged = BTreeSet::new();
        for (id, replicas) in &survivors.replicas {
            let won = winners.remove(id).unwrap_or_default();
            if !won.values().any(|won| won.keeps_id) {
                merged.insert(*id);
            }
            let kept = won.into_values().map(|won| Kept::new(won, &mut next_id));
            let kept = kept.collect::<Result<Vec<_>>>()?;
            // An intact region elects a leader by itself, and loses nothing that way.
            if !survivors.is_intact(replicas, &kept) {
                changed.extend(replicas);
                all_kept.extend(kept);
            }
        }

        // A replica in the middle of a snapshot has no usable data now, but will overwrite its range when its store starts.
        let mut corrupt = Vec::new();
        let mut installing = Vec::new();
        for install in &survivors.installs {
            let Install { store, region, applying, .. } = install;
            let mut ranges = changed.iter().map(|it| &it.region).chain(&gaps);
            let is_affected =
                ranges.any(|it| it.overlaps(&applying.clear_start, &applying.clear_end));
            if applying.is_corrupt {
                corrupt.extend(is_affected.then_some(install));
            } else if is_affected || !survivors.has_majority(region) {
                installing.push((region.region_id(), *store));
            }
        }
        Ok(Plan { survivors, epoch, gaps, changed, kept: all_kept, merged, corrupt, installing })
    }

    fn describe(self) -> Recovery {
        let Plan { survivors, epoch, installing, .. } = self;
        let mut found =
            Recovery { regions: survivors.replicas.len(), installing, ..Recovery::default() };
        // The snapshots may change which replica is the newest, so the rest of the plan would be misleading.
        if !found.installing.is_empty() {
            return found;
        }
        for kept in &self.kept {
            found
                .recovered
                .extend(kept.parts.iter().map(|part| survivors.describe(kept, part, epoch)));
        }
        found.recovered.sort_by_key(|it| it.region.id);
        for gap in self.gaps {
            let taker = found.recovered.iter().find(|it| it.region.contains(&gap.start_key));
            let Region { start_key: start, end_key: end, .. } = gap;
            found.gaps.extend(taker.map(|it| Gap { start, end, taken_by: it.region.region_id() }));
        }
        found
    }

    /// Writes the stores, in an order after each step of which a new plan can go on.
    fn execute(&self) -> Result<()> {
        let survivors = self.survivors;
        for install in &self.corrupt {
            survivors.remove(install.own, &install.region)?;
        }
        // The sources of merges come first. Next to a recovered target, the next run could mistake them for an overlap.
        let is_merged = |replica: &Replica| self.merged.contains(&replica.region.region_id());
        for replica in self.changed.iter().filter(|it| is_merged(it)) {
            if !self.kept.iter().any(|kept| kept.replica.has_data_of(replica)) {
                survivors.remove(replica.own, &replica.region)?;
            }
        }
        let (sources, others): (Vec<_>, Vec<_>) =
            self.kept.iter().partition(|kept| is_merged(kept.replica));
        for kept in sources.into_iter().chain(others) {
            survivors.restart(kept, &self.gaps, self.epoch)?;
        }
        // The older replicas go last, so that no key is ever without one.
        self.kept.iter().try_for_each(|kept| survivors.remove_others(kept, self.epoch))
    }
}

/// A replica on a surviving store.
struct Replica {
    store: StoreId,
    own: Peer,
    /// The applied region, or the result of a merge that the log commits.
    region: Region,
    storage: PeerStorage,
}

impl Replica {
    fn has_data_of(&self, other: &Replica) -> bool {
        self.store == other.store && self.region.contains(&other.region.start_key)
    }
}

/// A replica whose data is being replaced by a snapshot.
struct Install {
    store: StoreId,
    own: Peer,
    region: Region,
    applying: ApplyingState,
}

/// The keys for which a replica is chosen.
struct Won<'a> {
    replica: &'a Replica,
    /// Whether it has won the first key of its region, and so keeps the id.
    keeps_id: bool,
    /// Start and end of each range, in order, including gaps.
    ranges: Vec<(Bytes, Bytes)>,
}

type Winners<'a> = BTreeMap<RegionId, BTreeMap<StoreId, Won<'a>>>;

/// A chosen replica, and the resulting regions.
struct Kept<'a> {
    replica: &'a Replica,
    replayed: Replayed,
    /// The regions that it becomes, in order, still with their old members and epochs.
    parts: Vec<Region>,
}

/// The effect of the whole log of a replica.
struct Replayed {
    region: Region,
    batch: WriteBatch,
    safe_point: Timestamp,
    /// The right parts of splits, from right to left.
    right_parts: Vec<Region>,
    /// The result of a merge, and its source.
    merged: Option<(Region, RegionId)>,
}

impl<'a> Kept<'a> {
    fn new(won: Won<'a>, next_id: &mut u64) -> Result<Self> {
        let replayed = replay(won.replica)?;
        let mut parts = Vec::new();
        for (start_key, end_key) in won.ranges {
            let mut part = Region { start_key, end_key, ..replayed.region.clone() };
            if !won.keeps_id || !parts.is_empty() {
                part.id = *next_id;
                *next_id += 1;
            }
            for right in replayed.right_parts.iter().rev() {
                if part.contains_inside(&right.start_key) {
                    parts.push(Region { end_key: right.start_key.clone(), ..part.clone() });
                }
                if part.contains(&right.start_key) {
                    part = Region { end_key: part.end_key, ..right.clone() };
                }
            }
            parts.push(part);
        }
        Ok(Kept { replica: won.replica, replayed, parts })
    }

    /// Returns a part as it restarts.
    fn alone(&self, part: &Region, epoch: RegionEpoch) -> Region {
        let own = part.peer_on_store(self.replica.store).copied().unwrap_or(self.replica.own);
        Region {
            peers: vec![own],
            region_epoch: Some(epoch),
            merge: None,
            learners: Vec::new(),
            replacement: None,
            ..part.clone()
        }
    }
}

/// The state of the surviving stores before the recovery.
struct Survivors<'a> {
    stores: &'a BTreeMap<StoreId, Engines>,
    replicas: BTreeMap<RegionId, Vec<Replica>>,
    installs: Vec<Install>,
    tombstones: BTreeMap<(RegionId, StoreId), Region>,
    /// The regions that are known to be merged into others.
    sources: BTreeSet<RegionId>,
}

impl<'a> Survivors<'a> {
    fn load(stores: &'a BTreeMap<StoreId, Engines>) -> Result<Self> {
        let mut replicas: BTreeMap<RegionId, Vec<Replica>> = BTreeMap::new();
        let mut installs = Vec::new();
        let mut tombstones = BTreeMap::new();
        let mut sources = BTreeSet::new();
        for (&store, engines) in stores {
            let applying_states = state::applying_states(&*engines.kv)?;
            let states = state::region_states(&*engines.kv)?.into_iter();
            for (id, state) in states.filter(|(id, _)| !applying_states.contains_key(id)) {
                let region = state::region_of(&state);
                if state::is_tombstone(&state) {
                    sources.extend(region.epoch().has_ended().then_some(id));
                    tombstones.insert((id, store), region);
                } else {
                    let own = own_peer(&region, store)?;
                    let storage = PeerStorage::load(engines.clone(), region.clone())?;
                    let mut replica = Replica { store, own, region, storage };
                    // A merge is committed only after all stores have applied its beginning.
                    if replica.region.merge.is_some()
                        && let Some((merged, source)) = replay(&replica)?.merged
                    {
                        replica.region = merged;
                        sources.insert(source);
                    }
                    replicas.entry(id).or_default().push(replica);
                }
            }
            for (id, applying) in applying_states {
                let region = applying.region.clone().unwrap_or_default();
                if applying.is_corrupt {
                    tombstones.insert((id, store), region.clone());
                }
                installs.push(Install { store, own: own_peer(&region, store)?, region, applying });
            }
        }
        Ok(Survivors { stores, replicas, installs, tombstones, sources })
    }

    /// Returns an epoch after all earlier ones. The clock covers recoveries that only lost stores knew of.
    fn next_epoch(&self, now: Duration) -> RegionEpoch {
        let regions = self.replicas.values().flatten().map(|it| &it.region);
        let known = regions.chain(self.tombstones.values()).map(|it| it.epoch().generation());
        RegionEpoch::first_of(now.as_secs().max(known.max().unwrap_or(0) + 1))
    }

    /// Chooses a replica for each key. Also returns the ranges that no replica covers.
    fn divide_keys(&self) -> Result<(Winners<'_>, Vec<Region>)> {
        let all = || self.replicas.values().flatten();
        let boundaries =
            all().flat_map(|it| [it.region.start_key.clone(), it.region.end_key.clone()]);
        let mut covering: BTreeMap<Bytes, Vec<&Replica>> =
            boundaries.chain([Bytes::new()]).map(|boundary| (boundary, Vec::new())).collect();
        for replica in all() {
            let from = covering.range_mut(replica.region.start_key.clone()..);
            for (_, replicas) in from.take_while(|(key, _)| replica.region.contains(key)) {
                replicas.push(replica);
            }
        }
        let mut chosen = BTreeMap::new();
        let mut gaps = Vec::new();
        let ends = covering.keys().skip(1).cloned().chain([Bytes::new()]);
        for ((start, replicas), end) in covering.iter().zip(ends) {
            let Some(latest) = replicas.iter().max_by_key(|it| it.region.epoch().version) else {
                gaps.push(Region::new(RegionId::INVALID, start.clone(), end));
                continue;
            };
            let group = |it: &Replica| (it.region.id, it.region.epoch().generation());
            let members = replicas.iter().copied().filter(|it| group(it) == group(latest));
            chosen.insert(start.clone(), choose(&members.collect::<Vec<_>>())?);
        }
        // A region loses its first key to a merge, or to an earlier recovery, which considered the key lost.
        for region in self.replicas.values().map(|replicas| newest(replicas)) {
            let first = &chosen[&region.start_key].region;
            let is_merged = self.sources.contains(&region.region_id())
                || first.epoch().generation() == region.epoch().generation();
            if first.id != region.id && !is_merged {
                return Err(Error::Overlap {
                    first: RegionId::new(first.id),
                    second: RegionId::new(region.id),
                });
            }
        }
        // Each range reaches to the next chosen replica, so it includes the gap between them.
        let mut winners = Winners::new();
        let mut start = Bytes::new();
        let ends = chosen.keys().skip(1).cloned().chain([Bytes::new()]);
        for ((key, &replica), end) in chosen.iter().zip(ends) {
            let of_region = winners.entry(replica.region.region_id()).or_default();
            let keeps_id = of_region.is_empty() && *key == replica.region.start_key;
            let new = Won { replica, keeps_id, ranges: Vec::new() };
            let ranges = &mut of_region.entry(replica.store).or_insert(new).ranges;
            match ranges.last_mut() {
                Some(last) if last.1 == start => last.1 = end.clone(),
                _ => ranges.push((start, end.clone())),
            }
            start = end;
        }
        Ok((winners, gaps))
    }

    /// Returns whether a region will serve the keys that it has won, and no others, without a recovery.
    fn is_intact(&self, replicas: &[Replica], kept: &[Kept<'_>]) -> bool {
        let [Kept { replica, replayed, parts }] = kept else { return false };
        let generation = replica.region.epoch().generation();
        let is_served = |part: &Region| {
            let is_split_off = replayed.right_parts.contains(part)
                && !self.tombstones.contains_key(&(part.region_id(), replica.store));
            (*part == replayed.region || is_split_off) && self.loss(part) == Loss::Nothing
        };
        parts.iter().all(is_served)
            // Neither a learner nor a voter without data campaigns.
&& replicas.iter().any(|it| !it.region.is_learner(it.own.id))
            && replayed.region.merge.is_none()
            && replicas.iter().all(|it| it.storage.region().merge.is_none())
            && replicas.iter().all(|it| it.region.epoch().generation() == generation)
    }

    fn loss(&self, part: &Region) -> Loss {
        if self.is_outdated(part) {
            Loss::ManyWrites
        } else if self.has_majority(part) && self.has_majority(self.applied(part)) {
            Loss::Nothing
        } else {
            Loss::LastWrites
        }
    }

    /// Returns the newest state of a region that a replica has applied, or `part` if the region has no replica.
    fn applied<'b>(&'b self, part: &'b Region) -> &'b Region {
        self.replicas.get(&part.region_id()).map_or(part, |replicas| newest(replicas))
    }

    /// Returns whether a replica was removed from a surviving store in a later epoch than this one.
    fn is_outdated(&self, region: &Region) -> bool {
        let id = region.region_id();
        let known = region.epoch().conf_ver;
        let tombstones = self.stores.keys().filter_map(|store| self.tombstones.get(&(id, *store)));
        tombstones.into_iter().any(|tombstone| tombstone.epoch().conf_ver > known)
    }

    /// Returns whether the region can elect a leader with its members on surviving stores. A member without data counts,
    /// because it votes as soon as it is asked.
    fn has_majority(&self, region: &Region) -> bool {
        let is_here = |peer: &Peer| {
            let key = (region.region_id(), peer.on_store());
            let tombstone = self.tombstones.get(&key);
            let is_broken =
                |it: &Install| it.applying.is_corrupt && (it.region.region_id(), it.store) == key;
            self.stores.contains_key(&key.1)
                && !self.installs.iter().any(is_broken)
                && tombstone.is_none_or(|gone| stale::is_newer_peer(*peer, region.epoch(), gone))
        };
        region.has_majority(is_here)
    }

    fn describe(&self, kept: &Kept<'_>, part: &Region, epoch: RegionEpoch) -> Recovered {
        let Replica { store, storage, .. } = kept.replica;
        let members = self.applied(part).peers.iter().chain(&part.peers).map(Peer::on_store);
        let missing: BTreeSet<_> = members.filter(|id| !self.stores.contains_key(id)).collect();
        let replicas = self.replicas.get(&part.region_id()).into_iter().flatten();
        let has_new_id = part.id >= epoch.version;
        Recovered {
            region: kept.alone(part, epoch),
            kept: *store,
            removed: replicas.map(|it| it.store).filter(|other| other != store).collect(),
            missing: missing.into_iter().collect(),
            last_index: storage.last_index(),
            last_commit: last_commit(storage),
            loss: if has_new_id { Loss::ManyWrites } else { self.loss(part) },
        }
    }

    /// Replaces a replica by its parts.
    fn restart(&self, kept: &Kept<'_>, gaps: &[Region], epoch: RegionEpoch) -> Result<()> {
        let Replica { store, own, region: old, storage } = kept.replica;
        let mut batch = kept.replayed.batch.clone();
        let mut log = WriteBatch::new();
        crate::safe_point::raise(&*self.stores[store].kv, &mut batch, kept.replayed.safe_point)?;
        // Of the regions that the log creates, only those among the parts remain.
        for id in kept.replayed.right_parts.iter().map(Region::region_id) {
            batch.delete(Cf::Local, keys::apply_state(id));
            match self.tombstones.get(&(id, *store)) {
                Some(tombstone) => state::put_tombstone(&mut batch, tombstone),
                None => batch.delete(Cf::Local, keys::region_state(id)),
            }
        }
        if kept.parts.iter().all(|part| part.id != old.id) {
            state::put_tombstone(&mut batch, &state::tombstone_region(old, *own, epoch));
            batch.delete(Cf::Local, keys::apply_state(old.region_id()));
        }
        let mut rest = &old.start_key;
        for part in &kept.parts {
            if *rest < part.start_key {
                state::clear_data(&mut batch, rest, &part.start_key);
            }
            rest = &part.end_key;
            for gap in gaps.iter().filter(|gap| part.contains(&gap.start_key)) {
                state::clear_data(&mut batch, &gap.start_key, &gap.end_key);
            }
            state::put_region(&mut batch, &kept.alone(part, epoch));
            let id = part.region_id();
            let mut raft_state = if part.id == old.id {
                let last_index = storage.last_index();
                let last_term = storage.term(last_index).map_err(unreadable(old))?;
                RaftLocalState { hard_state: Some(storage.hard_state()), last_index, last_term }
            } else {
                state::put_apply_state(&mut batch, id, &state::initial_apply_state());
                state::clear_raft(&mut log, id);
                state::initial_raft_state()
            };
            let hard_state = raft_state.hard_state.get_or_insert_default();
            hard_state.term += TERM_INCREMENT;
            hard_state.vote = 0;
            state::put_raft_state(&mut log, id, &raft_state);
        }
        if !rest.is_empty() && is_before_end(rest, &old.end_key) {
            state::clear_data(&mut batch, rest, &old.end_key);
        }
        // A higher term alone does no harm, so this write comes first.
        self.stores[store].raft.write(&log, Durability::Synced)?;
        Ok(self.stores[store].kv.write(&batch, Durability::Synced)?)
    }

    /// Removes the other replicas and members of the parts. A replica that has won keys is a tombstone by now, so its keys
    /// stay.
    fn remove_others(&self, kept: &Kept<'_>, epoch: RegionEpoch) -> Result<()> {
        for part in kept.parts.iter().filter(|part| part.id < epoch.version) {
            let replicas = self.replicas.get(&part.region_id()).into_iter().flatten();
            let peers = self.applied(part).peers.iter().chain(replicas.map(|it| &it.own));
            let peers: BTreeMap<_, _> = peers.map(|peer| (peer.on_store(), *peer)).collect();
            for (store, peer) in peers {
                if store != kept.replica.store && self.stores.contains_key(&store) {
                    self.remove(peer, &kept.alone(part, epoch))?;
                }
            }
        }
        Ok(())
    }

    fn remove(&self, member: Peer, region: &Region) -> Result<()> {
        let kv = &self.stores[&member.on_store()].kv;
        let tombstone = state::tombstone_region(region, member, region.epoch());
        let batch = state::removal(&**kv, region.region_id(), &tombstone)?;
        Ok(kv.write(&batch, Durability::Synced)?)
    }
}

fn own_peer(region: &Region, store: StoreId) -> Result<Peer> {
    let own = region.peer_on_store(store).copied();
    own.ok_or_else(|| {
        Error::corrupt("region state", RegionId::new(region.id), "it has no peer on its store")
    })
}

fn newest(replicas: &[Replica]) -> &Region {
    let regions = replicas.iter().map(|replica| &replica.region);
    regions
        .max_by_key(|it| (it.epoch().conf_ver, it.epoch().version))
        .expect("a region has a replica")
}

/// Computes the effect of all entries that a replica has not applied yet.
fn replay(replica: &Replica) -> Result<Replayed> {
    // The log must not delete data because a peer was removed. So the peer gets an id that no entry names, and a split
    // finds no tombstone of its right part.
    let placeholder = Peer { id: 0, store_id: replica.store.get() };
    let storage = &replica.storage;
    let mut next = storage.applied_index() + 1;
    let last = storage.last_index();
    let state = storage.apply_state();
    let mut applier =
        Applier::new(placeholder, storage.region().clone(), state, storage.applied_term());
    let mut context = ApplyContext::default();
    while next <= last {
        let entries = storage.entries(next, last + 1, ENTRIES_BYTES_MAX);
        for entry in entries.map_err(unreadable(&replica.region))? {
            applier.apply(&entry, None, &mut context)?;
            next = entry.index + 1;
        }
    }
    assert!(!applier.is_destroyed(), "no entry removes the replica that is kept");
    applier.save(&mut context.batch);
    let right_part = |effect| match effect {
        Effect::Split { right, .. } => Some(right),
        Effect::PeersChanged { .. }
        | Effect::LogTruncated { .. }
        | Effect::Merge { .. }
        | Effect::Destroyed => None,
    };
    let effects = applier.take_effects().0;
    let merged = effects.iter().find_map(|effect| {
        let Effect::Merge { region, absorbed } = effect else { return None };
        Some((region.clone(), (*absorbed)?))
    });
    let right_parts = effects.into_iter().filter_map(right_part).collect();
    Ok(Replayed {
        region: applier.region().clone(),
        batch: context.batch,
        safe_point: context.safe_point,
        right_parts,
        merged,
    })
}

/// Returns the replica with the longest log among those that contain all entries known to be committed: a longer
/// log can be that of a deposed leader. A replica that an entry has removed is still a candidate, because it may have
/// the only copy of a write before this entry.
fn choose<'a>(members: &[&'a Replica]) -> Result<&'a Replica> {
    let known = members.iter().max_by_key(|replica| replica.storage.hard_state().commit);
    let known = known.expect("a replica covers the key");
    let index = known.storage.hard_state().commit;
    let term = known.storage.term(index).map_err(unreadable(&known.region))?;
    let mut longest = None;
    for &replica in members {
        let storage = &replica.storage;
        let last_index = storage.last_index();
        let term_of_last = storage.term(last_index).map_err(unreadable(&replica.region))?;
        let length = (term_of_last, last_index);
        let is_longer = longest.is_none_or(|(other, _)| other < length);
        if storage.term(index).is_ok_and(|found| found == term) && is_longer {
            longest = Some((length, replica));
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

fn unreadable(region: &Region) -> impl Fn(StorageError) -> Error {
    let region = region.id;
    move |error| Error::Raft { region: RegionId::new(region), source: error.into() }
}
