//! Golden scripts: the scheduler's commands in typical situations.
//!
//! A script in `testscripts/` consists of blocks of commands. Each block is followed by `---` and the expected
//! output. The first line of a script says what it shows. `UPDATE_GOLDENFILES=1` writes the current output, so
//! that a reviewer can read the difference. Epochs are written as `version.conf_ver`.
//!
//! | command | effect |
//! |---|---|
//! | `stores 4`, `stores 4 replicas=1` | starts a cluster with this number of stores, which send heartbeats |
//! | `... leader-tolerance=1` | also balances differences of less than ten leaders |
//! | `region 1 "1 2 3"` | heartbeat of a region with peers 11, 12 and 13; the first store is the leader |
//! | `... keys=a..m epoch=2.5 mib=96 pending=3` | the range, the epoch, the size, and the stores of lagging peers |
//! | `regions 12 "1 2 3"` | heartbeats of twelve such regions, which cover all keys |
//! | `heartbeat 1`, `heartbeat 1 leader=2 pending=3` | another heartbeat, with another leader or lagging peers |
//! | `execute 1`, `execute 1 pending` | the region executes its last command; with `pending`, the new peer lags |
//! | `wait 30s` | time passes |
//! | `peers 2 5` | heartbeat of a store that reports five peers |
//! | `stop 2`, `start 2` | a store sends no more heartbeats, or sends them again |
//! | `damage 2`, `heal 2` | the next heartbeats of a store say that it is damaged, or no longer say so |
//! | `zone 2 a` | gives a store a zone |
//! | `compare`, `compare unreadable=2 silent=3` | compares the regions that wait for it, and prints their ids |
//! | `remove 2`, `forget 2`, `drain 2`, `resume 2` | an administrator changes a store; prints why it is rejected |
//! | `obstacle 2` | prints why a store cannot be taken offline, why a drained store must not stop, or why a damaged store keeps replicas |
//! | `scatter 1` | an administrator scatters a region |
//! | `restart` | the scheduler restarts with its metadata and the regions on its disk |
//! | `restart blank` | like `restart`, but without regions, as with an external etcd |
//! | `operator 1`, `leaders`, `list` | prints a region's operator, the number of leaders by store, or the regions |

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::fmt::Write as _;
use std::fs;
use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use goldenscript::{ArgumentConsumer, Command as Line, Context, Runner};
use proto::eraftpb::ConfChangeType;
use proto::metapb::{self, Peer, Region, RegionEpoch, StoreState};
use proto::schedulerpb::StoreStats;
use proto::tinykvext::StoreChange;
use proto::{RegionId, StoreId};
use util::Rng;
use util::clock::Instant;

use super::fixture::done;
use crate::cluster::findings::Finding;
use crate::cluster::region::RegionInfo;
use crate::schedule::config::Config;
use crate::schedule::controller::Command;
use crate::schedule::core::Core;
use crate::time::id::Ids;

type Output = Result<String, Box<dyn Error>>;

/// Interval between two ticks of the core.
const TICK: Duration = Duration::from_millis(100);

/// Interval between two heartbeats of a store, in seconds.
const REPORT: u64 = 10;

/// Runs all scripts in a directory of `testscripts`, and returns their number.
fn run_scripts(directory: &str) -> usize {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("testscripts").join(directory);
    let mut paths: Vec<_> =
        fs::read_dir(directory).unwrap().map(|file| file.unwrap().path()).collect();
    paths.sort();
    for path in &paths {
        let text = fs::read_to_string(path).unwrap();
        assert!(text.starts_with("# "), "{}: the first line must be a comment", path.display());
        if let Err(error) = goldenscript::run(&mut Script::default(), path) {
            panic!("{}: {error}", path.display());
        }
    }
    paths.len()
}

#[test]
fn operators() {
    assert!(run_scripts("operators") > 0);
}

#[test]
fn repair() {
    assert!(run_scripts("repair") > 0);
}

#[test]
fn heartbeats() {
    assert!(run_scripts("heartbeats") > 0);
}

#[test]
fn lifecycle() {
    assert!(run_scripts("lifecycle") > 0);
}

#[test]
fn balance() {
    assert!(run_scripts("balance") > 0);
}

#[derive(Default)]
struct Script {
    cluster: Option<Cluster>,
}

impl Runner for Script {
    type Command = Line;

