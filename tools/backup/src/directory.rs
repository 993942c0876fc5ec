//! The directory of a backup.
//!
//! ```text
//!   manifest.incomplete    the checkpoint; exists while the backup runs
//!   000001.data ...        the data
//!   manifest               what the backup contains; exists when everything is on disk
//! ```

use std::io::{self, ErrorKind, Write as _};
use std::ops::Range;
use std::sync::atomic::{AtomicU32, Ordering};

use bytes::Bytes;

use crate::data_file::{Corruption, Pair, Parser, Writer};
use crate::location::{Entry, Location};
use crate::manifest::{Base, Checkpoint, DataFile, Manifest, Unreadable};
use crate::{Corrupt, Error, Result};

const COMPLETE: &str = "manifest";
const INCOMPLETE: &str = "manifest.incomplete";

/// The temporary file for replacing either manifest.
const NEXT: &str = "manifest.new";

/// The directory of a backup that is being written.
pub(crate) struct NewDirectory {
    location: Location,
    next_number: AtomicU32,
    /// The id of this run, see [`Checkpoint::owner`].
    owner: u64,
}

impl NewDirectory {
    /// Creates the directory, or uses an empty one. The parent must exist: if its disk is not mounted, the backup must
    /// not fill another disk.
    pub(crate) fn create(location: &Location, checkpoint: &Checkpoint) -> Result<Self> {
        match location.create_directory() {
            Err(error) if error.kind() == ErrorKind::AlreadyExists => check_empty(location)?,
            created => created.map_err(|error| location.error("create the directory", &error))?,
        }
        let directory = NewDirectory::new(location, checkpoint);
        let created = directory.write(INCOMPLETE, &checkpoint.to_text());
        created.map_err(|error| location.join(INCOMPLETE).error("create", &error))?;
        Ok(directory)
    }

    fn new(location: &Location, checkpoint: &Checkpoint) -> Self {
        let used = checkpoint.manifest.files.iter().map(|file| file.number).max();
        let next_number = AtomicU32::new(used.unwrap_or_default() + 1);
        NewDirectory { location: location.clone(), next_number, owner: checkpoint.owner }
    }

    /// Returns the checkpoint of an interrupted backup.
    pub(crate) fn checkpoint(location: &Location) -> Result<Checkpoint> {
        let again = "delete the directory, and run the backup again without --resume";
        check_not_complete(location)?;
        let text = location.read(INCOMPLETE).map_err(|error| {
            if error.kind() != ErrorKind::NotFound {
                return location.join(INCOMPLETE).error("read", &error);
            }
            let what = format!("{location} contains no interrupted backup");
            Error::rejected(what, "run the backup without --resume")
        })?;
        let lost = || format!("the backup in {location} does not say what is complete");
        Checkpoint::from_text(text).ok_or_else(|| Error::rejected(lost(), again))
    }

    /// Takes over an interrupted backup, and deletes the incomplete data files. If the previous process still runs, it
    /// stops at its next checkpoint.
    pub(crate) fn take_over(location: &Location, checkpoint: &Checkpoint) -> Result<Self> {
        let directory = NewDirectory::new(location, checkpoint);
        let taken = directory.replace(INCOMPLETE, &checkpoint.to_text());
        taken.map_err(|error| directory.write_error(&error))?;
        check_not_complete(location)?;
        let found = location.list().map_err(|error| location.error("use the directory", &error))?;
        for name in data_files(&found) {
            if !checkpoint.manifest.files.iter().any(|file| file.name() == name) {
                let removed = location.remove(name);
                removed.map_err(|error| location.join(name).error("delete", &error))?;
            }
        }
        Ok(directory)
    }

    /// Writes a checkpoint, so that the backup can be resumed. If that fails, the previous checkpoint remains.
    pub(crate) fn record(&self, checkpoint: &Checkpoint) -> Result<()> {
        match self.location.read(INCOMPLETE) {
            // A transient read error must not fail a long backup.
            Err(error) if error.kind() != ErrorKind::NotFound => return Ok(()),
            read => self.check_owner(read)?,
        }
        let _: io::Result<()> = self.replace(INCOMPLETE, &checkpoint.to_text());
        Ok(())
    }

    /// Fails unless the checkpoint that was read from the directory belongs to this run.
    fn check_owner(&self, read: io::Result<Bytes>) -> Result<()> {
        let text = read.map_err(|error| self.write_error(&error))?;
        if Checkpoint::from_text(text).is_some_and(|checkpoint| checkpoint.owner == self.owner) {
            return Ok(());
        }
        let what = format!("another process continues or replaces the backup in {}", self.location);
        Err(Error::rejected(what, "wait until it has ended, or choose a new directory"))
    }

    fn write(&self, name: &str, text: &str) -> io::Result<()> {
        let mut file = self.location.create(name)?;
        file.write_all(text.as_bytes())?;
        file.finish()
    }

