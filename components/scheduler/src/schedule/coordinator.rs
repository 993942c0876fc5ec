//! Decides when each scheduler runs.
//!
//! The patrol checks the next regions in each interval, and repairs or merges them. Each balancer creates a few
//! operators per tick. Its pause grows as long as it finds no operator, and is short again after it has found
//! one. The scheduler that drains stores has no pause. The numbers of transfers and merges in progress are limited for the
//! cluster, and those of snapshots for each store (`budget.rs`).
//!
//! No scheduler runs before enough regions have sent heartbeats (see [`Cluster::is_prepared`]).

use std::time::Duration;

use bytes::Bytes;
use util::clock::Instant;

use super::Context;
use super::config::Config;
use super::controller::{Command, Controller};
use super::operator::{Kind, Operator, Priority};
use super::progress::ProgressTracker;
use crate::cluster::Cluster;
use crate::time::id::Ids;
use util::Rng;

/// Number of regions that the patrol checks at a time. A million regions take about a quarter of an hour.
pub const PATROL_REGIONS: usize = 128;

/// Maximum number of concurrent leader transfers for drained stores.
const DRAIN_TRANSFERS_MAX: u64 = 16;

/// Number of regions that the balance-leader scheduler searches, except after its longest pause. While many new
/// stores fill, most searches fail, and exhaustive ones would delay the heartbeats.
const SHORT_SEARCH_REGIONS: usize = 128;

/// Maximum number of operators that a balancer creates in one tick. More would delay the heartbeats.
const OPERATORS_PER_TICK: usize = 8;

/// Backoff factor of a balancer that has found no operator, in percent.
const PAUSE_GROWTH_PERCENT: u32 = 130;

/// Returns whether operators of this kind only transfer the leadership.
fn transfers(kind: Kind) -> bool {
    kind.contains(Kind::LEADER) && !kind.contains(Kind::REGION)
}

/// The balance schedulers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Balance {
    /// Transfers leaders, for their load or else for their numbers.
    Leaders,
    /// Moves peers, for their load or else for their size.
    Regions,
}

/// A balance scheduler, and the time of its next run.
#[derive(Debug)]
pub struct Balancer {
    balance: Balance,
    pause: Duration,
    due: Instant,
}

impl Balancer {
    /// Creates a balancer that runs in the next tick.
    pub fn new(balance: Balance, config: &Config, now: Instant) -> Self {
        Balancer { balance, pause: config.min_interval.get(), due: now }
    }

    /// Returns the pause after the next run.
    pub fn pause(&self) -> Duration {
        self.pause
    }

    /// Returns whether the limit allows another operator.
    pub fn is_allowed(&self, controller: &Controller, config: &Config) -> bool {
        match self.balance {
            // An operator that moves a peer takes minutes, even if it also transfers the leader. It must not
            // block transfers.
            Balance::Leaders => controller.count_if(transfers) < config.leader_schedule_limit,
            Balance::Regions => config.region_schedule_limit > 0,
        }
    }

    /// Runs the scheduler, and sets the next pause. The load comes first, or a long rebalancing would use up all budgets.
    pub fn schedule(&mut self, context: &mut Context<'_>) -> Option<Operator> {
        let is_thorough = self.pause >= context.config.max_interval.get();
        let search_regions = if is_thorough { usize::MAX } else { SHORT_SEARCH_REGIONS };
        let found = match self.balance {
            Balance::Leaders => context
                .transfer_for_load()
                .or_else(|| context.balance_leader_within(search_regions)),
            Balance::Regions => context.move_for_load().or_else(|| context.balance_region()),
        };
        self.pause = if found.is_some() {
            context.config.min_interval.get()
        } else {
            // The cluster is probably balanced, and each search holds the lock that heartbeats need.
            let longer = self.pause * PAUSE_GROWTH_PERCENT / 100;
            longer.min(context.config.max_interval.get())
        };
        found
    }
}

/// Runs the patrol and the balancers.
#[derive(Debug)]
pub struct Coordinator {
    balancers: [Balancer; 2],
    patrol_due: Instant,
    patrol_from: Bytes,
    /// What `status` shows of the long work.
    pub progress: ProgressTracker,
}

/// The inputs of a tick.
#[derive(Debug)]
pub struct TickContext<'a> {
    /// The known cluster.
    pub cluster: &'a Cluster,
    /// The operators in progress.
    pub controller: &'a mut Controller,
    /// The source of ids for new peers.
    pub ids: &'a mut Ids,
    /// The source of random numbers.
    pub rng: &'a mut Rng,
    /// The settings.
    pub config: &'a Config,
}

