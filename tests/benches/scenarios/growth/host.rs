//! Limits on CPU time. A limit wraps the command line of a store, so the store needs no setting for it.

use std::io::{Error, Result};
use std::path::PathBuf;
use std::process::Command;
use std::sync::atomic::{AtomicUsize, Ordering};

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

/// The period of a CPU quota. It is short, so that the store is like a slow machine, and not like one that often stops.
const QUOTA_PERIOD_US: u32 = 10_000;

/// A cgroup. It must outlive its processes.
pub(crate) struct Cgroup(PathBuf);

impl Cgroup {
    /// Returns a cgroup that may use this many thousandths of a core.
    pub(crate) fn with_cpu(millicores: u32) -> Result<Self> {
        let cgroup = Cgroup::new()?;
        cgroup.set_cpu(millicores)?;
        Ok(cgroup)
    }

    fn new() -> Result<Self> {
        static COUNT: AtomicUsize = AtomicUsize::new(0);
        let own = std::fs::read_to_string("/proc/self/cgroup")?;
        let in_version_1 = own.lines().find_map(|line| {
            let (controllers, group) = line.split_once(':')?.1.split_once(':')?;
            let is_wanted = controllers.split(',').any(|it| it == "cpu");
            is_wanted.then(|| format!("/sys/fs/cgroup/cpu{group}"))
        });
        // In version 2, a cgroup that has processes cannot limit its children, unless it is the root.
        let parent = in_version_1.unwrap_or_else(|| "/sys/fs/cgroup".to_owned());
        let number = COUNT.fetch_add(1, Ordering::Relaxed);
        let path = format!("{parent}/tinykv-scenario-{}-{number}", std::process::id());
        std::fs::create_dir(&path)?;
        Ok(Cgroup(path.into()))
    }

    pub(crate) fn set_cpu(&self, millicores: u32) -> Result<()> {
        let quota_us = QUOTA_PERIOD_US * millicores / 1000;
        let in_version_2 = self.0.join("cpu.max");
        if in_version_2.exists() {
            return std::fs::write(in_version_2, format!("{quota_us} {QUOTA_PERIOD_US}"));
        }
        std::fs::write(self.0.join("cpu.cfs_period_us"), QUOTA_PERIOD_US.to_string())?;
        std::fs::write(self.0.join("cpu.cfs_quota_us"), quota_us.to_string())
    }

    pub(crate) fn add(&self, process: u32) -> Result<()> {
        std::fs::write(self.0.join("cgroup.procs"), process.to_string())
    }

    /// The process enters the cgroup before the store starts and sizes its caches.
    pub(crate) fn wrapper(&self) -> Wrapper {
        let script = r#"echo $$ > "$0/cgroup.procs" && exec "$@""#;
        vec!["sh".to_owned(), "-c".to_owned(), script.to_owned(), self.0.display().to_string()]
    }
}

impl Drop for Cgroup {
    fn drop(&mut self) {
        // An empty cgroup that stays does no harm.
        let _ = std::fs::remove_dir(&self.0);
    }
}
