//! The steps that make, corrupt and restore backups.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use serde_json::Value;
use util::Rng;

use crate::ctl::Ctl;
use crate::fixture::{Fixture, read_all, write_all};
use crate::model::Pairs;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Form {
    Full,
    At,
    Since,
    Resume,
    /// `--keep`.
    Series,
    /// `--keep` with `--since last`.
    Nightly,
}

/// What happens while a backup runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fault {
    None,
    Kill,
    /// Writes, and a split or garbage collection.
    Writes,
}

/// A backup that has reported success.
struct Complete {
    timestamp: u64,
    /// The name of the backup on which this one is based.
    base: Option<String>,
    content: Pairs,
    is_damaged: bool,
}

/// A backup that has begun.
struct Begun {
    name: String,
    /// The number of the model's changes at the beginning.
    changes: usize,
    has_seen_loss: bool,
}

/// The backups of a run. All of them are in one directory, so each may be the base of any other.
pub(crate) struct Backups {
    directory: PathBuf,
    /// The backups by their names, including deleted ones.
    complete: BTreeMap<String, Complete>,
    interrupted: Option<Begun>,
    begun: usize,
}

impl Backups {
    pub(crate) fn new(home: &Path) -> Self {
        let directory = home.join("backups");
        fs::create_dir(&directory).unwrap();
        Backups { directory, complete: BTreeMap::new(), interrupted: None, begun: 0 }
    }

    pub(crate) fn note_loss(&mut self) {
        if let Some(begun) = &mut self.interrupted {
            begun.has_seen_loss = true;
        }
    }

    fn exists(&self, name: &str) -> bool {
        self.directory.join(name).join("manifest").exists()
    }

    fn existing(&self) -> Vec<String> {
        self.complete.keys().filter(|name| self.exists(name)).cloned().collect()
    }

    /// Returns whether a backup and its bases have reported success, and have no flipped bit.
    fn is_intact(&self, name: &str) -> bool {
        self.complete.get(name).is_some_and(|backup| {
            !backup.is_damaged && backup.base.as_ref().is_none_or(|base| self.is_intact(base))
        })
    }

    /// Returns the name and the keys of a backup, and whether it is intact.
    pub(crate) fn pick(&self, rng: &mut Rng) -> Option<(String, Pairs, bool)> {
        let name = rng.pick(&self.existing())?.clone();
        let content = self.complete[&name].content.clone();
        let is_intact = self.is_intact(&name);
        Some((name, content, is_intact))
    }

    fn files(&self) -> usize {
        list(&self.directory).iter().map(|backup| list(backup).len()).sum()
    }
}

/// Lists a directory, which another process may be deleting.
fn list(directory: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    let mut paths: Vec<PathBuf> = entries.map(|entry| entry.path()).collect();
    paths.sort();
    paths
}

