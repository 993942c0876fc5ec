//! Writes: a batch becomes the data of an entry, and the entry becomes part of a batch on each replica.
//!
//! ```text
//! 01   version   change  change  ...      a change:   what   key   value
//!      of the                                         put or delete, and the column family: one byte
//!      region                                                keys and values: the length, and the bytes
//! ```
//!
//! A range delete has its start as the key, and its end as the value. It is clipped to the end of the region.
//!
//! Numbers are varints. Lengths are the signed ones of [`codec::varint`]. A replica takes keys and values
//! out of the entry without copying them.

use bytes::Bytes;
use codec::varint;
use engine::{Cf, Op, WriteBatch};
use proto::Timestamp;
use proto::raft_serverpb::DeletedRange;

use super::entry::{self, WRITE};
use super::{Applier, ApplyContext, Executed, check_key, malformed};
use crate::error::RegionError;
use crate::{range_deletes, safe_point};

/// The tag byte of a put, without the column family bits.
const PUT: u8 = 0x00;
/// The tag byte of a delete, without the column family bits.
const DELETE: u8 = 0x10;
/// The tag byte of a range delete, without the column family bits.
const DELETE_RANGE: u8 = 0x20;
/// The bits of the tag byte that contain the number of the column family.
const CF_BITS: u8 = 0x0f;

/// The minimum estimated size of a deleted record.
const DELETED_BYTES_MIN: usize = 256;

/// A decoded change of an entry.
struct Change<'a> {
    cf: Cf,
    key: &'a [u8],
    /// `None` deletes the key.
    value: Option<&'a [u8]>,
    /// With an end, the change deletes the range that begins at the key.
    end: Option<&'a [u8]>,
}

/// Encodes a batch as the data of an entry. [`Peer::admit`](crate::peer::Peer::admit) has checked its changes.
pub(crate) fn encode_write(version: u64, batch: &WriteBatch) -> Bytes {
    let mut data = entry::begin(WRITE, version, batch.size_bytes());
    for op in batch.ops() {
        match op {
            Op::Put { cf, key, value } => {
                data.push(PUT | number(*cf));
                varint::encode_compact(&mut data, key);
                varint::encode_compact(&mut data, value);
            }
            Op::Delete { cf, key } => {
                data.push(DELETE | number(*cf));
                varint::encode_compact(&mut data, key);
            }
            Op::DeleteRange { cf, start, end } => {
                data.push(DELETE_RANGE | number(*cf));
                varint::encode_compact(&mut data, start);
                varint::encode_compact(&mut data, end);
            }
        }
    }
    data.into()
}

/// The number of a column family in entries.
fn number(cf: Cf) -> u8 {
    match cf {
        Cf::Default => 0,
        Cf::Lock => 1,
        Cf::Write => 2,
        Cf::Raw => 3,
        Cf::Local => 4,
        Cf::Expiry => 5,
    }
}

impl<'a> Change<'a> {
    /// Takes the next change from `input`. Returns `None` at the end, and if the bytes are not a change;
    /// `input` is empty only at the end.
    fn take(input: &mut &'a [u8]) -> Option<Change<'a>> {
        let (&what, mut rest) = input.split_first()?;
        let cf = match what & CF_BITS {
            0 => Cf::Default,
            1 => Cf::Lock,
            2 => Cf::Write,
            3 => Cf::Raw,
            4 => Cf::Local,
            5 => Cf::Expiry,
            _ => return None,
        };
        let key = varint::decode_compact(&mut rest).ok()?;
        let (value, end) = match what & !CF_BITS {
            PUT => (Some(varint::decode_compact(&mut rest).ok()?), None),
            DELETE => (None, None),
            DELETE_RANGE => {
                let end = varint::decode_compact(&mut rest).ok()?;
                // `check_key` later sees only the start of the range, so the length of the end is checked here.
                if end.len() > engine::MAX_KEY_BYTES {
                    return None;
                }
                (None, Some(end))
            }
            _ => return None,
        };
        *input = rest;
        Some(Change { cf, key, value, end })
    }
}

/// The entry of a write, all of whose changes parse.
struct Write<'a> {
    data: &'a Bytes,
    /// The version of the region when the write was proposed.
    version: u64,
    /// The changes of the region's data.
    changes: Vec<Change<'a>>,
    /// The highest [safe point](crate::safe_point) in the entry, or zero.
    safe_point: Timestamp,
    /// The [range deletes](range_deletes) of transactional keys in the entry.
    deleted_ranges: Vec<DeletedRange>,
}

impl<'a> Write<'a> {
    fn decode(data: &'a Bytes) -> Option<Self> {
        let (version, mut rest) = entry::split_version(data)?;
        let mut changes = Vec::new();
        let mut safe_point = Timestamp::ZERO;
        let mut deleted_ranges = Vec::new();
        while let Some(change) = Change::take(&mut rest) {
            if change.cf != Cf::Local {
                changes.push(change);
                continue;
            }
            // A change in `Cf::Local` is not written as it is. It must be a put that carries either a deleted range
            // or a safe point, and anything else makes the whole entry malformed.
            let value = change.value?;
            if let Some(range) = range_deletes::parse(change.key, value) {
                deleted_ranges.push(range);
            } else {
                let raised = safe_point::parse(change.key, value)?;
                safe_point = safe_point.max(raised);
            }
        }
        if !rest.is_empty() {
            // The loop has stopped at bytes that are not a change.
            return None;
        }
        Some(Write { data, version, changes, safe_point, deleted_ranges })
    }
}

