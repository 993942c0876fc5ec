//! Implements the scheduler client of `raftstore`, whose functions block, with the async [`ClusterClient`].
//!
//! The scheduler's response to a region heartbeat contains the next step for the region. The adapter sends it to the
//! region as a command.

use std::sync::Arc;

use parking_lot::Mutex;
use proto::eraftpb::ConfChangeType;
use proto::metapb::{Region, Store};
use proto::schedulerpb::{RegionHeartbeatRequest, RegionHeartbeatResponse, StoreStats};
use proto::{PeerId, RegionId};
use raftstore::{
    Admin, Command, CommandResult, Header, RegionHeartbeat, Router, SchedulerClient, SchedulerError,
};
use rpc::scheduler::heartbeats::RegionHeartbeats;
use slog::{Logger, debug, warn};
use tinykv_client::error::Cause;
use util::reply::Reply;
use util::shutdown::Stopping;

use super::description::Description;
use crate::cluster::ClusterClient;

pub(crate) struct SchedulerAdapter {
    client: Arc<ClusterClient>,
    description: Arc<Description>,
    heartbeats: RegionHeartbeats,
    /// `None` while the regions do not run.
    router: Arc<Mutex<Option<Router>>>,
    stopping: Stopping,
    log: Logger,
}

impl SchedulerAdapter {
    pub(crate) fn new(
        client: &Arc<ClusterClient>,
        description: &Arc<Description>,
        stopping: &Stopping,
        log: &Logger,
    ) -> Arc<Self> {
        // The regions need this adapter to start, so their router is set only afterwards.
        let router: Arc<Mutex<Option<Router>>> = Arc::default();
        let heartbeats = {
            let _inside = client.runtime().enter();
            let router = Arc::clone(&router);
            let description = Arc::clone(description);
            let log = log.clone();
            client.scheduler.region_heartbeats(move |response| match response {
                Ok(command) if command.split_for_load => {
                    description.heat.request_split(header(&command));
                }
                Ok(command) => execute(&router, &command),
                Err(error) => {
                    debug!(log, "region heartbeats do not reach the scheduler"; "error" => %error);
                    resend_heartbeats(&router);
                }
            })
        };
        Arc::new(SchedulerAdapter {
            client: Arc::clone(client),
            description: Arc::clone(description),
            heartbeats,
            router,
            stopping: stopping.clone(),
            log: log.clone(),
        })
    }

    /// Sets the router for the commands of the scheduler. Without one, the commands are dropped.
    pub(crate) fn set_router(&self, router: Option<Router>) {
        *self.router.lock() = router;
    }

    /// A store that is starting has nothing else to do, so it repeats a request until the scheduler responds.
    #[expect(clippy::needless_pass_by_value, reason = "callers pass a closure")]
    fn call<T>(
        &self,
        call: impl AsyncFn(&rpc::SchedulerClient) -> tinykv_client::Result<T>,
    ) -> Result<T, SchedulerError> {
        if self.client.cut_off.is_on() {
            return Err(cut_off());
        }
        let is_starting = || self.router.lock().is_none() && !self.stopping.is_asked();
        let response = loop {
            match self.client.run_until_closed(call(&self.client.scheduler)) {
                Some(Err(error)) if matches!(error.cause(), Cause::Exhausted) && is_starting() => {
                    warn!(self.log, "the scheduler does not respond; trying again"; "error" => %error);
                }
                Some(response) => break response,
                None => return Err(SchedulerError("the store stops".to_owned())),
            }
        };
        response.map_err(|error| SchedulerError(error.to_string()))
    }
}

fn cut_off() -> SchedulerError {
    SchedulerError("the store is cut off".to_owned())
}

/// Tells the store that region heartbeats were lost.
fn resend_heartbeats(router: &Mutex<Option<Router>>) {
    if let Some(router) = &*router.lock() {
        router.resend_heartbeats();
    }
}

