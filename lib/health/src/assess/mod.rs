//! Assesses the health of a cluster, and gives advice.
//!
//! The summary is about the most urgent problem; a list names all of them. [`progress`](crate::progress) has already
//! decided which replicas count towards a quorum.

use std::collections::BTreeSet;

use proto::StoreId;
use proto::tinykvext::{MemberState, ProblemKind};
use serde::Serialize;

use crate::cluster::{Cluster, Region, Store, StoreState};
use crate::servers::{mixed_versions, reported};
use crate::words::{any, count, list, plural, stores};
use crate::{damage, gateways, schedulers, scheduling, zones};

/// The warning of a full disk comes when less than `1 / DISK_PARTS` of it is free, before the store rejects data.
const DISK_PARTS: u64 = 20;

/// So much free space is enough on any disk. A large disk that is filled with other files is no problem of the cluster.
const ENOUGH_BYTES: u64 = 4 << 30;

/// The health of a cluster.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Assessment {
    /// The severity.
    pub level: Level,
    /// A short summary.
    pub title: String,
    /// The impact on the data.
    pub text: String,
    /// What to do. Empty if there is nothing to do.
    pub advice: String,
    /// The progress of a repair or a rebalancing, and the region that limits the throughput. Empty if there is neither.
    pub scheduling: String,
    /// Whether every region is known to stay available if any one store fails now.
    pub survives_store_loss: bool,
    /// All problems, the most urgent first. Empty if the cluster is healthy.
    pub problems: Vec<Problem>,
}

/// Something that is wrong with a cluster.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Problem {
    /// A name for scripts, such as `stores-absent`.
    pub kind: &'static str,
    /// A human-readable description.
    pub text: String,
}

/// Looks for one kind of problem. The second argument has the unavailable stores.
type Check = fn(&Cluster, &[StoreId]) -> Option<Assessment>;

/// The kinds of problems, the most urgent first.
const CHECKS: [(&str, Check); 30] = [
    ("no-scheduler", no_scheduler),
    ("no-timestamps", no_timestamps),
    ("no-store", no_store),
    ("no-majority", no_majority),
    ("replicas-differ", |cluster, _| reported(cluster, ProblemKind::ReplicasDiffer)),
    ("unreported", unreported),
    ("stores-absent", absent_stores),
    ("stores-disconnected", disconnected_stores),
    ("schedulers-down", down_schedulers),
    ("repair-blocked", damage::stranded),
    ("metadata-damaged", |cluster, _| reported(cluster, ProblemKind::MetadataDamaged)),
    ("metadata-stalled", |cluster, _| reported(cluster, ProblemKind::MetadataStalled)),
    ("gateways-down", gateways::down),
    ("unfit", |cluster, _| reported(cluster, ProblemKind::Unfit)),
    ("link-cut", |cluster, _| reported(cluster, ProblemKind::LinkCut)),
    ("restart-loop", |cluster, _| reported(cluster, ProblemKind::RestartLoop)),
    ("clock-offset", |cluster, _| reported(cluster, ProblemKind::ClockOffset)),
    ("certificate-expires", |cluster, _| reported(cluster, ProblemKind::CertificateExpires)),
    ("unknown", |cluster, _| reported(cluster, ProblemKind::Unknown)),
    ("replicas-damaged", damage::evacuating),
    ("stores-unverified", unverified_stores),
    ("elections", elections),
    ("disks-full", full_disks),
    ("requests-time-out", |cluster, _| reported(cluster, ProblemKind::RequestsTimeOut)),
    ("replicas-lagging", lagging_replicas),
    ("replicas-missing", few_replicas),
    ("gc-stuck", stuck_gc),
    ("schedulers-joining", joining_schedulers),
    ("gateways-unreported", gateways::unreported),
    ("regions-changing", changing_regions),
];

/// The severity of an assessment.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Level {
    /// Nothing is wrong.
    Healthy,
    /// The cluster repairs itself.
    Repairing,
    /// An administrator has to act.
    Action,
}

