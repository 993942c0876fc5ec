//! The folder of a backup.
//!
//! ```text
//!   manifest.incomplete    from the beginning of the backup until its end; says what is complete
//!   000001.data ...        the data
//!   manifest               what the backup contains; exists when everything is on disk
//! ```

use std::io::{self, ErrorKind, Write as _};
use std::sync::atomic::{AtomicU32, Ordering};

use crate::data_file::{Pair, Writer, parse};
use crate::manifest::{Base, Begun, DataFile, Manifest, Unreadable};
use crate::place::{NewFile, Place};
use crate::{Damaged, Error, Kind, Result};

const COMPLETE: &str = "manifest";
const INCOMPLETE: &str = "manifest.incomplete";

/// The next content of one of the two.
const NEXT: &str = "manifest.new";

/// The folder of a backup that is being written.
pub(crate) struct NewFolder {
    place: Place,
    next_number: AtomicU32,
    /// How often the backup was continued, with this process.
    resumed: u32,
}

impl NewFolder {
    /// Creates the folder, or uses an empty one. The parent must exist: if its disk is not mounted, the backup must not
    /// fill another disk.
    pub(crate) fn create(place: &Place) -> Result<Self> {
        match place.create_folder() {
            Err(error) if error.kind() == ErrorKind::AlreadyExists => check_empty(place)?,
            created => created.map_err(|error| place.error("create the folder", &error))?,
        }
        let created = place.create(INCOMPLETE).and_then(NewFile::finish);
        created.map_err(|error| place.join(INCOMPLETE).error("create", &error))?;
        Ok(NewFolder { place: place.clone(), next_number: AtomicU32::new(1), resumed: 0 })
    }

    /// Opens the folder of an interrupted backup. Returns what is complete.
    pub(crate) fn reopen(place: &Place) -> Result<(Self, Begun)> {
        let again = "delete the folder, and run the backup again without --resume";
        check_not_complete(place)?;
        let text = place.read(INCOMPLETE).map_err(|error| {
            if error.kind() != ErrorKind::NotFound {
                return place.join(INCOMPLETE).error("read", &error);
            }
            let what = format!("{place} contains no interrupted backup");
            Error::refused(what, "run the backup without --resume")
        })?;
        let begun = str::from_utf8(&text).ok().and_then(Begun::from_text);
        let lost = || format!("the backup in {place} does not say what is complete");
        let mut begun = begun.ok_or_else(|| Error::refused(lost(), again))?;
        if begun.manifest.kind == Kind::Raw {
            let what = "a backup of raw keys cannot be continued, because they have no versions";
            return Err(Error::refused(what, again));
        }
        check_lengths(place, &begun.manifest)?;
        let used = begun.manifest.files.iter().map(|file| file.number).max().unwrap_or_default();
        begun.resumed += 1;
        let (place, next_number) = (place.clone(), AtomicU32::new(used + 1));
        Ok((NewFolder { place, next_number, resumed: begun.resumed }, begun))
    }

    /// Takes an interrupted backup over, and deletes the data files that are not complete. If the process before still
    /// runs, it stops at its next record.
    pub(crate) fn take_over(&self, begun: &Begun) -> Result<()> {
        let place = &self.place;
        let taken = self.replace(INCOMPLETE, &begun.to_text());
        taken.map_err(|error| self.write_error(&error))?;
        check_not_complete(place)?;
        let found = place.list().map_err(|error| place.error("use the folder", &error))?;
        for name in found.iter().filter_map(|entry| entry.name.to_str()) {
            let is_complete = begun.manifest.files.iter().any(|file| file.name() == name);
            if DataFile::is_name(name) && !is_complete {
                place.remove(name).map_err(|error| place.join(name).error("delete", &error))?;
            }
        }
        Ok(())
    }

    /// Records what is complete, so that the backup can be continued. If this is impossible, the last record remains.
    pub(crate) fn record(&self, begun: &Begun) -> Result<()> {
        self.check_owner()?;
        let _: io::Result<()> = self.replace(INCOMPLETE, &begun.to_text());
        Ok(())
    }

