//! Maps the settings to RocksDB options.

use std::path::Path;

use rocksdb::statistics::StatsLevel;
use rocksdb::{
    BlockBasedIndexType, BlockBasedOptions, Cache, DBCompressionType, DBPath, DataBlockIndexType,
    LogLevel, Options, WriteBufferManager,
};

use super::blobs;
use crate::{Cf, Compression, Config, Layout, RocksConfig};

/// Bloom filter bits per key, for a false positive rate of 1 %.
const FILTER_BITS_PER_KEY: f64 = 10.0;

/// The number of keys in a file that share a prefix (restart interval). A point read compares with
/// half as many other keys on average. The default of RocksDB is 16; it makes files a few percent
/// smaller, and each point read 10 % slower.
const KEYS_SHARING_A_PREFIX: i32 = 4;

/// The share of a write buffer that its Bloom filter takes. With small values this is about ten
/// bits for each key, as above. With the filter, a point read finds out with one memory access
/// instead of twenty that a memtable does not contain a key.
const BUFFER_FILTER_RATIO: f64 = 0.02;

/// The number of levels in RocksDB. L0 files are not compressed, because they are
/// compacted within seconds.
const LEVELS: usize = 7;

/// Maximum size of the level below L0 in the column family `default`. Its files have mostly references to blobs, so all of L0
/// has about 2 MiB. With RocksDB's 256 MiB, each compaction of L0 would rewrite the references of up to 20 GiB of values.
const REFERENCES_LEVEL_BASE: u64 = 32 << 20;

/// RocksDB's `bytes_per_sync`: a large file is written back incrementally, so that no single sync has to write all
/// of it.
const BYTES_PER_SYNC: u64 = 1 << 20;

/// The number of old WAL files that are recycled. Each may be as large as a write buffer.
const RECYCLED_LOGS: usize = 1;

/// RocksDB marks a file for compaction if three quarters of this many consecutive keys are tombstones. A cursor takes
/// about a millisecond to skip them.
const TOMBSTONE_WINDOW: usize = 8192;

/// A memtable with this number of range tombstones is flushed (`range_tombstones.rs`).
const RANGE_TOMBSTONES_MAX: usize = 128;

/// The same for the raft engine. Its tombstones belong to many logs, so few of them overlap. An early flush would write
/// entries that are about to be truncated.
const LOG_TOMBSTONES_MAX: usize = 1024;

/// The length of the prefix that names a region and one of its records, such as its log, in the column family `local`.
const REGION_RECORD_PREFIX: usize = 11;

/// Creates the block cache that both engines of a store share. This type of cache has lock-free reads, and
/// estimates the size of its entries itself.
pub(super) fn block_cache(config: &Config) -> Cache {
    Cache::new_hyper_clock_cache(config.block_cache.as_usize(), 0)
}

/// Creates the budget for the write buffers that both engines of a store share. It only starts flushes earlier, and
/// never stops writers: one engine could wait for memory that only a write to the other engine would free.
pub(super) fn write_buffers(config: &Config) -> WriteBufferManager {
    WriteBufferManager::new_write_buffer_manager(config.write_buffer_total.as_usize(), false)
}

/// Returns the options of the database.
pub(super) fn database(config: &Config, layout: Layout) -> Options {
    let engine = engine_config(config, layout);
    let mut options = Options::default();
    options.create_if_missing(true);
    options.create_missing_column_families(true);
    options.set_paranoid_checks(true);
    options.set_max_background_jobs(background_jobs(config));
    options.set_max_total_wal_size(engine.log_size.get());
    options.set_max_open_files(i32::try_from(engine.open_files).unwrap_or(i32::MAX));
    options.set_bytes_per_sync(BYTES_PER_SYNC);
    // An administrator reads the log of RocksDB to find the cause of an error, so it is short.
    options.set_log_level(LogLevel::Warn);
    options.set_keep_log_file_num(4);
    // Only counters: timers and histograms would read the clock several times in each operation.
    options.enable_statistics();
    options.set_statistics_level(StatsLevel::ExceptHistogramOrTimers);
    options.set_stats_dump_period_sec(0);
    options.set_stats_persist_period_sec(0);
    options
}

