//! The groups of an aggregation, numbered in the order of their first rows.
//!
//! A hash table contains the numbers of groups, and a list contains the groups. So the order of the
//! groups does not depend on the hashes.

use crate::analyze::hash::hash64;
use crate::error::Result;
use crate::memory::PlanMemory;

/// The initial size of the hash table, a power of two.
const SLOTS_MIN: usize = 64;

/// An empty slot of the hash table.
const FREE: u32 = u32::MAX;

/// The memory overhead of a group, in addition to its key and its states.
const GROUP_BYTES: usize = 32;

/// The groups by their keys.
#[derive(Debug)]
pub(crate) struct Groups {
    /// All keys, concatenated.
    keys: Vec<u8>,
    /// The end of each key.
    ends: Vec<usize>,
    hashes: Vec<u64>,
    /// The hash table, at most half full.
    slots: Vec<u32>,
    /// The size of the states of a group.
    state_bytes: usize,
}

impl Groups {
    pub(super) fn new(state_bytes: usize) -> Self {
        let slots = vec![FREE; SLOTS_MIN];
        Groups { keys: Vec::new(), ends: Vec::new(), hashes: Vec::new(), slots, state_bytes }
    }

    /// Returns the number of groups.
    pub(super) fn len(&self) -> usize {
        self.ends.len()
    }

    /// Returns the key of a group.
    pub(super) fn key(&self, group: usize) -> &[u8] {
        let start = if group == 0 { 0 } else { self.ends[group - 1] };
        &self.keys[start..self.ends[group]]
    }

    /// Returns the number of the group with this key. If there is none, it creates one.
    pub(super) fn number_of(&mut self, key: &[u8], memory: &mut PlanMemory<'_>) -> Result<usize> {
        let hash = hash64(key);
        let mut slot = self.first_slot(hash);
        while self.slots[slot] != FREE {
            let group = self.slots[slot] as usize;
            if self.hashes[group] == hash && self.key(group) == key {
                return Ok(group);
            }
            slot = (slot + 1) & (self.slots.len() - 1);
        }
        memory.take(key.len() + GROUP_BYTES + self.state_bytes)?;
        let group = self.len();
        self.keys.extend_from_slice(key);
        self.ends.push(self.keys.len());
        self.hashes.push(hash);
        self.slots[slot] = number(group);
        if self.len() * 2 > self.slots.len() {
            self.grow();
        }
        Ok(group)
    }

    /// Doubles the size of the hash table.
    fn grow(&mut self) {
        self.slots = vec![FREE; self.slots.len() * 2];
        for (group, hash) in self.hashes.iter().enumerate() {
            let mut slot = self.first_slot(*hash);
            while self.slots[slot] != FREE {
                slot = (slot + 1) & (self.slots.len() - 1);
            }
            self.slots[slot] = number(group);
        }
    }

    #[expect(clippy::cast_possible_truncation, reason = "only the low bits are used")]
    fn first_slot(&self, hash: u64) -> usize {
        hash as usize & (self.slots.len() - 1)
    }
}

fn number(group: usize) -> u32 {
    u32::try_from(group).expect("the memory of a request does not hold 2^32 groups")
}
