//! The state that all threads share.
//!
//! | part | thread | access |
//! |---|---|---|
//! | requests and streams | gRPC | read the core, take timestamps and ids, handle heartbeats |
//! | [`metadata::writer`](crate::metadata::writer) | its own | persists metadata, and then updates the core |
//! | [`tick_worker`](crate::node::tick_worker) | its own | ticks the core, sends commands |
//!
//! A thread never waits for the disk or the network while it holds a lock.

pub mod member;
pub mod metrics;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use fitness::Prober;
use parking_lot::{Mutex, MutexGuard};
use proto::schedulerpb::{ExpiryTime, RegionHeartbeatResponse, ResponseHeader, Timestamp};
use proto::tinykvext::Token;
use proto::{RegionId, StoreId};
use rpc::SchedulerClient;
use security::Security;
use tokio::sync::mpsc::Sender;
use tonic::Status;
use util::Rng;
use util::clock::Clock;
use util::disk::DiskMonitor;

use crate::cluster::gc;
use crate::cluster::heartbeat::Accepted;
use crate::error::{Error, Result};
use crate::schedule::controller::Command;
use crate::schedule::core::Core;
use crate::state::member::Membership;
use crate::state::metrics::SchedulerMetrics;
use crate::time::tso::{Time, Tso, TsoError};
use crate::time::{ClockQuorum, LeaderTime, TimeOfDay};
use proto::metapb::Region;

/// Maximum number of regions that wait to be written. A region beyond the limit is written after a later
/// heartbeat.
const UNSAVED_MAX: usize = 100_000;

/// A message of a stream.
pub type Message<T> = std::result::Result<T, Status>;

/// The shared state.
pub struct State {
    /// The id of the cluster.
    pub cluster_id: u64,
    /// The clock.
    pub clock: Arc<dyn Clock>,
    /// The members and the leader.
    pub membership: Membership,
    /// Whether this scheduler is fit to lead.
    pub prober: Prober,
    /// The metrics.
    pub metrics: SchedulerMetrics,
    /// The certificates, and the tokens that clients may present.
    pub security: Security,
    core: Mutex<Core>,
    tso: Mutex<Tso>,
    clocks: Mutex<ClockQuorum>,
    leader_time: Mutex<LeaderTime>,
    gc_config: Mutex<gc::Config>,
    /// Each store uses the stream of its last heartbeat.
    streams: Mutex<BTreeMap<StoreId, CommandStream>>,
    unsaved: Mutex<UnsavedRegions>,
}

/// The stream on which a store receives commands.
pub type CommandStream = Sender<Message<RegionHeartbeatResponse>>;

/// Changes of regions that are not on disk yet.
#[derive(Debug, Default)]
pub struct UnsavedRegions {
    /// New and changed regions.
    pub regions: BTreeMap<RegionId, Arc<Region>>,
    /// The ids of removed regions.
    pub removed: BTreeSet<RegionId>,
}

impl State {
    /// Connects to the stores, as a client of this scheduler.
    pub(crate) async fn admin(&self) -> rpc::Result<rpc::Admin> {
        // The certificate of a scheduler does not permit batches, which could read data.
        let security = self.security.clone();
        let config = rpc::Config { batched: false, security, ..Default::default() };
        let url = self.membership.me().client_urls.concat();
        let rng = Rng::new(self.clock.seed());
        let scheduler =
            SchedulerClient::connect(&[&url], config.clone(), rng.fork("scheduler")).await?;
        Ok(rpc::Admin::new(scheduler, config, Arc::clone(&self.clock), rng))
    }

    /// Creates the state of a scheduler without certificates.
    pub fn new(
        cluster_id: u64,
        clock: Arc<dyn Clock>,
        membership: Membership,
        core: Core,
        tso: Tso,
        metrics: SchedulerMetrics,
    ) -> Self {
        State {
            cluster_id,
            prober: Prober::new(Arc::clone(&clock), DiskMonitor::default()),
            clock,
            membership,
            metrics,
            security: Security::default(),
            core: Mutex::new(core),
            tso: Mutex::new(tso),
            clocks: Mutex::new(ClockQuorum::single()),
            leader_time: Mutex::default(),
            gc_config: Mutex::default(),
            streams: Mutex::default(),
            unsaved: Mutex::default(),
        }
    }

    /// Makes the scheduler use these certificates.
    #[must_use]
    pub fn with_security(self, security: Security) -> Self {
        State { security, ..self }
    }

