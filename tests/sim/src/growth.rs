//! The real scheduler with a large cluster, which loses one of five zones and then grows to twice its first size.
//!
//! The stores are a model without Raft or clients, and regions send heartbeats only after changes.

use std::fmt;

use proto::StoreId;
use scheduler::cluster::region::RegionInfo;
use scheduler::cluster::regions::Load;
use scheduler::schedule::config::Config;
use scheduler::schedule::coordinator::PATROL_REGIONS;
use util::Rng;
use util::units::Period;

use crate::model_cluster::{ModelCluster, TICKS_PER_SECOND, ZONES};

/// A phase ends after at least this time without an operator.
const QUIET_SECONDS: u64 = 40;

/// What the scheduler did until the cluster was quiet.
#[derive(Clone, Copy, Debug, Default)]
pub struct Adaptation {
    /// Seconds until the last operator ended.
    pub seconds: u64,
    /// Replicas that were added.
    pub moves: u64,
    /// Moves in excess of the stores' net gain of replicas.
    pub needless: u64,
    /// Transfers of leaders.
    pub transfers: u64,
    /// The leaders of the store with the fewest, when the last snapshot had arrived.
    pub fewest_leaders: u64,
    /// How much more data the fullest store has than the emptiest, in percent.
    pub imbalance_percent: u64,
    /// Regions that do not have three replicas on live stores in three zones.
    pub misplaced: usize,
}

impl fmt::Display for Adaptation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Adaptation {
            seconds, moves, needless, transfers, imbalance_percent, misplaced, ..
        } = self;
        write!(f, "{} min, {moves} moves ({needless} needless), ", seconds / 60)?;
        write!(
            f,
            "{transfers} transfers; stores differ by {imbalance_percent} %, {misplaced} regions misplaced"
        )
    }
}

/// Returns the repair and the growth. `stores` is a multiple of five.
pub fn run(stores: u64, regions: u64) -> [Adaptation; 2] {
    let mut config = Config { max_store_down_time: Period::secs(30), ..Config::default() };
    let mut cluster = ModelCluster::new(config.clone(), &Rng::new(1));
    (1..=stores).for_each(|id| cluster.add_store(id));
    (0..regions).for_each(|number| add_region(&mut cluster, number, regions, stores));
    lose_zone(&mut cluster);
    // A repair that finds no budget waits until the patrol comes round again.
    let patrols = u32::try_from(regions.div_ceil(PATROL_REGIONS as u64)).unwrap_or(u32::MAX);
    let round = config.patrol_region_interval.get() * patrols;
    let repair = settle(&mut cluster, QUIET_SECONDS + round.as_secs());

    // The patrol has nothing more to find, and would take most of the CPU time.
    config.patrol_region_interval = Period::secs(60);
    cluster.core.set_config(config, cluster.now());
    let replacements = (2 * stores + 1..=3 * stores).filter(|id| id.is_multiple_of(ZONES));
    (stores + 1..=2 * stores).chain(replacements).for_each(|id| cluster.add_store(id));
    [repair, settle(&mut cluster, QUIET_SECONDS)]
}

fn add_region(cluster: &mut ModelCluster, number: u64, regions: u64, stores: u64) {
    let mut zones: Vec<u64> = (1..=ZONES).collect();
    cluster.rng.shuffle(&mut zones);
    let in_zone = |zone: &u64| zone + ZONES * cluster.rng.below(stores / ZONES);
    let stores: Vec<u64> = zones[..3].iter().map(in_zone).collect();
    let key = |at: u64| {
        if at.is_multiple_of(regions) { Vec::new() } else { at.to_be_bytes().to_vec() }
    };
    let region = cluster.new_region([key(number).into(), key(number + 1).into()], &stores);
    let size_mib = cluster.rng.range(48..145);
    cluster.report(RegionInfo { size_mib, ..region });
}

fn lose_zone(cluster: &mut ModelCluster) {
    cluster.stores.retain(|id, _| !id.is_multiple_of(ZONES));
    let regions: Vec<_> = cluster.core.cluster.regions.iter().cloned().collect();
    for region in regions {
        if !cluster.stores.contains_key(&region.meta.peers[0].store_id) {
            cluster.report(RegionInfo { leader: Some(region.meta.peers[1]), ..(*region).clone() });
        }
    }
}

fn loads(cluster: &ModelCluster) -> Vec<Load> {
    let regions = &cluster.core.cluster.regions;
    cluster.stores.keys().map(|&id| regions.load(StoreId::new(id))).collect()
}

/// Runs until the scheduler is idle, or has clearly failed to converge.
fn settle(cluster: &mut ModelCluster, quiet_seconds: u64) -> Adaptation {
    let before = loads(cluster);
    let began = cluster.tick;
    let mut busy = cluster.tick;
    let mut fewest_leaders = 0;
    let ticks_max = (100 + 3 * cluster.core.cluster.regions.len() as u64) * TICKS_PER_SECOND;
    while cluster.tick < (busy + quiet_seconds * TICKS_PER_SECOND).min(began + ticks_max) {
        let was_copying = cluster.is_copying();
        cluster.step();
        if was_copying && !cluster.is_copying() {
            fewest_leaders = loads(cluster).iter().map(|load| load.leaders).min().unwrap_or(0);
        }
        if cluster.has_operators() {
            busy = cluster.tick;
        }
    }
    let after = loads(cluster);
    let gains = after.iter().zip(&before).map(|(new, old)| new.regions.saturating_sub(old.regions));
    let sizes = after.iter().map(|load| load.region_mib.max(1));
    let moves = std::mem::take(&mut cluster.moves);
    Adaptation {
        seconds: (busy - began) / TICKS_PER_SECOND,
        moves,
        needless: moves - gains.sum::<u64>(),
        transfers: std::mem::take(&mut cluster.transfers),
        fewest_leaders,
        imbalance_percent: sizes.clone().max().unwrap_or(1) * 100 / sizes.min().unwrap_or(1) - 100,
        misplaced: cluster.core.cluster.regions.iter().filter(|it| !is_placed(cluster, it)).count(),
    }
}

/// Returns whether a region has three replicas on live stores in three zones.
pub(crate) fn is_placed(cluster: &ModelCluster, region: &RegionInfo) -> bool {
    let living = region.stores().filter(|store| cluster.stores.contains_key(&store.get()));
    let zones = living.fold(0_u8, |zones, store| zones | (1 << (store.get() % ZONES)));
    zones.count_ones() == 3 && region.meta.peers.len() == 3
}
