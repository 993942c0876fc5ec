//! Backup and restore: copies all data of a cluster into a directory, and back.
//!
//! ```text
//!   cluster ──► save ──────────► directory: data files, then the manifest ──────────► restore ──► cluster
//!               region by region         data file: blocks of pairs                file by file
//! ```
//!
//! [`save()`] reads all transactional keys at one timestamp. Raw keys have no versions: every backup contains all of
//! them, each as it was at some moment during the backup.
//!
//! A backup is full, or *incremental*: then it contains only what has changed since another one ([`Content::Since`]),
//! and a restore also reads the ones before it.
//!
//! [`export()`] writes the keys of a range as lines of JSON, for people and other tools. [`import()`] reads them.
//!
//! A [`Revert`] makes the keys of a prefix equal to those of an earlier time or of a backup, in a cluster that is in use.
//!
//! # Guarantees
//!
//! - A backup with a manifest is complete and on disk. `save` reads all files back, and writes the manifest last.
//! - An incremental backup is based only on intact backups, and none from before a `recover`.
//! - [`restore()`] writes nothing before it has verified all files. Any corrupt byte is found.
//! - An interrupted restore can be repeated. Two restores of transactional data never mix. See [`marker`].
//! - [`save_and_keep()`] deletes old backups, but never before a new one is complete and verified. See [`series`].
//! - Backup and restore keep only a few files in memory ([`data_file::FILE_BYTES`]).
//!
//! # Modules
//!
//! [`location`] is the directory of a backup: on a disk of this machine (`disk`), or in S3 (the Cargo feature `s3`).
//! `directory`, [`manifest`] and [`data_file`] define the format, and never contact the cluster. `chain` finds the
//! backups that an incremental one is based on. `plan` determines what a backup reads, and `service_safe_point`
//! protects that from GC. `cluster` reads and writes the keys of both kinds, `pages` reads them, and `target` writes
//! them. [`series`] names backups by their time, and deletes the oldest ones. `history` checks that an old state is still
//! complete, and `sorted` reads one for a revert.
//!
//! # Not supported
//!
//! Compression, encryption of the files, and incremental backups of raw keys, which have no timestamps.

mod chain;
mod cluster;
pub mod data_file;
mod directory;
mod disk;
mod error;
mod export;
mod history;
mod import;
mod line;
pub mod location;
mod losses;
pub mod manifest;
pub mod marker;
mod pages;
mod plan;
mod restore;
mod revert;
#[cfg(feature = "s3")]
pub mod s3;
mod save;
mod scatter;
pub mod series;
mod service_safe_point;
mod sorted;
mod target;
#[cfg(test)]
mod tests;
mod throttle;

pub use chain::{Restored, check};
pub use cluster::Kind;
pub use error::{Corrupt, Error, Result};
pub use export::export;
pub use import::import;
pub use location::Location;
pub use manifest::{Base, DataFile, Manifest};
pub use plan::Content;
pub use restore::{Options, restore};
pub use revert::{Count, Difference, Earlier, Revert};
pub use save::{resume, save};
pub use series::{Saved, save_and_keep};

/// Receives lines about the progress of a long operation.
pub type Progress<'a> = &'a mut (dyn FnMut(Report) + Send);

/// A line that a long operation reports.
#[derive(Debug)]
pub enum Report {
    /// The current progress. The next report replaces this line.
    Status(String),
    /// A message that must stay visible.
    Notice(String),
    /// A message that the user must see even if a script reads the output, and so the other reports are left out.
    Warning(String),
}

impl Report {
    /// Returns the line.
    pub fn into_text(self) -> String {
        let (Report::Status(text) | Report::Notice(text) | Report::Warning(text)) = self;
        text
    }
}
