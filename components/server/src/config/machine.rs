//! Derives the settings that are zero from the resources of the machine, and from the cgroup of the process.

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
        let memory = server_common::memory_limit();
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

#[cfg(test)]
mod tests {
    use super::*;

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
