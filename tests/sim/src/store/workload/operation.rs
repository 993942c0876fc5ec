//! Starts operations: chooses their type, keys and target.

use bytes::Bytes;
use engine::{Cf, WriteBatch};
use proto::metapb::{Peer, Region};
use raftstore::{Admin, Command, Header, LocalRead};
use test_support::stores::SimulatedCluster;

use super::{Computed, PENDING_MAX, Workload, is_list, name};
use crate::store::Verdict;
use crate::store::check::Checks;

/// The method of a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReadMethod {
    /// Under a lease if there is one, otherwise with a read index.
    Local,
    /// With a read index.
    Index,
    /// Through the log.
    Log,
}

/// An operation of a client.
#[derive(Clone, Debug)]
pub(crate) enum Operation {
    /// Writes new values to registers.
    Write { id: u64, keys: Vec<usize> },
    /// Reads keys.
    Read { keys: Vec<usize> },
    /// The first part of an append: reads the lists.
    ReadLists { id: u64, keys: Vec<usize> },
    /// The second part of an append: writes the lists with one more element.
    Append { id: u64, keys: Vec<usize> },
    /// Writes data that no client reads.
    Scratch,
    /// Deletes a range of such data.
    DeleteRange,
    /// Changes the region.
    Admin,
}

/// The target of an operation, which may be wrong.
#[derive(Clone, Debug)]
struct Target {
    store: u64,
    region: Region,
    header: Header,
}

impl Target {
    fn new(region: Region, store: u64, peer: Option<Peer>) -> Self {
        let id = region.region_id();
        let epoch = region.epoch();
        Target { store, region, header: Header { region: id, peer, epoch, term: 0 } }
    }
}

impl Workload {
    /// Starts a random operation.
    pub(crate) fn begin(&mut self, cluster: &mut SimulatedCluster, checks: &mut Checks) -> Verdict {
        if self.pending.len() >= PENDING_MAX {
            return Ok(());
        }
        let key = self.some_key();
        let Some(target) = self.pick_target(cluster, &name(key)) else { return Ok(()) };
        let mut idx = self.rng.below(self.rates.weights.iter().sum());
        let kind = self.rates.weights.iter().position(|weight| {
            let is_here = idx < *weight;
            idx = idx.saturating_sub(*weight);
            is_here
        });
        match kind {
            Some(0) => self.write(cluster, checks, &target),
            Some(1) => return self.read(cluster, checks, &target, ReadMethod::Local),
            Some(2) => return self.read(cluster, checks, &target, ReadMethod::Index),
            Some(3) => return self.read(cluster, checks, &target, ReadMethod::Log),
            Some(4) => self.begin_append(cluster, &target),
            Some(_) if self.rng.chance(1, 8) => self.delete_range(cluster, &target, key),
            Some(_) | None => self.scratch(cluster, &target),
        }
        Ok(())
    }

    fn some_key(&mut self) -> usize {
        usize::try_from(self.rng.below(self.rates.keys as u64)).expect("keys are few")
    }

