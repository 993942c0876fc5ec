//! The buffered writes of a transaction. The client sends them only at the commit.

use std::collections::BTreeMap;
use std::ops::Bound;

use bytes::Bytes;
use proto::tikvpb::{Mutation, Op};

use crate::Entry;
use crate::batch_get::by_key;

/// The writes by key. The last write of a key wins.
#[derive(Debug, Default)]
pub(crate) struct Buffer {
    writes: BTreeMap<Bytes, Write>,
}

/// A write.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Write {
    /// Writes this value.
    Put(Bytes),
    /// Deletes the key.
    Delete,
    /// Locks the key, and does not change it.
    Lock,
}

impl Buffer {
    /// Adds a write, which replaces an earlier write of the same key. A lock replaces nothing, because every
    /// write also locks the key.
    pub(crate) fn write(&mut self, key: Bytes, write: Write) {
        if write == Write::Lock && self.writes.contains_key(&key) {
            return;
        }
        self.writes.insert(key, write);
    }

    /// Returns the write of a key.
    pub(crate) fn get(&self, key: &[u8]) -> Option<&Write> {
        self.writes.get(key)
    }

    /// Returns whether there is nothing to commit.
    pub(crate) fn is_empty(&self) -> bool {
        self.writes.is_empty()
    }

    /// Returns the number of writes in a range, without locks.
    pub(crate) fn count(&self, start: &Bytes, end: &Bytes) -> usize {
        self.range(start, end).count()
    }

    /// Returns the writes in a range, without locks.
    pub(crate) fn range<'a>(
        &'a self,
        start: &Bytes,
        end: &'a Bytes,
    ) -> impl Iterator<Item = (&'a Bytes, &'a Write)> {
        let from = (Bound::Included(start.clone()), Bound::Unbounded);
        let writes = self.writes.range::<Bytes, _>(from);
        let inside = writes.take_while(|(key, _)| proto::region::is_before_end(key, end));
        inside.filter(|(_, write)| **write != Write::Lock)
    }

    /// Applies the writes to the pairs of a range.
    pub(crate) fn overlay(&self, read: Vec<Entry>, start: &Bytes, end: &Bytes) -> Vec<Entry> {
        let mut merged = by_key(read);
        for (key, write) in self.range(start, end) {
            match write {
                Write::Put(value) => {
                    merged.insert(key.clone(), Entry::unversioned(key.clone(), value.clone()));
                }
                Write::Delete | Write::Lock => drop(merged.remove(key)),
            }
        }
        merged.into_values().collect()
    }

    /// Returns the writes in the order of their keys.
    pub(crate) fn into_mutations(self) -> Vec<Mutation> {
        let mutation = |(key, write)| {
            let (op, value) = match write {
                Write::Put(value) => (Op::Put, value),
                Write::Delete => (Op::Del, Bytes::new()),
                Write::Lock => (Op::Lock, Bytes::new()),
            };
            Mutation { op: op.into(), key, value, ..Mutation::default() }
        };
        self.writes.into_iter().map(mutation).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bytes(text: &'static str) -> Bytes {
        Bytes::from_static(text.as_bytes())
    }

    #[test]
    fn buffered_writes_overlay_the_snapshot() {
        let mut buffer = Buffer::default();
        assert!(buffer.is_empty());
        for (key, write) in [
            ("b", Write::Put(bytes("2"))),
            ("c", Write::Delete),
            ("d", Write::Lock),
            ("b", Write::Put(bytes("3"))),
            ("b", Write::Lock),
            ("x", Write::Put(bytes("9"))),
        ] {
            buffer.write(bytes(key), write);
        }
        let last = Write::Put(bytes("3"));
        assert_eq!(buffer.get(b"b"), Some(&last), "a lock must not replace the last write");
        assert_eq!((buffer.get(b"c"), buffer.get(b"e")), (Some(&Write::Delete), None));
        let read = [("a", "1"), ("c", "1"), ("d", "1")];
        let read = read.map(|(key, value)| Entry::unversioned(bytes(key), bytes(value))).to_vec();
        let seen = buffer.overlay(read, &bytes("a"), &bytes("m"));
        let seen: Vec<_> = seen.iter().map(|it| (&it.key[..], &it.value[..])).collect();
        assert_eq!(seen, [(&b"a"[..], &b"1"[..]), (b"b", b"3"), (b"d", b"1")]);
        assert_eq!(buffer.count(&bytes(""), &bytes("")), 3);
        let ops: Vec<i32> = buffer.into_mutations().iter().map(|mutation| mutation.op).collect();
        assert_eq!(ops, [Op::Put, Op::Del, Op::Lock, Op::Put].map(i32::from));
    }
}
