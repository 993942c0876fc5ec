//! The thread that writes the scheduler's metadata.
//!
//! This thread serializes all changes: it computes the new record, persists it, and then updates the core. No other
//! thread changes these parts of the core.
//!
//! In each tick, the thread also reserves timestamps and ids in advance, so that no client waits for the disk.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use proto::StoreId;
use proto::Timestamp;
use proto::metapb::{Cluster, Store};
use proto::tinykvext::{Comparison, Comparisons, Gateway, Hold, StoreChange, Token};
use server_common::{Failure, LiveSettings};
use slog::{Logger, info, warn};
use util::clock::Instant;
use util::reply::{Abandoned, Reply};
use util::worker::{Runner, Tasks};

use crate::cluster::differences;
use crate::cluster::gc::Rounds;
use crate::cluster::service_safe_points::ServiceSafePoints;
use crate::error::{Error, Result};
use crate::metadata::{
    EngineMetadataStore, GATEWAYS, MAX_REPLICAS, MetadataStore, RECORDS_MAX, Record,
};
use crate::state::State;
use crate::time::LeaderTime;
use crate::time::id::Ids;
use crate::time::tso::Time;

/// Number of ticks between two searches for empty stores and expired tokens: one second.
const TICKS_PER_CHECK: u64 = 20;

/// How often a leader saves the time. With etcd, each write also renews its lease.
const SAVE_INTERVAL: Duration = Duration::from_millis(400);

/// Maximum length of the name and the value of a setting together.
const SETTING_BYTES_MAX: usize = 200;

/// The result of a task.
#[derive(Debug)]
pub struct Done<T>(pub Result<T>);

impl<T> Abandoned for Done<T> {
    fn abandoned() -> Self {
        Done(Err(Error::NotLeader))
    }
}

/// A task for the metadata writer.
pub enum Task {
    /// Bootstraps the cluster with its first store.
    Bootstrap(Store, Reply<Done<()>>),
    /// Registers a store.
    PutStore(Store, Reply<Done<()>>),
    /// Changes the lifecycle state of a store.
    ChangeStore(StoreId, StoreChange, Reply<Done<()>>),
    /// Registers a gateway.
    PutGateway(Gateway, Reply<Done<()>>),
    /// Removes the gateway with this address.
    ForgetGateway(String, Reply<Done<()>>),
    /// Adds a token, or changes its expiry time.
    PutToken(Token, Reply<Done<()>>),
    /// Changes the settings of the cluster.
    PutCluster(Cluster, Reply<Done<()>>),
    /// Changes a setting of all schedulers. An empty value removes the stored one.
    PutSetting(String, String, Reply<Done<()>>),
    /// Requests a GC round up to this safe point, and returns the highest request that service safe points have
    /// allowed.
    RequestSafePoint(Timestamp, Reply<Done<Timestamp>>),
    /// Increases the GC safe point at the end of a round, and returns the resulting one.
    UpdateSafePoint(Timestamp, Reply<Done<Timestamp>>),
    /// Sets a service safe point with this TTL in seconds, and returns the GC safe point.
    SetServiceSafePoint(Hold, u64, Reply<Done<Timestamp>>),
    /// Removes the service safe points with this name.
    RemoveServiceSafePoint(String, Reply<Done<()>>),
    /// Records whether the replicas of a range differ.
    PutComparison(Comparison, Reply<Done<()>>),
    /// Records the key at which the comparison in the background continues.
    AdvanceComparisons(Bytes, Reply<Done<()>>),
    /// Reserves at least this number of ids.
    ReserveIds(u64, Reply<Done<()>>),
    /// Loads the metadata, because this scheduler has become the leader.
    BecomeLeader(Reply<Done<()>>),
    /// Deletes the state, because this scheduler is no longer the leader.
    BecomeFollower(Reply<Done<()>>),
}

/// Sends a task to the metadata writer and waits for the result.
pub(crate) async fn record<T>(
    writer: &Tasks<Task>,
    task: impl FnOnce(Reply<Done<T>>) -> Task,
) -> Result<T> {
    let (reply, response) = Reply::new();
    if writer.try_send(task(reply)).is_err() {
        return Err(Error::Metadata("too many writes are queued".to_owned()));
    }
    response.await.0
}

