//! A sealed merge is never rolled back, and its source never returns.

use std::collections::BTreeMap;

use proto::metapb::Region;

use super::{Property, Verdict};

static PROPERTY: Property = Property {
    name: "a sealed merge is never rolled back, and its source never returns",
    source: "docs/internals/merges.md",
};

/// The version of each source that any store has sealed.
#[derive(Debug, Default)]
pub(crate) struct Merges {
    sealed: BTreeMap<u64, u64>,
}

impl Merges {
    /// Checks a change of a region's record on one disk.
    pub(crate) fn observe(&mut self, old: &Region, new: &Region) -> Verdict {
        let version = new.epoch().version;
        if new.is_sealed() {
            self.sealed.entry(new.id).or_insert(version);
        }
        let has_thawed = self.sealed.get(&new.id).is_some_and(|sealed| version > *sealed);
        let has_returned = old.epoch().has_ended() && !new.epoch().has_ended();
        PROPERTY.require(!has_thawed && !has_returned, || format!("{old:?} became {new:?}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rollback_of_a_sealed_merge_is_detected() {
        let source = Region::new(2.into(), "m", "");
        let at = |epoch| Region { region_epoch: Some(epoch), ..source.clone() };
        let mut merges = Merges { sealed: BTreeMap::from([(2, source.epoch().version)]) };
        assert!(merges.observe(&source, &at(source.epoch().ended())).is_ok());
        assert!(merges.observe(&at(source.epoch().ended()), &source).is_err());
        assert!(merges.observe(&source, &at(source.epoch().after_split())).is_err());
    }
}
