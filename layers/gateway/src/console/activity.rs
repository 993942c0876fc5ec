//! Describes the changes of a cluster for the console's activity log.

use std::collections::BTreeMap;
use std::sync::Arc;

use proto::{RegionId, StoreId};

use health::words::list;
use health::{Cluster, Region, Store, StoreState};

/// Returns a sentence for each change between two samples.
pub(super) fn changes(old: &Cluster, new: &Cluster) -> Vec<String> {
    let mut found = Vec::new();
    if old.has_scheduler != new.has_scheduler {
        let what = if new.has_scheduler { "responds again" } else { "stopped responding" };
        found.push(format!("The scheduler {what}."));
    }
    found.extend(new.stores.iter().filter_map(|store| change_of_store(&old.stores, store)));
    if Arc::ptr_eq(&old.regions, &new.regions) {
        return found;
    }
    let known: BTreeMap<RegionId, &Region> =
        old.regions.iter().map(|region| (region.id, region)).collect();
    let mut leaders: BTreeMap<StoreId, Vec<RegionId>> = BTreeMap::new();
    let mut added = Vec::new();
    for region in new.regions.iter() {
        let Some(before) = known.get(&region.id) else {
            added.push(region);
            continue;
        };
        found.extend(change_of_replicas(before, region));
        // A leader is not reported as new if the previous one was unknown.
        let is_new = region.leader != before.leader && !before.is_unknown();
        if let Some(leader) = region.leader.filter(|_| is_new) {
            leaders.entry(leader).or_default().push(region.id);
        }
    }
    found.extend(match added.len() {
        0 => vec![],
        few if few <= NAMED_MAX => added.iter().map(|new| split(&old.regions, new)).collect(),
        many => vec![format!("{many} more regions have reported.")],
    });
    found.extend(merges(&old.regions, &new.regions));
    found.extend(leaders.iter().map(|(store, regions)| match regions.as_slice() {
        [one] => format!("Store {store} leads region {one}."),
        few if few.len() <= NAMED_MAX => format!("Store {store} leads the regions {}.", list(few)),
        many => format!("Store {store} leads {} more regions.", many.len()),
    }));
    found
}

/// Maximum number of regions that a sentence lists by id.
const NAMED_MAX: usize = 4;

fn change_of_store(old: &[Store], store: &Store) -> Option<String> {
    use StoreState::{CutOff, Leaving, Slow, Stalled, Up};
    let Some(before) = old.iter().find(|old| old.id == store.id) else {
        return Some(format!("Store {} joined.", store.id));
    };
    let what = match (before.state.is_absent(), store.state.is_absent()) {
        (false, true) if store.state == CutOff => "was cut off",
        (false, true) if store.state == Stalled => "stopped making progress",
        (false, true) => "stopped responding",
        (true, false) if before.state == CutOff => "is connected again",
        (true, false) if before.state == Stalled => "makes progress again",
        (true, false) => "responds again",
        _ if (before.state, store.state) == (Up, Slow) => "became slow",
        _ if (before.state, store.state) == (Slow, Up) => "is as fast as before",
        _ if (before.state, store.state) == (Up, Leaving) => "is being removed",
        _ if (before.state, store.state) == (Leaving, Up) => "stays in the cluster",
        _ => return None,
    };
    Some(format!("Store {} {what}.", store.id))
}

/// Describes a split. The parent is the old region with the same end key, unless it was split several times.
fn split(old: &[Region], new: &Region) -> String {
    let Region { id, start, .. } = new;
    match old.iter().find(|region| region.end == new.end) {
        Some(left) => format!("Region {} was split at {start}. Region {id} begins there.", left.id),
        None => format!("Region {id} is new. It begins at {start}."),
    }
}

/// A region was merged if it is gone and its left neighbour now extends to its end key. A region that is only gone
/// has not sent a heartbeat since its split.
fn merges(old: &[Region], new: &[Region]) -> Vec<String> {
    let ends: BTreeMap<RegionId, &String> =
        new.iter().map(|region| (region.id, &region.end)).collect();
    let mut found = Vec::new();
    for run in old.chunk_by(|_, next| !ends.contains_key(&next.id)) {
        let target = run[0].id;
        let merged = run.iter().position(|region| ends.get(&target) == Some(&&region.end));
        for source in run.iter().skip(1).take(merged.unwrap_or(0)) {
            found.push(format!("Region {} was merged into region {target}.", source.id));
        }
    }
    if found.len() > NAMED_MAX {
        return vec![format!("{} regions were merged into their neighbours.", found.len())];
    }
    found
}

