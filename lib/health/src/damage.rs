//! Assesses the stores that have corrupt or unreadable files.

use proto::StoreId;

use crate::assess::{Assessment, Level, assessment};
use crate::cluster::{Cluster, Store};

/// Why a damaged store cannot simply be left running.
const FILLS_UP: &str = "It still votes, but does not compact its files, so its disk fills up.";

/// Finds a damaged store whose replicas cannot move.
pub(crate) fn stranded(cluster: &Cluster, _: &[StoreId]) -> Option<Assessment> {
    let store = cluster.stores.iter().find(|it| it.is_damaged() && !it.obstacle.is_empty())?;
    let advice = format!(
        "The scheduler has to wait, because {}. See docs/operate/corruption.md.",
        store.obstacle
    );
    Some(assessment(Level::Action, title(store), FILLS_UP, advice))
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
        return Some(assessment(Level::Action, title(store), text, advice));
    }
    let is_moving = cluster.scheduling.repair.is_some();
    let level = if is_moving { Level::Repairing } else { Level::Action };
    let advice = "Check its disk, and keep it running while the scheduler moves its replicas to other stores. See \
                  docs/operate/corruption.md.";
    Some(assessment(level, title(store), FILLS_UP, advice))
}

fn title(store: &Store) -> String {
    format!("Store {} at {} {}.", store.id, store.address, store.damage)
}
