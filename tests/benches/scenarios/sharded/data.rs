//! Clusters that are filled with transactional keys, and split by hand.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bench::cluster::Settings;
use bench::keys::{Values, key};
use bench::number::float;
use bench::output;
use bench::system::tinykv::TinyKv;
use bytes::Bytes;
use futures_util::future::try_join_all;
use proto::StoreId;
use proto::tinykvext::StoreChange;
use rpc::Cluster as _;
use security::Security;
use tokio::time::sleep;
use util::Rng;

use super::super::cluster::Cluster;
use super::super::context::{Context, Result};
use super::super::growth::NO_MERGES;
use super::super::growth::regions::divide;

const KEY_BYTES: usize = 16;

/// The size of a transaction that fills a cluster, and the number of these at a time.
const FILL_BYTES: usize = 256 << 10;
const FILL_CLIENTS: usize = 4;

/// A prime that is larger than any number of keys. Its multiples visit all keys, far from each other.
const STRIDE: u128 = 2_654_435_761;

/// The pause between two looks at a cluster that is being measured.
const POLL_PAUSE: Duration = Duration::from_millis(200);

/// The keys of a cluster.
#[derive(Clone, Copy)]
pub(crate) struct Data {
    pub(crate) keys: u64,
    pub(crate) value_bytes: usize,
    /// Whether the keys are written in random order, so that each file has keys of all regions.
    pub(crate) is_shuffled: bool,
}

impl Data {
    pub(crate) fn of_size(mib: u64, value_bytes: usize, is_shuffled: bool) -> Self {
        let keys = (mib << 20) / (KEY_BYTES + value_bytes) as u64;
        Data { keys, value_bytes, is_shuffled }
    }

    pub(crate) fn mib(self) -> f64 {
        float(self.keys * (KEY_BYTES + self.value_bytes) as u64) / float(1 << 20)
    }

    /// Returns the number of the key that is written at this position.
    fn number_at(self, position: u64) -> u64 {
        if !self.is_shuffled {
            return position;
        }
        let number = u128::from(position) * STRIDE % u128::from(self.keys);
        number.try_into().expect("it is less than the number of keys")
    }
}

/// A cluster with its data.
pub(crate) struct Filled<'a> {
    pub(crate) cluster: Cluster<'a>,
    pub(crate) data: Data,
    /// Sends batched, transactional requests.
    pub(crate) client: TinyKv,
}

impl<'a> Filled<'a> {
    /// Starts a cluster whose keys are divided into equal regions. Their number stays as it is.
    pub(crate) async fn start(
        context: &Context<'_>,
        binaries: Option<&'a Path>,
        stores: &'a [&'a str],
        data: Data,
        regions: u64,
    ) -> Result<Self> {
        let settings = Settings { scheduler: &[NO_MERGES], stores, binaries, tls: false };
        let cluster = Box::pin(context.start_cluster(settings)).await?;
        Filled::new(context, cluster, data, regions).await
    }

    /// Divides the keys of a new cluster into equal regions, and writes them.
    pub(crate) async fn new(
        context: &Context<'_>,
        cluster: Cluster<'a>,
        data: Data,
        regions: u64,
    ) -> Result<Self> {
        let values = Arc::new(Values::new(data.value_bytes));
        let client =
            TinyKv::connect(&cluster.address, &Security::default(), &values, true, true).await?;
        let filled = Filled { cluster, data, client };
        filled.divide(context, key, regions).await?;
        output::report(&format!("writing {:.0} MiB ...", data.mib()));
        try_join_all((0..FILL_CLIENTS).map(|client| filled.fill(&values, client))).await?;
        Ok(filled)
    }

    /// Splits the keys that `name` returns for the numbers of the data.
    pub(crate) async fn divide(
        &self,
        context: &Context<'_>,
        name: fn(u64) -> Bytes,
        regions: u64,
    ) -> Result<()> {
        if regions == 1 {
            return Ok(());
        }
        let start = |part| codec::boundary::at(&name(self.data.keys * part / regions)).into();
        let starts: Vec<Bytes> = (0..regions).map(start).collect();
        divide(context, &self.cluster, &starts).await
    }

    /// Writes the share of one client.
    async fn fill(&self, values: &Values, client: usize) -> Result<()> {
        let mut rng = Rng::new(client as u64);
        let per_transaction = FILL_BYTES / (KEY_BYTES + self.data.value_bytes);
        let firsts = (0..self.data.keys).step_by(per_transaction);
        for first in firsts.skip(client).step_by(FILL_CLIENTS) {
            let positions = (first..self.data.keys).take(per_transaction);
            let numbers = positions.map(|position| self.data.number_at(position));
            let pairs: Vec<_> = numbers.map(|it| (key(it), values.of(it, &mut rng))).collect();
            self.client.write(&pairs).await?;
        }
        Ok(())
    }

    /// Kills the oldest store, and makes the scheduler forget it.
    pub(crate) async fn lose_store(&mut self, context: &Context<'_>) -> Result<()> {
        let id = StoreId::new(self.cluster.0.delete_store(0)?);
        let scheduler = self.cluster.client.scheduler();
        let forget = async || scheduler.change_store(id, StoreChange::Forget).await.ok();
        context.wait_for(POLL_PAUSE, "the scheduler to forget a store", forget).await
    }

    /// Returns when each region has a voter on this store. A learner becomes a voter once it has the data.
    pub(crate) async fn await_replicas(&self, store: u64) -> Result<()> {
        loop {
            let regions = self.cluster.client.scheduler().scan_regions(b"", b"", 0).await?;
            if regions.iter().all(|it| it.region.voters().any(|peer| peer.store_id == store)) {
                return Ok(());
            }
            sleep(POLL_PAUSE).await;
        }
    }

    /// Reads all data files, so that they are in the page cache.
    pub(crate) fn warm_files(&self) {
        for_each_data_file(self.cluster.home(), &|mut file| {
            drop(std::io::copy(&mut file, &mut std::io::sink()));
        });
    }

    /// Keeps the data files out of the page cache, until the future is dropped.
    pub(crate) async fn evict_files(&self) {
        loop {
            for_each_data_file(self.cluster.home(), &|file| evict(&file));
            sleep(POLL_PAUSE).await;
        }
    }
}

#[cfg(target_os = "linux")]
fn evict(file: &std::fs::File) {
    rustix::fs::fadvise(file, 0, None, rustix::fs::Advice::DontNeed).expect("it is a regular file");
}

#[cfg(not(target_os = "linux"))]
fn evict(_: &std::fs::File) {}

/// Compactions may delete files meanwhile.
fn for_each_data_file(directory: &Path, visit: &impl Fn(std::fs::File)) {
    for entry in std::fs::read_dir(directory).into_iter().flatten().flatten() {
        let path = entry.path();
        if path.is_dir() {
            for_each_data_file(&path, visit);
        } else if path.extension().is_some_and(|it| it == "sst" || it == "blob")
            && let Ok(file) = std::fs::File::open(path)
        {
            visit(file);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn a_shuffled_order_has_each_key_once() {
        let data = Data::of_size(1, 1008, true);
        let order: Vec<u64> = (0..data.keys).map(|position| data.number_at(position)).collect();
        assert!(!order.is_sorted());
        assert!(BTreeSet::from_iter(order).into_iter().eq(0..1024));
    }
}
