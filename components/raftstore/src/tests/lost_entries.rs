//! A store whose directory was restored from a copy.

use engine::{Cf, Durability, Engine, KeyRange, WriteBatch};

use super::cluster::{Cluster, FIRST};

/// Returns a batch that restores the present content of an engine.
fn copy_of(engine: &dyn Engine) -> WriteBatch {
    let snapshot = engine.snapshot().unwrap();
    let mut copy = WriteBatch::new();
    for &cf in engine.layout().cfs() {
        copy.delete_range(cf, "", "");
        let mut cursor = snapshot.cursor(cf, KeyRange::ALL).unwrap();
        let mut is_valid = cursor.seek_to_first().unwrap();
        while is_valid {
            copy.put(cf, cursor.key().to_vec(), cursor.value().to_vec());
            is_valid = cursor.next().unwrap();
        }
    }
    copy
}

#[test]
fn a_store_that_has_lost_acknowledged_entries_stops() {
    let mut cluster = Cluster::three();
    cluster.lead(FIRST, 1);
    cluster.put("a", "before the copy");
    cluster.converge(FIRST);
    let engines = cluster.at(3).engines();
    let copies = [engines.kv, engines.raft].map(|engine| copy_of(&*engine));
    cluster.put("b", "after the copy");
    cluster.converge(FIRST);

    cluster.at(3).crash(0);
    let engines = cluster.at(3).engines();
    for (engine, copy) in [&engines.kv, &engines.raft].into_iter().zip(&copies) {
        engine.write(copy, Durability::Synced).unwrap();
    }
    assert_eq!(engines.kv.get(Cf::Default, b"b").unwrap(), None);
    cluster.start(3);
    cluster.tick_until("the store stops", |cluster| cluster.at(3).stopped.is_some());
    let reason = cluster.at(3).stopped.clone().unwrap();
    assert!(reason.contains("its data directory is an older copy"), "{reason}");
}