/// Persists metadata, and then updates the core.
pub struct MetadataWriter {
    state: Arc<State>,
    metadata_store: Arc<dyn MetadataStore>,
    /// The storage for regions, if this process has one.
    region_storage: Option<EngineMetadataStore>,
    failure: Arc<Failure>,
    replicas: u32,
    is_leader: bool,
    ticks: u64,
    /// When the last write began.
    time_saved: Instant,
    /// The stores whose last write has an unknown outcome.
    unsaved_stores: BTreeSet<u64>,
    settings: LiveSettings,
    logger: Logger,
}

impl MetadataWriter {
    /// Creates a metadata writer that is not the leader. A cluster that is bootstrapped here gets this number of
    /// replicas.
    pub fn new(
        state: Arc<State>,
        metadata_store: Arc<dyn MetadataStore>,
        region_storage: Option<EngineMetadataStore>,
        failure: Arc<Failure>,
        replicas: u32,
        logger: Logger,
    ) -> Self {
        MetadataWriter {
            state,
            metadata_store,
            region_storage,
            failure,
            replicas,
            is_leader: false,
            ticks: 0,
            time_saved: Instant::default(),
            unsaved_stores: BTreeSet::new(),
            settings: LiveSettings::default(),
            logger,
        }
    }

    /// Makes the writer apply the stored settings to these.
    #[must_use]
    pub fn with_settings(self, settings: LiveSettings) -> Self {
        MetadataWriter { settings, ..self }
    }

    /// Loads the metadata of the last leader, and reserves timestamps and ids after those that it reserved.
    pub fn become_leader(&mut self) -> Result<()> {
        // A full queue may have rejected the task that ends the previous term.
        if self.is_leader {
            self.become_follower();
        }
        let loaded = self.metadata_store.load()?;
        let time_of_day = self.state.time_of_day();
        let time = time_of_day.earliest();
        *self.state.leader_time() = LeaderTime::new(loaded.time, time_of_day);
        self.settings.set_overrides(loaded.settings);
        let mut ids = Ids::after(loaded.ids);
        let ids_end = ids.next_batch(1).expect("nothing is reserved yet");
        let window = self.state.tso().first_window(loaded.timestamp, time);
        self.save(&[Record::Timestamp(window), Record::Ids(ids_end)])?;
        ids.extended(ids_end);
        let regions = self
            .region_storage
            .as_ref()
            .map_or(Ok(Vec::new()), EngineMetadataStore::load_regions)?;
        {
            let mut core = self.state.core();
            core.ids = ids;
            core.cluster.meta = loaded.cluster;
            core.cluster.comparisons = loaded.comparisons;
            core.cluster.safe_point = loaded.safe_point;
            core.cluster.service_safe_points = loaded.service_safe_points;
            core.cluster.gc = Rounds::new(loaded.requested, loaded.safe_point, time.now);
            for store in loaded.stores {
                core.put_store(store, time.now);
            }
            for gateway in loaded.gateways {
                core.cluster.gateways.put(gateway, time.now);
            }
            loaded.tokens.into_iter().for_each(|token| core.cluster.tokens.put(token));
            core.load_regions(regions);
        }
        self.is_leader = true;
        let time = self.time();
        self.state.tso().opened(loaded.timestamp, window, time);
        self.state.observe_lead();
        info!(self.logger, "leading"; "timestamps-from" => loaded.timestamp.max(time.wall_ms));
        Ok(())
    }

    /// Clears the in-memory state after the loss of the leadership.
    pub fn become_follower(&mut self) {
        self.is_leader = false;
        self.state.tso().close();
        self.state.core().reset(self.state.clock.now());
        self.state.drop_streams();
    }

    fn time(&self) -> Time {
        self.state.time_of_day().earliest()
    }

    /// Each write also extends the windows of the clocks. On a slow disk, they would run out behind a queue of tasks.
    fn save(&mut self, records: &[Record]) -> Result<()> {
        self.state.observe_lead();
        let time = self.state.time_of_day();
        let window = self.state.tso().next_window(time.earliest());
        let time_record = self.state.leader_time().record(time);
        let expiry_end_ms = time_record.expiry_end_ms;
        let mut records = records.to_vec();
        records.push(Record::Time(time_record));
        records.extend(window.map(Record::Timestamp));
        self.write(&records)?;
        self.time_saved = time.now;
        self.state.leader_time().expiry.extended(expiry_end_ms);
        let took = self.state.clock.now().since(time.now);
        let mut tso = self.state.tso();
        tso.set_save_time(took);
        if let Some(end) = window {
            tso.extended(end);
        }
        Ok(())
    }

    fn write(&self, records: &[Record]) -> Result<()> {
        self.metadata_store.save(records).inspect_err(|error| {
            if let Error::Engine(error) = error
                && error.is_poisoned()
            {
                self.failure.report(error);
            }
        })
    }

