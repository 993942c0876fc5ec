//! Assesses the stores that have corrupt or unreadable files.

use proto::StoreId;

use crate::assess::{Assessment, Level, assessment};
use crate::cluster::{Cluster, Store};
use crate::words::{plural, stores};

/// Why a damaged store cannot simply be left running.
const FILLS_UP: &str = "It still votes, but does not compact its files, so its disk fills up.";

/// Finds a damaged store whose replicas cannot move.
pub(crate) fn stranded(cluster: &Cluster, _: &[StoreId]) -> Option<Assessment> {
    let store = cluster.stores.iter().find(|it| it.is_damaged() && !it.obstacle.is_empty())?;
    let advice = format!(
        "The scheduler has to wait, because {}. See docs/operate/corruption.md.",
        store.obstacle
    );
    Some(assessment(Level::Action, title(cluster, store), FILLS_UP, advice))
}

/// Finds a damaged store whose replicas are moving, or have moved.
pub(crate) fn evacuating(cluster: &Cluster, _: &[StoreId]) -> Option<Assessment> {
    let damaged = cluster.stores.iter().filter(|it| it.is_damaged() && it.obstacle.is_empty());
    let store = damaged.max_by_key(|store| store.replicas)?;
    let id = store.id;
    // A scheduler that does not know all regions cannot tell whether the store is empty.
    if store.replicas == 0 && cluster.is_verified() && cluster.is_complete {
        let text = "All its replicas have moved to other stores.";
        let advice =
            format!("Check its disk, and remove the store with `tinykv-ctl store remove {id}`.");
        return Some(assessment(Level::Action, title(cluster, store), text, advice));
    }
    let is_moving = cluster.scheduling.repair.is_some();
    if !is_moving && cluster.versions.len() > 1 {
        let advice = "Check its disk, and finish the upgrade. Its replicas do not move while this store or the scheduler \
                      runs version 0.6.0. See docs/operate/corruption.md.";
        return Some(assessment(Level::Action, title(cluster, store), FILLS_UP, advice));
    }
    let level = if is_moving { Level::Repairing } else { Level::Action };
    let advice = "Check its disk, and keep it running while the scheduler moves its replicas to other stores. See \
                  docs/operate/corruption.md.";
    Some(assessment(level, title(cluster, store), FILLS_UP, advice))
}

/// Describes one damaged store, and names the others, because each of them may need a new store.
fn title(cluster: &Cluster, store: &Store) -> String {
    let title = format!("Store {} at {} {}.", store.id, store.address, store.damage);
    let others = cluster.stores_that(|it| it.is_damaged() && it.id != store.id);
    if others.is_empty() {
        return title;
    }
    format!("{title} {} {} damaged too.", stores(&others), plural(others.len(), "is", "are"))
}
