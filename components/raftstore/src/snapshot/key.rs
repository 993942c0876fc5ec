//! The keys of snapshots, and the names of their files.
//!
//! A file name contains only numbers and fixed words, never a string from another store. So there is no path
//! traversal.
//!
//! ```text
//! rev_7_6_120_write.sst.tmp      gen_7_6_120.meta
//! |   | | |   |         |
//! |   | | |   |         being written (.tmp), or a hard link that an engine ingests (.ingest)
//! |   | | |   column family; a snapshot's list of files has `.meta` instead
//! |   region, term, index
//! gen: built here, rev: received
//! ```

use std::fmt;

use engine::Cf;
use proto::RegionId;
use proto::eraftpb::Snapshot;

/// The state of a region at one log entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SnapKey {
    /// The region.
    pub region: RegionId,
    /// The term of the entry.
    pub term: u64,
    /// The index of the entry.
    pub index: u64,
}

impl SnapKey {
    /// Returns the state in Raft's snapshot of a region.
    pub fn of(snapshot: &Snapshot, region: RegionId) -> Self {
        SnapKey { region, term: snapshot.term(), index: snapshot.index() }
    }
}

impl fmt::Display for SnapKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}_{}_{}", self.region, self.term, self.index)
    }
}

/// The origin of a snapshot's files.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Side {
    /// This store has built the snapshot for another store.
    Built,
    /// Another store has sent the snapshot, which this store will install.
    Received,
}

impl Side {
    const ALL: [Side; 2] = [Side::Built, Side::Received];

    const fn prefix(self) -> &'static str {
        match self {
            Side::Built => "gen",
            Side::Received => "rev",
        }
    }
}

/// A snapshot on this store.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SnapId {
    /// The state in the snapshot.
    pub key: SnapKey,
    /// The origin of the files.
    pub side: Side,
}

impl fmt::Display for SnapId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}_{}", self.side.prefix(), self.key)
    }
}

/// The content of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Part {
    /// The keys of a column family.
    Data(Cf),
    /// The list of the other files, with their sizes and checksums.
    Meta,
}

impl Part {
    /// The list comes first. A snapshot without its list is incomplete, so the list is deleted first.
    pub(super) const ALL: [Part; 6] = [
        Part::Meta,
        Part::Data(Cf::Default),
        Part::Data(Cf::Lock),
        Part::Data(Cf::Write),
        Part::Data(Cf::Raw),
        Part::Data(Cf::Expiry),
    ];
}

/// What a file is at the moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum FileState {
    /// The file is complete, if its snapshot is.
    Final,
    /// The file is being written.
    Temporary,
    /// The file is a hard link for an engine, which moves it into its own directory.
    Ingest,
}

impl FileState {
    pub(super) const ALL: [FileState; 3] =
        [FileState::Final, FileState::Temporary, FileState::Ingest];

    const fn ending(self) -> &'static str {
        match self {
            FileState::Final => "",
            FileState::Temporary => ".tmp",
            FileState::Ingest => ".ingest",
        }
    }
}

/// The name of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct FileName {
    pub(super) id: SnapId,
    pub(super) part: Part,
    pub(super) phase: FileState,
}

impl FileName {
    /// Returns the name of a complete file.
    pub(super) fn new(id: SnapId, part: Part) -> Self {
        FileName { id, part, phase: FileState::Final }
    }

    /// Returns the name of the same file in another phase.
    pub(super) fn in_phase(self, phase: FileState) -> Self {
        FileName { phase, ..self }
    }

    /// Returns all names that files of this snapshot may have.
    pub(super) fn all_of(id: SnapId) -> impl Iterator<Item = FileName> {
        let named = move |part| FileState::ALL.map(|phase| FileName { id, part, phase });
        Part::ALL.into_iter().flat_map(named)
    }

    /// Reads a file name. Returns `None` for every name that [`FileName`] would not produce, such as
    /// `gen_01_1_1.meta`; that file belongs to another application.
    pub(super) fn parse(text: &str) -> Option<FileName> {
        let side = Side::ALL.into_iter().find(|side| text.starts_with(side.prefix()))?;
        let (head, endings) = text.split_once('.')?;
        let mut words = head.split('_').skip(1);
        let mut number = || words.next()?.parse().ok();
        let key = SnapKey { region: number()?, term: number()?.get(), index: number()?.get() };
        let part = match words.next() {
            None => Part::Meta,
            Some(cf) => Part::Data(Cf::from_name(cf)?),
        };
        let phase =
            FileState::ALL.into_iter().rev().find(|phase| endings.ends_with(phase.ending()))?;
        let name = FileName { id: SnapId { key, side }, part, phase };
        (name.to_string() == text).then_some(name)
    }
}

impl fmt::Display for FileName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let FileName { id, part, phase } = self;
        match part {
            Part::Data(cf) => write!(f, "{id}_{cf}.sst{}", phase.ending()),
            Part::Meta => write!(f, "{id}.meta{}", phase.ending()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_match_go_tinykv_and_round_trip() {
        let id = |side| SnapId {
            key: SnapKey { region: RegionId::new(1), term: u64::MAX, index: 3 },
            side,
        };
        let names: Vec<_> =
            Side::ALL.into_iter().flat_map(|side| FileName::all_of(id(side))).collect();
        assert_eq!(names.len(), 36);
        for name in &names {
            assert_eq!(FileName::parse(&name.to_string()), Some(*name));
        }
        let first = names[0].to_string();
        assert!(first.contains(".meta"), "{first}: the list is the first to be removed");
        let has = |text: &str| names.iter().any(|name| name.to_string() == text);
        for text in [
            "gen_1_18446744073709551615_3_default.sst",
            "rev_1_18446744073709551615_3_write.sst.tmp",
            "rev_1_18446744073709551615_3_lock.sst.ingest",
            "gen_1_18446744073709551615_3.meta",
        ] {
            assert!(has(text), "{text}");
        }
    }

    #[test]
    fn foreign_file_names_are_rejected() {
        for text in [
            "",
            "gen",
            "gen_",
            "gen_1_1_1",
            "gen_1_1.meta",
            "gen_1_1_1_1.meta",
            "gen_1_1_1.meta.bak",
            "gen_01_1_1.meta",
            "gen_+1_1_1.meta",
            "gen_-1_1_1.meta",
            "gen_1_1_18446744073709551616.meta",
            "gen_1_1_1_local.sst",
            "gen_1_1_1_default",
            "gen_1_1_1_default.meta",
            "gen_1_1_1.sst",
            "gen_1_1_1_default.sst.tmp.tmp",
            "GEN_1_1_1.meta",
            "snap_1_1_1.meta",
            "genx_1_1_1.meta",
            "gen_1_1_1_default_.sst",
            "../gen_1_1_1.meta",
            "rev_1_1_1_default.sst/",
            "README.md",
        ] {
            assert_eq!(FileName::parse(text), None, "{text}");
        }
    }

    #[test]
    fn states_are_ordered_by_region_then_term_then_index() {
        let key = |region, term, index| SnapKey { region, term, index };
        assert!(
            [
                key(RegionId::new(1), 2, 3),
                key(RegionId::new(1), 2, 4),
                key(RegionId::new(1), 3, 1),
                key(RegionId::new(2), 0, 0)
            ]
            .is_sorted()
        );
        let snapshot = Snapshot::new(6, 120, proto::eraftpb::ConfState::default(), "");
        assert_eq!(SnapKey::of(&snapshot, RegionId::new(7)), key(RegionId::new(7), 6, 120));
        assert_eq!(SnapKey::of(&snapshot, RegionId::new(7)).to_string(), "7_6_120");
    }
}
