//! Opens the storage of a standalone node: one engine, without regions and scheduler.

use std::sync::Arc;

use engine::{Engine, Instrumented, Layout, OpenMode, Recovery, Rocks};
use storage::{GroupWriter, Standalone};
use util::clock::SystemClock;
use util::disk::{DiskMonitor, Work};
use util::metrics::Registry;
use util::worker::{Alarm, Worker};

use crate::config::Config;
use crate::disk::watchdog::Watched;
use crate::error::NodeError;
use crate::status;

/// Maximum number of writes that wait for a sync. Further writes are rejected as *busy*.
const WRITES_WAITING_MAX: usize = 8192;

/// Returns the storage, with the thread that syncs its writes. The engine does not open if its log has lost
/// the end, because there is no Raft log to recover from.
pub(crate) fn open(
    config: &Config,
    alarm: &Alarm,
    registry: &Registry,
) -> Result<(Standalone, Option<Worker>, status::BackendStatus), NodeError> {
    let path = config.path.join("kv");
    let mode = OpenMode::CreateIfMissing;
    let recovery = Recovery::Strict;
    let rocks =
        Rocks::open(&path, Layout::Kv, &config.engine, mode, recovery).map_err(|error| {
            if error.is_corrupt() { NodeError::OnlyCopy(error) } else { error.into() }
        })?;
    let measured = Instrumented::new(Arc::new(rocks), Arc::new(SystemClock), registry, "kv");
    let engine: Arc<dyn Engine> = Arc::new(measured);
    let disk = DiskMonitor::default();
    let tracker = disk.tracker(Work::Log).clone();
    let status = status::BackendStatus {
        engines: vec![("kv", Arc::clone(&engine))],
        membership: None,
        disk,
    };
    // Writes without Raft would make the replicas in this directory differ from the others.
    if raftstore::state::store_ident(&*engine)?.is_some() {
        return Err(NodeError::BelongsToCluster { path: config.path.clone() });
    }
    if !config.sync {
        return Ok((Standalone::unsynced(engine)?, None, status));
    }
    let runner = Watched { runner: GroupWriter::new(Arc::clone(&engine)), tracker };
    let (tasks, writer) = Worker::spawn("write", WRITES_WAITING_MAX, alarm, runner)?;
    Ok((Standalone::synced(engine, tasks)?, Some(writer), status))
}
