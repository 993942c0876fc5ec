//! Finds out how much memory and CPU time the process may use. In a container, its cgroup allows less than the machine has.

use std::path::{Path, PathBuf};

/// Returns the bytes of memory that the process may use, if the system reports them.
pub fn memory_limit() -> Option<u64> {
    memory(read_file)
}

/// Returns the thousandths of a core to which a cgroup limits the process.
pub fn cpu_quota() -> Option<u32> {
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
}
