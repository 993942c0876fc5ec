//! Fault injection for a server's machine: a small disk, a power cut, flipped bits, dropped packets, and intercepted libc calls.

use std::fs::File;
use std::io::Write as _;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::{FileExt as _, PermissionsExt};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use rustix::fs::{FallocateFlags, fallocate, statvfs};
use util::Rng;

use crate::files::files_below;

/// A tmpfs. It is unmounted when this value is dropped.
pub struct SmallDisk(PathBuf);

impl SmallDisk {
    /// Mounts a disk of a size such as `48m`. Returns `None` if this user may not mount.
    pub fn mount(path: PathBuf, size: &str) -> Option<Self> {
        std::fs::create_dir_all(&path).expect("the mount point can be created");
        let options = format!("size={size},mode=700");
        mount(&["-t", "tmpfs", "-o", &options, "none"], &path).then(|| SmallDisk(path))
    }

    /// Returns the mount point.
    pub fn path(&self) -> &Path {
        &self.0
    }

    /// Changes the size.
    pub fn resize(&self, size: &str) {
        assert!(mount(&["-o", &format!("remount,size={size}")], &self.0));
    }

    /// Returns the free bytes.
    pub fn free(&self) -> u64 {
        let disk = statvfs(&self.0).expect("the disk is mounted");
        disk.f_bavail * disk.f_frsize
    }

    /// Creates a file that leaves about this many bytes free, and returns its path.
    pub fn fill_up_to(&self, free: u64) -> PathBuf {
        const STEP: u64 = 1 << 20;
        let path = self.0.join("filler");
        let file = File::create(&path).expect("the disk is not full yet");
        // In steps, because a server writes and deletes files at the same time.
        for offset in (0..).map(|step| step * STEP).take_while(|_| self.free() > free) {
            fallocate(&file, FallocateFlags::empty(), offset, STEP).expect("there is space");
        }
        path
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        unmount_lazily(&self.0);
    }
}

/// An ext4 file system on a loop device, whose power can be cut. It is unmounted when this value is dropped.
pub struct VolatileDisk {
    image: PathBuf,
    path: PathBuf,
}

impl VolatileDisk {
    /// Mounts a new disk. Returns `None` if this user or this machine has no loop devices.
    pub fn mount(path: PathBuf, bytes: u64) -> Option<Self> {
        std::fs::create_dir_all(&path).expect("the mount point can be created");
        let image = path.with_extension("image");
        File::create(&image)
            .and_then(|file| file.set_len(bytes))
            .expect("the image can be created");
        let formatted = Command::new("mkfs.ext4").arg("-q").arg(&image).status();
        let disk = VolatileDisk { image, path };
        (formatted.is_ok_and(|status| status.success()) && disk.attach()).then_some(disk)
    }

    fn attach(&self) -> bool {
        mount(&["-o", "loop", self.image.to_str().expect("the path is text")], &self.path)
    }

    /// Returns the mount point.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Loses all data and all journal entries that are only in memory, and mounts the disk again. No process may use it.
    #[expect(unsafe_code, reason = "no library wraps this request")]
    pub fn cut_power(&self) {
        const EXT4_IOC_SHUTDOWN: libc::c_ulong = 0x8004_587d;
        const WITHOUT_FLUSH: u32 = 2;
        let canary = self.path.join("canary");
        std::fs::write(&canary, "not synced").expect("the disk has space");
        let root = File::open(&self.path).expect("the disk is mounted");
        // SAFETY: the request reads one `u32` from the pointer.
        let result = unsafe { libc::ioctl(root.as_raw_fd(), EXT4_IOC_SHUTDOWN, &WITHOUT_FLUSH) };
        assert_eq!(result, 0, "{}", std::io::Error::last_os_error());
        drop(root);
        assert!(Command::new("umount").arg(&self.path).status().is_ok_and(|it| it.success()));
        assert!(self.attach(), "the file system recovers");
        assert!(std::fs::read(&canary).unwrap_or_default() != b"not synced", "the cut loses data");
        let _ = std::fs::remove_file(canary);
    }
}

impl Drop for VolatileDisk {
    fn drop(&mut self) {
        unmount_lazily(&self.path);
    }
}

/// A lazy unmount also works while a store still runs.
fn unmount_lazily(path: &Path) {
    let _ = Command::new("umount").arg("-l").arg(path).stderr(Stdio::null()).status();
}

fn mount(arguments: &[&str], path: &Path) -> bool {
    let mut command = Command::new("mount");
    let status = command.args(arguments).arg(path).stderr(Stdio::null()).status();
    status.is_ok_and(|status| status.success())
}

/// Compiles a C file of the repository into `dir`, and returns the value for `LD_PRELOAD`. Cargo runs a test in the root
/// of its package, which `source` is relative to.
pub fn preload_library(source: &str, dir: &Path) -> PathBuf {
    let library = dir.join("preload.so");
    let mut compiler = Command::new("cc");
    compiler.args(["-shared", "-fPIC", "-O1", source, "-o"]).arg(&library);
    assert!(compiler.status().expect("Rust needs a C compiler, too").success());
    library
}