/// Assesses a cluster.
pub fn assess(cluster: &Cluster) -> Assessment {
    let absent = cluster.absent();
    let mut problems = Vec::new();
    let mut urgent = None;
    for (kind, check) in CHECKS {
        if let Some(found) = check(cluster, &absent) {
            problems.push(Problem { kind, text: found.title.clone() });
            urgent.get_or_insert(found);
        }
    }
    let mut found = urgent.unwrap_or_else(|| zones::assess(cluster, healthy(cluster)));
    if problems.is_empty() && found.level != Level::Healthy {
        problems.push(Problem { kind: "zones", text: found.title.clone() });
    }
    if !cluster.is_complete && !cluster.regions.is_empty() {
        let known = cluster.regions.len();
        let text = found.text;
        found.text = format!("{text} This is known only of the first {known} regions.");
    }
    // Nobody can take timestamps back, so this is a warning, and no problem that would last for ever.
    if let Some(ahead) = reported(cluster, ProblemKind::TimestampsAhead) {
        found.text = format!("{} Warning: {} {}", found.text, ahead.title, ahead.text);
    }
    // This is no problem either, because a chain of incremental backups holds the safe point for days on purpose.
    if let Some(hold) = &cluster.gc_hold {
        found.text = format!("{} Warning: {hold}", found.text);
    }
    if let Some(versions) = mixed_versions(cluster) {
        found.text = format!("{} {versions}", found.text);
    }
    if cluster.has_scheduler {
        found.scheduling = scheduling::describe(cluster.scheduling);
    }
    let survives_store_loss = cluster.is_complete && spare(cluster) > 0;
    Assessment { survives_store_loss, problems, ..found }
}

fn healthy(cluster: &Cluster) -> Assessment {
    let leaving = cluster.stores_that(|store| store.state == StoreState::Leaving);
    let drained = cluster.stores.iter().find(|store| store.is_drained).map(|store| store.id);
    let advice = match leaving.as_slice() {
        [] => drained.map_or_else(String::new, |id| {
            format!(
                "Store {id} is drained. After the maintenance, run `tinykv-ctl store resume {id}`: until then, its \
                 regions are not repaired."
            )
        }),
        [_] => format!("{} is being removed; let it run until then.", stores(&leaving)),
        _ => format!("{} are being removed; let them run until then.", stores(&leaving)),
    };
    assessment(Level::Healthy, "Healthy.", outlook(cluster) + schedulers::outlook(cluster), advice)
}

fn no_scheduler(cluster: &Cluster, _: &[StoreId]) -> Option<Assessment> {
    (!cluster.has_scheduler).then(|| {
        let text = "Transactions cannot start, and regions are not repaired. What you see below may be old.";
        let advice = "Start tinyscheduler-server again. Its log says why it stopped.";
        assessment(Level::Action, "The scheduler does not respond.", text, advice)
    })
}

fn no_timestamps(cluster: &Cluster, _: &[StoreId]) -> Option<Assessment> {
    cluster.lacks_timestamps.then(|| {
        let advice = "Check the disks and the logs of the schedulers.";
        assessment(
            Level::Action,
            "The scheduler issues no timestamps.",
            "Transactions cannot start.",
            advice,
        )
    })
}

fn down_schedulers(cluster: &Cluster, _: &[StoreId]) -> Option<Assessment> {
    let down = cluster.members.iter().filter(|member| member.state() == MemberState::Down);
    let sentences: Vec<_> =
        down.map(|member| format!("The {} does not respond.", schedulers::name(member))).collect();
    if sentences.is_empty() {
        return None;
    }
    let title = sentences.join(" ");
    let advice =
        "Start it again. If it is permanently lost, replace it: see `tinykv-ctl members --help`.";
    Some(assessment(Level::Action, title, transactions(cluster), advice))
}

fn joining_schedulers(cluster: &Cluster, _: &[StoreId]) -> Option<Assessment> {
    let member = cluster.members.iter().find(|member| member.state() == MemberState::Joining)?;
    let title = format!("The {} is joining.", schedulers::name(member));
    let advice = format!(
        "If this lasts, start its scheduler, or run `tinykv-ctl members remove {}`.",
        member.etcd_url
    );
    Some(assessment(Level::Repairing, title, transactions(cluster), advice))
}

fn transactions(cluster: &Cluster) -> &'static str {
    if schedulers::survive_one(cluster) {
        "Transactions continue, also after the loss of another scheduler."
    } else {
        "Transactions continue, but no other scheduler may fail."
    }
}

