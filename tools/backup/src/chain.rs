//! A backup chain: a full backup, and the incremental ones that are based on it.
//!
//! ```text
//!   full                incremental          incremental
//!   at 100       ◄───   since 100, at 200  ◄───   since 200, at 300
//!   all keys            what has changed          what has changed
//! ```
//!
//! The directories of a chain are in the same parent directory, under any names. An incremental backup names the one
//! before it by its id, which contains a checksum of everything in it. So a chain cannot be put together from wrong
//! parts.
//!
//! Every backup contains all raw keys, so a restore takes them only from the newest one.

use crate::location::Location;
use crate::manifest::Base;
use crate::{Corrupt, DataFile, Error, Manifest, Result, directory};

/// A backup of a chain.
#[derive(Clone, Debug)]
pub(crate) struct Link {
    pub(crate) location: Location,
    pub(crate) manifest: Manifest,
}

impl Link {
    /// Reads the manifest of the complete backup at a location.
    pub(crate) fn open(location: Location) -> Result<Self> {
        Ok(Link { manifest: directory::open(&location)?, location })
    }

    /// Returns the files of this backup that a restore of `newest` reads.
    pub(crate) fn files_for(&self, newest: &Link) -> Vec<DataFile> {
        let is_newest = self.manifest.timestamp == newest.manifest.timestamp;
        self.manifest.files.iter().filter(|file| is_newest || !file.is_raw).cloned().collect()
    }

    /// Returns the reference to this backup that the next one stores.
    pub(crate) fn as_base(&self) -> Base {
        let Manifest { timestamp, .. } = self.manifest;
        Base { directory: self.location.name(), timestamp, id: self.manifest.id() }
    }
}

/// Opens a backup and all its base backups, the full one first.
pub(crate) fn open(location: &Location) -> Result<Vec<Link>> {
    let manifest = directory::open(location)?;
    // The path may be a symbolic link, or end with a dot. Only the real path shows the parent.
    let location = location.real().map_err(|error| location.error("read", &error))?;
    let mut links = vec![Link { location, manifest }];
    while let Some(newer) = links.last()
        && let Some(base) = &newer.manifest.since
    {
        let found = find(&newer.location, base)?;
        if found.manifest.timestamp >= newer.manifest.timestamp {
            let what = format!("{} continues a newer backup", newer.location);
            return Err(Error::rejected(what, "use another copy of the backup"));
        }
        links.push(found);
    }
    links.reverse();
    Ok(links)
}

/// Finds the base of the backup at `location`, in the same parent directory.
pub(crate) fn find(location: &Location, base: &Base) -> Result<Link> {
    let parent = location.parent();
    // The directory has probably kept its name.
    let expected = Link::open(parent.join(&base.directory));
    let is_base = |link: &Link| link.manifest.id() == base.id;
    if let Ok(link) = expected.as_ref()
        && is_base(link)
    {
        return Ok(link.clone());
    }
    let entries = parent.list().map_err(|error| parent.error("read", &error))?;
    let places = entries.iter().map(|entry| parent.join(&entry.name));
    let found = places.filter_map(|location| Link::open(location).ok()).find(is_base);
    found.ok_or_else(|| {
        let reason = match expected {
            Ok(_) => "there is another backup in its place".to_owned(),
            Err(error) => error.reason(),
        };
        let what = format!(
            "{location} contains only the changes since the backup {}, which is missing: {reason}",
            base.directory
        );
        let advice = format!("put a copy of {} into {parent}", base.directory);
        Error::rejected(what, advice)
    })
}

/// Checks that a new backup would find its base.
pub(crate) fn check_same_parent(new: &Location, base: &Location) -> Result<()> {
    let real = |location: &Location| {
        location.real().map_err(|error| location.error("read the directory", &error))
    };
    if real(base)?.path().parent() == Some(real(&new.parent())?.path()) {
        return Ok(());
    }
    let what = format!("{new} and {base} are in different directories");
    let advice = "make an incremental backup beside the one that it continues";
    Err(Error::rejected(what, advice))
}

/// The backups that were restored or verified.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Restored {
    /// The manifest of the newest one, which the caller has named.
    pub manifest: Manifest,
    /// The number of backups. It is one for a full backup.
    pub backups: usize,
    /// The corrupt files, which cannot be restored.
    pub missing: Vec<Corrupt>,
}

impl Restored {
    pub(crate) fn new(mut links: Vec<Link>, missing: Vec<Corrupt>) -> Self {
        let backups = links.len();
        let newest = links.pop().expect("a chain has a full backup");
        Restored { manifest: newest.manifest, backups, missing }
    }
}

/// Verifies all checksums of a backup and of its base backups, without a cluster.
pub fn check(location: &Location) -> Result<Restored> {
    let links = open(location)?;
    let corrupt = corrupt(&links, 0)?;
    Ok(Restored::new(links, corrupt))
}

/// Verifies the files that a restore of a chain reads, except the first `done`. Returns the corrupt ones.
pub(crate) fn corrupt(links: &[Link], mut done: usize) -> Result<Vec<Corrupt>> {
    let newest = links.last().expect("a chain has a full backup");
    let mut corrupt = Vec::new();
    for link in links {
        let files = link.files_for(newest);
        corrupt.extend(directory::corrupt(&link.location, files.get(done..).unwrap_or_default())?);
        done = done.saturating_sub(files.len());
    }
    Ok(corrupt)
}