/// What happens to the writes and syncs of a store that has preloaded [`DiskFault::library`].
#[derive(Clone, Copy, Debug)]
pub enum DiskFault {
    /// They succeed.
    None,
    /// A sync takes 200 ms.
    Slow,
    /// They block.
    Hung,
    /// They fail with `ENOSPC`.
    NoSpace,
    /// The sync of the kv engine's write-ahead log, with which each flush begins, takes 60 ms.
    SlowFlush,
    /// Only the syncs of the write-ahead logs block.
    HungLog,
    /// They block for 1.5 s in every 4.
    Stuttering,
    /// A sync takes between 0 and 300 ms.
    Noisy,
    /// They succeed, but each read of RocksDB takes 20 ms.
    SlowReads,
    /// They succeed, but reads fail with `EIO` or `ETIMEDOUT` in the files that have the sticky bit.
    BadSectors,
    /// The same, but only for a single read.
    OneBadRead,
    /// The same as `BadSectors`, and each new SST file gets the sticky bit.
    BadNewFiles,
    /// A sync takes 700 ms.
    VerySlow,
}

impl DiskFault {
    /// Compiles the library into `dir`, and returns the value for `LD_PRELOAD`.
    pub fn library(dir: &Path) -> PathBuf {
        preload_library("tests/support/src/cluster/machine.c", dir)
    }

    /// Sets the fault of the store with this data directory.
    pub fn inject(self, data: &Path) {
        write_fault(data, 0, &[self as u8]);
    }
}

/// Sets the sticky bit of a store's files of one kind, such as `kv/*.sst`, so that the faults of reads apply to them.
pub fn mark_bad(data: &Path, kind: &str) {
    for file in crate::files::of_kind(data, kind) {
        // A compaction may just have removed the file.
        let _ = std::fs::set_permissions(file, PermissionsExt::from_mode(0o1600));
    }
}

/// Sets how far the wall clock of a server is ahead. It must have preloaded [`DiskFault::library`].
pub fn set_clock(data: &Path, seconds_ahead: i64) {
    write_fault(data, 8, &seconds_ahead.to_ne_bytes());
}

/// Kills a store just before it creates, syncs, renames or removes a file for the `step`th time from now. Zero cancels that.
/// The store must have preloaded [`DiskFault::library`].
pub fn kill_at_step(data: &Path, step: u64) {
    write_fault(data, 16, &step.to_ne_bytes());
}

fn write_fault(data: &Path, offset: u64, bytes: &[u8]) {
    // The server has mapped the file, so it must not be truncated.
    let file =
        File::options().write(true).create(true).truncate(false).open(data.with_extension("fault"));
    file.and_then(|file| file.write_all_at(bytes, offset)).expect("the file can be written");
}

/// Flips the bits of `mask` in one byte of a file, in place.
pub fn flip_bits(file: &Path, offset: u64, mask: u8) -> std::io::Result<()> {
    let file = File::options().read(true).write(true).open(file)?;
    let mut byte = [0];
    file.read_exact_at(&mut byte, offset)?;
    file.write_all_at(&[byte[0] ^ mask], offset)
}

/// Flips a random bit in one of the `wanted` files below a directory. Returns that file, unless it was just removed.
pub fn flip_random_bit(
    directory: &Path,
    wanted: impl Fn(&Path) -> bool,
    rng: &mut Rng,
) -> Option<PathBuf> {
    let mut files = files_below(directory);
    files.retain(|file| wanted(file));
    let file = rng.pick(&files)?;
    // Most of a preallocated log is zeros that nobody reads.
    let last = std::fs::read(file).ok()?.iter().rposition(|byte| *byte != 0)?;
    flip_bits(file, rng.below(last as u64 + 1), 1 << rng.below(8)).ok()?;
    Some(file.clone())
}

/// A fault that lasts as long as a helper process, which ends when this value is dropped. These faults need root.
pub struct Interference(Child);

impl Interference {
    /// Returns whether this user may trace other processes, and filter packets.
    pub fn is_possible() -> bool {
        let rule = "add table inet tinykv { flags owner; }";
        Command::new("nft").arg(rule).stderr(Stdio::null()).status().is_ok_and(|it| it.success())
    }

    /// Delays each sync of a process. Unlike a preloaded library, this also works for etcd.
    pub fn delay_syncs(process: u32, milliseconds: u64) -> Self {
        Self::delay_calls(process, "fsync,fdatasync", milliseconds)
    }

    /// Delays some system calls of a process. Commas separate their names.
    pub fn delay_calls(process: u32, calls: &str, milliseconds: u64) -> Self {
        Self::inject(process, calls, &format!("delay_enter={milliseconds}ms"))
    }

    /// Delays every other sync of each thread by 300 ms, which is as close as strace gets to [`DiskFault::Noisy`].
    pub fn add_noise_to_syncs(process: u32) -> Self {
        Self::inject(process, "fsync,fdatasync", "delay_enter=300ms:when=1+2")
    }

    fn inject(process: u32, calls: &str, fault: &str) -> Self {
        let mut strace = Command::new("strace");
        strace.args(["-fqq", "-o/dev/null", &format!("-etrace={calls}"), &format!("-p{process}")]);
        strace.arg(format!("-einject={calls}:{fault}"));
        Interference(strace.spawn().expect("strace is installed"))
    }

    /// Silently drops the packets to an address on loopback.
    pub fn drop_packets(address: &str) -> Self {
        let (ip, port) = address.split_once(':').expect("an address has a port");
        let mut nft = Command::new("nft");
        let nft = nft
            .arg("-i")
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .spawn()
            .expect("nft is installed");
        // The kernel removes the table when its owner ends.
        let table = format!(
            "add table inet tinykv{} {{ flags owner; chain input {{ type filter hook input priority 0; \
             ip daddr {ip} tcp dport {port} drop; }}; }}",
            nft.id()
        );
        writeln!(nft.stdin.as_ref().expect("it is a pipe"), "{table}").expect("nft runs");
        Interference(nft)
    }
}

impl Drop for Interference {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}