impl Fixture<'_> {
    pub(crate) async fn any_backup(&mut self) {
        let form = self.choose(&[Form::Full, Form::At, Form::Since, Form::Series, Form::Nightly]);
        let fault = self.choose(&[Fault::None, Fault::None, Fault::Kill, Fault::Writes]);
        self.backup(form, fault).await;
        if fault == Fault::Kill && self.rng.chance(1, 2) {
            self.write().await;
            self.backup(Form::Resume, Fault::None).await;
        }
    }

    pub(crate) async fn backup(&mut self, form: Form, fault: Fault) {
        let begun = if form == Form::Resume {
            let Some(begun) = self.backups.interrupted.take() else { return };
            begun
        } else {
            self.backups.begun += 1;
            let name = format!("backup{}", self.backups.begun);
            Begun { name, changes: self.model.changes(), has_seen_loss: false }
        };
        let before = self.backups.existing();
        let (line, may_fail) = self.backup_line(form, &begun.name);
        if let Some(output) = self.run_backup(&line, fault).await {
            self.check_backup(&begun, &output).await;
            let is_at = form == Form::At;
            assert!(!is_at || line.ends_with(&output["timestamp"].to_string()), "{output}");
            self.history.count("backup: at a timestamp", is_at);
            self.history.count("backup: resumed", form == Form::Resume);
            self.history.count("backup: resumed after a loss", begun.has_seen_loss);
            self.history.count("backup: during writes", fault == Fault::Writes);
        } else if fault == Fault::Kill {
            self.history.count("backup: killed", true);
            if self.backups.directory.join(&begun.name).exists() {
                self.backups.interrupted = Some(begun);
            }
        } else {
            assert!(may_fail, "`{line}` has no reason to fail");
            self.history.count("backup: rejects lost history", form == Form::At);
        }
        if before.iter().any(|name| !self.backups.exists(name)) {
            self.history.count("backup: deletes others", true);
            self.check_remaining().await;
        }
    }

    /// Returns a command, and whether it has a reason to fail.
    fn backup_line(&mut self, form: Form, name: &str) -> (String, bool) {
        let full = format!("backup backups/{name}");
        match form {
            Form::Full => (full, false),
            Form::At => {
                let at = *self.rng.pick(&self.timestamps).unwrap();
                (format!("{full} --at {at}"), self.may_lack_state(at))
            }
            Form::Since => {
                let existing = self.backups.existing();
                let Some(base) = self.rng.pick(&existing) else { return (full, false) };
                let is_old = self.backups.complete[base].timestamp < self.safe_point;
                (format!("{full} --since backups/{base}"), is_old || !self.backups.is_intact(base))
            }
            // The backup may have been killed before its first checkpoint, or after its last one.
            Form::Resume => (format!("{full} --resume"), true),
            Form::Series => (format!("backup backups --keep {}", self.rng.range(1..3)), false),
            Form::Nightly => {
                (format!("backup backups --keep {} --since last", self.rng.range(2..6)), false)
            }
        }
    }

    async fn run_backup(&mut self, line: &str, fault: Fault) -> Option<Value> {
        if fault == Fault::None {
            return self.ctl(line).finish().await;
        }
        // At these rates, each region takes some hundredths of a second.
        let rate = if line.contains("--since") { "128MiB" } else { "2MiB" };
        let files = self.backups.files() + self.choose(&[1, 2, 3, 4]);
        let mut command = self.ctl(&format!("{line} --rate {rate}"));
        command.wait_for(async || self.backups.files() >= files).await;
        if fault == Fault::Kill {
            return command.kill().await;
        }
        self.write().await;
        if self.rng.chance(1, 2) {
            self.split().await;
        } else {
            self.collect_garbage().await;
        }
        command.finish().await
    }

    /// Restores a backup that has just reported success.
    async fn check_backup(&mut self, begun: &Begun, output: &Value) {
        let directory = output["directory"].as_str().unwrap_or(&begun.name);
        let name = directory.rsplit('/').next().unwrap();
        let timestamp = output["timestamp"].as_u64().unwrap();
        let content = self.restore(name, false).await.expect("a new backup can be restored");
        let expected = self.model.backup(timestamp, begun.changes, &content);
        assert_eq!(content, expected, "{name} (left) differs from the model");
        let base = output["since"].as_str().map(str::to_owned);
        self.history.count("backup: incremental", base.is_some());
        let backup = Complete { timestamp, base, content, is_damaged: false };
        self.backups.complete.insert(name.to_owned(), backup);
    }

    /// Checks the backups that remain after a deletion.
    async fn check_remaining(&self) {
        let mut intact = self.backups.existing();
        intact.retain(|name| self.backups.is_intact(name));
        for base in intact.iter().filter_map(|name| self.backups.complete[name].base.as_ref()) {
            assert!(self.backups.exists(base), "{base} is deleted, but another one needs it");
        }
        // A backup that was killed may be complete, too.
        let directories = list(&self.backups.directory);
        for name in directories.iter().rev().filter_map(|path| path.file_name()?.to_str()) {
            let is_in_series = !name.starts_with("backup");
            if is_in_series && self.restore(name, false).await.is_some() {
                return;
            }
        }
        panic!("no backup of the series can be restored: {directories:?}");
    }

    /// Flips a bit in a backup, so that the next backup encounters the corruption.
    pub(crate) async fn corrupt_backup(&mut self) {
        let mut names = self.backups.existing();
        if self.rng.chance(2, 3) {
            // The next nightly backup depends on the newest full one of the series.
            let is_full = |name: &String| self.backups.complete[name].base.is_none();
            names.retain(|name| !name.starts_with("backup") && is_full(name));
            names = names.pop().into_iter().collect();
        } else {
            names.extend(self.backups.interrupted.iter().map(|begun| begun.name.clone()));
        }
        let Some(name) = self.rng.pick(&names) else { return };
        // Timing decides which range is in which file. Corrupting all data files keeps replays equal.
        let mut files = list(&self.backups.directory.join(name));
        if self.rng.chance(1, 2) {
            files.retain(|path| path.extension().is_some_and(|extension| extension == "data"));
        } else {
            files = self.rng.pick(&files).cloned().into_iter().collect();
        }
        let place = usize::try_from(self.rng.below(1 << 30)).unwrap();
        let bit = self.rng.below(8);
        for path in files {
            let mut bytes = fs::read(&path).unwrap();
            let Some(byte) = place.checked_rem(bytes.len()) else { continue };
            bytes[byte] ^= 1 << bit;
            fs::write(&path, bytes).unwrap();
            self.history.note(&format!("flipped bit {bit} of byte {byte} in {}", path.display()));
        }
        if let Some(backup) = self.backups.complete.get_mut(name) {
            backup.is_damaged = true;
            self.restore_again(name, false).await;
        }
        self.backup(Form::Nightly, Fault::None).await;
        self.history.count("backup: after corruption", true);
    }

    pub(crate) async fn restore_any(&mut self) {
        let names = self.backups.existing();
        let is_killed = self.rng.chance(2, 3);
        if let Some(name) = self.rng.pick(&names) {
            self.restore_again(name, is_killed).await;
        }
    }

    async fn restore_again(&self, name: &str, is_killed: bool) {
        if let Some(found) = self.restore(name, is_killed).await {
            assert_eq!(found, self.backups.complete[name].content, "{name} has changed");
        } else {
            assert!(!self.backups.is_intact(name), "{name} can no longer be restored");
            self.history.count("restore: rejects corruption", true);
        }
    }

    /// Returns the keys that a restore gives, if it succeeds. With `is_killed`, a first attempt is interrupted.
    async fn restore(&self, name: &str, is_killed: bool) -> Option<Pairs> {
        let line = format!("restore backups/{name}");
        let start = || {
            Ctl::start(self.spare.cluster.address(), self.main.cluster.home(), &line, self.history)
        };
        let mut command = start();
        if is_killed {
            command.wait_for(async || !read_all(&self.spare).await.is_empty()).await;
            self.history.count("restore: killed", command.kill().await.is_none());
            command = start();
        }
        let has_succeeded = command.finish().await.is_some();
        let found = read_all(&self.spare).await;
        // If the first attempt has finished, the second one is rejected. The caller then compares the keys all the same.
        let is_restored = has_succeeded || (is_killed && !found.is_empty());
        assert!(is_restored || found.is_empty(), "a rejected restore has written {found:?}");
        let deletes: Vec<_> = found.keys().map(|key| (key.clone(), None)).collect();
        write_all(&self.spare, &deletes).await;
        is_restored.then_some(found)
    }
}
