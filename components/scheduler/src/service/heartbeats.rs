//! The stream of region heartbeats from a store, and of commands to the leaders on it.

use std::sync::Arc;

use proto::StoreId;
use proto::schedulerpb::{ErrorType, RegionHeartbeatRequest, RegionHeartbeatResponse};
use tokio::sync::mpsc::Sender;
use tonic::{Status, Streaming};

use super::respond;
use crate::cluster::region::RegionInfo;
use crate::error::Error;
use crate::state::{Message, State};

/// Handles heartbeats until the stream ends, or until a heartbeat has an error that concerns the whole store.
pub async fn serve(
    state: Arc<State>,
    mut requests: Streaming<RegionHeartbeatRequest>,
    responses: Sender<Message<RegionHeartbeatResponse>>,
) {
    let mut bound = None;
    while let Ok(Some(request)) = requests.message().await {
        let store = request.leader.as_ref().map_or(StoreId::INVALID, proto::metapb::Peer::on_store);
        if let Err(status) = check(&state, &request, store) {
            // The store receives the reason, and then the stream ends.
            let _ = responses.send(Err(status)).await;
            break;
        }
        if bound.is_none_or(|(of, _)| of != store) {
            unbind(&state, bound);
            bound = Some((store, state.bind(store, responses.clone())));
        }
        if let Some(rejection) = report(&state, request)
            && responses.send(Ok(rejection)).await.is_err()
        {
            break;
        }
    }
    unbind(&state, bound);
}

fn unbind(state: &State, bound: Option<(StoreId, u64)>) {
    if let Some((store, number)) = bound {
        state.unbind(store, number);
    }
}

/// Checks the cluster and the store of a heartbeat.
fn check(state: &State, request: &RegionHeartbeatRequest, store: StoreId) -> Result<(), Status> {
    respond::check(state, request.header.as_ref())?;
    let core = state.core();
    let error = match (core.cluster.meta(), core.cluster.stores.get(store)) {
        (Err(error), _) => error,
        (Ok(_), None) => Error::StoreNotFound(store),
        // A forgotten store may still run and lead regions. Its heartbeats let the scheduler move these regions.
        (Ok(_), Some(known))
            if known.is_tombstone()
                && known.load.regions == 0
                && core.cluster.regions.is_complete() =>
        {
            Error::StoreTombstone(store)
        }
        (Ok(_), Some(_)) => return Ok(()),
    };
    Err(respond::status(&error))
}

/// Handles one heartbeat. Returns an error message if the heartbeat is rejected.
fn report(state: &State, request: RegionHeartbeatRequest) -> Option<RegionHeartbeatResponse> {
    let id = request.region.as_ref().map_or(0, |region| region.id);
    let leader = request.leader;
    let region = RegionInfo::from_heartbeat(request);
    let now = state.clock.now();
    // The lock is released here, before anything is sent.
    let reported = state.core().region_heartbeat(region, now);
    match reported {
        Ok((reported, command)) => {
            state.metrics.reports.inc();
            state.add_unsaved(&reported);
            state.send(command);
            None
        }
        Err(error) => {
            state.metrics.reports_rejected.inc();
            Some(RegionHeartbeatResponse {
                header: respond::header(state, ErrorType::Unknown, error.to_string()),
                region_id: id,
                target_peer: leader,
                ..RegionHeartbeatResponse::default()
            })
        }
    }
}
