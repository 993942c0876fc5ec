//! A reserve on the disk, with which a store can start although the disk is full.
//!
//! A store stops when its disk is full. It needs space to start again, and it must run to be removed. Therefore it
//! keeps the file `RESERVE` in its data directory. The file contains nothing, but it occupies as many bytes as the
//! setting `reserve` says:
//!
//! | when | free space on the disk | what the store does |
//! |---|---|---|
//! | it starts | less than the size of the file | It deletes the file. |
//! | it runs | at least twice the size of the file | It creates the file, if there is none. |
//!
//! A running store never deletes the file. Otherwise the writes of clients would use up the reserve before an
//! administrator knows that the disk is full.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use rustix::fs::{FallocateFlags, fallocate, statvfs};
use slog::{Logger, error, info, warn};
use tokio::task::spawn_blocking;

use crate::config::Config;

/// How often a store without the file checks whether there is room for it.
const CHECK_PERIOD: Duration = Duration::from_secs(10);

/// The file that occupies the space.
pub(crate) struct Reserve {
    dir: PathBuf,
    bytes: u64,
    log: Logger,
}

impl Reserve {
    /// Deletes the file if the disk is full. This must happen before anything else is written.
    pub(crate) fn open(config: &Config, log: &Logger) -> Self {
        let dir = config.path.clone();
        let bytes = config.reserve.get();
        let reserve = Reserve { dir, bytes, log: log.clone() };
        match free_bytes(&reserve.dir).and_then(|free| reserve.release(free)) {
            Ok(true) => error!(
                log,
                "the disk is full, and the store starts with its reserve; free space, or add a store and remove this \
                 one with `tinykv-ctl store remove`"; "path" => %reserve.dir.display(), "bytes" => bytes
            ),
            Ok(false) => {}
            // There is no reserve, or not even a directory.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => warn!(log, "the reserve on the disk cannot be used"; "error" => %error),
        }
        reserve
    }

    /// Creates the file as soon as there is room for it. Returns when the file exists.
    pub(crate) async fn renew(self) {
        let reserve = Arc::new(self);
        let mut period = tokio::time::interval(CHECK_PERIOD);
        while reserve.bytes > 0 && !reserve.file().exists() {
            period.tick().await;
            // This may block, and other tasks must not wait for it.
            let own = Arc::clone(&reserve);
            let created = spawn_blocking(move || own.create(free_bytes(&own.dir)?)).await;
            match created.map_err(io::Error::from).flatten() {
                Ok(false) => {}
                Ok(true) => {
                    info!(reserve.log, "reserve created on the disk"; "bytes" => reserve.bytes);
                }
                Err(error) => {
                    warn!(reserve.log, "the disk has no reserve for the time when it is full"; "error" => %error);
                    return;
                }
            }
        }
    }

    fn file(&self) -> PathBuf {
        self.dir.join("RESERVE")
    }

    /// Deletes the file if less than its size is free, and returns whether that is the case. Also deletes a file whose
    /// size differs from the setting, and one that has become sparse because it was copied.
    fn release(&self, free: u64) -> io::Result<bool> {
        let is_full = free < self.bytes;
        let file = fs::metadata(self.file())?;
        let occupied = file.blocks().saturating_mul(512);
        if is_full || file.len() != self.bytes || occupied < self.bytes {
            fs::remove_file(self.file())?;
        }
        Ok(is_full)
    }

    /// Creates the file if twice its size is free. Returns whether it did.
    fn create(&self, free: u64) -> io::Result<bool> {
        if free / 2 < self.bytes {
            return Ok(false);
        }
        let file = File::create(self.file())?;
        let allocated = fallocate(file, FallocateFlags::empty(), 0, self.bytes);
        if allocated.is_err() {
            fs::remove_file(self.file())?;
        }
        Ok(allocated.map(|()| true)?)
    }
}

/// Returns the free space on the disk of a directory.
fn free_bytes(dir: &Path) -> io::Result<u64> {
    let disk = statvfs(dir)?;
    Ok(disk.f_bavail.saturating_mul(disk.f_frsize))
}

#[cfg(test)]
mod tests {
    use util::units::ByteSize;

    use super::*;

    #[test]
    fn reserve_is_released_at_startup_on_a_full_disk() {
        let home = tempfile::tempdir().unwrap();
        let reserve = |kib: u64| {
            let config = Config {
                path: home.path().to_owned(),
                reserve: ByteSize::kib(kib),
                ..Config::default()
            };
            Reserve::open(&config, &Logger::root(slog::Discard, slog::o!()))
        };
        let file = home.path().join("RESERVE");
        let kib = 1 << 10;
        assert!(!reserve(64).create(127 * kib).unwrap() && !file.exists(), "too little room");
        assert!(reserve(64).create(128 * kib).unwrap());
        assert!(fs::metadata(&file).unwrap().blocks() * 512 >= 64 * kib, "the space is allocated");

        assert!(!reserve(64).release(64 * kib).unwrap() && file.exists(), "there is enough space");
        assert!(reserve(64).release(63 * kib).unwrap() && !file.exists(), "the disk is full");
        assert!(reserve(64).release(0).is_err(), "the reserve can be used once");

        assert!(reserve(64).create(u64::MAX).unwrap());
        reserve(32);
        assert!(!file.exists(), "the settings have changed");

        File::create(&file).unwrap().set_len(64 * kib).unwrap();
        reserve(64);
        assert!(!file.exists(), "a copy may occupy no space");
    }
}
