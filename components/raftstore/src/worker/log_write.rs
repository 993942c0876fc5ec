//! A write of the Raft log.
//!
//! The raft worker does not wait for the disk. The raft loop passes each [`LogWrite`] to the [`LogWriter`], and runs further
//! iterations meanwhile. [`unpersisted`](crate::unpersisted) keeps what must wait for the write.

use std::sync::Arc;

use engine::{Durability, Engine, WriteBatch};
use util::disk::{DiskMonitor, Work};
use util::worker::{Runner, Tasks};

use crate::context::Context;
use crate::error::Result;
use crate::message::Completion;

/// One synced write to the raft engine, for all regions.
#[must_use = "the store writes nothing else until this write is executed"]
pub struct LogWrite {
    engine: Arc<dyn Engine>,
    batch: WriteBatch,
    disk: DiskMonitor,
    completions: Tasks<Completion>,
}

impl LogWrite {
    pub(super) fn new(context: &Context, batch: WriteBatch) -> Self {
        let engine = Arc::clone(&context.engines.raft);
        LogWrite {
            engine,
            batch,
            disk: context.disk.clone(),
            completions: context.completions.clone(),
        }
    }

    /// Writes and syncs, and reports the result to the next iteration. After an error the store must stop.
    pub fn execute(self) -> Result<()> {
        let result = self.write();
        let report = match &result {
            Ok(()) => Completion::Persisted,
            Err(error) => Completion::Failed(error.into()),
        };
        // An error means that the store has stopped.
        drop(self.completions.send(report));
        result
    }

    pub(super) fn write(&self) -> Result<()> {
        let written = self.engine.write(&self.batch, Durability::Synced);
        self.disk.tracker(Work::Log).advance();
        Ok(written?)
    }
}

impl Drop for LogWrite {
    fn drop(&mut self) {
        // Without a report, the raft thread would wait for this write for ever.
        if std::thread::panicking() {
            drop(
                self.completions
                    .try_send(Completion::Failed("the write of the log has panicked".into())),
            );
        }
    }
}

/// Executes the writes in a thread of its own.
pub(crate) struct LogWriter;

impl Runner for LogWriter {
    type Task = LogWrite;

    fn run(&mut self, write: LogWrite) {
        // The write has reported an error to the raft thread, which stops the store.
        drop(write.execute());
    }
}
