//! What a replica reports when the replicas of its region are compared.

use crate::tinykvext::RegionStateResponse;

/// The result of reading all data of a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplicaHash {
    /// Replicas with equal data have equal numbers. The lower half is the number of records.
    Computed(u64),
    /// The data will never be readable again.
    Corrupt,
    /// A read has failed with an I/O error, so the data may still be good.
    ReadError,
}

impl RegionStateResponse {
    /// Reports the hash for the log entry at `index`.
    pub fn set_replica_hash(&mut self, index: u64, hash: ReplicaHash) {
        self.hash_index = index;
        (self.hash, self.is_corrupt) = match hash {
            ReplicaHash::Computed(hash) => (hash, false),
            ReplicaHash::Corrupt => (0, true),
            ReplicaHash::ReadError => (0, false),
        };
    }

    /// Returns the hash for the log entry at `index`, if the replica has it.
    pub fn replica_hash(&self, index: u64) -> Option<ReplicaHash> {
        if self.is_corrupt {
            // A replica whose snapshot is corrupt applies no entries, so its report holds for all of them.
            return [0, index].contains(&self.hash_index).then_some(ReplicaHash::Corrupt);
        }
        (self.hash_index == index).then_some(match self.hash {
            0 => ReplicaHash::ReadError,
            hash => ReplicaHash::Computed(hash),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::ReplicaHash::{Computed, Corrupt, ReadError};
    use super::*;

    #[test]
    fn a_hash_belongs_to_its_entry_unless_the_replica_applies_none() {
        let mut state = RegionStateResponse::default();
        assert_eq!(state.replica_hash(9), None);
        for hash in [Computed(5), Corrupt, ReadError] {
            state.set_replica_hash(9, hash);
            assert_eq!([state.replica_hash(9), state.replica_hash(10)], [Some(hash), None]);
        }
        state.set_replica_hash(0, Corrupt);
        assert_eq!(state.replica_hash(9), Some(Corrupt));
    }

    #[test]
    fn the_unreadable_replica_of_an_older_store_may_still_be_good() {
        let state = RegionStateResponse { hash_index: 9, ..RegionStateResponse::default() };
        assert_eq!(state.replica_hash(9), Some(ReadError));
    }
}
