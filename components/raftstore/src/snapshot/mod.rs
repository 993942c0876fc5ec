//! Snapshots of regions, as files.
//!
//! A new peer, or a peer that needs compacted log entries, gets the state of its region instead: one sorted file for
//! each column family with keys in the region. Engines write and ingest such files fast, and a store can check, keep
//! and resend them. Raft's message contains only the list of the files, with sizes and checksums ([`Manifest`]).
//!
//! # The stages of a snapshot
//!
//! ```text
//!  on the sender                                          on the receiver
//!
//!  scan, one engine snapshot                              chunks arrive, checked against the list
//!    | Building     gen_7_6_120_write.sst.tmp               | Receiving    rev_7_6_120_write.sst.tmp
//!    v                                                      v
//!  sync, checksum, rename                                 checksum, sync, rename
//!    | Built        gen_7_6_120_write.sst                   | Received     rev_7_6_120_write.sst
//!    |              gen_7_6_120.meta                        |              rev_7_6_120.meta
//!    v                                                      v
//!  read, verify the checksums                             verify; ingest hard links
//!    | Sending ======= chunks ======================>>>     | Installing   rev_7_6_120_write.sst.ingest
//!    v                                                      v
//!  deleted when no follower requests it                   deleted as the last step of the install
//! ```
//!
//! The numbers are region, term and index ([`SnapKey`]). The list of files (`.meta`) is renamed last and is deleted
//! first, so a snapshot with a list is complete.
//!
//! # Guarantees
//!
//! - **All or nothing.** A snapshot exists when its list and all listed files are on disk. Its guard deletes an
//!   incomplete one; after a crash, the next start does so.
//! - **Every byte is checked.** The store compares checksums when it sends files, when it has received them, and right
//!   before the engine ingests them. A corrupt snapshot is deleted, and the sender builds another one.
//! - **An install can be repeated.** Engines move the files that they ingest. So they get a hard link to each file,
//!   and after a crash the whole install is repeated.
//! - **A snapshot in use is not deleted.** Sending, receiving, checking and installing hold a guard. A store
//!   that has accepted a snapshot keeps a [`SnapGuard`] until the install is complete. A leader that has built one
//!   for its followers keeps an [`Offer`].
//! - **Everything has a limit** ([`Limits`]). A request beyond a limit is rejected as busy.
//! - **A store always gets space again.** Unneeded snapshots are deleted for others, and built snapshots leave space for
//!   incoming ones.
//! - **No other store names a file.** Received metadata becomes a [`Manifest`], or is rejected. File names consist of
//!   its numbers and of fixed words.
//!
//! # Example
//!
//! One store builds a snapshot, and another one receives and installs it. Both are in this process:
//!
//! ```no_run
//! # use engine::Engine;
//! # use raftstore::snapshot::{self, Side, SnapKey, SnapManager};
//! # fn example(
//! #     leader: (&dyn Engine, &SnapManager),
//! #     follower: (&dyn Engine, &SnapManager),
//! #     region: &proto::metapb::Region,
//! # ) -> snapshot::Result<()> {
//! let key = SnapKey { region: region.region_id(), term: 6, index: 120 };
//! let data = snapshot::build(&*leader.0.snapshot()?, leader.0, region, key, leader.1)?;
//! snapshot::transfer(leader.1, follower.1, key, &data)?;
//!
//! let guard = follower.1.accept(key, &data)?;
//! snapshot::verify(follower.1, key, &data)?;
//! // Here the peer writes that it accepts the snapshot, and clears the range.
//! snapshot::ingest(follower.0, follower.1, key, &data)?;
//! // Here the peer writes that the region is installed.
//! follower.1.retire(key, Side::Received)?;
//! drop(guard); // The last use ends, and the files are deleted.
//! # Ok(())
//! # }
//! ```
//!
//! # What is left out
//!
//! The peer handles Raft's messages and the records of an install. The transport decides about the rate of chunks, and
//! about the time for which a sender may be unresponsive: it drops an [`Incoming`] that waits too long. This module does not
//! check that the keys of a file are in the range of the region. It would have to read every key, and the sender is a
//! store of this cluster, which has limited its scan to the range. Hard links need a file system that supports them.

mod build;
mod chunk;
mod directory;
mod error;
mod install;
mod key;
mod manager;
mod meta;
mod registry;

pub use build::build;
pub use chunk::{CHUNK_BYTES, Incoming, Outgoing, transfer};
pub use error::{Error, Result};
pub use install::{ingest, verify};
pub use key::{Side, SnapId, SnapKey};
pub use manager::{Offer, SnapGuard, SnapManager};
pub use meta::{FileMeta, Manifest};
pub use registry::{Limits, Stage};

#[cfg(test)]
mod tests;
