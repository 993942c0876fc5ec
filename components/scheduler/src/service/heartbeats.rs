//! The stream of region heartbeats from a store, and of commands to the leaders on it.

use std::sync::Arc;

use proto::StoreId;
use proto::schedulerpb::{ErrorType, RegionHeartbeatRequest, RegionHeartbeatResponse};
use tonic::{Status, Streaming};

use super::respond;
use crate::cluster::region::RegionInfo;
use crate::error::Error;
use crate::state::{CommandStream, State};

/// Handles heartbeats until the stream ends, or until a heartbeat has an error that concerns the whole store.
pub async fn serve(
    state: Arc<State>,
    mut requests: Streaming<RegionHeartbeatRequest>,
    responses: CommandStream,
) {
    let mut bound = None;
    while let Ok(Some(request)) = requests.message().await {
        let store = request.leader.as_ref().map_or(StoreId::INVALID, proto::metapb::Peer::on_store);
        if let Err(status) = check(&state, &request, store) {
            // The store receives the reason, and then the stream ends.
            let _ = responses.send(Err(status)).await;
            break;
        }
        // Only its heartbeats tell to which store a stream belongs. From then on, the stream also carries its commands.
        if bound != Some(store) {
            if let Some(previous) = bound.replace(store) {
                state.unbind(previous, &responses);
            }
            state.bind(store, responses.clone());
        }
        if let Some(rejection) = report(&state, request)
            && responses.send(Ok(rejection)).await.is_err()
        {
            break;
        }
    }
    if let Some(store) = bound {
        state.unbind(store, &responses);
    }
}

/// Checks the cluster and the store of a heartbeat.
fn check(state: &State, request: &RegionHeartbeatRequest, store: StoreId) -> Result<(), Status> {
    respond::check(state, request.header.as_ref())?;
    let core = state.core();
    core.cluster.meta()?;
    let known = core.cluster.stores.require(store)?;
    // A forgotten store may still run and lead regions. Its heartbeats let the scheduler move these regions.
    if known.is_tombstone() && known.load.regions == 0 && core.cluster.regions.is_complete() {
        return Err(Error::StoreTombstone(store).into());
    }
    Ok(())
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
            state.metrics.heartbeats.inc();
            state.add_unsaved(&reported);
            state.send(command);
            None
        }
        Err(error) => {
            state.metrics.heartbeats_rejected.inc();
            Some(RegionHeartbeatResponse {
                header: respond::header(state, ErrorType::Unknown, error.to_string()),
                region_id: id,
                target_peer: leader,
                ..RegionHeartbeatResponse::default()
            })
        }
    }
}
