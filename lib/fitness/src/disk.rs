//! The probes of a disk. They bypass the engines, in whose queues they would wait behind the requests of clients.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use util::Rng;

const FILE_NAME: &str = "PROBE";
const PAGE_BYTES: usize = 4096;

/// Direct I/O needs aligned memory.
#[repr(align(4096))]
struct Page([u8; PAGE_BYTES]);

/// Overwrites one page, and syncs it. The file does not grow, so the sync does not wait for the journal.
pub(super) fn write(directory: &Path, _: &mut Rng) -> io::Result<()> {
    let file =
        File::options().write(true).create(true).truncate(false).open(directory.join(FILE_NAME))?;
    file.write_all_at(&[1; PAGE_BYTES], 0)?;
    file.sync_data()
}

/// Reads one page of a random data file, past the page cache.
pub(super) fn read(directory: &Path, rng: &mut Rng) -> io::Result<()> {
    let paths = fs::read_dir(directory)?.flatten().map(|entry| entry.path());
    let data: Vec<_> = paths
        .filter(|path| path.extension().is_some_and(|it| it == "sst" || it == "blob"))
        .collect();
    let file = match File::open(rng.pick(&data).unwrap_or(&directory.join(FILE_NAME))) {
        // A compaction may have removed it.
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        file => file?,
    };
    // Not every file system can bypass the cache.
    #[cfg(target_os = "linux")]
    let _ = rustix::fs::fcntl_setfl(&file, rustix::fs::OFlags::DIRECT);
    let pages = file.metadata()?.len() / PAGE_BYTES as u64;
    let offset = rng.below(pages.max(1)) * PAGE_BYTES as u64;
    file.read_at(&mut Page([0; PAGE_BYTES]).0, offset).map(drop)
}
