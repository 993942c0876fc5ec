//! What the scheduler learns about a store besides the state of its regions.

use std::io;
use std::sync::Arc;

use parking_lot::Mutex;
use proto::metapb::Store;
use proto::schedulerpb::StoreStats;
use util::clock::{Clock as _, SystemClock};

use super::cpu::CpuMeter;
use super::hot::Heat;
use crate::config::Config;
use crate::config::labels::Labels;
use crate::damage::StoreDamage;
use crate::disk::Disk;

pub(crate) struct Description {
    labels: Labels,
    /// The address of the status pages. It is empty if the store has none.
    status_address: String,
    /// When the process started, in seconds since 1970.
    started: u32,
    disk: Arc<Disk>,
    damage: Arc<StoreDamage>,
    cpu: Mutex<CpuMeter>,
    pub(crate) heat: Heat,
}

impl Description {
    pub(crate) fn new(
        config: &Config,
        status_address: String,
        disk: Arc<Disk>,
        damage: Arc<StoreDamage>,
    ) -> io::Result<Arc<Self>> {
        Ok(Arc::new(Description {
            labels: Labels::parse(&config.labels).map_err(io::Error::other)?,
            status_address,
            started: u32::try_from(SystemClock.wall().as_secs()).unwrap_or(u32::MAX),
            disk,
            damage,
            cpu: Mutex::new(CpuMeter::new(server_common::cores(config.cores))),
            heat: Heat::new(config.hot_regions.clone()),
        }))
    }

    /// Completes the registration of the store.
    pub(crate) fn registration(&self, store: &Store) -> Store {
        let Labels { zone, host } = self.labels.clone();
        Store { zone, host, status_address: self.status_address.clone(), ..store.clone() }
    }

    /// Completes a heartbeat of the store.
    pub(super) fn heartbeat(&self, stats: &StoreStats) -> StoreStats {
        let mut stats = stats.clone();
        stats.start_time = self.started;
        stats.is_damaged = self.damage.is_damaged();
        // A busy store gets no peers and no leaders, and `store forget` does not count on its replicas.
        stats.is_busy |= stats.is_damaged;
        stats.cpu = self.cpu.lock().measure();
        if let Some((capacity, free)) = self.disk.space() {
            stats.capacity = capacity;
            // The remaining space is not for new data. So the scheduler adds no peers, and `status` shows a warning.
            stats.available = if self.disk.is_almost_full() { 0 } else { free };
        }
        stats
    }
}
