//! A hash of a region's data, by which its replicas are compared.

use engine::{Cf, KeyRange, Snapshot};
use proto::metapb::Region;
use util::progress::ProgressTracker;

use crate::error::Result;

/// Returns a hash of all keys and values of a region: their checksum, and their number. It is never zero.
/// Replicas have equal hashes at the same log entry, unless a replica has lost or changed data.
pub fn of(data: &dyn Snapshot, region: &Region, progress: &ProgressTracker) -> Result<u64> {
    let range = KeyRange::new(&region.start_key, &region.end_key);
    let mut checksum = crc32fast::Hasher::new();
    let mut records = 0u32;
    for cf in Cf::DATA {
        let mut cursor = data.uncached_cursor(cf, range)?;
        let mut is_valid = cursor.seek_to_first()?;
        while is_valid {
            let (key, value) = cursor.entry();
            // The hash includes the lengths, so that no byte can move from a key to its value.
            for part in [key, value] {
                checksum.update(&(part.len() as u64).to_le_bytes());
                checksum.update(part);
            }
            records = records.wrapping_add(1);
            progress.next_step();
            is_valid = cursor.next()?;
        }
        checksum.update(cf.name().as_bytes());
    }
    Ok(u64::from(checksum.finalize()) << 32 | u64::from(records))
}

#[cfg(test)]
mod tests {
    use engine::{Durability, Engine as _, Layout, MemoryEngine, WriteBatch};
    use proto::RegionId;

    use super::*;

    fn hash_of(rows: &[(Cf, &'static str, &'static str)]) -> u64 {
        let engine = MemoryEngine::new(Layout::Kv);
        let mut batch = WriteBatch::new();
        for (cf, key, value) in rows {
            batch.put(*cf, *key, *value);
        }
        engine.write(&batch, Durability::Unsynced).unwrap();
        of(
            &*engine.snapshot().unwrap(),
            &Region::new(RegionId::new(1), "b", "y"),
            &ProgressTracker::default(),
        )
        .unwrap()
    }

    #[test]
    fn hash_covers_exactly_the_region() {
        let base = hash_of(&[(Cf::Default, "b", "12"), (Cf::Write, "c", "3")]);
        let same = [(Cf::Write, "c", "3"), (Cf::Default, "a", "9"), (Cf::Default, "b", "12")];
        assert_eq!(hash_of(&same), base, "the order of writes, and what belongs to others");
        let others: [&[_]; 7] = [
            &[(Cf::Default, "b", "12"), (Cf::Write, "c", "3"), (Cf::Raw, "d", "")],
            &[],
            &[(Cf::Default, "b", "12")],
            &[(Cf::Default, "b", "12"), (Cf::Write, "c", "4")],
            &[(Cf::Default, "b1", "2"), (Cf::Write, "c", "3")],
            &[(Cf::Default, "b", "12"), (Cf::Lock, "c", "3")],
            &[(Cf::Default, "b", "12"), (Cf::Write, "c", "3"), (Cf::Write, "d", "")],
        ];
        for rows in others {
            assert_ne!(hash_of(rows), base, "{rows:?}");
        }
    }
}