    /// Replaces a file atomically.
    fn replace(&self, name: &str, text: &str) -> io::Result<()> {
        // A crash may have left the temporary file.
        let _ = self.location.remove(NEXT);
        self.write(NEXT, text)?;
        if self.location.read(NEXT)? != text.as_bytes() {
            return Err(io::Error::other("the manifest cannot be read back"));
        }
        self.location.rename(NEXT, name)
    }

    /// Creates the next data file.
    pub(crate) fn data_file(&self) -> Result<Writer> {
        let number = self.next_number.fetch_add(1, Ordering::Relaxed);
        Writer::create(&self.location, number).map_err(|error| self.write_error(&error))
    }

    /// Returns the error for a failed write of a data file.
    pub(crate) fn write_error(&self, error: &io::Error) -> Error {
        self.location.error("write into", error)
    }

    /// Reads all data files back, and verifies them.
    pub(crate) fn verify(&self, manifest: &Manifest) -> Result<()> {
        let Some(first) = corrupt(&self.location, &manifest.files)?.into_iter().next() else {
            return Ok(());
        };
        let what = format!("the new backup cannot be read back: {first}");
        let advice = "no older backup was deleted; check the disk, and run the backup again";
        Err(Error::rejected(what, advice))
    }

    /// Writes the manifest, if the data files are intact and the directory still belongs to this run.
    pub(crate) fn complete(&self, manifest: &Manifest) -> Result<()> {
        let verified = self.verify(manifest);
        // Checked first, because a takeover is the better explanation for files that differ.
        self.check_owner(self.location.read(INCOMPLETE))?;
        verified?;
        let completed = self.replace(COMPLETE, &manifest.to_text());
        completed.map_err(|error| self.write_error(&error))?;
        // The checkpoint is ignored once the manifest exists.
        let _ = self.location.remove(INCOMPLETE);
        Ok(())
    }
}

fn check_not_complete(location: &Location) -> Result<()> {
    match location.length(COMPLETE) {
        Ok(_) => {
            let what = format!("{location} contains a complete backup");
            Err(Error::rejected(what, "verify it with `restore --check`"))
        }
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        // Files may be deleted next, so any other error is fatal.
        Err(error) => Err(location.join(COMPLETE).error("read", &error)),
    }
}

/// Checks that an existing directory can be used for a new backup.
fn check_empty(location: &Location) -> Result<()> {
    let entries = location.list().map_err(|error| location.error("use the directory", &error))?;
    let has = |name: &str| entries.iter().any(|entry| entry.name == name);
    if entries.is_empty() {
        Ok(())
    } else if has(COMPLETE) {
        Err(Error::rejected(format!("{location} contains a backup"), "choose a new directory"))
    } else if has(INCOMPLETE) {
        Err(incomplete(location))
    } else {
        let what = format!("{location} contains files that are not a backup");
        Err(Error::rejected(what, "choose a new directory"))
    }
}

fn incomplete(location: &Location) -> Error {
    let what = format!("{location} contains an incomplete backup");
    let advice = "if no backup is running there, continue it with `backup --resume`, or delete the directory";
    Error::rejected(what, advice)
}

/// The state of a directory, judged by its file names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum State {
    /// A backup with a manifest.
    Complete,
    /// A backup that was interrupted.
    Incomplete,
    /// Anything else.
    Foreign,
}

/// Returns what an existing directory contains.
pub(crate) fn state(location: &Location) -> io::Result<State> {
    let entries = location.list()?;
    let has = |name: &str| entries.iter().any(|entry| entry.name == name);
    let is_ours =
        |name: &str| [COMPLETE, INCOMPLETE, NEXT].contains(&name) || DataFile::is_name(name);
    Ok(if !entries.iter().all(|entry| entry.name.to_str().is_some_and(is_ours)) {
        State::Foreign
    } else if has(COMPLETE) {
        // A copy that was made during the backup, and again after it, has both manifests.
        State::Complete
    } else if entries.is_empty() || has(INCOMPLETE) || has(NEXT) {
        State::Incomplete
    } else {
        State::Foreign
    })
}

/// Deletes a backup, and no other files. After an interruption, the remainder is an incomplete backup.
pub(crate) fn delete(location: &Location) -> io::Result<()> {
    let ignore_missing = |result: io::Result<()>| match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        result => result,
    };
    // Renaming the manifest first makes the backup incomplete, so it cannot be restored.
    ignore_missing(location.rename(COMPLETE, INCOMPLETE))?;
    let entries = location.list()?;
    for name in data_files(&entries) {
        location.remove(name)?;
    }
    let _ = location.remove(NEXT);
    ignore_missing(location.remove(INCOMPLETE))?;
    location.remove_directory()
}

/// Returns the names of the data files among the entries of a directory.
fn data_files(entries: &[Entry]) -> impl Iterator<Item = &str> {
    entries.iter().filter_map(|entry| entry.name.to_str()).filter(|name| DataFile::is_name(name))
}

/// Returns the base of an interrupted backup, if its checkpoint names one.
pub(crate) fn base_of_incomplete(location: &Location) -> Option<Base> {
    Checkpoint::from_text(location.read(INCOMPLETE).ok()?)?.manifest.since
}

