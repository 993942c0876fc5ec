//! Actions on stores and regions. Only a playground offers them, because its cluster is disposable.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::pin::Pin;
use std::sync::Arc;

use axum::Router;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::routing::post;
use proto::{RegionId, StoreId};
use serde::Deserialize;

use super::feed::Feed;

/// The actions behind the console's buttons in a playground.
pub trait Actions: Send + Sync + 'static {
    /// Runs an action on the process of a store, such as a kill.
    fn run(&self, store: StoreId, action: Action) -> ActionFuture<'_>;

    /// Returns the stores that are slow or partitioned because of such an action.
    fn faults(&self) -> BTreeMap<StoreId, Fault>;

    /// Starts one more store.
    fn add_store(&self) -> ActionFuture<'_>;

    /// Splits a region in the middle.
    fn split(&self, region: RegionId) -> ActionFuture<'_>;

    /// Transfers the leadership of a region to a store.
    fn transfer_leader(&self, region: RegionId, store: StoreId) -> ActionFuture<'_>;

    /// Moves the replica of a region from one store to another.
    fn move_replica(&self, region: RegionId, from: StoreId, to: StoreId) -> ActionFuture<'_>;

    /// Starts or stops clients that write and read keys.
    fn change_load(&self, load: Load) -> ActionFuture<'_>;

    /// Returns whether these clients run.
    fn has_load(&self) -> bool;
}

/// Why an action failed. The console shows the message to the user.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct ActionError(String);

impl ActionError {
    /// Returns an error with this message.
    pub fn new(message: impl Display) -> Self {
        ActionError(message.to_string())
    }
}

/// The future of an action.
pub type ActionFuture<'a> = Pin<Box<dyn Future<Output = Result<(), ActionError>> + Send + 'a>>;

/// An action on the process of a store.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Action {
    /// Kill the process, as a crash would.
    Kill,
    /// Pause the process, so that it does not respond.
    Pause,
    /// Let a paused process continue.
    Resume,
    /// Start a killed store again, with its data and its address.
    Restart,
    /// Throttle the process to a fifth of the time.
    SlowDown,
    /// Stop throttling it.
    SpeedUp,
    /// Partition the store from the scheduler and from the other stores.
    CutOff,
    /// Heal the partition.
    Connect,
}

/// An injected fault of a store that still responds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// The process is throttled.
    Slow,
    /// The store is partitioned from the scheduler and from the other stores.
    CutOff,
}

/// An action on the load generator.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Load {
    /// Start the clients.
    Start,
    /// Stop them.
    Stop,
}

type Playground = State<(Arc<Feed>, Arc<dyn Actions>)>;
type ActionResult = Result<StatusCode, (StatusCode, String)>;

/// Returns the routes of the actions.
pub(super) fn routes(feed: Arc<Feed>, actions: Arc<dyn Actions>) -> Router {
    Router::new()
        .route("/console/stores/{id}/{action}", post(run))
        .route("/console/stores/add", post(add_store))
        .route("/console/regions/{id}/split", post(split))
        .route("/console/regions/{id}/leader/{store}", post(transfer_leader))
        .route("/console/regions/{id}/move/{from}/{to}", post(move_replica))
        .route("/console/load/{action}", post(change_load))
        .with_state((feed, actions))
}

async fn run(
    State(playground): Playground,
    Path((store, action)): Path<(StoreId, Action)>,
) -> ActionResult {
    act(playground, move |actions| actions.run(store, action)).await
}

async fn add_store(State(playground): Playground) -> ActionResult {
    act(playground, |actions| actions.add_store()).await
}

async fn split(State(playground): Playground, Path(region): Path<RegionId>) -> ActionResult {
    act(playground, move |actions| actions.split(region)).await
}

async fn transfer_leader(
    State(playground): Playground,
    Path((region, store)): Path<(RegionId, StoreId)>,
) -> ActionResult {
    act(playground, move |actions| actions.transfer_leader(region, store)).await
}

async fn move_replica(
    State(playground): Playground,
    Path((region, from, to)): Path<(RegionId, StoreId, StoreId)>,
) -> ActionResult {
    act(playground, move |actions| actions.move_replica(region, from, to)).await
}

async fn change_load(State(playground): Playground, Path(load): Path<Load>) -> ActionResult {
    act(playground, move |actions| actions.change_load(load)).await
}

/// Completes an action, even if the page that asked for it is closed meanwhile.
async fn act<F>((feed, actions): (Arc<Feed>, Arc<dyn Actions>), action: F) -> ActionResult
where
    F: for<'a> FnOnce(&'a dyn Actions) -> ActionFuture<'a> + Send + 'static,
{
    let done = tokio::spawn(async move { action(&*actions).await }).await;
    feed.refresh();
    match done {
        Ok(Ok(())) => Ok(StatusCode::NO_CONTENT),
        Ok(Err(why)) => Err((StatusCode::CONFLICT, why.0)),
        Err(error) => Err((StatusCode::INTERNAL_SERVER_ERROR, error.to_string())),
    }
}
