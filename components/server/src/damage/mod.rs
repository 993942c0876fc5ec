//! What a store does about corrupt and unreadable files. `docs/operate/corruption.md` explains what an administrator sees.
//!
//! A damaged store gives up its leaders, and stops the compactions that would meet the damage. It keeps voting and
//! replicating, while the scheduler moves its replicas to other stores. It never deletes its data.
//!
//! ```text
//!                a checksum is wrong, or a file stays unreadable
//!   healthy ───────────────────────────────────────────────────────► damaged
//!           ◄───────────────────────────────────────────────────────
//!                no checksum was wrong, and all files read again
//! ```
//!
//! The engines record the damage that they meet, and the [`Inspector`] follows that record. But some damage stops the store,
//! for example because RocksDB rejects all writes after a failed compaction. [`StoreDamage::verdict`] then decides whether
//! another start can succeed.

mod inspector;

use std::collections::BTreeSet;
use std::sync::Arc;

use engine::{Damage, Engines, Layout, OpenMode};
use parking_lot::Mutex;
use proto::tinykvext::{ProblemKind, ServerProblem};
use server_common::problem;
use util::fatal::Fault;

pub(crate) use self::inspector::Inspector;
use crate::config::Config;

/// The damaged files of both engines, as in `kv/000012.sst`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Files {
    corrupt: BTreeSet<String>,
    unreadable: BTreeSet<String>,
}

impl Files {
    fn is_empty(&self) -> bool {
        self.corrupt.is_empty() && self.unreadable.is_empty()
    }

    /// Names the worst file, or returns `None` if there is no damage.
    fn describe(&self) -> Option<String> {
        let corrupt = self.corrupt.first().map(|file| format!("{file} is corrupt"));
        corrupt.or_else(|| self.unreadable.first().map(|file| format!("{file} cannot be read")))
    }
}

/// What becomes of a store that has failed.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// The failure has nothing to do with damage, so the store exits like any server.
    Exit,
    /// The damage is no longer that with which the store has started, so the next start may get further.
    Restart,
    /// A read has failed. The store tries again for as long as that lasts.
    Retry,
    /// The store has failed on corruption that it knew already, or that it cannot avoid.
    TooCorrupt,
}

/// The damage of a store.
pub(crate) struct StoreDamage {
    kv: Damage,
    raft: Damage,
    /// The damage with which the engines are opened.
    at_start: Files,
    /// The damage that the store reports. A failed read appears here only if it has failed a second time.
    confirmed: Mutex<Files>,
}

impl StoreDamage {
    /// Reads what earlier processes have recorded.
    pub(crate) fn load(config: &Config) -> Arc<Self> {
        let of = |layout: Layout| Damage::of(&config.path.join(layout.name()));
        let mut damage = StoreDamage {
            kv: of(Layout::Kv),
            raft: of(Layout::Raft),
            at_start: Files::default(),
            confirmed: Mutex::default(),
        };
        damage.at_start = damage.reread();
        damage.confirmed = Mutex::new(damage.at_start.clone());
        Arc::new(damage)
    }

    /// Opens the engines of the store.
    pub(crate) fn open_engines(&self, config: &Config) -> engine::Result<Engines> {
        let opened = Engines::open(&config.path, &config.engine, OpenMode::CreateIfMissing);
        // Once the kv engine is known to be damaged, it opens without the SST files that fail. If that has not helped, no
        // further entry would.
        if let Err(error) = &opened
            && let engine::Error::Corrupt { path, .. } | engine::Error::Unreadable { path, .. } =
                error
            && Damage::is_data_file(path)
            && path.parent().is_some_and(|directory| directory.ends_with(Layout::Kv.name()))
            && self.kv.is_empty()
        {
            self.kv.record(error);
        }
        opened
    }

    /// Returns whether the store is damaged.
    pub(crate) fn is_damaged(&self) -> bool {
        !self.confirmed.lock().is_empty()
    }

    /// Returns `None` if the store is not damaged.
    pub(crate) fn problem(&self) -> Option<ServerProblem> {
        let file = self.confirmed.lock().describe()?;
        Some(problem(ProblemKind::ReplicasDamaged, format!("is damaged: {file}")))
    }

    /// Decides what follows after the store has failed with this fault.
    pub(crate) fn verdict(&self, fault: Option<Fault>) -> Verdict {
        match fault {
            Some(Fault::Corrupt) if self.recorded().corrupt != self.at_start.corrupt => {
                Verdict::Restart
            }
            Some(Fault::Corrupt) => Verdict::TooCorrupt,
            Some(Fault::Unreadable) => Verdict::Retry,
            None if self.has_passed() => Verdict::Restart,
            Some(Fault::Full) | None => Verdict::Exit,
        }
    }

    /// Returns whether the store has started with damage, and has none now.
    fn has_passed(&self) -> bool {
        !self.at_start.is_empty() && !self.is_damaged()
    }

    /// Returns what the engines have recorded.
    fn recorded(&self) -> Files {
        let list = |names: fn(&Damage) -> BTreeSet<String>| {
            let in_kv = names(&self.kv).into_iter().map(|name| format!("kv/{name}"));
            let in_raft = names(&self.raft).into_iter().map(|name| format!("raft/{name}"));
            in_kv.chain(in_raft).collect()
        };
        Files { corrupt: list(Damage::corrupt), unreadable: list(Damage::unreadable) }
    }

    /// Tries the unreadable files again, and returns the damage that remains.
    fn reread(&self) -> Files {
        self.kv.forget_readable();
        self.raft.forget_readable();
        self.recorded()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_store_restarts_only_for_corruption_that_is_new() {
        let home = tempfile::tempdir().unwrap();
        std::fs::create_dir(home.path().join("kv")).unwrap();
        let config = Config { path: home.path().to_owned(), ..Config::default() };
        let faults = [Some(Fault::Corrupt), Some(Fault::Unreadable), Some(Fault::Full), None];

        let first = StoreDamage::load(&config);
        assert_eq!(first.verdict(Some(Fault::Corrupt)), Verdict::TooCorrupt);
        first.kv.add_corrupt("000012.sst", "a test");
        let verdicts = faults.map(|fault| first.verdict(fault));
        assert_eq!(verdicts, [Verdict::Restart, Verdict::Retry, Verdict::Exit, Verdict::Exit]);

        let second = StoreDamage::load(&config);
        assert!(second.is_damaged());
        let verdicts = faults.map(|fault| second.verdict(fault));
        assert_eq!(verdicts, [Verdict::TooCorrupt, Verdict::Retry, Verdict::Exit, Verdict::Exit]);
    }
}
