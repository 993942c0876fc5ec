//! The cluster works again after all faults are repaired, and a region with a majority always
//! works.

use super::Property;

pub(crate) static PROPERTY: Property = Property {
    name: "after all faults are repaired, every region works and nothing is left over",
    source: "Raft paper, section 5.6",
};

pub(crate) static AVAILABILITY: Property = Property {
    name: "a region is available while a majority of its peers runs and is connected",
    source: "Raft paper, section 5.4.3: as long as any majority is up, the system works",
};