    /// Fails if another process has taken the backup over, or has deleted it.
    fn check_owner(&self) -> Result<()> {
        let text = match self.place.read(INCOMPLETE) {
            Ok(text) => text,
            Err(error) if error.kind() == ErrorKind::NotFound => {
                return Err(self.write_error(&error));
            }
            // Nobody knows, and this alone must not end a long backup.
            Err(_) => return Ok(()),
        };
        match str::from_utf8(&text).ok().and_then(Begun::from_text) {
            Some(begun) if begun.resumed != self.resumed => {
                let what = format!("another process continues the backup in {}", self.place);
                Err(Error::refused(what, "wait until it has ended"))
            }
            Some(_) | None => Ok(()),
        }
    }

    /// Gives a file a new content at once.
    fn replace(&self, name: &str, text: &str) -> io::Result<()> {
        // A crash may have left it.
        let _ = self.place.remove(NEXT);
        let mut file = self.place.create(NEXT)?;
        file.write_all(text.as_bytes())?;
        file.finish()?;
        if self.place.read(NEXT)? != text.as_bytes() {
            return Err(io::Error::other("the manifest cannot be read back"));
        }
        self.place.rename(NEXT, name)
    }

    /// Creates the next data file.
    pub(crate) fn data_file(&self) -> Result<Writer> {
        let number = self.next_number.fetch_add(1, Ordering::Relaxed);
        Writer::create(&self.place, number).map_err(|error| self.write_error(&error))
    }

    /// Returns the error for a failed write of a data file.
    pub(crate) fn write_error(&self, error: &io::Error) -> Error {
        self.place.error("write into", error)
    }

    /// Reads all data files back, and verifies them.
    pub(crate) fn verify(&self, manifest: &Manifest) -> Result<()> {
        let Some(first) = damaged(&self.place, manifest)?.into_iter().next() else { return Ok(()) };
        let what = format!("the new backup cannot be read back: {first}");
        let advice = "no older backup was deleted; check the disk, and run the backup again";
        Err(Error::refused(what, advice))
    }

    /// Writes the manifest. The data files are on disk already, unless somebody else has deleted them.
    pub(crate) fn complete(&self, manifest: &Manifest) -> Result<()> {
        check_lengths(&self.place, manifest)?;
        self.check_owner()?;
        let completed = self.replace(COMPLETE, &manifest.to_text());
        completed.map_err(|error| self.write_error(&error))?;
        // Beside the manifest, it means nothing.
        let _ = self.place.remove(INCOMPLETE);
        Ok(())
    }
}

fn check_not_complete(place: &Place) -> Result<()> {
    match place.length(COMPLETE) {
        Ok(_) => {
            let what = format!("{place} contains a complete backup");
            Err(Error::refused(what, "verify it with `restore --check`"))
        }
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        // Files may be deleted next, so it must be certain.
        Err(error) => Err(place.join(COMPLETE).error("read", &error)),
    }
}

/// Checks that an existing folder can be used for a new backup.
fn check_empty(place: &Place) -> Result<()> {
    let entries = place.list().map_err(|error| place.error("use the folder", &error))?;
    let has = |name: &str| entries.iter().any(|entry| entry.name == name);
    if entries.is_empty() {
        Ok(())
    } else if has(COMPLETE) {
        Err(Error::refused(format!("{place} contains a backup"), "choose a new folder"))
    } else if has(INCOMPLETE) {
        Err(incomplete(place))
    } else {
        let what = format!("{place} contains files that are no backup");
        Err(Error::refused(what, "choose a new folder"))
    }
}

fn incomplete(place: &Place) -> Error {
    let what = format!("{place} contains an incomplete backup");
    let advice =
        "if no backup is running there, continue it with `backup --resume`, or delete the folder";
    Error::refused(what, advice)
}

/// What a folder contains, as the names of its files show it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum State {
    /// A backup with a manifest.
    Complete,
    /// A backup that was interrupted.
    Incomplete,
    /// Anything else.
    Foreign,
}

/// Returns what an existing folder contains.
pub(crate) fn state(place: &Place) -> io::Result<State> {
    let (mut is_empty, mut is_complete, mut is_incomplete) = (true, false, false);
    for entry in place.list()? {
        is_empty = false;
        match entry.name.to_str() {
            Some(COMPLETE) => is_complete = true,
            Some(INCOMPLETE | NEXT) => is_incomplete = true,
            Some(name) if DataFile::is_name(name) => {}
            Some(_) | None => return Ok(State::Foreign),
        }
    }
    // A copy that was made during the backup, and again after it, has both manifests.
    Ok(match (is_complete, is_incomplete || is_empty) {
        (true, _) => State::Complete,
        (false, true) => State::Incomplete,
        (false, false) => State::Foreign,
    })
}