    fn run(&mut self, line: &Line, _context: &Context) -> Output {
        let mut args = line.consume_args();
        let output = if line.name == "stores" {
            let count = number(&mut args)?;
            let replicas = args.take_key("replicas").map_or(Ok(3), str::parse)?;
            // Small scripts would otherwise show transfers that are not their subject.
            let leader_tolerance = args.take_key("leader-tolerance").map_or(Ok(9), str::parse)?;
            let config = Config { leader_tolerance, ..Config::default() };
            self.cluster = Some(Cluster::new(count, replicas, config));
            String::new()
        } else {
            let cluster = self.cluster.as_mut().ok_or("the first command must be `stores`")?;
            match line.name.as_str() {
                "region" | "regions" | "heartbeat" | "execute" => {
                    cluster.region(&line.name, &mut args)?
                }
                "operator" | "leaders" | "list" => cluster.print(&line.name, &mut args)?,
                name => cluster.change(name, &mut args)?,
            }
        };
        args.reject_next()?;
        Ok(output)
    }
}

fn number(args: &mut ArgumentConsumer<'_>) -> Result<u64, Box<dyn Error>> {
    Ok(args.next_pos().ok_or("a number is missing")?.parse()?)
}

fn stores_of(list: &str) -> Result<Vec<u64>, Box<dyn Error>> {
    Ok(list.split(' ').map(str::parse).collect::<Result<_, _>>()?)
}

/// A cluster that does nothing by itself, and its scheduler.
struct Cluster {
    core: Core,
    now: Instant,
    stopped: BTreeSet<u64>,
    damaged: BTreeSet<u64>,
    regions: BTreeMap<u64, RegionInfo>,
    /// The last command for each region.
    commands: BTreeMap<u64, Command>,
    restarts: u64,
}

impl Cluster {
    fn new(stores: u64, replicas: u32, config: Config) -> Self {
        let now = Instant::default();
        let mut core = Core::new(config, Rng::new(1), now);
        core.cluster.meta = Some(metapb::Cluster { id: 1, max_peer_count: replicas });
        core.ids.extended(1000);
        // The ids below 100 are for the scripts.
        core.ids.take_all(99);
        for id in 1..=stores {
            let address = format!("store-{id}");
            core.cluster.stores.put(metapb::Store { id, address, ..Default::default() }, now);
        }
        let stopped = BTreeSet::new();
        let damaged = BTreeSet::new();
        let regions = BTreeMap::new();
        let commands = BTreeMap::new();
        let mut cluster = Cluster { core, now, stopped, damaged, regions, commands, restarts: 0 };
        cluster.send_store_heartbeats();
        cluster
    }

    fn send_store_heartbeats(&mut self) {
        let ids: Vec<u64> = self.core.cluster.stores.iter().map(|store| store.meta.id).collect();
        for store_id in ids {
            if self.stopped.contains(&store_id) {
                continue;
            }
            let is_damaged = self.damaged.contains(&store_id);
            let stats =
                StoreStats { store_id, is_damaged, is_busy: is_damaged, ..StoreStats::default() };
            // A removed store gets an error, and stops.
            if self.core.store_heartbeat(stats, self.now).is_err() {
                self.stopped.insert(store_id);
            }
        }
    }

    /// Handles a heartbeat of a region, and returns the commands or the error.
    fn region_heartbeat(&mut self, region: RegionInfo) -> String {
        let id = region.id();
        let result = self.core.region_heartbeat(region.clone(), self.now);
        match result {
            Err(error) => format!("{error}\n"),
            Ok((_, command)) => {
                self.regions.insert(id.get(), region);
                self.send(command)
            }
        }
    }

    fn send(&mut self, commands: impl IntoIterator<Item = Command>) -> String {
        let mut output = String::new();
        for command in commands {
            writeln!(output, "{}", describe(&command)).expect("writing to a string cannot fail");
            self.commands.insert(command.message.region_id, command);
        }
        output
    }

    fn region(&mut self, name: &str, args: &mut ArgumentConsumer<'_>) -> Output {
        let id = number(args)?;
        let region = match name {
            "region" => described(id, args)?,
            "regions" => return self.regions(id, args),
            "heartbeat" => {
                let known = self.regions.get(&id).ok_or("no such region")?.clone();
                changed(known, args)?
            }
            _ => {
                let known = self.regions.get(&id).ok_or("no such region")?;
                let command = self.commands.remove(&id).ok_or("the region has no command")?;
                let mut region = done(known, &command.message);
                let added = command.message.change_peer.and_then(|change| change.peer);
                region.pending = match args.next_pos() {
                    Some("pending") => added.into_iter().collect(),
                    _ => Vec::new(),
                };
                region
            }
        };
        Ok(self.region_heartbeat(region))
    }

    fn regions(&mut self, count: u64, args: &mut ArgumentConsumer<'_>) -> Output {
        let stores = stores_of(args.next_pos().ok_or("the stores are missing")?)?;
        let key = |number: u64| if number > count { String::new() } else { format!("{number:03}") };
        let mut output = String::new();
        for id in 1..=count {
            let start = if id == 1 { String::new() } else { key(id) };
            output += &self.region_heartbeat(region(id, &stores, (&start, &key(id + 1))));
        }
        Ok(output)
    }

