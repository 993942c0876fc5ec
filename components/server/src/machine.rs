//! Derives the settings that are zero from the resources of the machine, and from the cgroup of the process.

use std::path::{Path, PathBuf};

use rustix::process::{Resource, getrlimit};
use util::units::ByteSize;

use crate::config::Config;

/// Minimum size of a cache or a buffer. It has room for the largest message.
const SHARE_MIN: ByteSize = ByteSize::mib(32);

/// Larger buffers would only make queues and restarts longer.
const BUFFER_MAX: ByteSize = ByteSize::mib(256);

/// The resources that the process may use.
#[derive(Clone, Copy)]
pub(crate) struct Machine {
    memory: u64,
    descriptors: u64,
}

impl Machine {
    /// The fallback if the system does not report its resources.
    pub(crate) const ASSUMED: Machine = Machine { memory: 2 << 30, descriptors: 1024 };

    pub(crate) fn measure() -> Self {
        let memory = memory(read_file);
        // The limiter raises the soft limit to the hard one.
        let descriptors = getrlimit(Resource::Nofile).maximum;
        Machine {
            memory: memory.unwrap_or(Self::ASSUMED.memory),
            descriptors: descriptors.unwrap_or(Self::ASSUMED.descriptors),
        }
    }

    /// Returns the settings with all derived values filled in.
    pub(crate) fn fit(self, config: &Config) -> Config {
        let fill = |size: &mut ByteSize, value| {
            if size.get() == 0 {
                *size = value;
            }
        };
        let mut config = config.clone();
        fill(&mut config.memory, ByteSize::mib(self.memory >> 20));
        let eighth = ByteSize::new(config.memory.get() / 8).max(SHARE_MIN);
        fill(&mut config.engine.block_cache, eighth);
        fill(&mut config.engine.write_buffer_total, eighth.min(BUFFER_MAX));
        fill(&mut config.limits.bytes, eighth.min(BUFFER_MAX));
        config.engine = config.engine.for_cores(server_common::cores(config.cores));
        if config.engine.kv.open_files == 0 {
            // Connections may take half of the descriptors.
            let files = self.descriptors / 4;
            config.engine.kv.open_files = u32::try_from(files.max(16)).unwrap_or(u32::MAX);
        }
        config
    }
}

/// Returns the thousandths of a core to which a cgroup limits the process.
pub(crate) fn cpu_quota() -> Option<u32> {
    millicores(read_file)
}

fn read_file(path: &Path) -> Option<String> {
    std::fs::read_to_string(path).ok()
}

/// Returns the directories of the process's cgroups and their ancestors, in version 2, and for this controller in version 1.
fn cgroups(read: impl Fn(&Path) -> Option<String>, controller: &str) -> Vec<PathBuf> {
    let root = Path::new("/sys/fs/cgroup");
    let mut directories = Vec::new();
    for line in read(Path::new("/proc/self/cgroup")).unwrap_or_default().lines() {
        let [_, controllers, group] = line.splitn(3, ':').collect::<Vec<_>>()[..] else { continue };
        let mount = if controllers.is_empty() {
            root.to_owned()
        } else if controllers.split(',').any(|it| it == controller) {
            root.join(controller)
        } else {
            continue;
        };
        // A container may see its own cgroup as the root, which is the last ancestor.
        let ancestors = Path::new(group.trim_start_matches('/')).ancestors();
        directories.extend(ancestors.map(|group| mount.join(group)));
    }
    directories
}

/// Returns the number at this position of a text. A cgroup without a limit has `max` or `-1` there.
fn number(text: &str, position: usize) -> Option<u64> {
    text.split_whitespace().nth(position)?.parse().ok()
}

/// Returns the minimum of the machine's memory, and the limits of the process's cgroups.
fn memory(read: impl Fn(&Path) -> Option<String>) -> Option<u64> {
    let mut least = number(read(Path::new("/proc/meminfo"))?.strip_prefix("MemTotal:")?, 0)? << 10;
    for directory in cgroups(&read, "memory") {
        let files = ["memory.max", "memory.high", "memory.limit_in_bytes"];
        let limits = files.iter().filter_map(|file| number(&read(&directory.join(file))?, 0));
        least = limits.fold(least, u64::min);
    }
    Some(least)
}

/// Returns the lowest CPU quota of the process's cgroups.
fn millicores(read: impl Fn(&Path) -> Option<String>) -> Option<u32> {
    let of_cgroup = |directory: PathBuf| {
        let file = |name: &str| read(&directory.join(name));
        let (quota, period) = match file("cpu.max") {
            Some(both) => (number(&both, 0)?, number(&both, 1)?),
            None => {
                (number(&file("cpu.cfs_quota_us")?, 0)?, number(&file("cpu.cfs_period_us")?, 0)?)
            }
        };
        u32::try_from(quota.checked_mul(1000)?.checked_div(period)?).ok()
    };
    cgroups(&read, "cpu").into_iter().filter_map(of_cgroup).min()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lowest_limit_counts_in_both_versions_of_cgroups() {
        for (groups, file, limit, expected) in [
            ("0::/a/b", "a/b/memory.max", "max\n", 8192),
            ("0::/a/b", "a/memory.max", "100\n", 100),
            ("0::/", "memory.high", "200\n", 200),
            ("4:memory:/a\n0::/", "memory/a/memory.limit_in_bytes", "99999\n", 8192),
            ("4:memory:/a\n0::/", "memory/memory.limit_in_bytes", "300\n", 300),
        ] {
            let read = |path: &Path| match path.to_str()? {
                "/proc/meminfo" => Some("MemTotal:  8 kB\n".to_owned()),
                "/proc/self/cgroup" => Some(groups.to_owned()),
                other => (other.strip_prefix("/sys/fs/cgroup/")? == file).then(|| limit.to_owned()),
            };
            assert_eq!(memory(read), Some(expected), "{file}");
        }
    }

    #[test]
    fn the_cpu_quota_is_found_in_both_versions_of_cgroups() {
        for (groups, file, quota, expected) in [
            ("0::/a/b", "a/b/cpu.max", "max 100000\n", None),
            ("0::/a/b", "a/cpu.max", "150000 100000\n", Some(1500)),
            ("3:cpuset:/b\n2:cpu,cpuacct:/a", "cpu/a/cpu.cfs_quota_us", "-1\n", None),
            ("3:cpuset:/b\n2:cpu,cpuacct:/a", "cpu/a/cpu.cfs_quota_us", "1200\n", Some(120)),
        ] {
            let read = |path: &Path| match path.to_str()? {
                "/proc/self/cgroup" => Some(groups.to_owned()),
                "/sys/fs/cgroup/cpu/a/cpu.cfs_period_us" => Some("10000\n".to_owned()),
                other => (other.strip_prefix("/sys/fs/cgroup/")? == file).then(|| quota.to_owned()),
            };
            assert_eq!(millicores(read), expected, "{file}");
        }
    }

    #[test]
    fn sizes_follow_the_machine_unless_they_are_set() {
        let fitted = |config: &Config| {
            let Config { engine, limits, .. } =
                Machine { memory: 64 << 30, descriptors: 8000 }.fit(config);
            let sizes = [engine.block_cache, engine.write_buffer_total, limits.bytes];
            (sizes.map(|size| size.get() >> 20), engine.kv.open_files)
        };
        let mut config = Config::default();
        assert_eq!(fitted(&config), ([8192, 256, 256], 2000));
        config.memory = ByteSize::gib(1);
        config.engine.block_cache = ByteSize::mib(7);
        assert_eq!(fitted(&config), ([7, 128, 128], 2000));
    }
}
