//! Changes that are written together.

use bytes::Bytes;

use crate::Cf;

/// The maximum length of a key. The layers above accept only shorter keys. The engine relies on
/// the limit to have a key that is greater than all others.
pub const MAX_KEY_BYTES: usize = 16 * 1024;

/// The memory overhead of an operation in a batch, in addition to its key and value.
const OP_OVERHEAD_BYTES: usize = 16;

/// One change. An empty value is a value, and only a delete deletes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Op {
    /// Sets the value of a key.
    Put {
        /// The column family.
        cf: Cf,
        /// The key, with at most [`MAX_KEY_BYTES`].
        key: Bytes,
        /// The value, which may be empty.
        value: Bytes,
    },
    /// Deletes a key, which need not exist.
    Delete {
        /// The column family.
        cf: Cf,
        /// The key.
        key: Bytes,
    },
    /// Deletes all keys of a half-open range.
    DeleteRange {
        /// The column family.
        cf: Cf,
        /// The first key of the range.
        start: Bytes,
        /// The end of the range, which is not part of it. Empty means that the range has no end.
        end: Bytes,
    },
}

/// Changes that are written together or not at all, in the order in which they were added.
///
/// Keys and values are [`Bytes`], so a value from a socket is not copied.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WriteBatch {
    ops: Vec<Op>,
    size_bytes: usize,
}

impl WriteBatch {
    /// Creates an empty batch.
    pub fn new() -> Self {
        WriteBatch::default()
    }

    /// Sets the value of `key`.
    pub fn put(&mut self, cf: Cf, key: impl Into<Bytes>, value: impl Into<Bytes>) {
        let key = checked(key.into());
        let value = value.into();
        self.size_bytes += key.len() + value.len() + OP_OVERHEAD_BYTES;
        self.ops.push(Op::Put { cf, key, value });
    }

    /// Deletes `key`.
    pub fn delete(&mut self, cf: Cf, key: impl Into<Bytes>) {
        let key = checked(key.into());
        self.size_bytes += key.len() + OP_OVERHEAD_BYTES;
        self.ops.push(Op::Delete { cf, key });
    }

    /// Deletes all keys in `[start, end)`. An empty `end` means that the range has no end.
    pub fn delete_range(&mut self, cf: Cf, start: impl Into<Bytes>, end: impl Into<Bytes>) {
        let start = checked(start.into());
        let end = checked(end.into());
        self.size_bytes += start.len() + end.len() + OP_OVERHEAD_BYTES;
        self.ops.push(Op::DeleteRange { cf, start, end });
    }

    /// Appends the changes of `other`.
    pub fn append(&mut self, mut other: WriteBatch) {
        self.ops.append(&mut other.ops);
        self.size_bytes += other.size_bytes;
    }

    /// Replaces the keys of all puts and deletes in a column family.
    pub fn map_keys(&mut self, cf: Cf, map: impl Fn(&[u8]) -> Bytes) {
        for op in &mut self.ops {
            if let Op::Put { cf: own, key, .. } | Op::Delete { cf: own, key } = op
                && *own == cf
            {
                let mapped = checked(map(key));
                self.size_bytes = self.size_bytes - key.len() + mapped.len();
                *key = mapped;
            }
        }
    }

    /// Removes all changes, and keeps the memory for the next ones.
    pub fn clear(&mut self) {
        self.ops.clear();
        self.size_bytes = 0;
    }

    /// Returns the changes in order.
    pub fn ops(&self) -> &[Op] {
        &self.ops
    }

    /// Returns the number of changes.
    pub fn len(&self) -> usize {
        self.ops.len()
    }

    /// Returns whether there are no changes.
    pub fn is_empty(&self) -> bool {
        self.ops.is_empty()
    }

    /// Returns approximately how many bytes the batch contains. Callers use this to limit a batch.
    pub fn size_bytes(&self) -> usize {
        self.size_bytes
    }
}

fn checked(key: Bytes) -> Bytes {
    assert!(key.len() <= MAX_KEY_BYTES, "a key of {} bytes reached the engine", key.len());
    key
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_batch_knows_its_size() {
        let mut batch = WriteBatch::new();
        assert!(batch.is_empty());
        batch.put(Cf::Default, &b"key"[..], &b"value"[..]);
        batch.delete(Cf::Lock, &b"k"[..]);
        let mut more = WriteBatch::new();
        more.delete_range(Cf::Write, &b"a"[..], &b""[..]);
        batch.append(more);
        assert_eq!((batch.len(), batch.size_bytes()), (3, 8 + 1 + 1 + 3 * OP_OVERHEAD_BYTES));
        batch.map_keys(Cf::Lock, |key| [key, b"!!"].concat().into());
        assert_eq!(batch.ops()[1], Op::Delete { cf: Cf::Lock, key: "k!!".into() });
        assert_eq!(batch.size_bytes(), 8 + 3 + 1 + 3 * OP_OVERHEAD_BYTES);
        batch.clear();
        assert_eq!((batch.len(), batch.size_bytes()), (0, 0));
    }

    #[test]
    #[should_panic(expected = "reached the engine")]
    fn oversized_key_panics() {
        WriteBatch::new().delete(Cf::Default, vec![0; MAX_KEY_BYTES + 1]);
    }
}