/// Returns the error for a directory without a manifest, which may be one that `--keep` has filled with backups.
fn no_backup(location: &Location) -> Error {
    let names = location.list().unwrap_or_default().into_iter().map(|entry| entry.name);
    let inside = names.map(|name| location.join(name)).filter(|it| it.length(COMPLETE).is_ok());
    let mut backups: Vec<_> = inside.map(|backup| backup.to_string()).collect();
    backups.sort();
    let Some(last) = backups.last() else {
        let what = format!("{location} contains no backup");
        return Error::rejected(what, location.advice(ErrorKind::NotFound));
    };
    let what =
        format!("{location} is not a backup, but a directory with {} of them", backups.len());
    Error::rejected(what, format!("name one, such as {last}"))
}

/// Reads the manifest of a complete backup.
pub(crate) fn open(location: &Location) -> Result<Manifest> {
    let manifest = location.join(COMPLETE);
    let text = match location.read(COMPLETE) {
        Ok(text) => text,
        Err(error) if error.kind() == ErrorKind::NotFound => {
            if location.length(INCOMPLETE).is_ok() {
                return Err(incomplete(location));
            }
            return Err(no_backup(location));
        }
        Err(error) => return Err(manifest.error("read", &error)),
    };
    let text = str::from_utf8(&text).map_err(|_| Unreadable::Corrupt);
    text.and_then(Manifest::from_text).map_err(|reason| match reason {
        Unreadable::Corrupt => Error::rejected(
            format!("the file {manifest} is corrupt"),
            "use another copy of the backup",
        ),
        Unreadable::OtherFormat(version) => Error::rejected(
            format!("the backup has the format {version}, which this binary does not read"),
            "restore it with the version of tinykv-ctl that wrote it",
        ),
    })
}

/// Reads and verifies a data file. Returns the pairs of each block.
pub(crate) fn read(location: &Location, file: &DataFile) -> Result<Vec<Vec<Pair>>> {
    let read = || {
        // Comparing the length first avoids reading a wrong file of any size into memory.
        Parser::new(location.length(&file.name())?, file)?;
        // One request for the whole file is much faster in S3 than two for each block.
        let content = location.read(&file.name())?;
        let mut parser = Parser::new(content.len() as u64, file)?;
        let position = |at: u64| usize::try_from(at).expect("it is in the content");
        let slice = |part: Range<u64>| Ok(content.slice(position(part.start)..position(part.end)));
        std::iter::from_fn(|| parser.next(file, slice).transpose()).collect::<Result<Vec<_>, _>>()
    };
    read().map_err(|error| unreadable(location, file, &error))
}

/// Reads and verifies a data file with the memory of one block.
pub(crate) struct Blocks {
    location: Location,
    file: DataFile,
    /// It is created by the first read, which may block.
    parser: Option<Parser>,
}

impl Blocks {
    pub(crate) fn new(location: Location, file: DataFile) -> Self {
        Blocks { location, file, parser: None }
    }

    /// Returns the pairs of the next block, or `None` after the last one.
    pub(crate) fn next(&mut self) -> Result<Option<Vec<Pair>>> {
        let Blocks { location, file, parser } = self;
        let name = file.name();
        let mut read = || {
            let parser = match parser {
                Some(parser) => parser,
                None => parser.insert(Parser::new(location.length(&name)?, file)?),
            };
            parser.next(file, |part| location.read_part(&name, part))
        };
        read().map_err(|error| unreadable(location, file, &error))
    }
}

fn unreadable(location: &Location, file: &DataFile, error: &Corruption) -> Error {
    if let Corruption::Io(error) = error
        && !location.is_corruption(error.kind())
    {
        return location.join(file.name()).error("read", error);
    }
    let reason = error.to_string();
    Box::new(Corrupt { backup: location.name(), file: file.clone(), reason }).into()
}

/// Fails if a data file of a backup is missing or has another length.
pub(crate) fn check_lengths(location: &Location, manifest: &Manifest) -> Result<()> {
    for file in &manifest.files {
        let name = file.name();
        match location.length(&name) {
            Ok(length) if length == file.bytes => {}
            Err(error) if error.kind() != ErrorKind::NotFound => {
                return Err(location.join(&name).error("read", &error));
            }
            Ok(_) | Err(_) => {
                let what = format!("the file {} is missing or too short", location.join(&name));
                return Err(Error::rejected(
                    what,
                    "delete the directory, and run the backup again",
                ));
            }
        }
    }
    Ok(())
}

/// Reads and verifies data files of one backup. Returns the corrupt ones.
pub(crate) fn corrupt(location: &Location, files: &[DataFile]) -> Result<Vec<Corrupt>> {
    let mut all = Vec::new();
    for file in files {
        match read(location, file) {
            Ok(_) => {}
            Err(Error::Corrupt(corrupt)) => all.push(*corrupt),
            Err(error) => return Err(error),
        }
    }
    Ok(all)
}
