//! The ids of regions, stores and peers, each with its own type. In messages they are all `u64`. A
//! store id in the place of a peer id would be a bug that tests with small numbers do not find.
//!
//! The scheduler allocates all ids from one sequence, and never allocates an id twice. Zero is not
//! a valid id, because an unset field decodes as zero.

use std::fmt;
use std::num::ParseIntError;
use std::str::FromStr;

use crate::metapb;

/// Defines the type of an id.
macro_rules! id {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
        #[cfg_attr(feature = "grpc", derive(serde::Serialize, serde::Deserialize), serde(transparent))]
        pub struct $name(u64);

        impl $name {
            /// The invalid id, which is the default.
            pub const INVALID: Self = Self(0);

            /// Returns the id with this number.
            pub const fn new(number: u64) -> Self {
                Self(number)
            }

            /// Returns the number, as messages and keys contain it.
            pub const fn get(self) -> u64 {
                self.0
            }

            /// Returns whether the id is not zero.
            pub const fn is_valid(self) -> bool {
                self.0 != Self::INVALID.0
            }
        }

        impl From<u64> for $name {
            fn from(number: u64) -> Self {
                Self(number)
            }
        }

        impl From<$name> for u64 {
            fn from(id: $name) -> Self {
                id.0
            }
        }

        impl FromStr for $name {
            type Err = ParseIntError;

            fn from_str(text: &str) -> Result<Self, ParseIntError> {
                text.parse().map(Self)
            }
        }

        // Only the number, so that a list of ids reads well in a message.
        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Debug::fmt(&self.0, f)
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Display::fmt(&self.0, f)
            }
        }
    };
}

id!(
    /// The id of a region. After a split, the left part keeps the id.
    RegionId
);
id!(
    /// The id of a store, which keeps it across restarts.
    StoreId
);
id!(
    /// The id of a replica of a region. A replica that is removed and added again gets a new id.
    PeerId
);

impl metapb::Region {
    /// Returns the region's id.
    pub fn region_id(&self) -> RegionId {
        RegionId(self.id)
    }
}

impl metapb::Store {
    /// Returns whether the store can work with one of this format. A rolling upgrade advances by one format at a time.
    pub fn is_compatible_with(&self, format: u32) -> bool {
        self.format.abs_diff(format) <= 1
    }

    /// Returns the store's id.
    pub fn store_id(&self) -> StoreId {
        StoreId(self.id)
    }
}

impl metapb::Peer {
    /// Returns the peer's id.
    pub fn peer_id(&self) -> PeerId {
        PeerId(self.id)
    }

    /// Returns the id of the peer's store.
    pub fn on_store(&self) -> StoreId {
        StoreId(self.store_id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_convert_and_sort_like_numbers() {
        let id = PeerId::from(7);
        assert_eq!((u64::from(id), id.get(), id), (7, 7, PeerId::new(7)));
        assert_eq!(format!("{id} {id:>3} {id:?}"), "7   7 7");
        assert!(RegionId::new(9) < RegionId::new(10));
        assert_eq!(StoreId::new(u64::MAX).to_string(), "18446744073709551615");
    }

    #[test]
    fn zero_id_is_invalid() {
        assert_eq!(StoreId::default(), StoreId::INVALID);
        assert!(!RegionId::INVALID.is_valid() && RegionId::new(1).is_valid());
    }

    #[test]
    fn messages_return_typed_ids() {
        let peer = metapb::Peer { id: 3, store_id: 1 };
        assert_eq!((peer.peer_id(), peer.on_store()), (PeerId::new(3), StoreId::new(1)));
        let region = metapb::Region { id: 2, ..Default::default() };
        assert_eq!(region.region_id(), RegionId::new(2));
        let store = metapb::Store { id: 1, ..Default::default() };
        assert_eq!(store.store_id(), StoreId::new(1));
    }
}