fn no_store(cluster: &Cluster, _: &[StoreId]) -> Option<Assessment> {
    (cluster.has_scheduler && cluster.stores.is_empty()).then(|| {
        let advice = "Start one: tinykv-server -path=data -scheduler=ADDRESS";
        assessment(Level::Action, "No store yet.", "The cluster cannot keep data.", advice)
    })
}

fn no_majority(cluster: &Cluster, absent: &[StoreId]) -> Option<Assessment> {
    // `elections` or `lagging_replicas` reports a region whose stores are all available.
    let lost = |region: &&Region| {
        let is_hit = region.voters().any(|store| absent.contains(store));
        region.spare(absent) < 0 && is_hit
    };
    let lost: Vec<&Region> = cluster.regions.iter().filter(lost).collect();
    let mut needed: Vec<StoreId> = absent.to_vec();
    needed.retain(|store| lost.iter().any(|region| region.stores.contains(store)));
    let title = match lost.as_slice() {
        [] => return None,
        [region] if cluster.regions.len() > 1 => format!("Region {} is unavailable.", region.id),
        all if all.len() == cluster.regions.len() => "All data is unavailable.".to_owned(),
        some => format!("{} of {} regions are unavailable.", some.len(), cluster.regions.len()),
    };
    let cause =
        format!("{}, and a region needs a majority of its replicas.", absence(cluster, &needed));
    let has_failed = |store: &&Store| needed.contains(&store.id) && !store.failure.is_empty();
    let mut advice = restart(cluster, &needed);
    if cluster.stores.iter().filter(has_failed).count() > 1 {
        // The advice of each store assumes that the others still have a majority.
        advice += " If several stores never start again, keep their directories, and follow docs/operate/recover.md.";
    }
    let text = format!("{cause} The data is back when these stores are.");
    Some(assessment(Level::Action, title, text, advice))
}

/// A new scheduler learns of each region from its leader's heartbeat, so it does not know leaderless regions.
fn unreported(cluster: &Cluster, absent: &[StoreId]) -> Option<Assessment> {
    let is_known = !cluster.regions.is_empty() && !cluster.regions.iter().any(Region::is_unknown);
    if !cluster.has_scheduler || (is_known && !cluster.has_gaps) {
        return None;
    }
    let title = "Some regions have not reported yet.";
    let text = "The scheduler has just started, and learns of each region from its leader.";
    if absent.is_empty() {
        return Some(assessment(Level::Repairing, title, text, ""));
    }
    let title = absence(cluster, absent) + ".";
    let text = "Some regions have not reported to the scheduler. Their data may be unavailable.";
    Some(assessment(Level::Action, title, text, restart(cluster, absent)))
}

fn disconnected_stores(cluster: &Cluster, _: &[StoreId]) -> Option<Assessment> {
    let disconnected = cluster.stores_that(|store| store.state == StoreState::Disconnected);
    if disconnected.is_empty() {
        return None;
    }
    let does = plural(disconnected.len(), "does", "do");
    let title = format!("{} {does} not reach the scheduler.", stores(&disconnected));
    let names = located(cluster, &disconnected);
    let advice = format!(
        "Check the network between {names} and the scheduler. If this lasts, the scheduler replaces these replicas."
    );
    Some(assessment(Level::Action, title, outlook(cluster), advice))
}

fn absent_stores(cluster: &Cluster, absent: &[StoreId]) -> Option<Assessment> {
    if absent.is_empty() {
        return None;
    }
    let waiting = leaderless(cluster);
    let text = match (waiting, spare(cluster)) {
        (1.., _) => {
            let elects = count(waiting, "elects");
            format!("{elects} a new leader; reads and writes there wait for a moment.")
        }
        (0, _) if without_space(cluster) > 0 => {
            format!(
                "{} no new data, because another disk is almost full.",
                count(without_space(cluster), "accepts")
            )
        }
        (0, 0) if !is_available(cluster) => outlook(cluster),
        (0, 0) => "All data is available, but no further store may fail.".to_owned(),
        (0, more) => format!("All data is available, also after the loss of {}.", any(more)),
    };
    let others = cluster.stores.len() - absent.len();
    let mut advice = restart(cluster, absent);
    if others >= cluster.replicas {
        advice += " If this lasts, the scheduler moves the replicas to other stores.";
    }
    Some(assessment(Level::Action, absence(cluster, absent) + ".", text, advice))
}

