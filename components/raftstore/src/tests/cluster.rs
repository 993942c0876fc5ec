//! A cluster in one thread. The test controls the stores, the network and the clock.

use std::collections::BTreeMap;

use bytes::Bytes;
use engine::{Cf, WriteBatch};
use proto::eraftpb::{ConfChangeType, MessageType};
use proto::metapb::{Peer, Region, RegionEpoch};
use proto::raft_serverpb::RaftMessage;
use proto::{PeerId, RegionId, StoreId};
use tempfile::TempDir;
use util::clock::ManualClock;
use util::log::{Capture, Level};
use util::reply::{self, Reply};
use util::units::Period;

use super::machine::{Environment, Machine, TICK};
use super::net::{Net, from_store, kind, to_store};
use crate::bootstrap;
use crate::config::Config;
use crate::error::RegionError;
use crate::message::{Admin, Command, CommandResponse, CommandResult, Header, RegionSnapshot};
use crate::testing::{QUEUE, SteppedStore, TestScheduler, has_snapshot};

/// The first region of every test.
pub(crate) const FIRST: RegionId = RegionId::new(1);

/// The response to a command, as soon as it exists.
pub(crate) type Waiter = reply::ResponseFuture<CommandResult>;

/// Settings without periodic work, except the heartbeats to the scheduler.
pub(crate) fn quiet() -> Config {
    Config {
        hibernate_after: Period::secs(0),
        log_gc_period: Period::secs(100_000),
        split_check_period: Period::secs(100_000),
        snapshot_gc_period: Period::secs(100_000),
        leader_missing_period: Period::secs(100_000),
        region_heartbeat_period: Period::secs(1),
        defer_commit: false,
        ..Config::default()
    }
}

/// Like `quiet`, but leaders compact their logs early.
pub(crate) fn short_logs() -> Config {
    Config { log_gc_period: Period::millis(500), log_gc_count: 4, ..quiet() }
}

/// Returns a peer of the first region. It has the same id as its store.
pub(crate) fn peer(number: u64) -> Peer {
    Peer::new(PeerId::new(number), StoreId::new(number))
}

/// An injected crash, and the unsynced writes that the store loses.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct CrashPlan {
    pub(crate) store: u64,
    pub(crate) loss: usize,
    pub(crate) happened: u32,
}

/// The stores of a test.
pub(crate) struct Cluster {
    pub(crate) machines: BTreeMap<u64, Machine>,
    pub(crate) env: Environment,
    pub(crate) net: Net,
    pub(crate) scheduler: TestScheduler,
    pub(crate) logs: Capture,
    pub(crate) crash_plan: Option<CrashPlan>,
    /// Whether the files of snapshots are corrupt in transit.
    pub(crate) corrupts_snapshots: bool,
    _dir: TempDir,
}

impl Cluster {
    /// Creates the stores 1 to `size`. The first region has a peer on each of `members`.
    pub(crate) fn new(size: u64, members: &[u64], config: Config) -> Self {
        let mut cluster = Self::empty(config);
        let region = Region::new(FIRST, "", "").with_peers(members.iter().map(|id| peer(*id)));
        for id in 1..=size {
            let machine = Machine::new(id);
            bootstrap::bootstrap_store(&machine.engines(), 1, machine.id).unwrap();
            if members.contains(&id) {
                bootstrap::write_initial_region(&machine.engines(), &region, false).unwrap();
            }
            cluster.machines.insert(id, machine);
            cluster.start(id);
        }
        cluster
    }

    /// Creates three stores with one region.
    pub(crate) fn three() -> Self {
        Self::new(3, &[1, 2, 3], quiet())
    }

