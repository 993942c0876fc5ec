//! Says in a sentence how a cluster is, and what to do.
//!
//! The most urgent matter comes first, and hides the others: once it is solved, the next one appears.

use serde::Serialize;

use super::cluster::{Cluster, Region, Store, StoreState};
use super::words::{any, count, plural, stores};
use super::zones;

/// A disk with less free space than one part in this many needs an administrator.
const DISK_PARTS: u64 = 20;

/// How a cluster is.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Assessment {
    /// Who has to act.
    pub level: Level,
    /// A few words.
    pub title: String,
    /// What follows from the title for the data.
    pub text: String,
    /// What to do. Empty if there is nothing to do.
    pub advice: String,
}

/// Who has to act.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Level {
    /// Nothing is wrong.
    Healthy,
    /// The cluster repairs itself.
    Repairing,
    /// Somebody has to act.
    Action,
}

/// Assesses a cluster.
pub(super) fn assess(cluster: &Cluster) -> Assessment {
    let absent = cluster.absent();
    let checks = [
        no_scheduler,
        no_store,
        no_majority,
        unreported,
        absent_stores,
        unheard_stores,
        elections,
        full_disks,
        few_replicas,
    ];
    let found = checks.iter().find_map(|check| check(cluster, &absent));
    let mut found = found.unwrap_or_else(|| {
        let text = outlook(spare(cluster, &absent));
        let leaving = cluster.stores_that(|state| state == StoreState::Leaving);
        let drained = cluster.stores.iter().find(|store| store.is_drained).map(|store| store.id);
        let advice = match leaving.as_slice() {
            [] => drained.map_or_else(String::new, |id| {
                format!(
                    "Store {id} is drained. After the maintenance, run `tinykv-ctl store resume {id}`: until then, its \
                     regions are not repaired."
                )
            }),
            [_] => format!("{} is being emptied; let it run until then.", stores(&leaving)),
            _ => format!("{} are being emptied; let them run until then.", stores(&leaving)),
        };
        zones::assess(cluster, assessment(Level::Healthy, "Healthy.", text, advice))
    });
    if !cluster.is_complete && !cluster.regions.is_empty() {
        let known = cluster.regions.len();
        let text = found.text;
        found.text = format!("{text} This is known only of the first {known} regions.");
    }
    found
}

fn no_scheduler(cluster: &Cluster, _: &[u64]) -> Option<Assessment> {
    (!cluster.has_scheduler).then(|| {
        let text = "Transactions cannot start, and regions are not repaired. What you see below may be old.";
        let advice = "Start tinyscheduler-server again. Its log says why it stopped.";
        assessment(Level::Action, "The scheduler does not respond.", text, advice)
    })
}

fn no_store(cluster: &Cluster, _: &[u64]) -> Option<Assessment> {
    cluster.stores.is_empty().then(|| {
        let advice = "Start one: tinykv-server -path=data -scheduler=ADDRESS";
        assessment(Level::Action, "No store yet.", "The cluster cannot keep data.", advice)
    })
}

fn no_majority(cluster: &Cluster, absent: &[u64]) -> Option<Assessment> {
    let lost = |region: &&Region| region.spare(absent) < 0;
    let lost: Vec<&Region> = cluster.regions.iter().filter(lost).collect();
    let mut needed: Vec<u64> = absent.to_vec();
    needed.retain(|store| lost.iter().any(|region| region.stores.contains(store)));
    let title = match lost.as_slice() {
        [] => return None,
        [region] if cluster.regions.len() > 1 => format!("Region {} is unavailable.", region.id),
        all if all.len() == cluster.regions.len() => "All data is unavailable.".to_owned(),
        some => format!("{} of {} regions are unavailable.", some.len(), cluster.regions.len()),
    };
    let text = format!(
        "{}, and a region needs a majority of its replicas. The data is back when these stores are.",
        absence(cluster, &needed)
    );
    Some(assessment(Level::Action, title, text, restart(cluster, &needed)))
}

