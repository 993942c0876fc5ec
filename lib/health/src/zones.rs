//! Assesses whether a cluster survives the loss of a zone, given the current placement of the replicas.

use std::collections::BTreeMap;

use proto::StoreId;

use crate::assess::{Assessment, Level};
use crate::cluster::{Cluster, Region, StoreState};
use crate::schedulers::survive_zone;
use crate::words::{plural, stores};

/// Adds what the loss of a zone would mean to the assessment of a cluster that is otherwise healthy.
pub(crate) fn assess(cluster: &Cluster, mut found: Assessment) -> Assessment {
    let mut zones: BTreeMap<&str, Vec<StoreId>> = BTreeMap::new();
    for store in &cluster.stores {
        zones.entry(&store.zone).or_default().push(store.id);
    }
    let unlabelled = zones.remove("");
    if zones.is_empty() {
        return found;
    }
    if let Some(ids) = unlabelled {
        found.level = Level::Action;
        found.title = format!("{} {} no zone.", stores(&ids), plural(ids.len(), "has", "have"));
        let them = plural(ids.len(), "it", "them");
        found.advice = format!("Restart {them} with `--labels zone=NAME`.");
        return found;
    }
    let stops = |region: &&Region| zones.values().any(|lost| region.spare(lost) < 0);
    let endangered = cluster.regions.iter().filter(stops).count();
    let all = cluster.regions.len();
    let outlook = match endangered {
        0 if cluster.is_complete && survive_zone(cluster) => {
            "It survives the loss of any zone.".to_owned()
        }
        0 if cluster.is_complete => {
            "Its data survives the loss of any zone, but its schedulers may not.".to_owned()
        }
        0 => "No zone is known to be indispensable.".to_owned(),
        _ => format!("The loss of a zone can stop {endangered} of {all} regions."),
    };
    let sizes: Vec<String> =
        zones.iter().map(|(zone, ids)| format!("{zone} {}", ids.len())).collect();
    found.text = format!("{} {outlook} Stores by zone: {}.", found.text, sizes.join(", "));

    let leaving = cluster.stores_that(|store| store.state == StoreState::Leaving);
    let minority = cluster.replicas.saturating_sub(1) / 2;
    let places =
        |ids: &Vec<StoreId>| ids.iter().filter(|id| !leaving.contains(id)).take(minority).count();
    if endangered > 0 && zones.values().map(places).sum::<usize>() >= cluster.replicas {
        found.level = Level::Repairing;
        "Replicas move to other zones.".clone_into(&mut found.title);
    } else if found.advice.is_empty() {
        found.advice = advice(&zones, endangered > 0);
    }
    found
}

fn advice(zones: &BTreeMap<&str, Vec<StoreId>>, needs_zone: bool) -> String {
    if needs_zone {
        return "Add stores in another zone: each zone must hold less than half of the replicas."
            .to_owned();
    }
    // A mistyped name looks like a zone of its own.
    let lonely: Vec<StoreId> =
        zones.values().filter(|ids| ids.len() == 1).map(|ids| ids[0]).collect();
    if lonely.is_empty() || lonely.len() == zones.len() {
        return String::new();
    }
    let are = plural(lonely.len(), "is", "are each");
    format!("{} {are} alone in a zone; check the spelling of the labels.", stores(&lonely))
}

#[cfg(test)]
mod tests {
    use proto::StoreId;

    use std::sync::Arc;

    use super::{Cluster, Level, Region};
    use crate::assess::assess;
    use crate::cluster::Store;

    #[test]
    fn only_a_cluster_that_survives_the_loss_of_any_zone_says_so() {
        let cases: [(&str, &[u64], Level, bool, &str); 7] = [
            ("a,b,c", &[1, 2, 3], Level::Healthy, true, "a 1, b 1, c 1."),
            ("a,b,c,a", &[1, 2, 4], Level::Repairing, false, "can stop 1 of 1 regions"),
            ("a,b,c,a", &[1, 2, 3, 4], Level::Repairing, false, "can stop 1 of 1 regions"),
            ("a,b,a,b", &[1, 2, 3], Level::Healthy, false, "Add stores in another zone"),
            ("a,b,", &[1, 2, 3], Level::Action, false, "Store 3 has no zone"),
            ("a,b,c,a,b,c,cc", &[1, 2, 3], Level::Healthy, true, "Store 7 is alone"),
            (",,", &[1, 2, 3], Level::Healthy, false, "any one store"),
        ];
        for (zones, stores, level, survives, part) in cases {
            let store = |(id, zone): (u64, &str)| Store {
                id: StoreId::new(id),
                zone: zone.into(),
                ..Store::default()
            };
            let region = Region {
                stores: stores.iter().copied().map(StoreId::new).collect(),
                leader: Some(StoreId::new(1)),
                ..Region::default()
            };
            let found = assess(&Cluster {
                has_scheduler: true,
                replicas: 3,
                stores: (1..).zip(zones.split(',')).map(store).collect(),
                regions: Arc::new(vec![region]),
                is_complete: true,
                ..Cluster::default()
            });
            let says_so = found.text.contains("survives the loss of any zone");
            assert_eq!((found.level, says_so), (level, survives), "{found:?}");
            assert!(format!("{found:?}").contains(part), "{found:?}");
        }
    }
}
