//! Appends are atomic: an appended value remains, occurs once, has the same place in the order of
//! all lists, and is in all lists to which one command has appended it.

use std::collections::{BTreeMap, BTreeSet};

use super::{Property, Verdict};

pub(crate) static PROPERTY: Property = Property {
    name: "an appended value remains in its list, once, and in the same order for all readers",
    source: "a write is rejected if the term or epoch of its read has changed, and apply is atomic",
};

/// The appended values, and the lists that clients have read.
#[derive(Debug, Default)]
pub(crate) struct Lists {
    /// The list that was read with this value as its last element.
    seen: BTreeMap<(usize, u64), Vec<u64>>,
    acknowledged: BTreeSet<(usize, u64)>,
    /// The keys to which one command appends a value.
    together: BTreeMap<u64, Vec<usize>>,
}

impl Lists {
    /// Records a command that appends `id` to these keys.
    pub(crate) fn begin(&mut self, id: u64, keys: &[usize]) {
        self.together.insert(id, keys.to_vec());
    }

    /// Records the acknowledgement of an append.
    pub(crate) fn appended(&mut self, key: usize, id: u64) {
        self.acknowledged.insert((key, id));
    }

    /// Checks lists that were read in one state.
    pub(crate) fn read(&mut self, lists: &BTreeMap<usize, Vec<u64>>) -> Verdict {
        for (key, list) in lists {
            for id in list {
                let others = self.together.get(id).into_iter().flatten();
                let lacks =
                    |other: &&usize| lists.get(*other).is_some_and(|list| !list.contains(id));
                if let Some(other) = others.into_iter().find(lacks) {
                    let what = format!("{id} is in key {key}, but not in key {other}");
                    return Err(PROPERTY.violated(what));
                }
            }
            let Some(last) = list.last() else { continue };
            let known = self.seen.entry((*key, *last)).or_insert_with(|| list.clone());
            PROPERTY.require(known == list, || {
                format!("key {key} was read as {known:?} and as {list:?}")
            })?;
        }
        Ok(())
    }

    /// Checks all reads and appends against the lists at the end.
    pub(crate) fn verify(&self, finally: &BTreeMap<usize, Vec<u64>>) -> Verdict {
        for (key, list) in finally {
            let distinct: BTreeSet<_> = list.iter().collect();
            PROPERTY.require(distinct.len() == list.len(), || {
                format!("key {key} contains a value twice: {list:?}")
            })?;
        }
        for ((key, _), seen) in &self.seen {
            let Some(list) = finally.get(key) else { continue };
            PROPERTY.require(list.starts_with(seen), || {
                format!("key {key} was read as {seen:?}, but is {list:?} at the end")
            })?;
        }
        for (key, id) in &self.acknowledged {
            let Some(list) = finally.get(key) else { continue };
            PROPERTY.require(list.contains(id), || {
                format!("{id} was appended to key {key}, which is {list:?} at the end")
            })?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lost_and_partial_appends_are_detected() {
        let mut lists = Lists::default();
        lists.begin(1, &[1, 3]);
        lists.appended(1, 1);
        let state =
            |one: &[u64], other: &[u64]| BTreeMap::from([(1, one.into()), (3, other.into())]);
        assert!(lists.read(&state(&[1], &[1])).is_ok());
        assert!(lists.read(&state(&[1], &[])).is_err());
        assert!(lists.verify(&state(&[1, 2], &[1])).is_ok());
        assert!(lists.verify(&state(&[2], &[1])).is_err(), "1 is lost");
        assert!(lists.verify(&state(&[1, 1], &[1])).is_err(), "1 is there twice");
    }
}
