//! Large writes of new, ascending keys are ingested. The fixture does that from 1 KiB on.

use std::sync::Arc;

use engine::{Cf, Engine, Faults, WriteBatch};
use proto::RegionId;
use util::mark;

use super::apply::Fixture;
use crate::state;

/// Returns puts, each with the size of its value.
fn puts(changes: &[(Cf, &'static str, usize)]) -> WriteBatch {
    let mut batch = WriteBatch::new();
    for &(cf, key, bytes) in changes {
        batch.put(cf, key, vec![7; bytes]);
    }
    batch
}

fn has(kv: &dyn Engine, cf: Cf, key: &str) -> bool {
    kv.get(cf, key.as_bytes()).unwrap().is_some()
}

#[test]
fn only_large_writes_of_new_ascending_keys_are_ingested() {
    let ingested = || mark::hits("an entry is ingested");
    let mut fixture = Fixture::new();
    for (changes, is_ingested) in [
        (&[(Cf::Raw, "b", 600), (Cf::Raw, "d", 600)][..], true),
        (&[(Cf::Default, "b", 1200), (Cf::Write, "b", 10)], true),
        (&[(Cf::Raw, "e", 400), (Cf::Raw, "f", 400)], false),
        (&[(Cf::Raw, "h", 600), (Cf::Raw, "g", 600)], false),
        (&[(Cf::Raw, "i", 600), (Cf::Raw, "i", 600)], false),
        (&[(Cf::Raw, "a", 600), (Cf::Raw, "c", 600)], false),
        (&[(Cf::Raw, "d", 1200)], false),
        (&[(Cf::Default, "x", 1200), (Cf::Lock, "x", 10)], false),
    ] {
        let before = ingested();
        let entry = fixture.write_batch(&puts(changes));
        fixture.apply_one(entry).unwrap();
        assert_eq!(ingested() > before, is_ingested, "{changes:?}");
        for &(cf, key, bytes) in changes {
            let found = fixture.kv.get(cf, key.as_bytes()).unwrap();
            assert_eq!(found.map(|value| value.len()), Some(bytes), "{key} of {changes:?}");
        }
    }
}

#[test]
fn after_a_crash_ingested_data_is_at_most_one_entry_ahead() {
    let mut states = Vec::new();
    for writes in 0..=4 {
        let faults = Faults::none();
        let mut fixture = Fixture::with(Arc::clone(&faults));
        let earlier = fixture.write(&[("a", "1")]);
        let bulk = fixture.write_batch(&puts(&[(Cf::Write, "b", 1200), (Cf::Default, "b", 10)]));
        faults.fail_write_after(writes);
        fixture.begin(vec![earlier, bulk]);

        let kv = fixture.kv.crash(0);
        let applied = state::apply_state(&kv, RegionId::new(1)).unwrap().unwrap_or_default();
        states.push((applied.applied_index, has(&kv, Cf::Default, "b"), has(&kv, Cf::Write, "b")));
    }
    states.dedup();
    let expected = [(0, false, false), (6, false, false), (6, true, false), (6, true, true)];
    assert_eq!(states, expected, "the applied index, the value, and its commit record");
}