    fn change(&mut self, name: &str, args: &mut ArgumentConsumer<'_>) -> Output {
        match name {
            "wait" => return self.wait(args),
            "stop" => drop(self.stopped.insert(number(args)?)),
            "damage" => drop(self.damaged.insert(number(args)?)),
            "heal" => drop(self.damaged.remove(&number(args)?)),
            "zone" => {
                let store = self.core.cluster.stores.get_mut(StoreId::new(number(args)?));
                let zone = args.next_pos().ok_or("the zone is missing")?;
                zone.clone_into(&mut store.ok_or("no such store")?.meta.zone);
            }
            "compare" => return self.compare(args),
            "peers" => {
                let store_id = number(args)?;
                let region_count = number(args)?.try_into()?;
                let stats = StoreStats { store_id, region_count, ..StoreStats::default() };
                self.core.store_heartbeat(stats, self.now)?;
            }
            "start" => {
                self.stopped.remove(&number(args)?);
                self.send_store_heartbeats();
            }
            "remove" => return self.change_store(StoreChange::Remove, args),
            "forget" => return self.change_store(StoreChange::Forget, args),
            "drain" => return self.change_store(StoreChange::Drain, args),
            "resume" => return self.change_store(StoreChange::Resume, args),
            "obstacle" => {
                let store = self
                    .core
                    .cluster
                    .stores
                    .get(StoreId::new(number(args)?))
                    .ok_or("no such store")?;
                let of_damage = self.core.coordinator.progress.obstacles().get(&store.id());
                let obstacle = self.core.obstacle(store, self.now).or(of_damage.cloned());
                return Ok(format!("{}\n", obstacle.as_deref().unwrap_or("none")));
            }
            "scatter" => {
                let command = self.core.scatter(RegionId::new(number(args)?), None, self.now)?;
                return Ok(self.send(command));
            }
            "restart" => self.restart(args.next_pos() == Some("blank")),
            name => return Err(format!("no command {name}").into()),
        }
        Ok(String::new())
    }

    fn compare(&mut self, args: &mut ArgumentConsumer<'_>) -> Output {
        let unreadable = args.take_key("unreadable").map_or(Ok(Vec::new()), stores_of)?;
        let silent = args.take_key("silent").map_or(Ok(Vec::new()), stores_of)?;
        let mut compared = Vec::new();
        for region in self.core.regions_to_compare(self.now) {
            let stores = region.peers.iter().map(Peer::on_store);
            let responding = stores.filter(|store| !silent.contains(&store.get()));
            let (unreadable, readable) =
                responding.partition(|store| unreadable.contains(&store.get()));
            let finding = Finding { epoch: region.epoch(), readable, unreadable };
            self.core.cluster.record_finding(region.region_id(), finding, self.now);
            compared.push(region.id);
        }
        Ok(format!("compared {compared:?}\n"))
    }

    fn change_store(&mut self, change: StoreChange, args: &mut ArgumentConsumer<'_>) -> Output {
        match self.core.cluster.changed_store(StoreId::new(number(args)?), change, self.now) {
            Ok(record) => {
                self.core.cluster.stores.put(record, self.now);
                Ok(String::new())
            }
            Err(error) => Ok(format!("rejected: {error}\n")),
        }
    }

    fn wait(&mut self, args: &mut ArgumentConsumer<'_>) -> Output {
        let text = args.next_pos().ok_or("the time is missing")?;
        let seconds: u64 =
            text.strip_suffix('s').ok_or("the time must be in seconds: 30s")?.parse()?;
        let mut output = String::new();
        for tick in 1..=seconds * 10 {
            self.now = self.now + TICK;
            if tick.is_multiple_of(REPORT * 10) {
                self.send_store_heartbeats();
            }
            let commands = self.core.tick(self.now);
            for line in self.send(commands).lines() {
                writeln!(output, "after {}.{}s {line}", tick / 10, tick % 10)?;
            }
            for id in self.core.cluster.empty_offline_stores(self.now) {
                writeln!(output, "after {}.{}s store {id} is removed", tick / 10, tick % 10)?;
                let record = self.core.cluster.tombstone(id, self.now)?;
                self.core.cluster.stores.put(record, self.now);
            }
        }
        Ok(output)
    }

