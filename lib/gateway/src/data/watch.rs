//! Serves a watch as server-sent events. The id of an event is its timestamp, so a browser resumes by itself.

use std::convert::Infallible;
use std::time::Duration;

use axum::http::{HeaderMap, StatusCode, Uri};
use axum::response::sse::{Event, KeepAlive, Sse};
use axum::response::{IntoResponse as _, Response};
use futures_util::stream::{StreamExt as _, once, unfold};
use serde::Serialize;
use serde_json::value::{RawValue, to_raw_value};
use server_common::limiter::{Permit, WATCH_OUT_OF_MEMORY};
use tinykv_client::Watch;
use tokio::time::timeout;

use super::Api;
use super::list::take_range;
use super::text::{Pair, Parameters};
use crate::problem::Problem;

/// How long the status of the response waits for the first event, which may be an error.
const FIRST_EVENT_MAX: Duration = Duration::from_secs(3);

/// The data of an event.
#[derive(Serialize)]
struct Data {
    /// A string, because JavaScript would round the number.
    at: String,
    changes: Vec<Box<RawValue>>,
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
    let since = api.timestamp(since).await?;
    let mut watch = api.client.watch(start, end, since);
    let first = match timeout(FIRST_EVENT_MAX, next_event(&mut watch, &permit)).await {
        Ok(event) => event?,
        // A lock or an election delays the watch. After an error status, a browser would not reconnect.
        Err(_) => encode(tinykv_client::Event { at: since, changes: Vec::new() }, &permit)?,
    };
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

/// Returns the next event. The events that are being read, or wait for a slow client, count as memory in use.
async fn next_event(watch: &mut Watch, permit: &Permit) -> Result<Event, Problem> {
    permit.release_bytes();
    let event = watch.next_within(&|bytes| permit.resize(bytes)).await?;
    let event = event.filter(|_| permit.resize(watch.buffered_bytes()));
    encode(event.ok_or_else(out_of_memory)?, permit)
}

fn encode(event: tinykv_client::Event, permit: &Permit) -> Result<Event, Problem> {
    let name = if event.changes.is_empty() { "progress" } else { "commit" };
    let at = event.at.to_string();
    let mut changes = Vec::new();
    // JSON may be six times as long as a value, so each change is charged before the next one is encoded.
    for (key, value) in event.changes {
        let change = to_raw_value(&Pair { key, value }).expect("all map keys are strings");
        if !permit.acquire_bytes(change.get().len()) {
            return Err(out_of_memory());
        }
        changes.push(change);
    }
    let data = Data { at: at.clone(), changes };
    let data = serde_json::to_string(&data).expect("all map keys are strings");
    Ok(Event::default().event(name).id(at).data(data))
}

fn out_of_memory() -> Problem {
    Problem::new(StatusCode::SERVICE_UNAVAILABLE, "busy", WATCH_OUT_OF_MEMORY)
}
