//! Derives the settings that are zero from the resources of the machine, and from the cgroup of the process.

use std::path::Path;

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
        let memory = memory(|path| std::fs::read_to_string(path).ok());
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

/// Returns the minimum of the machine's memory, and the limits of the process's cgroup and its ancestors.
fn memory(read: impl Fn(&Path) -> Option<String>) -> Option<u64> {
    let number = |text: &str| text.split_whitespace().next()?.parse::<u64>().ok();
    let mut least = number(read(Path::new("/proc/meminfo"))?.strip_prefix("MemTotal:")?)? << 10;
    for line in read(Path::new("/proc/self/cgroup")).unwrap_or_default().lines() {
        let (mount, group, files) = if let Some(group) = line.strip_prefix("0::/") {
            ("/sys/fs/cgroup", group, &["memory.max", "memory.high"][..])
        } else if let Some((_, group)) = line.split_once(":memory:/") {
            ("/sys/fs/cgroup/memory", group, &["memory.limit_in_bytes"][..])
        } else {
            continue;
        };
        // A container may see its own cgroup as the root, which is the last ancestor.
        for group in Path::new(group).ancestors() {
            let dir = Path::new(mount).join(group);
            let limits = files.iter().filter_map(|file| number(&read(&dir.join(file))?));
            least = limits.fold(least, u64::min);
        }
    }
    Some(least)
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