/// Sets options for an engine that syncs every write. If a file grows, a sync must also write the
/// new size to the journal of the file system, and then it waits for the writes of other processes
/// in this journal. Therefore an old log is overwritten instead of deleted.
pub(super) fn sync_without_growing(options: &mut Options) {
    options.set_recycle_log_file_num(RECYCLED_LOGS);
}

/// Disables WAL preallocation, which does not help an engine that seldom syncs.
pub(super) fn without_preallocation(mut options: Options) -> Options {
    options.get_options_from_string("allow_fallocate=false").expect("RocksDB has this option")
}

/// Makes each WAL file describe the one before. A power failure may keep the unsynced writes in the newer file, and lose
/// those in the older one. The recovery must then end at the gap. This does not work with recycled files.
pub(super) fn with_chained_wals(mut options: Options) -> Options {
    options.get_options_from_string("track_and_verify_wals=true").expect("RocksDB has this option")
}

/// Makes RocksDB record a CRC32C of each new SST and blob file, for the scrub.
pub(super) fn with_file_checksums(mut options: Options) -> Options {
    let option = "file_checksum_gen_factory=FileChecksumGenCrc32cFactory";
    options.get_options_from_string(option).expect("RocksDB has this option")
}

/// Makes RocksDB open the SST files in the background, after the recovery.
pub(super) fn with_deferred_tables(mut options: Options, path: &Path) -> Options {
    // If a file cannot be read, RocksDB notes that an automatic recovery has begun, but starts none, and its close then
    // waits for ever. It has no automatic recovery if there are several paths, even equal ones.
    let paths =
        [path; 2].map(|path| DBPath::new(path, u64::MAX).expect("the directory was opened before"));
    options.set_db_paths(&paths);
    let option = "open_files_async=true;skip_stats_update_on_db_open=true";
    options.get_options_from_string(option).expect("RocksDB has these options")
}

/// Returns the options of a column family.
pub(super) fn column_family(config: &Config, cache: &Cache, layout: Layout, cf: Cf) -> Options {
    let engine = engine_config(config, layout);
    let tombstones_max = match layout {
        Layout::Kv => RANGE_TOMBSTONES_MAX,
        Layout::Raft => LOG_TOMBSTONES_MAX,
    };
    // The bindings have no setter for this option.
    let tombstone_limit = format!("memtable_max_range_deletions={tombstones_max}");
    let mut options = Options::default()
        .get_options_from_string(tombstone_limit)
        .expect("RocksDB has this option");
    if cf == Cf::Local {
        options = with_insert_hints(options);
    }
    let memtables = memtables_per_write_buffer(cf);
    options.set_write_buffer_size(engine.write_buffer.as_usize() / usize::from(memtables));
    // This must stay 1. Of two concurrent flush requests, RocksDB may drop the second. It then flushes the remaining
    // memtable only if that reaches this number, and an ingestion that waits for the flush blocks all writers.
    options.set_min_write_buffer_number_to_merge(1);
    let buffers = i32::try_from(engine.write_buffers).unwrap_or(i32::MAX);
    options.set_max_write_buffer_number(buffers.saturating_mul(memtables.into()));
    options.set_target_file_size_base(engine.file_size.get());
    options.set_level_compaction_dynamic_level_bytes(true);
    options.add_compact_on_deletion_collector_factory(
        TOMBSTONE_WINDOW,
        TOMBSTONE_WINDOW / 4 * 3,
        0.0,
    );
    let mut per_level = [compression(engine.compression); LEVELS];
    per_level[0] = DBCompressionType::None;
    options.set_compression_per_level(&per_level);
    if has_point_reads(cf) {
        options.set_memtable_prefix_bloom_ratio(BUFFER_FILTER_RATIO);
        options.set_memtable_whole_key_filtering(true);
    }
    match cf {
        // There are only few locks at any time, so compacting them is cheap. A compaction to the
        // last level removes the tombstones of deleted locks.
        Cf::Lock => options.set_level_zero_file_num_compaction_trigger(1),
        // Small memtables make small files, so more of them are needed to justify a compaction or a write stall.
        Cf::Default | Cf::Raw => {
            options.set_level_zero_file_num_compaction_trigger(16);
            options.set_level_zero_slowdown_writes_trigger(64);
            options.set_level_zero_stop_writes_trigger(96);
            blobs::enable(
                &mut options,
                cache,
                compression(engine.compression),
                config.blob_size_min.get(),
            );
        }
        Cf::Write | Cf::Expiry | Cf::Local => {}
    }
    if cf == Cf::Default {
        options.set_max_bytes_for_level_base(REFERENCES_LEVEL_BASE);
    }
    let mut tables = tables(has_point_reads(cf));
    tables.set_block_cache(cache);
    options.set_block_based_table_factory(&tables);
    options
}