/// Returns the last key that an entry writes into a column family.
pub(crate) fn last_written(data: &Bytes, cf: Cf) -> Option<Bytes> {
    if !data.starts_with(&[WRITE]) {
        return None;
    }
    let (_, mut rest) = entry::split_version(data)?;
    let mut last = None;
    while let Some(change) = Change::take(&mut rest) {
        if change.cf == cf && change.value.is_some() {
            last = Some(data.slice_ref(change.key));
        }
    }
    last
}

impl Applier {
    /// Updates the estimate of deleted bytes for a put or delete. The true size of a deleted record would cost a read.
    fn estimate_deleted(&mut self, cf: Cf, value: Option<&[u8]>) {
        match (cf, value) {
            (Cf::Default | Cf::Raw, Some(value)) => self.last_value_bytes = value.len(),
            (Cf::Default | Cf::Raw | Cf::Write, None) => {
                self.bytes_deleted += self.last_value_bytes.max(DELETED_BYTES_MIN) as u64;
            }
            (Cf::Write, Some(_)) | (Cf::Lock | Cf::Expiry | Cf::Local, _) => {}
        }
    }

    /// Adds all changes of a write to the batch, or none of them. The write is rejected if it does not parse, if it is
    /// for another version of the region, or if a key is too long or outside the region.
    pub(super) fn write(
        &mut self,
        data: &Bytes,
        context: &mut ApplyContext,
    ) -> Result<Executed, RegionError> {
        // The leader has checked the write before it proposed it, but a split may be earlier in the log. All
        // checks come before the first change, because other entries share the batch and nothing can be undone.
        let write = Write::decode(data).ok_or_else(malformed)?;
        self.check_version(write.version)?;
        for change in &write.changes {
            check_key(&self.region, change.key)?;
        }
        self.add_to_batch(&write, context);
        Ok(Executed::Written)
    }

    /// Adds the changes of a checked write to the batch, and counts them for splits and for the garbage collection.
    fn add_to_batch(&mut self, write: &Write<'_>, context: &mut ApplyContext) {
        context.safe_point = context.safe_point.max(write.safe_point);
        let data = write.data;
        let batch = &mut context.batch;
        let before = batch.size_bytes();
        let mut has_range = false;
        let mut has_txn_range = false;
        for &Change { cf, key, value, end } in &write.changes {
            self.records_written += u64::from(cf == Cf::Write && value.is_some());
            self.estimate_deleted(cf, value);
            let key = data.slice_ref(key);
            if let Some(end) = end {
                // All regions of a store share one engine, so a longer range would delete the keys of a neighbour.
                let is_inside = proto::region::ends_within(end, &self.region.end_key);
                let end = if is_inside { data.slice_ref(end) } else { self.region.end_key.clone() };
                batch.delete_range(cf, key, end);
                has_range = true;
                has_txn_range |= !cf.has_raw_keys();
                continue;
            }
            match value {
                Some(value) => batch.put(cf, key, data.slice_ref(value)),
                None => batch.delete(cf, key),
            }
        }
        self.state.range_deletes += u64::from(has_txn_range);
        range_deletes::forget_until(&mut self.state, write.safe_point);
        for range in &write.deleted_ranges {
            range_deletes::record(&mut self.state, range);
        }
        if has_range {
            // The range may have contained anything, so the region is measured again.
            self.bytes_deleted += 1 << 40;
            self.records_written += u64::from(u32::MAX);
        }
        self.bytes_written += (batch.size_bytes() - before) as u64;
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn changes() -> impl Strategy<Value = Vec<(usize, Vec<u8>, Option<Vec<u8>>)>> {
        let bytes = |max| prop::collection::vec(any::<u8>(), 0..max);
        prop::collection::vec((0..Cf::DATA.len(), bytes(80), prop::option::of(bytes(200))), 0..20)
    }

    /// docs/internals/data-format.md shows this entry.
    #[test]
    fn the_format_on_disk_is_as_documented() {
        let mut batch = WriteBatch::new();
        batch.put(Cf::Default, "k", "v");
        batch.delete(Cf::Lock, "k");
        let documented = [0x01, 0x03, 0x00, 0x02, 0x6b, 0x02, 0x76, 0x11, 0x02, 0x6b];
        assert_eq!(encode_write(3, &batch), &documented[..]);
    }

    proptest! {
        #[test]
        fn a_write_is_decoded_as_it_was_and_is_not_larger_than_estimated(
            version in any::<u64>(), changes in changes()
        ) {
            let mut batch = WriteBatch::new();
            for (cf, key, value) in changes {
                match value {
                    Some(value) => batch.put(Cf::DATA[cf], key, value),
                    None => batch.delete(Cf::DATA[cf], key),
                }
            }
            let data = encode_write(version, &batch);
            prop_assert!(data.len() <= entry::HEAD_BYTES_MAX + batch.size_bytes());
            let (decoded, mut rest) = entry::split_version(&data).unwrap();
            prop_assert_eq!(decoded, version);
            for op in batch.ops() {
                let Change { cf, key, value, .. } = Change::take(&mut rest).unwrap();
                let key = data.slice_ref(key);
                let value = value.map(|value| data.slice_ref(value));
                let decoded = match value {
                    Some(value) => Op::Put { cf, key, value },
                    None => Op::Delete { cf, key },
                };
                prop_assert_eq!(op, &decoded);
            }
            prop_assert!(rest.is_empty());
        }
    }
}