    /// Creates a cluster without stores.
    pub(crate) fn empty(config: Config) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let clock = ManualClock::new();
        let (log, logs) = Capture::open(Level::Debug, 10_000, std::sync::Arc::new(clock.clone()));
        let net = Net::default();
        let scheduler = TestScheduler::new();
        let env = Environment {
            config,
            clock,
            net: net.clone(),
            scheduler: scheduler.clone(),
            log,
            dir: dir.path().to_owned(),
            region_queue: QUEUE,
        };
        Cluster {
            machines: BTreeMap::new(),
            env,
            net,
            scheduler,
            logs,
            crash_plan: None,
            corrupts_snapshots: false,
            _dir: dir,
        }
    }

    pub(crate) fn at(&mut self, store: u64) -> &mut Machine {
        self.machines.get_mut(&store).expect("a store of this test")
    }

    pub(crate) fn start(&mut self, store: u64) {
        let env = self.env.clone();
        self.at(store).start(&env).unwrap();
    }

    /// Crashes and restarts a store.
    pub(crate) fn restart(&mut self, store: u64, loss: usize) {
        self.net.forget(store);
        self.at(store).crash(loss);
        self.start(store);
    }

    /// Cuts the connections between a store and all others, in both directions.
    pub(crate) fn isolate(&self, store: u64) {
        self.net.isolate(store, self.machines.keys().copied());
    }

    /// Crashes and restarts the store of the plan, if one of its disks has failed.
    fn crash_if_planned(&mut self) {
        let Some(mut crash_plan) = self.crash_plan else { return };
        if self.at(crash_plan.store).has_failed() {
            crash_plan.happened += 1;
            self.crash_plan = Some(crash_plan);
            self.restart(crash_plan.store, crash_plan.loss);
        }
    }

    /// Runs all stores until none has anything left to do.
    pub(crate) fn settle(&mut self) {
        for _ in 0..10_000 {
            let mut moved = false;
            let ids: Vec<u64> = self.machines.keys().copied().collect();
            for id in ids {
                let clock = self.env.clock.clone();
                moved |= self.at(id).step(&clock);
                self.crash_if_planned();
            }
            while let Some(message) = self.net.take() {
                moved = true;
                self.deliver(message);
            }
            if !moved {
                return;
            }
        }
        panic!("the stores never become idle");
    }

    /// Delivers a message to its store, and the files of a snapshot with it.
    pub(crate) fn deliver(&mut self, message: RaftMessage) {
        let receiver = self.process(to_store(&message)).map(SteppedStore::endpoint);
        if !has_snapshot(&message) {
            if let Some(receiver) = receiver {
                receiver.router.raft_message(Box::new(message));
            }
        } else if let Some(sender) = self.process(from_store(&message)) {
            sender.endpoint().send_snapshot_with(receiver.as_ref(), message, |receiver| {
                if self.corrupts_snapshots {
                    corrupt(receiver.snapshots.dir());
                }
            });
        }
    }

    pub(crate) fn process(&self, store: u64) -> Option<&SteppedStore> {
        self.machines.get(&store)?.process.as_ref()
    }

    /// Advances the clock by some ticks, and runs all stores after each.
    pub(crate) fn tick(&mut self, ticks: u32) {
        for _ in 0..ticks {
            self.env.clock.advance(TICK);
            let ids: Vec<u64> = self.machines.keys().copied().collect();
            for id in ids {
                let clock = self.env.clock.clone();
                self.at(id).tick(&clock);
                self.crash_if_planned();
            }
            self.settle();
        }
    }

    /// Advances the clock until a condition holds.
    pub(crate) fn tick_until(&mut self, what: &str, mut is_so: impl FnMut(&mut Self) -> bool) {
        for _ in 0..600 {
            if is_so(self) {
                return;
            }
            self.tick(1);
        }
        panic!("a minute has passed without this: {what}\n{}", self.show());
    }

    /// Waits until a store leads a region with a lease, and returns the store.
    pub(crate) fn wait_for_leader(&mut self, region: RegionId) -> u64 {
        self.tick_until("a leader", |cluster| {
            let leader = cluster.leader(region);
            let applied_own = |id| {
                let process = cluster.process(id)?;
                process.router.delegate(region)?.lease_until
            };
            leader.and_then(applied_own).is_some()
        });
        self.leader(region).unwrap()
    }

    /// Lets a store win the first election. Unlike [`Self::lead`], this works in the lessons before the leader transfer.
    pub(crate) fn elect_first(&mut self, store: u64) {
        self.net.lose(move |message| {
            from_store(message) != store && kind(message) == Some(MessageType::MsgRequestVote)
        });
        assert_eq!(self.wait_for_leader(FIRST), store);
        self.net.heal();
    }

    /// Transfers the leadership of a region until this store has it.
    pub(crate) fn lead(&mut self, region: RegionId, store: u64) {
        for _ in 0..50 {
            let leader = self.wait_for_leader(region);
            if leader == store {
                return;
            }
            let to = self.region(leader, region).peer_on_store(StoreId::new(store)).copied();
            let to = to.expect("the store has a peer");
            drop(self.admin(leader, region, Admin::TransferLeader { to }));
            self.tick(3);
        }
        panic!("store {store} never leads region {region}\n{}", self.show());
    }

    /// Returns the header of a client that knows the region as this store does.
    pub(crate) fn header(&self, store: u64, region: RegionId) -> Header {
        let delegate = self.process(store).expect("the store runs").router.delegate(region);
        let (peer, epoch) = match delegate {
            Some(delegate) => (Some(delegate.peer), delegate.region.epoch()),
            None => (None, RegionEpoch::default()),
        };
        Header { region, peer, epoch, term: 0 }
    }

    /// Sends a command, and does not run the stores.
    pub(crate) fn send(&mut self, store: u64, header: Header, command: Command) -> Waiter {
        let (reply, waiter) = Reply::new();
        match self.process(store) {
            Some(process) => process.router.command(header, command, reply),
            None => drop(reply),
        }
        waiter
    }

    /// Sends a command, and runs the stores. Returns the response, if there is one by then.
    pub(crate) fn ask(
        &mut self,
        store: u64,
        header: Header,
        command: Command,
    ) -> Option<Result<CommandResponse, RegionError>> {
        let mut waiter = self.send(store, header, command);
        self.settle();
        waiter.try_take().map(|response| response.0)
    }

    pub(crate) fn admin(
        &mut self,
        store: u64,
        region: RegionId,
        admin: Admin,
    ) -> Option<Result<CommandResponse, RegionError>> {
        let header = self.header(store, region);
        self.ask(store, header, Command::Admin(admin))
    }

    /// Returns the region that contains a key, and the store of its leader.
    pub(crate) fn holder(&self, key: &str) -> Option<(u64, RegionId)> {
        let regions = self.machines.values().filter_map(|machine| machine.process.as_ref());
        let delegates = regions.flat_map(|process| process.router.delegates());
        let holding = delegates.filter(|delegate| {
            delegate.region.region_epoch.is_some() && delegate.region.contains(key.as_bytes())
        });
        let newest = holding.max_by_key(|delegate| delegate.region.epoch().version)?;
        let region = newest.region.region_id();
        Some((self.leader(region)?, region))
    }

    /// Retries a command until it succeeds. The command must be idempotent.
    pub(crate) fn must(&mut self, key: &str, command: &Command) -> CommandResponse {
        for _ in 0..300 {
            if let Some((store, region)) = self.holder(key) {
                let header = self.header(store, region);
                if let Some(Ok(done)) = self.ask(store, header, command.clone()) {
                    return done;
                }
            }
            self.tick(1);
        }
        panic!("{command:?} is never done\n{}", self.show());
    }

    /// Puts a key, and retries the command until it succeeds.
    pub(crate) fn put(&mut self, key: &str, value: &str) {
        self.must(key, &put(key, value));
    }

    /// Returns the value of a key, as the leader of its region reads it.
    pub(crate) fn get(&mut self, key: &str) -> Option<String> {
        let read = self.must(key, &Command::Read);
        let data = read.into_snapshot().expect("a read returns a snapshot");
        get_from(&data, key)
    }

    /// Changes the peers of a region, and retries the command until the region has changed.
    pub(crate) fn change(&mut self, region: RegionId, change: ConfChangeType, peer: Peer) {
        let adds = change != ConfChangeType::RemoveNode;
        for _ in 0..300 {
            if let Some(leader) = self.leader(region) {
                if self.region(leader, region).peers.contains(&peer) == adds {
                    return;
                }
                drop(self.admin(leader, region, Admin::ChangePeer { change, peer }));
            }
            self.tick(1);
        }
        panic!("peer {peer:?} is never changed\n{}", self.show());
    }

    /// Splits a region at a key, and retries the command until the region is split. The id of a new peer
    /// consists of the new region's id and the id of the store.
    pub(crate) fn split(&mut self, region: RegionId, key: &str, new_region: u64) {
        for _ in 0..300 {
            if let Some(leader) = self.leader(region) {
                let known = self.region(leader, region);
                if !known.contains_inside(key.as_bytes()) {
                    return;
                }
                let new_peers =
                    known.peers.iter().map(|p| PeerId::new(new_region * 10 + p.store_id)).collect();
                let key = Bytes::copy_from_slice(key.as_bytes());
                let new_region = RegionId::new(new_region);
                drop(self.admin(leader, region, Admin::Split { key, new_region, new_peers }));
            }
            self.tick(1);
        }
        panic!("region {region} is never split at {key}\n{}", self.show());
    }

    /// Waits until all members of a region have applied the same entries, and compares their data.
    pub(crate) fn converge(&mut self, region: RegionId) {
        self.tick_until("all members have the same data", |cluster| {
            let Some(leader) = cluster.leader(region) else { return false };
            let known = cluster.region(leader, region);
            let holding = known.peers.iter().map(|peer| cluster.applied(peer.store_id, region));
            let holding: Vec<_> = holding.collect();
            let is_first = |held: &Option<_>| held.is_some() && *held == holding[0];
            holding.iter().all(is_first)
        });
        let leader = self.leader(region).unwrap();
        let known = self.region(leader, region);
        for peer in &known.peers {
            assert_eq!(
                self.data(peer.store_id, &known),
                self.data(leader, &known),
                "region {region} on stores {} and {leader}",
                peer.store_id
            );
        }
    }
}

