//! Slow disks and memory limits. Each wraps the command line of a store, so the store needs no setting for it.

use std::io::{Error, Result};
use std::path::PathBuf;
use std::process::Command;

use tempfile::TempDir;

use bench::cluster::Wrapper;

/// Runs a command to completion, and returns its output.
pub(crate) fn execute(command: &mut Command) -> Result<String> {
    let name = command.get_program().to_string_lossy().into_owned();
    let output =
        command.output().map_err(|error| Error::other(format!("cannot run {name}: {error}")))?;
    if !output.status.success() {
        let errors = String::from_utf8_lossy(&output.stderr);
        return Err(Error::other(format!("{name} failed: {errors}")));
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// A disk whose syncs can be made to take 200 ms.
pub(super) struct Disk(TempDir);

impl Disk {
    pub(super) fn new() -> Result<Self> {
        let home = TempDir::new()?;
        std::fs::write(home.path().join("sync.c"), include_str!("slow_sync.c"))?;
        let arguments = ["-shared", "-fPIC", "-o", "sync.so", "sync.c"];
        execute(Command::new("cc").args(arguments).current_dir(home.path()))?;
        Ok(Disk(home))
    }

    pub(super) fn wrapper(&self) -> Wrapper {
        let home = self.0.path().display();
        vec![format!("LD_PRELOAD={home}/sync.so"), format!("SLOW_SYNC={home}/slow")]
    }

    /// Fails unless the process has loaded the library.
    pub(super) fn slow_down(&self, process: u32) -> Result<()> {
        if !std::fs::read_to_string(format!("/proc/{process}/maps"))?.contains("/sync.so") {
            return Err(Error::other("cannot delay the syncs; use a dynamically linked store"));
        }
        std::fs::write(self.0.path().join("slow"), "")
    }
}

/// A cgroup that limits memory, including the page cache. It must outlive its processes.
pub(super) struct Ceiling(PathBuf);

impl Ceiling {
    pub(super) fn new(number: usize, mib: u64) -> Result<Self> {
        let own = std::fs::read_to_string("/proc/self/cgroup")?;
        // In version 2, a cgroup that has processes cannot limit its children, unless it is the root.
        let (parent, limit) = match own.lines().find_map(|line| line.split_once(":memory:")) {
            Some((_, group)) => (format!("/sys/fs/cgroup/memory{group}"), "memory.limit_in_bytes"),
            None => ("/sys/fs/cgroup".to_owned(), "memory.max"),
        };
        let path = format!("{parent}/tinykv-scenario-{}-{number}", std::process::id());
        std::fs::create_dir(&path)?;
        let ceiling = Ceiling(path.into());
        std::fs::write(ceiling.0.join(limit), (mib << 20).to_string())?;
        Ok(ceiling)
    }

    /// The process enters the cgroup before the store starts and sizes its caches.
    pub(super) fn wrapper(&self) -> Wrapper {
        let script = r#"echo $$ > "$0/cgroup.procs" && exec "$@""#;
        vec!["sh".to_owned(), "-c".to_owned(), script.to_owned(), self.0.display().to_string()]
    }
}

impl Drop for Ceiling {
    fn drop(&mut self) {
        // An empty cgroup that stays does no harm.
        let _ = std::fs::remove_dir(&self.0);
    }
}