fn unverified_stores(cluster: &Cluster, _: &[StoreId]) -> Option<Assessment> {
    let store = cluster.stores.iter().find(|store| store.is_unverified)?;
    let title = format!("Store {} does not report its progress.", store.id);
    let advice = "Run the same version on all machines.";
    Some(assessment(Level::Action, title, outlook(cluster), advice))
}

fn elections(cluster: &Cluster, _: &[StoreId]) -> Option<Assessment> {
    let waiting = leaderless(cluster);
    (waiting > 0).then(|| {
        let title = format!("{} a leader.", count(waiting, "elects"));
        let text = "Reads and writes of these keys wait for a moment.";
        assessment(Level::Repairing, title, text, "")
    })
}

/// Returns the number of regions that have a majority only with an almost full store.
fn without_space(cluster: &Cluster) -> usize {
    let full = cluster.stores_that(|store| store.is_almost_full);
    let unreliable = cluster.unreliable();
    let needs_space = |region: &&Region| {
        region.voters().any(|store| full.contains(store)) && region.spare(&unreliable) < 0
    };
    cluster.regions.iter().filter(needs_space).count()
}

fn full_disks(cluster: &Cluster, _: &[StoreId]) -> Option<Assessment> {
    let needed = |store: &Store| ENOUGH_BYTES.min(store.capacity / DISK_PARTS);
    let is_full = |store: &Store| store.is_almost_full || store.available < needed(store);
    let full = cluster.stores_that(is_full);
    let names = located(cluster, &full);
    let title = match full.len() {
        0 => return None,
        1 => format!("The disk of {names} is almost full."),
        _ => format!("The disks of {names} are almost full."),
    };
    let text = match without_space(cluster) {
        0 => format!("{} A region accepts new data while a majority has space.", outlook(cluster)),
        regions => {
            format!("{} no new data, because no majority has space.", count(regions, "accepts"))
        }
    };
    let disks = plural(full.len(), "this disk", "these disks");
    let advice = format!("Delete data, free space on {disks}, or add a store.");
    Some(assessment(Level::Action, title, text, advice))
}

fn lagging_replicas(cluster: &Cluster, _: &[StoreId]) -> Option<Assessment> {
    // Other problems name these stores, and the regions without a leader.
    let unreliable = cluster.unreliable();
    let mut behind = BTreeSet::new();
    let mut regions = Vec::new();
    for region in cluster.regions.iter().filter(|region| region.leader.is_some()) {
        let mut lagging = region.lagging_voters().filter(|it| !unreliable.contains(it)).peekable();
        regions.extend(lagging.peek().map(|_| region.id));
        behind.extend(lagging);
    }
    let first = regions.first()?;
    let names = located(cluster, &Vec::from_iter(behind));
    let title = format!("{} for replicas on {names}.", count(regions.len(), "waits"));
    let advice = format!(
        "If this lasts, check the network and the log of {names}. `tinykv-ctl region {first}` shows how far the replicas are."
    );
    Some(assessment(Level::Repairing, title, outlook(cluster), advice))
}

fn stuck_gc(cluster: &Cluster, _: &[StoreId]) -> Option<Assessment> {
    (!cluster.gc_stall.is_empty()).then(|| {
        let title = format!("Garbage collection is stuck: {}.", cluster.gc_stall);
        let advice =
            "Old versions fill the disks until the cause is removed. Then run `tinykv-ctl gc`.";
        assessment(Level::Action, title, outlook(cluster), advice)
    })
}

fn changing_regions(cluster: &Cluster, _: &[StoreId]) -> Option<Assessment> {
    cluster.is_changing.then(|| {
        let text = "The scheduler learns of the new ranges in a moment.";
        assessment(Level::Repairing, "Regions have just been split or merged.", text, "")
    })
}

fn few_replicas(cluster: &Cluster, _: &[StoreId]) -> Option<Assessment> {
    let wanted = cluster.replicas;
    let few = cluster.regions.iter().filter(|region| region.voters().count() < wanted).count();
    let text = outlook(cluster);
    let missing = wanted.saturating_sub(cluster.stores.len());
    match (few, missing) {
        (0, _) => None,
        (_, 0) => {
            let title = format!("{} more replicas.", count(few, "gets"));
            Some(assessment(Level::Repairing, title, text, ""))
        }
        (_, _) => {
            let title =
                format!("{missing} more {} needed.", plural(missing, "store is", "stores are"));
            let advice = format!(
                "Start {}: each region then gets {wanted} replicas.",
                plural(missing, "it", "them")
            );
            Some(assessment(Level::Action, title, text, advice))
        }
    }
}