fn change_of_replicas(old: &Region, new: &Region) -> Option<String> {
    let beyond = |these: &Region, others: &Region| {
        let mut stores = these.stores.clone();
        stores.retain(|store| !others.stores.contains(store));
        stores
    };
    let added = beyond(new, old);
    let removed = beyond(old, new);
    let what = match (added.as_slice(), removed.as_slice()) {
        ([], []) => return None,
        (added, []) => format!("got a replica on store {}", list(added)),
        ([], removed) => format!("gave up its replica on store {}", list(removed)),
        (added, removed) => {
            let to = list(added);
            let from = list(removed);
            format!("got a replica on store {to} instead of the one on store {from}")
        }
    };
    Some(format!("Region {} {what}.", new.id))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn region(id: u64, [start, end]: [&str; 2], stores: &[u64], leader: Option<u64>) -> Region {
        Region {
            id: RegionId::new(id),
            start: start.into(),
            end: end.into(),
            stores: stores.iter().copied().map(StoreId::new).collect(),
            leader: leader.map(StoreId::new),
            is_electing: leader.is_none(),
            ..Region::default()
        }
    }

    fn cluster(stores: &[(u64, StoreState)], regions: &[Region]) -> Cluster {
        let store = |&(id, state): &(u64, StoreState)| Store {
            id: StoreId::new(id),
            state,
            ..Store::default()
        };
        let stores = stores.iter().map(store).collect();
        let regions = Arc::new(regions.to_vec());
        Cluster { has_scheduler: true, stores, regions, ..Cluster::default() }
    }

    #[test]
    fn each_change_has_a_sentence() {
        use StoreState::{CutOff, Leaving, Slow, Unresponsive, Up};
        let all = ["", ""];
        let led = |leader| cluster(&[], &[region(2, all, &[1, 4], leader)]);
        let on = |stores: &[u64]| cluster(&[], &[region(2, all, stores, None)]);
        let many = |leader| {
            let regions: Vec<Region> =
                (1..=5).map(|id| region(id, all, &[1, 4], Some(leader))).collect();
            cluster(&[], &regions)
        };
        let parts = [region(2, ["", "m"], &[1], None), region(8, ["m", ""], &[1], None)];
        let cases = [
            (cluster(&[], &[]), cluster(&[(1, Up)], &[]), "Store 1 joined."),
            (
                cluster(&[(1, Up)], &[]),
                cluster(&[(1, Unresponsive)], &[]),
                "Store 1 stopped responding.",
            ),
            (
                cluster(&[(1, Unresponsive)], &[]),
                cluster(&[(1, Up)], &[]),
                "Store 1 responds again.",
            ),
            (cluster(&[(1, Up)], &[]), cluster(&[(1, Leaving)], &[]), "Store 1 is being removed."),
            (cluster(&[(1, Up)], &[]), cluster(&[(1, CutOff)], &[]), "Store 1 was cut off."),
            (cluster(&[(1, CutOff)], &[]), cluster(&[(1, Up)], &[]), "Store 1 is connected again."),
            (cluster(&[(1, Up)], &[]), cluster(&[(1, Slow)], &[]), "Store 1 became slow."),
            (on(&[1]), cluster(&[], &parts), "Region 2 was split at m. Region 8 begins there."),
            (cluster(&[], &parts), on(&[1]), "Region 8 was merged into region 2."),
            (cluster(&[], &parts), cluster(&[], &parts[..1]), ""),
            (led(Some(1)), led(Some(4)), "Store 4 leads region 2."),
            (led(Some(1)), led(None), ""),
            (many(1), many(4), "Store 4 leads 5 more regions."),
            (on(&[1]), on(&[1, 4]), "Region 2 got a replica on store 4."),
            (on(&[1, 4]), on(&[4]), "Region 2 gave up its replica on store 1."),
            (
                on(&[1, 4]),
                on(&[4, 5]),
                "Region 2 got a replica on store 5 instead of the one on store 1.",
            ),
            (
                cluster(&[], &[]),
                Cluster { has_scheduler: false, ..cluster(&[], &[]) },
                "The scheduler stopped responding.",
            ),
        ];
        for (old, new, expected) in cases {
            assert_eq!(changes(&old, &new).join(" "), expected);
        }
    }
}
