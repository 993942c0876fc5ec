//! Serves a watch as server-sent events. The id of an event is its timestamp, so a browser resumes by itself.

use std::convert::Infallible;
use std::time::Duration;

use axum::http::{HeaderMap, Uri};
use axum::response::sse::{Event, KeepAlive, Sse};
use axum::response::{IntoResponse as _, Response};
use futures_util::stream::{StreamExt as _, once, unfold};
use serde::Serialize;
use server_common::limiter::Permit;
use tinykv_client::Watch;
use tinykv_client::error::Cause;
use tokio::time::timeout;

use super::Api;
use super::list::take_range;
use super::request::acquire;
use super::text::{Pair, Parameters};
use crate::problem::Problem;

/// How long the status of the response waits for the first event.
const FIRST_EVENT_MAX: Duration = Duration::from_secs(20);

/// The data of an event.
#[derive(Serialize)]
struct Data {
    /// A string, because JavaScript would round the number.
    at: String,
    changes: Vec<Pair>,
}

/// Starts a watch. An error before the first event is the response; a later one is the last event.
pub(crate) async fn get(api: Api, uri: Uri, headers: HeaderMap) -> Result<Response, Problem> {
    let mut parameters = Parameters::read(uri.query())?;
    let (start, end) = take_range(&mut parameters)?;
    let mut since = parameters.take_number("since")?;
    parameters.finish()?;
    if let Some(id) = headers.get("last-event-id") {
        let id = id.to_str().ok().and_then(|id| id.parse().ok());
        since =
            Some(id.ok_or_else(|| Problem::invalid("Last-Event-ID must be the id of an event"))?);
    }
    let permit = api.caller.admit_request()?;
    let mut watch = api.client.watch(start, end, api.timestamp(since).await?);
    let first = timeout(FIRST_EVENT_MAX, next_event(&mut watch, &permit)).await;
    let first =
        first.map_err(|_| tinykv_client::Error::without_attempts("watch", Cause::Exhausted))??;
    let later = unfold(Some((watch, permit)), |state| async {
        let (mut watch, permit) = state?;
        Some(match next_event(&mut watch, &permit).await {
            Ok(event) => (event, Some((watch, permit))),
            Err(problem) => (Event::default().event("problem").data(problem.to_json()), None),
        })
    });
    let events = once(std::future::ready(first)).chain(later).map(Ok::<_, Infallible>);
    Ok(Sse::new(events).keep_alive(KeepAlive::new()).into_response())
}

/// Returns the next event. The events that wait for a slow client count as memory in use.
async fn next_event(watch: &mut Watch, permit: &Permit) -> Result<Event, Problem> {
    permit.release_bytes();
    let event = watch.next().await?;
    let name = if event.changes.is_empty() { "progress" } else { "commit" };
    let at = event.at.to_string();
    let changes = event.changes.into_iter().map(|(key, value)| Pair { key, value }).collect();
    let data =
        serde_json::to_string(&Data { at: at.clone(), changes }).expect("all map keys are strings");
    acquire(permit, watch.buffered_bytes() + data.len())?;
    Ok(Event::default().event(name).id(at).data(data))
}