    /// Saves records that need not be saved atomically, and may exceed one transaction of etcd.
    fn save_in_parts(&mut self, records: &[Record]) -> Result<()> {
        records.chunks(RECORDS_MAX).try_for_each(|part| self.save(part))
    }

    fn check_leader(&self) -> Result<()> {
        if self.is_leader { Ok(()) } else { Err(Error::NotLeader) }
    }

    fn bootstrap(&mut self, mut store: Store) -> Result<()> {
        self.check_leader()?;
        if self.state.core().cluster.meta.is_some() {
            return Err(Error::AlreadyBootstrapped);
        }
        store = self.state.core().cluster.stores.registered(&store)?;
        let cluster = Cluster { id: self.state.cluster_id, max_peer_count: self.replicas };
        self.save(&[Record::Cluster(cluster), Record::Store(store.clone())])?;
        info!(self.logger, "cluster bootstrapped"; "store" => store.id);
        let mut core = self.state.core();
        core.cluster.meta = Some(cluster);
        core.put_store(store, self.state.clock.now());
        Ok(())
    }

    /// Computes the record of a store, writes it, and changes the core.
    fn put(
        &mut self,
        make_record: impl FnOnce(&crate::schedule::core::Core) -> Result<Store>,
    ) -> Result<()> {
        self.check_leader()?;
        let store = {
            let core = self.state.core();
            core.cluster.meta()?;
            make_record(&core)?
        };
        // A store repeats its request after a timeout. On a slow disk, a write for each would never end.
        let is_known = self
            .state
            .core()
            .cluster
            .stores
            .get(store.store_id())
            .is_some_and(|it| it.meta == store);
        if !is_known || self.unsaved_stores.contains(&store.id) {
            self.unsaved_stores.insert(store.id);
            self.save(&[Record::Store(store.clone())])?;
            self.unsaved_stores.remove(&store.id);
        }
        let mut core = self.state.core();
        let known = core.cluster.stores.get(store.store_id());
        let is_renewal =
            known.is_some_and(|known| store == Store { epoch: store.epoch, ..known.meta.clone() });
        if !is_renewal {
            info!(self.logger, "a store is registered"; "store" => store.id, "addr" => &store.address,
                "state" => store.state().as_str_name(), "drained" => store.is_drained);
        }
        core.put_store(store, self.state.clock.now());
        Ok(())
    }

    fn put_gateway(&mut self, gateway: Gateway) -> Result<()> {
        self.check_leader()?;
        // On a slow disk, several heartbeats may have asked for the same write.
        if self.state.core().cluster.gateways.contains(&gateway) {
            return Ok(());
        }
        self.state.core().cluster.gateways.check(&gateway)?;
        self.save(&[Record::Gateway(gateway.clone())])?;
        info!(self.logger, "a gateway is registered"; "addr" => &gateway.address);
        self.state.core().cluster.gateways.put(gateway, self.state.clock.now());
        Ok(())
    }

    fn forget_gateway(&mut self, address: &str) -> Result<()> {
        self.check_leader()?;
        self.save(&[Record::Removed(format!("{GATEWAYS}{address}"))])?;
        self.state.core().cluster.gateways.remove(address);
        Ok(())
    }

    fn put_token(&mut self, token: Token) -> Result<()> {
        self.check_leader()?;
        self.state.core().cluster.tokens.check(&token, self.state.wall_secs())?;
        self.save(&[Record::Token(token.clone())])?;
        info!(self.logger, "a token is added or changed";
            "name" => &token.name, "role" => &token.role, "ends" => token.ends);
        self.state.core().cluster.tokens.put(token);
        Ok(())
    }

    fn put_cluster(&mut self, cluster: Cluster) -> Result<()> {
        self.check_leader()?;
        self.state.core().cluster.meta()?;
        if cluster.id != self.state.cluster_id {
            // The text must differ from that for a wrong cluster id in the header, because clients exit when they see
            // that.
            return Err(Error::invalid(format!("{} is another cluster", cluster.id)));
        }
        if cluster.max_peer_count == 0 {
            return Err(Error::invalid("a region needs at least one peer"));
        }
        self.save(&[Record::Cluster(cluster)])?;
        self.state.core().cluster.meta = Some(cluster);
        let mut settings = self.settings.overrides();
        settings.insert(MAX_REPLICAS.to_owned(), cluster.max_peer_count.to_string());
        self.settings.set_overrides(settings);
        Ok(())
    }

