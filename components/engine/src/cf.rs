//! Column families, and which engine has which.

use std::fmt;

/// A column family: an ordered key space.
///
/// Clients of TinyKV know the first three by name. The others are specific to this project: if raw keys or the store's
/// own records were in `default`, a raw request could overwrite other data.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Cf {
    /// Values of transactions under (key, start timestamp), and the raw keys of a standalone node.
    Default,
    /// The locks of active transactions, one for each key.
    Lock,
    /// Records of commits and rollbacks, under (key, commit timestamp).
    Write,
    /// The raw keys of a cluster. Clients call this column family `default`.
    Raw,
    /// When raw keys expire. It is only an index for removing them: the value in `Raw` decides.
    Expiry,
    /// The store's own records: region and apply states in the kv engine, the Raft log in the raft
    /// engine.
    Local,
}

impl Cf {
    /// The column families with the data of clients, in the order in which snapshots contain them.
    pub const DATA: [Cf; 5] = [Cf::Default, Cf::Lock, Cf::Write, Cf::Raw, Cf::Expiry];

    /// The column families of transactions.
    pub const TXN: [Cf; 3] = [Cf::Default, Cf::Lock, Cf::Write];

    /// All column families.
    pub const ALL: [Cf; 6] = [Cf::Default, Cf::Lock, Cf::Write, Cf::Raw, Cf::Expiry, Cf::Local];

    /// Returns the name on the wire and in file names.
    pub const fn name(self) -> &'static str {
        match self {
            Cf::Default => "default",
            Cf::Lock => "lock",
            Cf::Write => "write",
            Cf::Raw => "raw",
            Cf::Expiry => "expiry",
            Cf::Local => "local",
        }
    }

    /// Returns the column family with this name. Clients cannot name `Local`.
    pub fn from_name(name: &str) -> Option<Cf> {
        Cf::DATA.into_iter().find(|cf| cf.name() == name)
    }

    /// Whether the keys are the raw keys of a cluster, which are not encoded.
    pub const fn has_raw_keys(self) -> bool {
        matches!(self, Cf::Raw | Cf::Expiry)
    }

    /// Returns an index for arrays with one element for each column family.
    pub(crate) const fn index(self) -> usize {
        self as usize
    }
}

impl fmt::Display for Cf {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// Which column families an engine has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Layout {
    /// The kv engine: the data of clients, and the store's records.
    Kv,
    /// The raft engine: one column family.
    Raft,
}

impl Layout {
    /// Returns the name of the engine in files and messages.
    pub const fn name(self) -> &'static str {
        match self {
            Layout::Kv => "kv",
            Layout::Raft => "raft",
        }
    }

    /// Returns the column families of this layout.
    pub const fn cfs(self) -> &'static [Cf] {
        match self {
            Layout::Kv => &Cf::ALL,
            Layout::Raft => &[Cf::Local],
        }
    }

    /// Checks that an engine has the column family. If not, the caller has a bug.
    pub(crate) fn check(self, cf: Cf) {
        assert!(self.cfs().contains(&cf), "the {self:?} layout has no column family {cf}");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_data_column_families_have_names() {
        for cf in Cf::DATA {
            assert_eq!(Cf::from_name(cf.name()), Some(cf));
        }
        for name in ["local", "raft", "", "DEFAULT"] {
            assert_eq!(Cf::from_name(name), None, "{name}");
        }
    }

    #[test]
    fn every_column_family_has_its_index() {
        for (index, cf) in Cf::ALL.into_iter().enumerate() {
            assert_eq!(cf.index(), index);
        }
    }
}