pub(crate) fn assessment(
    level: Level,
    title: impl Into<String>,
    text: impl Into<String>,
    advice: impl Into<String>,
) -> Assessment {
    Assessment {
        level,
        title: title.into(),
        text: text.into(),
        advice: advice.into(),
        scheduling: String::new(),
        survives_store_loss: false,
        problems: Vec::new(),
    }
}

/// Returns whether every region is known to have a leader, and a majority that makes progress.
fn is_available(cluster: &Cluster) -> bool {
    let absent = cluster.absent();
    let works = |region: &Region| region.leader.is_some() && region.spare(&absent) >= 0;
    cluster.is_verified() && cluster.regions.iter().all(works)
}

/// Returns how many more store failures the cluster is known to tolerate, whichever stores fail.
fn spare(cluster: &Cluster) -> usize {
    let unreliable = cluster.unreliable();
    let spare = cluster.regions.iter().map(|region| region.spare(&unreliable)).min();
    // Such a store votes, but the cluster may be unable to do without another one in its place.
    let is_weak = |store: &Store| store.state == StoreState::Slow || store.is_damaged();
    let has_weak_store = cluster.stores.iter().any(|store| is_weak(store) && store.replicas > 0);
    let differs = cluster.reported.iter().any(|(kind, _)| *kind == ProblemKind::ReplicasDiffer);
    let spare = spare.filter(|_| is_available(cluster) && !has_weak_store && !differs);
    usize::try_from(spare.unwrap_or_default()).unwrap_or_default()
}

fn outlook(cluster: &Cluster) -> String {
    match spare(cluster) {
        0 if !is_available(cluster) => "Some data may be unavailable.".to_owned(),
        0 => "All data is available, but no store may fail.".to_owned(),
        some => format!("The cluster survives the loss of {}.", any(some)),
    }
}

fn leaderless(cluster: &Cluster) -> usize {
    cluster.regions.iter().filter(|region| region.is_electing).count()
}

/// Returns words such as `Store 4 does not respond`.
fn absence(cluster: &Cluster, absent: &[StoreId]) -> String {
    let what = if all_are(cluster, absent, StoreState::CutOff) {
        plural(absent.len(), "is cut off", "are cut off")
    } else if all_are(cluster, absent, StoreState::Stalled) {
        plural(absent.len(), "makes no progress", "make no progress")
    } else {
        plural(absent.len(), "does not respond", "do not respond")
    };
    format!("{} {what}", stores(absent))
}

/// Returns words such as `store 4 at 10.0.0.2:20160`, because an id does not tell an administrator where to look.
fn located(cluster: &Cluster, ids: &[StoreId]) -> String {
    let name = |id: &StoreId| match cluster
        .stores
        .iter()
        .find(|it| it.id == *id && !it.address.is_empty())
    {
        Some(store) => format!("{id} at {}", store.address),
        None => id.to_string(),
    };
    let names: Vec<_> = ids.iter().map(name).collect();
    format!("{} {}", plural(ids.len(), "store", "stores"), list(&names))
}

fn all_are(cluster: &Cluster, stores: &[StoreId], state: StoreState) -> bool {
    let mut stores = cluster.stores.iter().filter(|store| stores.contains(&store.id));
    stores.all(|store| store.state == state)
}

/// Returns advice on how to bring the unavailable stores back.
fn restart(cluster: &Cluster, absent: &[StoreId]) -> String {
    let failed = cluster.stores.iter().find(|it| absent.contains(&it.id) && !it.failure.is_empty());
    if let Some(Store { id, address, failure, .. }) = failed {
        return format!("Store {id} at {address} does not start: {failure}.");
    }
    let names = located(cluster, absent);
    if all_are(cluster, absent, StoreState::Stopped) {
        format!("Start {names} again.")
    } else if all_are(cluster, absent, StoreState::CutOff) {
        format!("Check the network between {names} and the rest of the cluster.")
    } else if all_are(cluster, absent, StoreState::Stalled) {
        format!("Check the disk and the log of {names}.")
    } else {
        format!("Check {names}: paused, overloaded, or out of reach?")
    }
}

#[cfg(test)]
mod tests;