/// Sends the next step of an operator to the region as a command.
fn execute(router: &Mutex<Option<Router>>, command: &RegionHeartbeatResponse) {
    let Some(router) = router.lock().clone() else { return };
    let admin = if let Some(change) = &command.change_peer {
        let (Ok(kind), Some(peer)) = (ConfChangeType::try_from(change.change_type), change.peer)
        else {
            return;
        };
        match change.replaces {
            Some(old) => Admin::ReplacePeer { old, new: peer },
            None => Admin::ChangePeer { change: kind, peer },
        }
    } else if let Some(transfer) = &command.transfer_leader {
        let Some(to) = transfer.peer else { return };
        Admin::TransferLeader { to }
    } else if let Some(merge) = &command.merge {
        let Some(target) = merge.target.clone() else { return };
        Admin::PrepareMerge { target: Box::new(target) }
    } else {
        return;
    };
    // The result is not needed. If the step failed, the scheduler repeats it after the next heartbeat.
    let reply = Reply::from_fn(|_response: CommandResult| ());
    router.command(header(command), Command::Admin(admin), reply);
}

fn header(command: &RegionHeartbeatResponse) -> Header {
    Header {
        region: RegionId::new(command.region_id),
        peer: command.target_peer,
        epoch: command.region_epoch.unwrap_or_default(),
        term: 0,
    }
}

impl SchedulerClient for SchedulerAdapter {
    fn alloc_id(&self) -> Result<u64, SchedulerError> {
        self.call(async |scheduler| scheduler.alloc_id().await)
    }

    fn is_bootstrapped(&self) -> Result<bool, SchedulerError> {
        self.call(async |scheduler| scheduler.is_bootstrapped().await)
    }

    /// The scheduler learns about the first region from the heartbeat of its leader.
    fn bootstrap(&self, store: &Store, _region: &Region) -> Result<bool, SchedulerError> {
        let store = self.description.registration(store);
        self.call(async |scheduler| scheduler.bootstrap(&store).await)
    }

    fn put_store(&self, store: &Store) -> Result<(), SchedulerError> {
        let store = self.description.registration(store);
        self.call(async |scheduler| scheduler.put_store(&store).await)
    }

    fn store_heartbeat(&self, stats: &StoreStats) -> Result<(), SchedulerError> {
        let stats = self.description.heartbeat(stats);
        self.call(async |scheduler| scheduler.store_heartbeat(&stats).await)
    }

    fn region_heartbeat(&self, heartbeat: RegionHeartbeat) -> Result<(), SchedulerError> {
        if self.client.cut_off.is_on() {
            resend_heartbeats(&self.router);
            return Err(cut_off());
        }
        let request = RegionHeartbeatRequest {
            header: None,
            rates: self.description.heat.rates(&heartbeat.region),
            region: Some(heartbeat.region),
            leader: Some(heartbeat.leader),
            down_peers: heartbeat.down_peers,
            pending_peers: heartbeat.pending_peers,
            approximate_size: heartbeat.approximate_size,
            split_size: heartbeat.split_size,
            is_asleep: heartbeat.is_hibernated,
        };
        let queued =
            self.heartbeats.report(request).inspect_err(|_| resend_heartbeats(&self.router));
        queued.map_err(|error| SchedulerError(error.to_string()))
    }

    fn ask_split(&self, region: &Region) -> Result<(RegionId, Vec<PeerId>), SchedulerError> {
        let (region, peers) = self.call(async |scheduler| scheduler.ask_split(region).await)?;
        Ok((region, peers))
    }

    fn region_at(&self, key: &[u8]) -> Result<Option<Region>, SchedulerError> {
        Ok(self.call(async |scheduler| scheduler.region(key).await)?.map(|found| found.region))
    }

    fn region(&self, id: RegionId) -> Result<Option<Region>, SchedulerError> {
        let found = self.call(async |scheduler| scheduler.region_by_id(id).await)?;
        Ok(found.map(|found| found.region))
    }
}