    /// Returns a target for a key, which is usually correct.
    fn pick_target(&mut self, cluster: &SimulatedCluster, key: &[u8]) -> Option<Target> {
        let scheduler = cluster.scheduler();
        let known = scheduler.region_by_key(key).and_then(|region| {
            let leader = scheduler.leader(region.region_id())?;
            Some((region, leader))
        });
        if let Some(known) = &known
            && self.rng.chance(1, 16)
        {
            let idx = usize::try_from(self.rng.below(8)).expect("below eight");
            if idx < self.remembered.len() {
                self.remembered[idx] = known.clone();
            } else {
                self.remembered.push(known.clone());
            }
        }
        match self.rng.below(16) {
            0 => {
                let old: Vec<_> =
                    self.remembered.iter().filter(|(region, _)| region.contains(key)).collect();
                let (region, leader) = self.rng.pick(&old).copied().cloned().or(known)?;
                Some(Target::new(region, leader.store_id, Some(leader)))
            }
            1 => {
                let (region, _) = known?;
                let peer = *self.rng.pick(&region.peers)?;
                Some(Target::new(region, peer.store_id, None))
            }
            2..8 => {
                // All stores that consider themselves the leader, including deposed ones.
                let mut leaders = Vec::new();
                for store in cluster.stores() {
                    let delegates = cluster.router(store).map(raftstore::Router::delegates);
                    leaders.extend(delegates.into_iter().flatten().filter(|delegate| {
                        delegate.region.contains(key) && delegate.leader == Some(delegate.peer)
                    }));
                }
                let delegate = self.rng.pick(&leaders)?;
                let region = (*delegate.region).clone();
                Some(Target::new(region, delegate.peer.store_id, Some(delegate.peer)))
            }
            _ => {
                let (region, leader) = known?;
                Some(Target::new(region, leader.store_id, Some(leader)))
            }
        }
    }

    /// Returns up to `most` keys of a region for which `fit` returns true.
    fn keys_of(&mut self, region: &Region, most: u64, fit: impl Fn(usize) -> bool) -> Vec<usize> {
        let is_here = |key: &usize| fit(*key) && region.contains(&name(*key));
        let mut keys: Vec<usize> = (0..self.rates.keys).filter(is_here).collect();
        self.rng.shuffle(&mut keys);
        keys.truncate(usize::try_from(1 + self.rng.below(most)).expect("few keys"));
        keys
    }

    fn write(&mut self, cluster: &mut SimulatedCluster, checks: &mut Checks, target: &Target) {
        let Target { store, region, header } = target;
        let keys = self.keys_of(region, 3, |key| !is_list(key));
        if keys.is_empty() {
            return;
        }
        let id = self.id();
        let padding = usize::try_from(self.rng.below(self.rates.padding + 1)).expect("small");
        let value = Bytes::from(format!("{id}:{}", "x".repeat(padding)));
        let mut batch = WriteBatch::new();
        let now = self.now();
        for key in &keys {
            batch.put(Cf::Default, name(*key), value.clone());
            checks.registers.begin(*key, id, now);
        }
        let operation = Operation::Write { id, keys };
        self.send(cluster, *store, *header, operation, Command::Write(batch));
        if self.rng.chance(1, 8) {
            // The entries of both are applied together.
            let keys = self.keys_of(region, 2, |_| true);
            self.read_through_log(cluster, *store, *header, keys);
        }
    }

    fn read_through_log(
        &mut self,
        cluster: &mut SimulatedCluster,
        store: u64,
        header: Header,
        keys: Vec<usize>,
    ) {
        let command = Command::LogRead { keys: keys.iter().map(|key| name(*key)).collect() };
        self.send(cluster, store, header, Operation::Read { keys }, command);
    }

    fn read(
        &mut self,
        cluster: &mut SimulatedCluster,
        checks: &mut Checks,
        target: &Target,
        method: ReadMethod,
    ) -> Verdict {
        let Target { store, region, header } = target;
        let keys = self.keys_of(region, 6, |_| true);
        if keys.is_empty() {
            return Ok(());
        }
        let command = match method {
            ReadMethod::Local => match cluster.read(*store, header) {
                Some(LocalRead::Served(Ok(snapshot))) => {
                    cluster.counts.lease_reads += 1;
                    return self.found_locally(cluster, checks, header, &snapshot, &keys);
                }
                Some(LocalRead::Served(Err(_))) => return Ok(()),
                Some(LocalRead::Ask) | None => Command::Read,
            },
            ReadMethod::Index => Command::Read,
            ReadMethod::Log => {
                self.read_through_log(cluster, *store, *header, keys);
                return Ok(());
            }
        };
        self.send(cluster, *store, *header, Operation::Read { keys }, command);
        Ok(())
    }

