//! A RocksDB snapshot that keeps its database open.

use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use rocksdb::{ReadOptions, ReadTier};
use self_cell::self_cell;

use super::Opened;
use super::cursor::RocksCursor;
use super::failure::on_read;
use crate::cache_only::HAS_MISSED;
use crate::{Cf, Cursor, KeyRange, Result, Snapshot};

type DbSnapshot<'a> = rocksdb::Snapshot<'a>;

self_cell!(
    /// A RocksDB snapshot borrows the database. This one is passed to other threads and tasks, so
    /// it shares the ownership.
    struct OwnedSnapshot {
        owner: Arc<Opened>,
        #[covariant]
        dependent: DbSnapshot,
    }
);

pub(super) struct RocksSnapshot {
    snapshot: OwnedSnapshot,
    /// For point reads from the disk, and from the cache. Each is created only once, because that takes as long as a
    /// short read.
    point: [OnceLock<ReadOptions>; 2],
}

impl RocksSnapshot {
    pub(super) fn new(opened: Arc<Opened>) -> Self {
        let snapshot = OwnedSnapshot::new(opened, |opened| opened.db.snapshot());
        RocksSnapshot { snapshot, point: [OnceLock::new(), OnceLock::new()] }
    }

    fn point(&self) -> &ReadOptions {
        self.point[usize::from(is_cache_only())].get_or_init(|| {
            let mut point = read_options();
            point.set_snapshot(self.snapshot.borrow_dependent());
            point
        })
    }

    fn iterate(&self, cf: Cf, options: ReadOptions) -> Box<dyn Cursor + '_> {
        let opened = self.snapshot.borrow_owner();
        let iterator =
            self.snapshot.borrow_dependent().raw_iterator_cf_opt(opened.handle(cf), options);
        Box::new(RocksCursor::new(iterator, &opened.path))
    }
}

impl Snapshot for RocksSnapshot {
    fn get(&self, cf: Cf, key: &[u8]) -> Result<Option<Bytes>> {
        let opened = self.snapshot.borrow_owner();
        let value = opened.db.get_pinned_cf_opt(opened.handle(cf), key, self.point());
        let value = value.map_err(|error| on_read(&opened.path, &error))?;
        Ok(value.map(|value| Bytes::copy_from_slice(&value)))
    }

    fn get_many(&self, cf: Cf, keys: &[&[u8]]) -> Result<Vec<Option<Bytes>>> {
        if is_cache_only() {
            // For many keys, RocksDB reads some missing blocks nevertheless, and reports others as empty values.
            return keys.iter().map(|key| self.get(cf, key)).collect();
        }
        let opened = self.snapshot.borrow_owner();
        // Otherwise RocksDB sorts them itself.
        let sorted = keys.is_sorted();
        let handle = opened.handle(cf);
        let values =
            opened.db.batched_multi_get_cf_opt(&handle, keys.iter().copied(), sorted, self.point());
        let responses = values.into_iter().map(|response| match response {
            Ok(value) => Ok(value.map(|value| Bytes::copy_from_slice(&value))),
            Err(error) => Err(on_read(&opened.path, &error)),
        });
        responses.collect()
    }

    fn cursor<'a>(&'a self, cf: Cf, range: KeyRange<'_>) -> Result<Box<dyn Cursor + 'a>> {
        Ok(self.iterate(cf, within(range)))
    }

    fn uncached_cursor<'a>(&'a self, cf: Cf, range: KeyRange<'_>) -> Result<Box<dyn Cursor + 'a>> {
        let mut options = within(range);
        options.fill_cache(false);
        Ok(self.iterate(cf, options))
    }
}

fn is_cache_only() -> bool {
    HAS_MISSED.get().is_some()
}

fn read_options() -> ReadOptions {
    let mut options = ReadOptions::default();
    if is_cache_only() {
        options.set_read_tier(ReadTier::BlockCache);
    }
    options
}

/// Returns the options of an iterator over `range`.
fn within(range: KeyRange<'_>) -> ReadOptions {
    let mut options = read_options();
    options.set_total_order_seek(true);
    if range.is_empty() {
        // RocksDB does not define the meaning of reversed bounds. No key is between these.
        options.set_iterate_lower_bound(b"\0".as_slice());
        options.set_iterate_upper_bound(b"\0".as_slice());
    } else {
        if !range.start.is_empty() {
            options.set_iterate_lower_bound(range.start);
        }
        if !range.end.is_empty() {
            options.set_iterate_upper_bound(range.end);
        }
    }
    options
}