    fn put_setting(&mut self, name: String, value: String) -> Result<()> {
        self.check_leader()?;
        if name.len() + value.len() > SETTING_BYTES_MAX || !proto::is_cluster_setting(&name) {
            return Err(Error::invalid(
                "only the settings gc.*, schedule.* and replication.* are stored",
            ));
        }
        info!(self.logger, "changing a setting of the cluster"; "name" => &name, "value" => &value);
        if name == MAX_REPLICAS {
            let count = value.parse().map_err(|_| Error::invalid(format!("{name} needs a number")));
            return self.put_cluster(Cluster { id: self.state.cluster_id, max_peer_count: count? });
        }
        let mut settings = self.settings.overrides();
        settings.insert(name.clone(), value.clone());
        settings.retain(|_, value| !value.is_empty());
        self.settings
            .check_overrides(&settings)
            .map_err(|error| Error::invalid(error.to_string()))?;
        self.save(&[Record::Setting(name, value)])?;
        self.settings.set_overrides(settings);
        Ok(())
    }

    /// Returns the highest safe point up to `wanted` that the service safe points allow.
    fn allowed(&self, wanted: Timestamp) -> Result<Timestamp> {
        self.check_leader()?;
        self.state.core().cluster.meta()?;
        // The safe point never decreases, and older transactions cannot continue.
        if !self.state.tso().is_past(wanted, self.time()) {
            return Err(Error::invalid(format!("the safe point {wanted} is in the future")));
        }
        Ok(self.state.core().cluster.service_safe_points.limit(wanted, self.time().wall_ms / 1000))
    }

    fn request_safe_point(&mut self, wanted: Timestamp) -> Result<Timestamp> {
        let allowed = self.allowed(wanted)?;
        let known = self.state.core().cluster.requested_safe_point();
        if allowed > known {
            self.save(&[Record::Requested(allowed)])?;
        }
        self.state.core().cluster.gc.request(allowed);
        Ok(allowed.max(known))
    }

    fn update_safe_point(&mut self, wanted: Timestamp) -> Result<Timestamp> {
        let allowed = self.allowed(wanted)?;
        let known = self.state.core().cluster.safe_point;
        if allowed > known {
            self.save(&[Record::SafePoint(allowed)])?;
            self.state.core().cluster.safe_point = allowed;
        }
        Ok(allowed.max(known))
    }

    fn remove_service_safe_point(&mut self, name: &str) -> Result<()> {
        self.check_leader()?;
        let service_safe_points = self.state.core().cluster.service_safe_points.without(name);
        self.replace_service_safe_points(service_safe_points, Vec::new())
    }

    /// Writes `records`, and removes the records of the service safe points that are not in `new`.
    fn replace_service_safe_points(
        &mut self,
        new: ServiceSafePoints,
        mut records: Vec<Record>,
    ) -> Result<()> {
        let removal =
            |point: &Hold| Record::Removed(Record::ServiceSafePoint(point.clone()).name());
        records.extend(self.state.core().cluster.service_safe_points.missing_in(&new).map(removal));
        self.save_in_parts(&records)?;
        self.state.core().cluster.service_safe_points = new;
        Ok(())
    }

    fn set_service_safe_point(&mut self, point: &Hold, seconds: u64) -> Result<Timestamp> {
        self.check_leader()?;
        let (safe_point, service_safe_points) = {
            let core = self.state.core();
            core.cluster.meta()?;
            let now = self.state.wall_secs();
            let changed = core.cluster.service_safe_points.with(point.clone(), seconds, now)?;
            (core.cluster.safe_point, changed)
        };
        if safe_point.get() <= point.timestamp || seconds == 0 {
            let mut records = Vec::new();
            if let Some(own) = service_safe_points.get(point) {
                // This undoes a higher safe point whose write had an unknown outcome. No store has received that one.
                records =
                    vec![Record::ServiceSafePoint(own.clone()), Record::SafePoint(safe_point)];
            }
            self.replace_service_safe_points(service_safe_points, records)?;
        }
        Ok(safe_point)
    }

    fn reserve_ids(&mut self, wanted: u64) -> Result<()> {
        self.check_leader()?;
        let Some(end) = self.state.core().ids.next_batch(wanted) else { return Ok(()) };
        self.save(&[Record::Ids(end)])?;
        self.state.core().ids.extended(end);
        Ok(())
    }