/// Makes a memtable remember where it has last inserted a key of each record of a region. The next log entry or state
/// belongs right there, so its insert needs no search, however many regions there are.
fn with_insert_hints(mut options: Options) -> Options {
    let option = format!(
        "memtable_insert_with_hint_prefix_extractor=rocksdb.FixedPrefix.{REGION_RECORD_PREFIX}"
    );
    options.get_options_from_string(option).expect("RocksDB has this option")
}

/// Returns into how many memtables a write buffer is divided.
fn memtables_per_write_buffer(cf: Cf) -> u16 {
    match cf {
        // Every transaction writes and deletes locks, and a memtable keeps the tombstone of each
        // deleted lock. In a small memtable a cursor has to skip fewer of them.
        Cf::Lock => 128,
        // A put searches for its position in one memtable, and a small one fits into the CPU cache.
        Cf::Default | Cf::Raw | Cf::Expiry => 8,
        // Cursors read the commit records, and must merge all memtables and all L0 files.
        Cf::Write | Cf::Local => 1,
    }
}

/// Returns the options of an SST file for an ingestion. No compaction may ever rewrite it, so it needs its filter now.
pub(super) fn sorted_file(cf: Cf) -> Options {
    let mut options = Options::default();
    options.set_compression_type(DBCompressionType::Lz4);
    options.set_block_based_table_factory(&tables(has_point_reads(cf)));
    options
}

/// Whether a column family needs a Bloom filter. Locks and values are read by their whole key, and a prewrite or
/// commit also looks up single commit records. Most of these keys do not exist, unlike the store's own records.
fn has_point_reads(cf: Cf) -> bool {
    match cf {
        Cf::Default | Cf::Lock | Cf::Write | Cf::Raw => true,
        Cf::Expiry | Cf::Local => false,
    }
}

fn tables(filter: bool) -> BlockBasedOptions {
    let mut tables = BlockBasedOptions::default();
    tables.set_block_size(16 << 10);
    tables.set_format_version(5);
    // Indexes and filters compete for the block cache, so an open file takes almost no memory of its own. They are
    // partitioned, because those of a region's snapshot have megabytes, and a read that misses would load all of that.
    tables.set_cache_index_and_filter_blocks(true);
    tables.set_index_type(BlockBasedIndexType::TwoLevelIndexSearch);
    tables.set_partition_filters(true);
    tables.set_pin_top_level_index_and_filter(true);
    if filter {
        tables.set_block_restart_interval(KEYS_SHARING_A_PREFIX);
        tables.set_data_block_index_type(DataBlockIndexType::BinaryAndHash);
        tables.set_bloom_filter(FILTER_BITS_PER_KEY, false);
    }
    tables
}

fn engine_config(config: &Config, layout: Layout) -> &RocksConfig {
    match layout {
        Layout::Kv => &config.kv,
        Layout::Raft => &config.raft,
    }
}

fn background_jobs(config: &Config) -> i32 {
    // A server has set the number. The tools that open an engine write little.
    let jobs = config.clone().for_cores(1).background_jobs;
    i32::try_from(jobs).unwrap_or(i32::MAX)
}

fn compression(compression: Compression) -> DBCompressionType {
    match compression {
        Compression::None => DBCompressionType::None,
        Compression::Lz4 => DBCompressionType::Lz4,
        Compression::Zstd => DBCompressionType::Zstd,
    }
}