    /// Locks the core.
    pub fn core(&self) -> MutexGuard<'_, Core> {
        self.core.lock()
    }

    /// Locks the timestamp oracle.
    pub fn tso(&self) -> MutexGuard<'_, Tso> {
        self.tso.lock()
    }

    /// Locks the clocks of all servers.
    pub fn clocks(&self) -> MutexGuard<'_, ClockQuorum> {
        self.clocks.lock()
    }

    /// Locks the expiry clock and the history of the timestamps.
    pub fn leader_time(&self) -> MutexGuard<'_, LeaderTime> {
        self.leader_time.lock()
    }

    /// Returns the time on which most machines agree.
    pub fn time_of_day(&self) -> TimeOfDay {
        let own = Time::of(self.clock.as_ref());
        self.clocks().read(own)
    }

    /// Returns the time for tokens and service safe points. They cannot wait for a majority of the clocks.
    pub fn wall_secs(&self) -> u64 {
        self.time_of_day().agreed().map_or_else(|| self.clock.wall().as_secs(), |ms| ms / 1000)
    }

    /// Adds the present lead of the timestamps to their history.
    pub fn observe_lead(&self) {
        let time = self.time_of_day();
        let Some(physical) = self.tso().physical(time.earliest()) else { return };
        self.leader_time().history.observe(time.agreed(), physical);
    }

    /// Locks the settings of the garbage collection.
    pub fn gc_config(&self) -> MutexGuard<'_, gc::Config> {
        self.gc_config.lock()
    }

    /// Lets clients present these tokens instead of a certificate.
    pub fn accept_tokens(&self, tokens: &[Token]) {
        self.security.learn_tokens(tokens.iter().map(|token| security::Token {
            hash: &token.hash,
            name: &token.name,
            role: &token.role,
            ends: token.ends,
        }));
    }

    /// Returns the header of a response.
    #[expect(clippy::unnecessary_wraps, reason = "a response has it as an option")]
    pub fn header(&self) -> Option<ResponseHeader> {
        Some(ResponseHeader { cluster_id: self.cluster_id, error: None })
    }

    /// Returns an error if this scheduler is not the leader.
    pub fn check_leader(&self) -> Result<()> {
        let is_leader = self.membership.is_leader(self.clock.now());
        if is_leader { Ok(()) } else { Err(Error::NotLeader) }
    }

    /// Runs a function on the core, and then checks that this scheduler is still the leader. A scheduler that
    /// has stepped down meanwhile has deleted its state, so its result would be wrong.
    pub fn run_as_leader<T>(&self, find: impl FnOnce(&mut Core) -> Result<T>) -> Result<T> {
        let found = find(&mut self.core());
        self.check_leader()?;
        found
    }

    /// Takes timestamps, and then checks that this scheduler is still the leader.
    pub fn take_timestamps(&self, count: u32) -> std::result::Result<Timestamp, TsoError> {
        Ok(self.take_timestamps_and_time(count)?.0)
    }

    /// Like [`take_timestamps`](Self::take_timestamps), and also reads the expiry clock.
    pub fn take_timestamps_and_time(
        &self,
        count: u32,
    ) -> std::result::Result<(Timestamp, Option<ExpiryTime>), TsoError> {
        let time = self.time_of_day();
        let timestamp = self.tso().take(count, time.earliest())?;
        let expiry_time = self.leader_time().expiry.read(time);
        // The lease is checked last. If it were checked first, it could expire before the timestamp is taken, and
        // the next leader could already have issued greater ones.
        if !self.membership.is_leader(self.clock.now()) {
            return Err(TsoError::Closed);
        }
        Ok((timestamp, expiry_time))
    }

    /// Adds the effect of a heartbeat to the regions that wait to be written.
    pub fn add_unsaved(&self, accepted: &Accepted) {
        let mut unsaved = self.unsaved.lock();
        for old in &accepted.evicted {
            unsaved.regions.remove(&old.id());
            unsaved.removed.insert(old.id());
        }
        if accepted.is_meta_changed && unsaved.regions.len() < UNSAVED_MAX {
            let region = &accepted.region;
            unsaved.removed.remove(&region.id());
            unsaved.regions.insert(region.id(), Arc::new(region.meta.clone()));
        }
    }

    /// Returns the regions that wait to be written.
    pub fn take_unsaved_regions(&self) -> UnsavedRegions {
        std::mem::take(&mut self.unsaved.lock())
    }

    /// Makes a stream the one for commands to a store.
    pub fn bind(&self, store: StoreId, stream: CommandStream) {
        self.streams.lock().insert(store, stream);
    }

    /// Removes a stream that has ended, unless the store has a newer one.
    pub fn unbind(&self, store: StoreId, stream: &CommandStream) {
        let mut streams = self.streams.lock();
        if streams.get(&store).is_some_and(|newest| newest.same_channel(stream)) {
            streams.remove(&store);
        }
    }

    /// Sends commands. A command is dropped if the store has no stream or its stream is full. The operator
    /// repeats it later.
    pub fn send(&self, commands: impl IntoIterator<Item = Command>) {
        let streams = self.streams.lock();
        for Command { store, mut message } in commands {
            message.header = self.header();
            let stream = streams.get(&store);
            let sent = stream.is_some_and(|sender| sender.try_send(Ok(message)).is_ok());
            let counter =
                if sent { &self.metrics.commands_sent } else { &self.metrics.commands_dropped };
            counter.inc();
        }
    }

    /// Closes all streams, because this scheduler is no longer the leader.
    pub fn drop_streams(&self) {
        // An idle store would notice only at its next heartbeat, and the successor needs its regions now.
        for sender in std::mem::take(&mut *self.streams.lock()).into_values() {
            // The store reads a full stream soon, and its next heartbeat is rejected.
            let _ = sender.try_send(Err(Error::NotLeader.into()));
        }
    }
}