    fn reserve_timestamps(&mut self) -> Result<()> {
        self.state.observe_lead();
        let time = self.time();
        let window = self.state.tso().next_window(time);
        if window.is_some() || time.now.since(self.time_saved) >= SAVE_INTERVAL {
            self.save(&[])?;
        }
        Ok(())
    }

    fn tombstone_empty_stores(&mut self) -> Result<()> {
        let now = self.state.clock.now();
        let empty = self.state.core().cluster.empty_offline_stores(now);
        for id in empty {
            self.put(|core| core.cluster.tombstone(id, now))?;
        }
        Ok(())
    }

    fn save_regions(&self) -> Result<()> {
        // This also happens without a storage for regions, so that the list does not grow.
        let unsaved = self.state.take_unsaved_regions();
        let Some(region_storage) = &self.region_storage else { return Ok(()) };
        if unsaved.regions.is_empty() && unsaved.removed.is_empty() {
            return Ok(());
        }
        let regions: Vec<_> = unsaved.regions.into_values().collect();
        region_storage.save_regions(&regions, unsaved.removed)
    }

    fn change_comparisons(&mut self, change: impl FnOnce(&mut Comparisons)) -> Result<()> {
        self.check_leader()?;
        let old = self.state.core().cluster.comparisons.clone();
        let mut new = old.clone();
        change(&mut new);
        if new != old {
            self.save(&[Record::Comparisons(new.clone())])?;
            self.state.core().cluster.comparisons = new;
        }
        Ok(())
    }

    fn reserve_ahead(&mut self) -> Result<()> {
        self.reserve_timestamps()?;
        self.reserve_ids(1)?;
        self.save_regions()?;
        if self.ticks.is_multiple_of(TICKS_PER_CHECK) {
            self.tombstone_empty_stores()?;
        }
        Ok(())
    }
}

impl Runner for MetadataWriter {
    type Task = Task;

    fn run(&mut self, task: Task) {
        match task {
            Task::Bootstrap(store, reply) => reply.respond(Done(self.bootstrap(store))),
            Task::PutStore(store, reply) => {
                reply.respond(Done(self.put(|core| core.cluster.stores.registered(&store))));
            }
            Task::ChangeStore(id, change, reply) => {
                let now = self.state.clock.now();
                let changed = self.put(|core| core.cluster.changed_store(id, change, now));
                reply.respond(Done(changed));
            }
            Task::PutGateway(gateway, reply) => reply.respond(Done(self.put_gateway(gateway))),
            Task::ForgetGateway(address, reply) => {
                reply.respond(Done(self.forget_gateway(&address)));
            }
            Task::PutToken(token, reply) => reply.respond(Done(self.put_token(token))),
            Task::PutCluster(cluster, reply) => reply.respond(Done(self.put_cluster(cluster))),
            Task::PutSetting(name, value, reply) => {
                reply.respond(Done(self.put_setting(name, value)));
            }
            Task::RequestSafePoint(wanted, reply) => {
                reply.respond(Done(self.request_safe_point(wanted)));
            }
            Task::UpdateSafePoint(wanted, reply) => {
                reply.respond(Done(self.update_safe_point(wanted)));
            }
            Task::RemoveServiceSafePoint(name, reply) => {
                reply.respond(Done(self.remove_service_safe_point(&name)));
            }
            Task::SetServiceSafePoint(point, seconds, reply) => {
                reply.respond(Done(self.set_service_safe_point(&point, seconds)));
            }
            Task::PutComparison(new, reply) => {
                let put =
                    |all: &mut Comparisons| all.different = differences::after(&all.different, new);
                reply.respond(Done(self.change_comparisons(put)));
            }
            Task::AdvanceComparisons(key, reply) => {
                reply.respond(Done(self.change_comparisons(|all| all.next_key = key)));
            }
            Task::ReserveIds(wanted, reply) => reply.respond(Done(self.reserve_ids(wanted))),
            Task::BecomeLeader(reply) => reply.respond(Done(self.become_leader())),
            Task::BecomeFollower(reply) => {
                self.become_follower();
                reply.respond(Done(Ok(())));
            }
        }
    }

    fn tick(&mut self) {
        self.ticks += 1;
        if !self.is_leader {
            return;
        }
        if self.ticks.is_multiple_of(TICKS_PER_CHECK) {
            let tokens = self.state.core().cluster.tokens.valid(self.state.wall_secs());
            self.state.accept_tokens(&tokens);
        }
        if let Err(error) = self.reserve_ahead() {
            warn!(self.logger, "cannot reserve timestamps or ids"; "error" => %error);
        }
    }
}
