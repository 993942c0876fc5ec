//! The state machine of a repair.
//!
//! ```text
//!   Healthy ──► Damaged ══► Removing ──► Readable ══► Purging ──► Healthy
//!                  ║                        ▲            │
//!                  ║                        └─ Postponed ┘
//!                  ╚══════► Leaving ──► Forgotten ──► Healthy, under a new id
//! ```
//!
//! A double line is a restart. The first one empties the caches, which would hide what is unreadable, and clears the error
//! after which RocksDB rejects all writes. The second one gives the purge an engine that nothing else uses.

use std::fs::File;
use std::io;
use std::path::Path;

use engine::{Damage, Layout};

/// The files that record the phase. The first two are flags of the [`Damage`], and end with it.
const STARTED: &str = "started";
const READABLE: &str = "readable";
pub(super) const FORGOTTEN: &str = "forgotten";

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Phase {
    Healthy,
    /// A read, a compaction or the scrub has found a corrupt file.
    Damaged,
    /// The store serves. Each unreadable replica is verified on the other stores, and then removed.
    Removing,
    /// All remaining replicas are readable.
    Readable,
    /// The store drops the corrupt files before its peers start.
    Purging,
    /// The purge has failed, and the store serves for a while before it tries again.
    Postponed,
    /// The store cannot run, and waits until the other stores have verified all its regions.
    Leaving,
    /// The scheduler has forgotten the store, whose data has to be deleted.
    Forgotten,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Event {
    /// The engine has opened at a start, and the store's own records are readable.
    Opened { has_failed_write: bool },
    /// The work of the phase is done.
    Done,
    /// The purge has failed, or the engine is too corrupt to be used.
    Failed,
}

impl Phase {
    /// All transitions but the first, which the engine makes when it records a corrupt file.
    pub(super) fn next(self, event: Event) -> Phase {
        use Event::{Done, Failed, Opened};
        use Phase::{Damaged, Forgotten, Healthy, Leaving, Postponed, Purging, Readable, Removing};
        match (self, event) {
            // Writes fail only once if a compaction was the cause, because it no longer runs after a restart.
            (Removing | Readable, Opened { has_failed_write: true })
            | (Damaged | Removing | Readable, Failed) => Leaving,
            (Damaged | Removing, Opened { .. }) => Removing,
            (Removing | Postponed, Done) => Readable,
            (Readable, Opened { .. }) => Purging,
            (Purging, Failed) => Postponed,
            (Leaving, Done) => Forgotten,
            (Purging | Forgotten, Done) => Healthy,
            (Healthy | Purging | Postponed | Leaving | Forgotten, Opened { .. })
            | (Healthy | Damaged | Readable, Done)
            | (Healthy | Postponed | Leaving | Forgotten, Failed) => {
                unreachable!("{event:?} cannot happen in the phase {self:?}")
            }
        }
    }

    /// Returns the phase in which the store in this directory starts.
    pub(super) fn load(store: &Path) -> Phase {
        let entries = damage_of(store).entries();
        if store.join(FORGOTTEN).exists() {
            Phase::Forgotten
        } else if entries.contains(READABLE) {
            Phase::Readable
        } else if entries.contains(STARTED) {
            Phase::Removing
        } else if entries.is_empty() {
            Phase::Healthy
        } else {
            Phase::Damaged
        }
    }

    /// Records the phase for the next start. After a crash, a store checks again whether it should purge or leave.
    pub(super) fn save(self, store: &Path) -> io::Result<()> {
        let damage = damage_of(store);
        match self {
            Phase::Healthy => {}
            Phase::Damaged | Phase::Leaving => {
                damage.take_flag(READABLE);
                damage.take_flag(STARTED);
            }
            Phase::Removing | Phase::Purging | Phase::Postponed => {
                damage.set_flag(STARTED);
                damage.take_flag(READABLE);
            }
            Phase::Readable => damage.set_flag(READABLE),
            Phase::Forgotten => drop(File::create(store.join(FORGOTTEN))?),
        }
        Ok(())
    }
}

fn damage_of(store: &Path) -> Damage {
    Damage::of(&store.join(Layout::Kv.name()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_crash_resumes_neither_a_purge_nor_a_replacement_unchecked() {
        let home = tempfile::tempdir().unwrap();
        std::fs::create_dir(home.path().join("kv")).unwrap();
        damage_of(home.path()).add(Path::new("000007.sst"));
        let mut phase = Phase::load(home.path());
        for (event, after_crash) in [
            (Event::Opened { has_failed_write: true }, Phase::Removing),
            (Event::Done, Phase::Readable),
            (Event::Opened { has_failed_write: false }, Phase::Removing),
            (Event::Failed, Phase::Removing),
            (Event::Done, Phase::Readable),
            (Event::Opened { has_failed_write: true }, Phase::Damaged),
            (Event::Done, Phase::Forgotten),
        ] {
            phase = phase.next(event);
            phase.save(home.path()).unwrap();
            assert_eq!(Phase::load(home.path()), after_crash, "{phase:?}");
        }
    }
}