/// A scheduler that has just started learns of each region from its leader. A region without a leader never reports.
fn unreported(cluster: &Cluster, absent: &[u64]) -> Option<Assessment> {
    let is_known = !cluster.regions.is_empty() && !cluster.regions.iter().any(Region::is_unknown);
    if is_known && !cluster.has_gaps {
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

fn unheard_stores(cluster: &Cluster, absent: &[u64]) -> Option<Assessment> {
    let unheard = cluster.stores_that(|state| state == StoreState::Unheard);
    if unheard.is_empty() {
        return None;
    }
    let does = plural(unheard.len(), "does", "do");
    let title = format!("{} {does} not reach the scheduler.", stores(&unheard));
    let names = stores(&unheard).to_lowercase();
    let advice = format!(
        "Check the network between {names} and the scheduler. If this lasts, the scheduler replaces the replicas of {names}."
    );
    Some(assessment(Level::Action, title, outlook(spare(cluster, absent)), advice))
}

fn absent_stores(cluster: &Cluster, absent: &[u64]) -> Option<Assessment> {
    if absent.is_empty() {
        return None;
    }
    let waiting = leaderless(cluster);
    let text = match (waiting, spare(cluster, absent)) {
        (1.., _) => {
            let elects = count(waiting, "elects");
            format!("{elects} a new leader; reads and writes there wait for a moment.")
        }
        (0, 0) => "All data is available, but no further store may fail.".to_owned(),
        (0, more) => format!("All data is available, also after the loss of {}.", any(more)),
    };
    let others = cluster.stores.len() - absent.len();
    let advice = if others >= cluster.replicas {
        format!(
            "{} If this lasts, the scheduler moves the replicas to other stores.",
            restart(cluster, absent)
        )
    } else {
        restart(cluster, absent)
    };
    Some(assessment(Level::Action, absence(cluster, absent) + ".", text, advice))
}

fn elections(cluster: &Cluster, _: &[u64]) -> Option<Assessment> {
    let waiting = leaderless(cluster);
    (waiting > 0).then(|| {
        let title = format!("{} a leader.", count(waiting, "elects"));
        let text = "Reads and writes of these keys wait for a moment.";
        assessment(Level::Repairing, title, text, "")
    })
}

fn full_disks(cluster: &Cluster, _: &[u64]) -> Option<Assessment> {
    let is_full = |store: &&Store| store.available < store.capacity / DISK_PARTS;
    let store = cluster.stores.iter().find(is_full)?;
    let title = format!("The disk of store {} is almost full.", store.id);
    let text = "When no space is available, its regions refuse new data.";
    let advice = "Delete data, free space on this disk, or add a store.";
    Some(assessment(Level::Action, title, text, advice))
}

fn few_replicas(cluster: &Cluster, absent: &[u64]) -> Option<Assessment> {
    let wanted = cluster.replicas;
    let is_growing =
        |region: &&Region| region.voters().count() < wanted || !region.useless.is_empty();
    let few = cluster.regions.iter().filter(is_growing).count();
    let text = outlook(spare(cluster, absent));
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

fn assessment(
    level: Level,
    title: impl Into<String>,
    text: impl Into<String>,
    advice: impl Into<String>,
) -> Assessment {
    Assessment { level, title: title.into(), text: text.into(), advice: advice.into() }
}

/// Returns how many more stores may fail, whichever they are, until a region has no majority.
fn spare(cluster: &Cluster, absent: &[u64]) -> usize {
    let spare = cluster.regions.iter().map(|region| region.spare(absent)).min();
    usize::try_from(spare.unwrap_or_default()).unwrap_or_default()
}

fn outlook(spare: usize) -> String {
    match spare {
        0 => "All data is available, but no store may fail.".to_owned(),
        some => format!("The cluster survives the loss of {}.", any(some)),
    }
}

fn leaderless(cluster: &Cluster) -> usize {
    cluster.regions.iter().filter(|region| region.is_electing).count()
}

/// Returns words such as `Store 4 does not respond`.
fn absence(cluster: &Cluster, absent: &[u64]) -> String {
    let what = if all_are(cluster, absent, StoreState::CutOff) {
        plural(absent.len(), "is cut off", "are cut off")
    } else {
        plural(absent.len(), "does not respond", "do not respond")
    };
    format!("{} {what}", stores(absent))
}

fn all_are(cluster: &Cluster, stores: &[u64], state: StoreState) -> bool {
    let mut stores = cluster.stores.iter().filter(|store| stores.contains(&store.id));
    stores.all(|store| store.state == state)
}

/// Says how the absent stores come back.
fn restart(cluster: &Cluster, absent: &[u64]) -> String {
    let names = stores(absent).to_lowercase();
    if all_are(cluster, absent, StoreState::Stopped) {
        format!("Start {names} again.")
    } else if all_are(cluster, absent, StoreState::CutOff) {
        format!("Check the network between {names} and the rest of the cluster.")
    } else {
        format!("Check {names}: paused, overloaded, or out of reach?")
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    /// Creates a cluster with these stores, of which some are silent. Each region is given by its stores; the first one
    /// leads, unless it is silent.
    fn cluster(stores: &[u64], silent: &[u64], regions: &[&[u64]]) -> Cluster {
        let state = |id| if silent.contains(&id) { StoreState::Stopped } else { StoreState::Up };
        let store = |&id: &u64| Store { id, state: state(id), ..Store::default() };
        let region = |(id, stores): (u64, &&[u64])| Region {
            id,
            stores: stores.to_vec(),
            leader: stores.first().copied().filter(|store| !silent.contains(store)),
            is_electing: stores.first().is_some_and(|store| silent.contains(store)),
            ..Region::default()
        };
        Cluster {
            has_scheduler: true,
            replicas: 3,
            stores: stores.iter().map(store).collect(),
            regions: Arc::new((1..).zip(regions).map(region).collect()),
            is_complete: true,
            has_gaps: false,
        }
    }

    /// Returns the cluster after a change.
    fn but(mut cluster: Cluster, change: impl Fn(&mut Cluster)) -> Cluster {
        change(&mut cluster);
        cluster
    }

    /// Returns the second region.
    fn change(cluster: &mut Cluster) -> &mut Region {
        &mut Arc::make_mut(&mut cluster.regions)[1]
    }

    #[track_caller]
    fn check(cluster: &Cluster, level: Level, expected: &str) {
        let found = assess(cluster);
        let text = format!("{} {} {}", found.title, found.text, found.advice);
        assert_eq!((found.level, text.trim_end()), (level, expected));
    }

    const ALL: &[u64] = &[1, 4, 5];

    #[test]
    fn a_cluster_that_needs_nobody_says_how_much_it_survives() {
        let five = &[1, 2, 3, 4, 5];
        let leaving = but(cluster(&[1, 4, 5, 6], &[], &[ALL]), |cluster| {
            cluster.stores[3].state = StoreState::Leaving;
        });
        let filling =
            but(cluster(ALL, &[], &[ALL, ALL]), |cluster| change(cluster).useless = vec![5]);
        let drained = but(cluster(ALL, &[], &[ALL]), |cluster| cluster.stores[1].is_drained = true);
        let electing =
            but(cluster(ALL, &[], &[ALL, ALL]), |cluster| change(cluster).is_electing = true);
        let unknown = but(cluster(ALL, &[], &[ALL, ALL]), |cluster| change(cluster).leader = None);
        let growing = cluster(ALL, &[], &[&[1], &[1, 4]]);
        let cases = [
            (
                cluster(ALL, &[], &[ALL]),
                Level::Healthy,
                "Healthy. The cluster survives the loss of any one store.",
            ),
            (
                cluster(five, &[], &[five]),
                Level::Healthy,
                "Healthy. The cluster survives the loss of any two stores.",
            ),
            (
                leaving,
                Level::Healthy,
                "Healthy. The cluster survives the loss of any one store. Store 6 is being emptied; \
                 let it run until then.",
            ),
            (
                filling,
                Level::Repairing,
                "One region gets more replicas. All data is available, but no store may fail.",
            ),
            (
                drained,
                Level::Healthy,
                "Healthy. The cluster survives the loss of any one store. Store 4 is drained. After the \
                 maintenance, run `tinykv-ctl store resume 4`: until then, its regions are not repaired.",
            ),
            (
                electing,
                Level::Repairing,
                "One region elects a leader. Reads and writes of these keys wait for a moment.",
            ),
            (
                unknown,
                Level::Repairing,
                "Some regions have not reported yet. The scheduler has just started, and learns of each \
                 region from its leader.",
            ),
            (
                cluster(ALL, &[], &[]),
                Level::Repairing,
                "Some regions have not reported yet. The scheduler has just started, and learns of each \
                 region from its leader.",
            ),
            (
                growing,
                Level::Repairing,
                "2 regions get more replicas. All data is available, but no store may fail.",
            ),
        ];
        for (cluster, level, expected) in cases {
            check(&cluster, level, expected);
        }
    }

    #[test]
    fn silent_stores_come_with_what_they_cost() {
        let paused = but(cluster(ALL, &[5], &[ALL]), |cluster| {
            cluster.stores[2].state = StoreState::Silent;
        });
        let cut_off = but(cluster(ALL, &[5], &[ALL]), |cluster| {
            cluster.stores[2].state = StoreState::CutOff;
        });
        let unheard = but(cluster(ALL, &[], &[ALL]), |cluster| {
            cluster.stores[2].state = StoreState::Unheard;
        });
        let unreported = but(cluster(&[1, 2, 3, 4], &[4], &[&[1, 2, 3]]), |cluster| {
            cluster.has_gaps = true;
        });
        let cases = [
            (
                unheard,
                "Store 5 does not reach the scheduler. The cluster survives the loss of any one store. \
                 Check the network between store 5 and the scheduler. If this lasts, the scheduler \
                 replaces the replicas of store 5.",
            ),
            (
                unreported,
                "Store 4 does not respond. Some regions have not reported to the scheduler. Their \
                 data may be unavailable. Start store 4 again.",
            ),
            (
                cut_off,
                "Store 5 is cut off. All data is available, but no further store may fail. Check the \
                 network between store 5 and the rest of the cluster.",
            ),
            (
                cluster(ALL, &[4, 5], &[ALL, ALL]),
                "All data is unavailable. Stores 4 and 5 do not respond, and a region needs a majority \
                 of its replicas. The data is back when these stores are. Start stores 4 and 5 again.",
            ),
            (
                cluster(&[1, 2, 3, 4], &[1, 4], &[&[2, 3, 4], &[4, 1, 2]]),
                "Region 2 is unavailable. Stores 1 and 4 do not respond, and a region needs a majority \
                 of its replicas. The data is back when these stores are. Start stores 1 and 4 again.",
            ),
            (
                cluster(ALL, &[1], &[ALL, &[4, 5, 1]]),
                "Store 1 does not respond. One region elects a new leader; reads and writes there wait \
                 for a moment. Start store 1 again.",
            ),
            (
                cluster(ALL, &[5], &[ALL]),
                "Store 5 does not respond. All data is available, but no further store may fail. Start \
                 store 5 again.",
            ),
            (
                paused,
                "Store 5 does not respond. All data is available, but no further store may fail. Check \
                 store 5: paused, overloaded, or out of reach?",
            ),
            (
                cluster(&[1, 2, 3, 4], &[4], &[&[1, 2, 3]]),
                "Store 4 does not respond. All data is available, also after the loss of any one store. \
                 Start store 4 again. If this lasts, the scheduler moves the replicas to other stores.",
            ),
        ];
        for (cluster, expected) in cases {
            check(&cluster, Level::Action, expected);
        }
    }

    #[test]
    fn whatever_else_needs_somebody_says_what_to_do() {
        let full = but(cluster(ALL, &[], &[ALL]), |cluster| {
            (cluster.stores[1].capacity, cluster.stores[1].available) = (1000, 49);
        });
        let headless = but(cluster(ALL, &[4], &[ALL]), |cluster| cluster.has_scheduler = false);
        let cases = [
            (
                headless,
                "The scheduler does not respond. Transactions cannot start, and regions are not \
                 repaired. What you see below may be old. Start tinyscheduler-server again. Its log \
                 says why it stopped.",
            ),
            (
                cluster(&[], &[], &[]),
                "No store yet. The cluster cannot keep data. Start one: tinykv-server -path=data \
                 -scheduler=ADDRESS",
            ),
            (
                cluster(ALL, &[4, 5], &[]),
                "Stores 4 and 5 do not respond. Some regions have not reported to the scheduler. Their \
                 data may be unavailable. Start stores 4 and 5 again.",
            ),
            (
                but(cluster(ALL, &[5], &[ALL]), |cluster| cluster.is_complete = false),
                "Store 5 does not respond. All data is available, but no further store may fail. This \
                 is known only of the first 1 regions. Start store 5 again.",
            ),
            (
                full,
                "The disk of store 4 is almost full. When no space is available, its regions \
                 refuse new data. Delete data, free space on this disk, or add a store.",
            ),
            (
                cluster(&[1], &[], &[&[1]]),
                "2 more stores are needed. All data is available, but no store may fail. Start them: \
                 each region then gets 3 replicas.",
            ),
        ];
        for (cluster, expected) in cases {
            check(&cluster, Level::Action, expected);
        }
    }
}