    /// Requests a change of a region.
    pub(crate) fn change(
        &mut self,
        cluster: &mut SimulatedCluster,
        store: u64,
        header: Header,
        admin: Admin,
    ) {
        self.send(cluster, store, header, Operation::Admin, Command::Admin(admin));
    }

    /// From now on, only keys that are read again count as read.
    pub(crate) fn begin_final_reads(&mut self) {
        self.read.clear();
    }

    /// Reads a key that was not read since the final reads have begun. Returns it, if there is one.
    pub(crate) fn read_remaining_key(&mut self, cluster: &mut SimulatedCluster) -> Option<String> {
        let key = (0..self.rates.keys).find(|key| !self.read.contains(key))?;
        let scheduler = cluster.scheduler();
        let region = scheduler.region_by_key(&name(key));
        let known = region.and_then(|region| {
            let leader = scheduler.leader(region.region_id())?;
            Some(Target::new(region, leader.store_id, Some(leader)))
        });
        if let Some(Target { store, region, header }) = known {
            let keys: Vec<usize> =
                (0..self.rates.keys).filter(|key| region.contains(&name(*key))).collect();
            self.read_through_log(cluster, store, header, keys);
        }
        Some(format!("key {key}"))
    }

    fn begin_append(&mut self, cluster: &mut SimulatedCluster, target: &Target) {
        let Target { store, region, header } = target;
        let mut keys = self.keys_of(region, 2, is_list);
        keys.retain(|key| !self.latches.contains(&(*store, *key)));
        if keys.is_empty() {
            return;
        }
        for key in &keys {
            self.latches.insert((*store, *key));
        }
        let id = self.id();
        self.send(cluster, *store, *header, Operation::ReadLists { id, keys }, Command::Read);
    }

    /// Performs the second part of an append.
    pub(crate) fn write_back(
        &mut self,
        cluster: &mut SimulatedCluster,
        checks: &mut Checks,
        id: u64,
    ) {
        let Some(Computed { id, store, header, lists }) = self.computed.remove(&id) else { return };
        let mut batch = WriteBatch::new();
        for (key, list) in &lists {
            let ids: Vec<String> = list.iter().chain([&id]).map(u64::to_string).collect();
            batch.put(Cf::Default, name(*key), ids.join(","));
        }
        let keys: Vec<usize> = lists.keys().copied().collect();
        let now = self.now();
        for key in &keys {
            checks.registers.begin(*key, id, now);
        }
        checks.lists.begin(id, &keys);
        self.send(cluster, store, header, Operation::Append { id, keys }, Command::Write(batch));
    }

    /// Deletes a range that begins at `key`, and may end in another region, which must keep its data.
    fn delete_range(&mut self, cluster: &mut SimulatedCluster, target: &Target, key: usize) {
        let cf = if self.rng.chance(1, 2) { Cf::Write } else { Cf::Lock };
        let end = (key + 1 + self.some_key()).min(self.rates.keys);
        let mut batch = WriteBatch::new();
        batch.delete_range(cf, name(key), name(end));
        self.send(
            cluster,
            target.store,
            target.header,
            Operation::DeleteRange,
            Command::Write(batch),
        );
    }

    fn scratch(&mut self, cluster: &mut SimulatedCluster, target: &Target) {
        let Target { store, region, header } = target;
        let keys = self.keys_of(region, 3, |_| true);
        let mut batch = WriteBatch::new();
        for key in keys {
            let key = Bytes::from(format!("{key:02}s"));
            if !region.contains(&key) {
                continue;
            }
            let cf = *self.rng.pick(&Cf::TXN).expect("there are column families");
            if self.rng.chance(1, 3) {
                batch.delete(cf, key);
            } else {
                let length =
                    usize::try_from(self.rng.below(self.rates.padding + 1)).expect("small");
                batch.put(cf, key, vec![b's'; length]);
            }
        }
        if !batch.is_empty() {
            self.send(cluster, *store, *header, Operation::Scratch, Command::Write(batch));
        }
    }
}