impl Coordinator {
    /// Creates a coordinator with the patrol and both balancers, which run in the next tick.
    pub fn new(config: &Config, now: Instant) -> Self {
        let all = [Balance::Regions, Balance::Leaders];
        let balancers = all.map(|balance| Balancer::new(balance, config, now));
        let patrol_from = Bytes::new();
        Coordinator {
            balancers,
            patrol_due: now,
            patrol_from,
            progress: ProgressTracker::default(),
        }
    }

    /// Lets the patrol and all balancers run in the next tick, whatever their old intervals were.
    pub fn end_pauses(&mut self, config: &Config, now: Instant) {
        self.patrol_due = now;
        for balancer in &mut self.balancers {
            *balancer = Balancer::new(balancer.balance, config, now);
        }
    }

    /// Runs the schedulers that are due, and returns the commands for the leaders.
    pub fn tick(&mut self, mut tick: TickContext<'_>, now: Instant) -> Vec<Command> {
        let mut commands = tick.controller.resend(tick.cluster.view(now));
        tick.cancel_obsolete_repairs(now, &mut commands);
        // Repairs come before the balancers, because a region can have only one operator.
        if now >= self.patrol_due {
            self.patrol_due = now + tick.config.patrol_region_interval.get();
            self.patrol(&mut tick, now, &mut commands);
        }
        if tick.controller.count_if(transfers) < DRAIN_TRANSFERS_MAX {
            let operator = tick.context(now).drain();
            tick.start(operator, now, &mut commands);
        }
        for balancer in &mut self.balancers {
            if now < balancer.due {
                continue;
            }
            for _ in 0..OPERATORS_PER_TICK {
                if !balancer.is_allowed(tick.controller, tick.config) {
                    break;
                }
                let Some(operator) = balancer.schedule(&mut tick.context(now)) else { break };
                tick.start(Some(operator), now, &mut commands);
            }
            balancer.due = now + balancer.pause;
        }
        self.progress.tick(&tick.context(now));
        commands
    }

    fn patrol(&mut self, tick: &mut TickContext<'_>, now: Instant, commands: &mut Vec<Command>) {
        let cluster = tick.cluster;
        let from = std::mem::take(&mut self.patrol_from);
        for region in cluster.regions.scan(&from, b"").take(PATROL_REGIONS) {
            // The end key of the last region is empty, so the patrol then starts again at the first region.
            self.patrol_from = region.meta.end_key.clone();
            let current = tick.controller.get(region.id());
            // A move waits for a quorum while a peer is lost, and may wait in vain for a damaged store to take the
            // leadership. So it must not block the repair.
            let is_damaged = |store| cluster.stores.is_damaged(store);
            let is_stuck = |operator: &Operator| {
                operator.priority == Priority::Normal
                    && !region.meta.is_changing_peers()
                    && (!cluster.view(now).may_add_peer(region) || region.stores().any(is_damaged))
            };
            let is_enabled = tick.config.replica_schedule_limit > 0;
            let gives_way =
                |operator: &Operator| operator.allows_next_peer(region) || is_stuck(operator);
            if is_enabled && current.is_none_or(gives_way) {
                let operator = tick.context(now).repair(region);
                tick.start(operator, now, commands);
            }
            let operator = tick.context(now).merge_if_small(region);
            tick.start(operator, now, commands);
        }
    }
}

impl TickContext<'_> {
    /// Returns the context for a scheduler.
    pub fn context(&mut self, now: Instant) -> Context<'_> {
        Context::new(self.cluster.view(now), self.controller, self.config, self.ids, self.rng)
    }

    /// Cancels the repairs of peers that are up again, and the operators that block a repair. The patrol would come too
    /// late.
    fn cancel_obsolete_repairs(&mut self, now: Instant, commands: &mut Vec<Command>) {
        let cluster = self.cluster;
        let context = self.context(now);
        let obsolete = context.operators.iter().filter(|it| {
            context.is_repair_obsolete(it)
                || context.blocks_repair(it)
                || context.disturbs_difference(it)
        });
        let regions: Vec<_> = obsolete.filter_map(|it| cluster.regions.get(it.region)).collect();
        for region in regions {
            self.controller.cancel(region.id(), now);
            let operator = self.context(now).repair(region);
            self.start(operator, now, commands);
        }
    }

    fn start(&mut self, operator: Option<Operator>, now: Instant, commands: &mut Vec<Command>) {
        let Some(operator) = operator else { return };
        if self.context(now).disturbs_difference(&operator) {
            return;
        }
        // The region may have got an operator from another scheduler. The next run creates a new one if
        // necessary.
        if let Ok(command) = self.controller.add(self.cluster.view(now), operator) {
            commands.extend(command);
        }
    }
}
