//! The settings of the engines. Every setting has a default that fits a small machine.

use serde::{Deserialize, Serialize};
use util::units::ByteSize;

/// The settings of both engines of a store.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
pub struct Config {
    /// Size of the cache for data, indexes and filters, which both engines share. A larger cache makes reads faster if the
    /// data does not fit into memory.
    pub block_cache: ByteSize,
    /// Memory for the write buffers of all column families of both engines together. If they need more, the engine that
    /// is being written flushes its buffers before they are full.
    pub write_buffer_total: ByteSize,
    /// Number of threads for flushes and compactions. `0` means one thread per core, and at least 2.
    pub background_jobs: u32,
    /// Size from which a value is stored in a blob file, where compactions do not rewrite it. Smaller values compress
    /// better in the blocks of SST files, and a scan reads them faster.
    pub blob_size_min: ByteSize,
    /// The engine with the data of clients.
    pub kv: RocksConfig,
    /// The engine with the Raft log.
    pub raft: RocksConfig,
}

/// The settings of one engine.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
pub struct RocksConfig {
    /// Amount of data that a column family buffers in memtables before it is flushed to an SST file. The column
    /// families `default` and `raw` are flushed at 1/8 of it, and `lock` at 1/128. A larger value makes fewer and
    /// larger files, and recovery after a crash takes longer.
    pub write_buffer: ByteSize,
    /// Number of write buffers, each of the size `write-buffer`, that a column family may fill before writes wait for a
    /// flush.
    pub write_buffers: u32,
    /// Target size of the files that compactions write.
    pub file_size: ByteSize,
    /// Maximum size of the write-ahead log. Beyond it, memtables are flushed so that the log can be shortened.
    pub log_size: ByteSize,
    /// Compression of data files: `none`, `lz4` (fast) or `zstd` (slower, smaller files).
    pub compression: Compression,
    /// Maximum number of open SST files and blob files. Further files are closed, and reopened when a read needs them.
    pub open_files: u32,
}

/// The compression of files.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Compression {
    /// No compression.
    None,
    /// Fast, and about half the size.
    Lz4,
    /// Slower, and smaller files.
    Zstd,
}

impl Default for Config {
    fn default() -> Self {
        Config {
            block_cache: ByteSize::mib(256),
            write_buffer_total: ByteSize::mib(256),
            background_jobs: 0,
            blob_size_min: ByteSize::new(512),
            kv: RocksConfig::default(),
            raft: RocksConfig::default(),
        }
    }
}

impl Default for RocksConfig {
    fn default() -> Self {
        RocksConfig {
            write_buffer: ByteSize::mib(64),
            write_buffers: 4,
            file_size: ByteSize::mib(32),
            log_size: ByteSize::mib(512),
            compression: Compression::Lz4,
            open_files: 256,
        }
    }
}

impl Config {
    /// Sizes the background threads by this many cores, unless their number is set.
    #[must_use]
    pub fn for_cores(mut self, cores: usize) -> Self {
        if self.background_jobs == 0 {
            self.background_jobs = u32::try_from(cores.max(2)).unwrap_or(u32::MAX);
        }
        self
    }

    /// Returns all problems of the settings, each with the path of its field.
    pub fn validate(&self) -> Vec<String> {
        let mut problems = Vec::new();
        if self.write_buffer_total < ByteSize::mib(1) {
            problems.push("write-buffer-total must be at least 1MiB".to_owned());
        }
        for (name, engine) in [("kv", &self.kv), ("raft", &self.raft)] {
            let mut require = |holds: bool, field: &str, rule: &str| {
                if !holds {
                    problems.push(format!("{name}.{field} must be {rule}"));
                }
            };
            require(engine.write_buffer >= ByteSize::kib(64), "write-buffer", "at least 64KiB");
            require(engine.write_buffers >= 2, "write-buffers", "at least 2");
            require(engine.file_size >= ByteSize::kib(64), "file-size", "at least 64KiB");
            require(
                engine.log_size >= engine.write_buffer,
                "log-size",
                "at least as large as write-buffer",
            );
            require(engine.open_files >= 16, "open-files", "at least 16");
        }
        problems
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_defaults_are_valid_and_every_problem_is_reported() {
        assert_eq!(Config::default().validate(), Vec::<String>::new());
        let mut config = Config::default();
        config.kv.write_buffers = 1;
        config.raft.log_size = ByteSize::kib(1);
        assert_eq!(
            config.validate(),
            [
                "kv.write-buffers must be at least 2",
                "raft.log-size must be at least as large as write-buffer"
            ]
        );
    }
}