/// Changes a byte in the middle of every received file.
pub(crate) fn corrupt(dir: &std::path::Path) {
    for entry in std::fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        let name = path.file_name().unwrap().to_str().unwrap().to_owned();
        if name.starts_with("rev_") && path.extension().is_some_and(|ending| ending == "sst") {
            let mut content = std::fs::read(&path).unwrap();
            let middle = content.len() / 2;
            content[middle] ^= 0x10;
            std::fs::write(&path, content).unwrap();
        }
    }
}

/// Returns a batch that puts keys into the default column family.
pub(crate) fn batch(pairs: &[(&str, &str)]) -> WriteBatch {
    let mut batch = WriteBatch::new();
    for (key, value) in pairs {
        batch.put(Cf::Default, (*key).to_owned(), (*value).to_owned());
    }
    batch
}

/// Returns a command that puts one key into the default column family.
pub(crate) fn put(key: &str, value: &str) -> Command {
    Command::Write(batch(&[(key, value)]))
}

/// Returns a command that reads a key through the log.
pub(crate) fn log_read(key: &str) -> Command {
    Command::LogRead { keys: vec![key.to_owned().into()] }
}

/// Returns the value of a key in a snapshot.
pub(crate) fn get_from(data: &RegionSnapshot, key: &str) -> Option<String> {
    assert!(data.region.contains(key.as_bytes()), "{key} is not in {:?}", data.region);
    let value = data.snapshot.get(Cf::Default, key.as_bytes()).unwrap();
    value.map(|value| String::from_utf8(value.to_vec()).unwrap())
}

/// Returns the value of a key in the response to a read.
pub(crate) fn found(done: Result<CommandResponse, RegionError>, key: &str) -> Option<String> {
    let data = done.ok().and_then(CommandResponse::into_snapshot);
    get_from(&data.expect("a read returns a snapshot"), key)
}
