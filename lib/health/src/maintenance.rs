//! Decides whether a store can be stopped for maintenance, and whether it is back in service.

use std::collections::BTreeSet;

use proto::StoreId;

use crate::cluster::{Cluster, Region, Store, StoreState};

/// Returns a sentence about each unfit, almost full or damaged store on which the regions of a store would depend without it.
pub fn weak_companions(cluster: &Cluster, id: StoreId) -> Vec<String> {
    let regions = cluster.regions.iter().filter(|region| region.stores.contains(&id));
    let companions: BTreeSet<_> = regions.flat_map(|region| &region.stores).collect();
    let describe = |store: &Store| {
        // A damaged store is unfit too, so the most specific state comes first.
        let state = if store.is_damaged() {
            "damaged"
        } else if store.is_almost_full {
            "almost full"
        } else if store.state == StoreState::Slow {
            "unfit"
        } else {
            return None;
        };
        Some(format!("store {} is {state}", store.id))
    };
    let others = cluster.stores.iter().filter(|it| it.id != id && companions.contains(&it.id));
    others.filter_map(describe).collect()
}

/// Returns why a store must not be stopped now. All drained stores may stop together with it. An almost full store counts
/// towards the remaining majority only if the administrator `accepts_weak` stores, because its regions then take no new data.
pub fn stop_blocker(cluster: &Cluster, id: StoreId, accepts_weak: bool) -> Option<String> {
    let mut lost = if accepts_weak { cluster.absent() } else { cluster.unreliable() };
    lost.extend(cluster.stores_that(|store| store.is_drained || store.id == id));
    blocker(cluster, id, |region| {
        (region.spare(&lost) < 0).then(|| format!("region {} would lose its majority", region.id))
    })
}

/// Returns why a store is not back in service.
pub fn serve_blocker(cluster: &Cluster, id: StoreId) -> Option<String> {
    let store = cluster.stores.iter().find(|store| store.id == id);
    if store.is_none_or(|store| store.state == StoreState::Disconnected) {
        return Some("it sends no heartbeats".to_owned());
    }
    if cluster.unreliable().contains(&id) {
        return Some("it does not respond, or cannot write".to_owned());
    }
    blocker(cluster, id, |region| {
        let lags = region.lagging_voters().any(|store| store == id);
        lags.then(|| format!("its replica of region {} is not up to date", region.id))
    })
}

/// Returns the first blocker among the regions of a store, or why the regions are not known.
fn blocker(
    cluster: &Cluster,
    id: StoreId,
    of: impl Fn(&Region) -> Option<String>,
) -> Option<String> {
    if !cluster.is_verified() {
        return Some("the state of some regions is not known yet".to_owned());
    }
    let mut regions = cluster.regions.iter().filter(|region| region.stores.contains(&id));
    regions.find_map(|region| match region.leader {
        None => Some(format!("region {} has no known leader", region.id)),
        Some(_) => of(region),
    })
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    #[test]
    fn a_store_may_stop_only_while_the_others_make_progress() {
        type Fault = fn(&mut Store, &mut Region);
        let cases: [(Fault, [bool; 2]); 6] = [
            (|_, _| (), [true, true]),
            (|store, _| store.is_drained = true, [false, true]),
            (|store, _| store.state = StoreState::Stalled, [false, false]),
            (|store, _| store.is_almost_full = true, [false, false]),
            (|_, region| region.lagging = vec![StoreId::new(3)], [false, false]),
            (|_, region| region.leader = None, [false, false]),
        ];
        for (case, (fault, expected)) in cases.into_iter().enumerate() {
            let mut stores = [1, 2, 3].map(|id| Store { id: StoreId::new(id), ..Store::default() });
            let mut region = Region {
                stores: vec![StoreId::new(1), StoreId::new(2), StoreId::new(3)],
                leader: Some(StoreId::new(2)),
                ..Region::default()
            };
            fault(&mut stores[2], &mut region);
            let cluster = Cluster {
                has_scheduler: true,
                stores: stores.into(),
                regions: Arc::new(vec![region]),
                ..Cluster::default()
            };
            let blockers = [
                stop_blocker(&cluster, StoreId::new(1), false),
                serve_blocker(&cluster, StoreId::new(3)),
            ];
            assert_eq!(blockers.map(|blocker| blocker.is_none()), expected, "case {case}");
        }
    }
}