    fn restart(&mut self, is_blank: bool) {
        let cluster = &self.core.cluster;
        let meta = cluster.meta;
        let regions = cluster.regions.scan(b"", b"").map(|region| region.meta.clone()).collect();
        let stores: Vec<_> = cluster.stores.iter().map(|store| store.meta.clone()).collect();
        self.core.reset(self.now);
        self.core.cluster.meta = meta;
        self.restarts += 1;
        self.core.ids = Ids::after(1000 * self.restarts);
        self.core.ids.extended(1000 * (self.restarts + 1));
        for store in stores {
            self.core.cluster.stores.put(store, self.now);
        }
        if !is_blank {
            self.core.load_regions(regions);
        }
        self.commands.clear();
    }

    fn print(&mut self, name: &str, args: &mut ArgumentConsumer<'_>) -> Output {
        let mut output = String::new();
        match name {
            "operator" => match self.core.controller.status(RegionId::new(number(args)?), self.now)
            {
                Some((operator, status)) => writeln!(output, "{status:?}: {operator}")?,
                None => writeln!(output, "none")?,
            },
            "leaders" => {
                for store in self.core.cluster.stores.iter() {
                    let StoreState::Up = store.meta.state() else { continue };
                    writeln!(output, "store {} leads {}", store.id(), store.load.leaders)?;
                }
            }
            _ => {
                for region in self.core.cluster.regions.scan(b"", b"") {
                    let id = region.id();
                    let leader = region.leader_store();
                    let stores: Vec<u64> = region.stores().map(StoreId::get).collect();
                    let keys = (&region.meta.start_key, &region.meta.end_key);
                    let RegionEpoch { conf_ver, version } = region.epoch();
                    writeln!(
                        output,
                        "region {id} at {version}.{conf_ver}, {keys:?}, on {stores:?}, led by {leader:?}"
                    )?;
                }
            }
        }
        Ok(output)
    }
}

fn region(id: u64, stores: &[u64], (start, end): (&str, &str)) -> RegionInfo {
    let peers: Vec<Peer> =
        stores.iter().map(|&store_id| Peer { id: id * 10 + store_id, store_id }).collect();
    let leader = peers.first().copied();
    let key = |text: &str| Bytes::copy_from_slice(text.as_bytes());
    let start_key = key(start);
    let end_key = key(end);
    let region_epoch = Some(RegionEpoch { conf_ver: 1, version: 1 });
    RegionInfo::new(
        Region {
            id,
            start_key,
            end_key,
            region_epoch,
            peers,
            merge: None,
            learners: Vec::new(),
            replacement: None,
        },
        leader,
    )
}

fn described(id: u64, args: &mut ArgumentConsumer<'_>) -> Result<RegionInfo, Box<dyn Error>> {
    let stores = stores_of(args.next_pos().ok_or("the stores are missing")?)?;
    let keys = args.take_key("keys").unwrap_or("..").to_owned();
    let keys = keys.split_once("..").ok_or("keys are written a..m")?;
    changed(region(id, &stores, keys), args)
}

/// Changes a region as the arguments say.
fn changed(
    mut region: RegionInfo,
    args: &mut ArgumentConsumer<'_>,
) -> Result<RegionInfo, Box<dyn Error>> {
    if let Some(epoch) = args.take_key("epoch") {
        let (version, conf_ver) = epoch.split_once('.').ok_or("epochs are written 2.5")?;
        let version = version.parse()?;
        let conf_ver = conf_ver.parse()?;
        region.meta.region_epoch = Some(RegionEpoch { conf_ver, version });
    }
    if let Some(mib) = args.take_key("mib") {
        region.size_mib = mib.parse()?;
    }
    if let Some(store) = args.take_key("leader") {
        region.leader = region.peer_on(store.parse()?).copied();
    }
    region.pending = match args.take_key("pending") {
        Some(list) => {
            let on = |store: u64| region.peer_on(StoreId::new(store)).copied();
            stores_of(list)?.into_iter().filter_map(on).collect()
        }
        None => Vec::new(),
    };
    Ok(region)
}

/// Describes a command in one line.
fn describe(command: &Command) -> String {
    let message = &command.message;
    let what = match (&message.change_peer, &message.transfer_leader) {
        (Some(change), _) => {
            let peer = change.peer.unwrap_or_default();
            match change.change_type() {
                ConfChangeType::AddNode => unreachable!("only a leader adds voters"),
                ConfChangeType::AddLearnerNode => {
                    format!("add peer {} on {}", peer.id, peer.store_id)
                }
                ConfChangeType::RemoveNode => {
                    format!("remove peer {} on {}", peer.id, peer.store_id)
                }
            }
        }
        (None, Some(transfer)) => {
            format!("transfer the leader to store {}", transfer.peer.unwrap_or_default().store_id)
        }
        (None, None) => "nothing".to_owned(),
    };
    let RegionEpoch { conf_ver, version } = message.region_epoch.unwrap_or_default();
    format!(
        "-> store {}: region {} at {version}.{conf_ver}: {what}",
        command.store, message.region_id
    )
}
