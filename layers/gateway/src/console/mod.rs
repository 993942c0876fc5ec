//! The pages of the console, and the events that keep them up to date.
//!
//! ```text
//!   index.html, *.js ◄── pages ───┐
//!   the state, live ◄─── feed ────┼── observer ──► client ──► scheduler and stores
//!   kill, split, ... ──► actions ─┘       └─► health, activity: sentences
//! ```
//!
//! The pages are plain files in `console/`, beside `src/`. They need no other server, and no build step.
//!
//! - One sample of the cluster serves all open pages. While no page is open, sampling stops ([`feed`]).
//! - The charts and the heat map show the last hour, so the load is always polled, every ten seconds ([`recorder`]).
//! - A page gets only what has changed ([`parts`]).
//! - A page cannot run code that is not in these files: the headers of [`pages`] forbid it.

pub(crate) mod actions;
mod activity;
mod feed;
mod groups;
mod guard;
mod heat;
mod heat_map;
mod load;
mod messages;
mod observer;
mod pages;
mod parts;
mod peers;
mod recorder;
mod view;

use std::io;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::{Query, State};
use axum::http::StatusCode;
use axum::middleware::from_fn;
use axum::response::sse::{Event, KeepAlive, Sse};
use axum::response::{IntoResponse as _, Response};
use axum::routing::get;
use futures_util::StreamExt as _;
use futures_util::future::BoxFuture;
use rpc::Cluster as _;
use security::Security;
use serde::Deserialize;
use slog::{Discard, Logger, o};
use tinykv_client::Client;
use tokio::net::TcpListener;
use util::shutdown::Stop;

use self::actions::Actions;
use self::feed::Feed;
use self::observer::Observer;
use self::recorder::SharedHeat;
use self::view::View;
use crate::config::Config;
use crate::data::{self, caller::Shares};
use crate::server::{GatewayError, serve};

/// The time from one sample of the cluster to the next.
const INTERVAL: Duration = Duration::from_secs(1);

/// The keepalive interval of the server-sent events. A page that receives nothing reconnects.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(10);

/// Returns the routes of the console. Only a playground has `actions`.
pub(crate) fn routes(client: Client, actions: Option<Arc<dyn Actions>>) -> Router {
    let heat = SharedHeat::default();
    let observer = Observer::new(client.clone(), Arc::clone(&heat), actions.clone());
    let feed = Feed::new(observer, INTERVAL);
    pages::routes()
        .route("/console/events", get(events).with_state(Arc::clone(&feed)))
        .route("/console/region", get(find).with_state(client))
        .merge(heat_map::routes(heat))
        .merge(actions.map_or_default(|actions| actions::routes(feed, actions)))
}

#[derive(Deserialize)]
struct KeyQuery {
    key: String,
    #[serde(default)]
    raw: bool,
}

/// Returns the id of the region that contains a key.
async fn find(
    State(client): State<Client>,
    Query(KeyQuery { key, raw }): Query<KeyQuery>,
) -> Response {
    let key = if raw { key.into_bytes() } else { codec::boundary::at(key.as_bytes()) };
    match client.scheduler().region(&key).await {
        Ok(Some(found)) => found.region.id.to_string().into_response(),
        Ok(None) | Err(_) => StatusCode::SERVICE_UNAVAILABLE.into_response(),
    }
}

/// Serves all routes of a gateway to the browsers of this machine, with buttons for actions on stores and regions. Ends
/// only after an error.
pub fn serve_playground(
    listener: TcpListener,
    client: Client,
    config: &Config,
    shares: Arc<Shares>,
    actions: Arc<dyn Actions>,
) -> BoxFuture<'_, Result<(), GatewayError>> {
    Box::pin(async move {
        let console = routes(client.clone(), Some(actions));
        let routes =
            data::routes(client, config, shares).merge(console).layer(from_fn(guard::guard));
        let stop = Stop::new();
        let logger = Logger::root(Discard, o!());
        // The port is open to this machine only, and needs no tokens.
        serve(listener, routes, config, &Security::default(), stop.stopping(), &logger).await
    })
}

async fn events(State(feed): State<Arc<Feed>>, Query(view): Query<View>) -> Response {
    let Some(changes) = feed.changes(view) else {
        let why = "too many pages are open; close some of them\n";
        return (StatusCode::SERVICE_UNAVAILABLE, why).into_response();
    };
    let events = changes.map(|change| io::Result::Ok(Event::default().data(change)));
    // The keepalive is an event, because scripts cannot see the comments of an event stream.
    let alive = KeepAlive::new()
        .interval(KEEPALIVE_INTERVAL)
        .event(Event::default().event("alive").data(""));
    Sse::new(events).keep_alive(alive).into_response()
}
