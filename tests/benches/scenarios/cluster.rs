//! Kills and restarts the stores of a cluster, and reads their metrics and resource usage.

use std::ops::Deref;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bench::cluster::{Store, Wrapper};
use bench::keys::Values;
use bench::system::System;
use bench::system::tinykv::TinyKv;
use bench::{status, usage};
use proto::metapb::Region;
use proto::{RegionId, StoreId};
use rpc::Cluster as _;
use security::Security;

use super::context::{Result, ScenarioError};

/// A running cluster. Stores are addressed by their ids.
pub(super) struct Cluster<'a>(pub(super) bench::cluster::Cluster<'a>);

impl<'a> Deref for Cluster<'a> {
    type Target = bench::cluster::Cluster<'a>;

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

impl Cluster<'_> {
    /// Starts one more store, and returns its id.
    pub(super) async fn add_store(&mut self) -> Result<u64> {
        Ok(self.0.add_store(Wrapper::new()).await?)
    }

    /// Restarts a store that was killed, with the same data and the same address.
    pub(super) async fn restart(&mut self, id: u64) -> Result<()> {
        let index = self.index(id);
        Ok(self.0.restart(index).await?)
    }

    fn index(&self, id: u64) -> usize {
        let index = self.stores.iter().position(|store| store.id == id);
        index.expect("a store of this cluster")
    }

    /// Kills the process of a store.
    pub(super) fn kill(&mut self, id: u64) {
        let index = self.index(id);
        drop(self.0.stores[index].server.process.take().expect("the store runs"));
    }

    fn running(&self) -> impl Iterator<Item = &Store> {
        self.stores.iter().filter(|store| store.server.process.is_some())
    }

    /// Returns the region of a key, and the id of the store that leads it according to this store itself.
    pub(super) async fn leader(&self, key: &[u8]) -> Result<(u64, Region)> {
        let find = async || {
            let region = self.client.scheduler().region(key).await.ok()??.region;
            for store in self.running() {
                let state = self
                    .client
                    .admin()
                    .region_state(StoreId::new(store.id), RegionId::new(region.id))
                    .await;
                let Ok(state) = state else { continue };
                if state.leader.is_some_and(|leader| leader.store_id == store.id) {
                    return state.region.map(|region| (store.id, region));
                }
            }
            None
        };
        Ok(self.wait_for("a leader", find).await?)
    }

    /// Waits until every store has applied the log entries of a key's region that are committed now.
    pub(super) async fn wait_until_applied(&self, key: &[u8]) -> Result<()> {
        let (leader, region) = self.leader(key).await?;
        let state =
            async |store| self.client.admin().region_state(store, RegionId::new(region.id)).await;
        let committed = state(StoreId::new(leader)).await?.committed_index;
        let is_applied = async || {
            for store in self.running() {
                if state(StoreId::new(store.id)).await.ok()?.applied_index < committed {
                    return None;
                }
            }
            Some(())
        };
        Ok(self.wait_for("all replicas to apply the log", is_applied).await?)
    }

    /// Returns a client that writes values of this size, with separate or with batched requests.
    pub(super) async fn system(&self, value_bytes: usize, batched: bool) -> Result<System> {
        let values = Arc::new(Values::new(value_bytes));
        Ok(System::TinyKv(
            TinyKv::connect(&self.address, &Security::default(), &values, false, batched).await?,
        ))
    }

    /// Returns the value of a counter on each store. `series` is the name of the metric with its labels.
    pub(super) async fn counts(&self, series: &'static str) -> Result<Vec<u64>> {
        let mut counts = Vec::new();
        for store in &self.stores {
            let count =
                counter(&status::get(&store.server.status_address, "/metrics").await?, series);
            counts.push(count.ok_or(ScenarioError::Unreported(store.id, series))?);
        }
        Ok(counts)
    }

    /// Returns the current and the peak resident memory of each store, in bytes. All stores must run.
    pub(super) fn memory(&self) -> Result<Vec<(u64, u64)>> {
        let of = |store: &Store| memory(store.server.process.as_ref()?.id());
        let found = self.stores.iter().map(|store| (store.id, of(store)));
        let missing = |id| ScenarioError::Unreported(id, "its memory");
        found.map(|(id, memory)| memory.ok_or_else(|| missing(id))).collect()
    }

    /// Returns the CPU time that the running servers have used so far.
    pub(super) fn cpu(&self) -> std::io::Result<Duration> {
        let servers = self.stores.iter().map(|store| &store.server).chain([&self.scheduler]);
        let processes = servers.filter_map(|server| server.process.as_ref());
        let sum: Option<Duration> = processes.map(|process| usage::cpu(process.id())).sum();
        sum.ok_or_else(|| std::io::Error::other("cannot read the CPU time of the servers"))
    }

    /// Returns the bytes that all servers occupy on the disk.
    pub(super) fn disk(&self) -> u64 {
        allocated(self.home())
    }
}

/// Counts as `du` does. Files may disappear meanwhile.
fn allocated(path: &Path) -> u64 {
    let entries = std::fs::read_dir(path).into_iter().flatten().flatten();
    let below: u64 = entries.map(|entry| allocated(&entry.path())).sum();
    below + path.metadata().map_or(0, |file| file.blocks() * 512)
}

/// Returns the value of a counter in a page of Prometheus metrics, by its name and labels.
fn counter(page: &str, series: &str) -> Option<u64> {
    page.lines().find_map(|line| line.strip_prefix(series)?.strip_prefix(' ')?.trim().parse().ok())
}

/// Returns the current and the peak resident memory of a process, in bytes.
fn memory(process: u32) -> Option<(u64, u64)> {
    let text = std::fs::read_to_string(format!("/proc/{process}/status")).ok()?;
    Some((parse_status(&text, "VmRSS:")?, parse_status(&text, "VmHWM:")?))
}

/// Reads a line such as `VmRSS:     1234 kB`.
fn parse_status(text: &str, name: &str) -> Option<u64> {
    let rest = text.lines().find_map(|line| line.strip_prefix(name))?;
    let kibibytes: u64 = rest.trim().strip_suffix(" kB")?.parse().ok()?;
    Some(kibibytes * 1024)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_counter_is_found_by_its_whole_name() {
        let page = "HTTP/1.1 200 OK\r\n\r\n# HELP a\na_total 1\na_total{b=\"c\"} 7\n";
        assert_eq!(counter(page, "a_total"), Some(1));
        assert_eq!(counter(page, "a_total{b=\"c\"}"), Some(7));
        assert_eq!(counter(page, "a"), None);
    }

    #[test]
    fn memory_is_read_from_the_process_status() {
        let status = "Name:\ta\nVmHWM:\t    2048 kB\nVmRSS:\t    1024 kB\n";
        assert_eq!(parse_status(status, "VmRSS:"), Some(1 << 20));
        assert_eq!(parse_status(status, "VmSwap:"), None);
    }
}