/// Deletes a backup, and no other files. After an interruption, the rest is an incomplete backup.
pub(crate) fn delete(place: &Place) -> io::Result<()> {
    let is_missing = |error: &io::Error| error.kind() == ErrorKind::NotFound;
    // From now on, nobody restores it.
    match place.rename(COMPLETE, INCOMPLETE) {
        Err(error) if !is_missing(&error) => return Err(error),
        Ok(()) | Err(_) => {}
    }
    for entry in place.list()? {
        if let Some(name) = entry.name.to_str()
            && DataFile::is_name(name)
        {
            place.remove(name)?;
        }
    }
    let _ = place.remove(NEXT);
    match place.remove(INCOMPLETE) {
        Err(error) if !is_missing(&error) => Err(error),
        Ok(()) | Err(_) => place.remove_folder(),
    }
}

/// Returns which backup an interrupted one continues, if it says so.
pub(crate) fn base_of_incomplete(place: &Place) -> Option<Base> {
    Begun::from_text(str::from_utf8(&place.read(INCOMPLETE).ok()?).ok()?)?.manifest.since
}

/// Reads the manifest of a complete backup.
pub(crate) fn open(place: &Place) -> Result<Manifest> {
    let manifest = place.join(COMPLETE);
    let text = match place.read(COMPLETE) {
        Ok(text) => text,
        Err(error) if error.kind() == ErrorKind::NotFound => {
            if place.length(INCOMPLETE).is_ok() {
                return Err(incomplete(place));
            }
            let what = format!("{place} contains no backup");
            return Err(Error::refused(what, place.advice(ErrorKind::NotFound)));
        }
        Err(error) => return Err(manifest.error("read", &error)),
    };
    let text = str::from_utf8(&text).map_err(|_| Unreadable::Damaged);
    text.and_then(Manifest::from_text).map_err(|reason| match reason {
        Unreadable::Damaged => Error::refused(
            format!("the file {manifest} is damaged"),
            "use another copy of the backup",
        ),
        Unreadable::Newer(version) => {
            let what =
                format!("the backup has the format {version}, which this program is too old for");
            Error::refused(
                what,
                "restore it with the version of tinykv-ctl that wrote it, or a newer one",
            )
        }
    })
}

/// Reads and verifies a data file. Returns the pairs of each block.
pub(crate) fn read(place: &Place, file: &DataFile) -> Result<Vec<Vec<Pair>>> {
    let name = file.name();
    let damaged =
        |reason| Box::new(Damaged { backup: place.name(), file: file.clone(), reason }).into();
    let failed = |error: io::Error| {
        if place.is_damage(error.kind()) {
            damaged(error.to_string())
        } else {
            place.join(&name).error("read", &error)
        }
    };
    // Comparing the length first avoids reading a wrong file of any size into memory.
    let length = place.length(&name).map_err(failed)?;
    if length != file.bytes {
        return Err(damaged(format!("it has {length} bytes, not {}", file.bytes)));
    }
    let content = place.read(&name).map_err(failed)?;
    parse(content, file).map_err(|error| damaged(error.to_string()))
}

/// Fails if a data file of a backup is missing or has another length.
pub(crate) fn check_lengths(place: &Place, manifest: &Manifest) -> Result<()> {
    for file in &manifest.files {
        let name = file.name();
        match place.length(&name) {
            Ok(length) if length == file.bytes => {}
            Err(error) if error.kind() != ErrorKind::NotFound => {
                return Err(place.join(&name).error("read", &error));
            }
            Ok(_) | Err(_) => {
                let what = format!("the file {} is missing or too short", place.join(&name));
                return Err(Error::refused(what, "delete the folder, and run the backup again"));
            }
        }
    }
    Ok(())
}

/// Reads and verifies all data files of one backup. Returns the damaged ones.
pub(crate) fn damaged(place: &Place, manifest: &Manifest) -> Result<Vec<Damaged>> {
    let mut all = Vec::new();
    for file in &manifest.files {
        match read(place, file) {
            Ok(_) => {}
            Err(Error::Damaged(damaged)) => all.push(*damaged),
            Err(error) => return Err(error),
        }
    }
    Ok(all)
}
