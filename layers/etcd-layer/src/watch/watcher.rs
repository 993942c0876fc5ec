//! One watcher: turns the changes of records into etcd's events.

use std::sync::Arc;

use futures_util::StreamExt as _;
use futures_util::stream::{BoxStream, unfold};
use proto::etcdserverpb::WatchCreateRequest;
use proto::etcdserverpb::watch_create_request::FilterType;
use proto::mvccpb::event::EventType;
use proto::mvccpb::{Event, KeyValue};
use tinykv_client::error::Cause;
use tinykv_client::{Environment, ProgressRequests, Timestamp, Watch};
use util_core::memory::{Charge, MemoryQuota};

use crate::keys::{self, Span};
use crate::revision::{exact, revision};
use crate::{Error, Layer, Result};

/// What a watcher reports. Its stream must drop it after any but the first kind.
pub(super) enum Update {
    /// The events of a revision, which may be none. All earlier ones are reported.
    Revision {
        at: Timestamp,
        events: Vec<Event>,
        memory: Charge,
    },
    /// The next events are gone. A watcher can start at `floor`.
    Compacted {
        floor: i64,
        now: Timestamp,
    },
    Failed(Error),
}

struct Watcher<E> {
    layer: Layer<E>,
    span: Span,
    prev_kv: bool,
    progress: ProgressRequests,
    memory: Arc<MemoryQuota>,
    watch: Option<Watch<E>>,
    /// The start revision, until it is compared with the floor.
    unchecked_start: Option<i64>,
    /// All changes up to this timestamp are reported.
    position: Timestamp,
    has_puts: bool,
    has_deletes: bool,
}

/// Returns the updates after `since`, or after `now` if that is earlier.
pub(super) fn updates<E: Environment>(
    layer: &Layer<E>,
    request: &WatchCreateRequest,
    since: Timestamp,
    now: Timestamp,
    progress: ProgressRequests,
    memory: Arc<MemoryQuota>,
) -> BoxStream<'static, Update> {
    let watcher = Watcher {
        layer: layer.clone(),
        span: Span::new(&request.key, &request.range_end),
        prev_kv: request.prev_kv,
        progress,
        memory,
        watch: None,
        unchecked_start: Some(request.start_revision).filter(|start| *start != 0),
        position: since.min(now),
        has_puts: !request.filters().any(|filter| filter == FilterType::Noput),
        has_deletes: !request.filters().any(|filter| filter == FilterType::Nodelete),
    };
    let next = async |mut watcher: Watcher<E>| {
        Some((watcher.next().await.unwrap_or_else(Update::Failed), watcher))
    };
    unfold(watcher, next).boxed()
}

/// Skips the progress notifications that have no revision. A feed that catches up may stop at any timestamp.
async fn next_event<E: Environment>(
    watch: &mut Watch<E>,
) -> tinykv_client::Result<tinykv_client::Event> {
    loop {
        let event = watch.recv().await?;
        if !event.changes.is_empty() || exact(event.at).is_ok() {
            return Ok(event);
        }
    }
}

impl<E: Environment> Watcher<E> {
    async fn next(&mut self) -> Result<Update> {
        if let Some(start) = self.unchecked_start.take()
            && start < Box::pin(self.layer.floor()).await?
        {
            return Box::pin(self.compacted()).await;
        }
        let watch = self.watch.get_or_insert_with(|| {
            let watch = self.layer.changes(self.span.range.clone(), self.position);
            let watch = watch.with_progress_requests(self.progress.clone());
            if self.prev_kv { watch.with_previous() } else { watch }
        });
        match next_event(watch).await {
            Ok(event) if exact(event.at).is_ok() => {
                self.position = event.at;
                let memory = self.layer.reserve(&self.memory, event.bytes()).await?;
                Ok(Update::Revision { at: event.at, events: self.events(&event)?, memory })
            }
            // Other commits may have the same revision, and a client that resumed after this one would miss them.
            Ok(_) => Box::pin(self.compacted()).await,
            Err(error) if matches!(error.cause(), Cause::HistoryLost(_)) => {
                Box::pin(self.after_lost_history()).await
            }
            Err(error) => Err(error.into()),
        }
    }

    /// Continues if the watcher has missed nothing. A candidate for a lock may wait for one key for days, and resumes at
    /// its first revision after each lost connection.
    async fn after_lost_history(&mut self) -> Result<Update> {
        if self.span.is_single {
            let now = self.layer.client.timestamp().await?;
            let snapshot = self.layer.client.snapshot(now);
            let found = snapshot.scan(self.span.range.clone()).versioned().keys_only().await?;
            if found.first().is_some_and(|entry| entry.version <= self.position) {
                self.position = now;
                self.watch = None;
                return Ok(Update::Revision {
                    at: now,
                    events: Vec::new(),
                    memory: self.memory.charge(),
                });
            }
        }
        self.compacted().await
    }

    async fn compacted(&self) -> Result<Update> {
        let after_gc = revision(self.layer.safe_point().await?) + 1;
        let floor = self.layer.floor().await?.max(after_gc);
        let now = self.layer.client.timestamp().await?;
        // Otherwise a range delete or a huge transaction has ended the watch, at some time until now.
        let is_the_cause = floor > revision(self.position) + 1;
        Ok(Update::Compacted { floor: if is_the_cause { floor } else { revision(now) }, now })
    }

    fn events(&self, event: &tinykv_client::Event) -> Result<Vec<Event>> {
        let mut previous = event.changes.previous().iter().peekable();
        let mut events = Vec::new();
        for (stored, record) in event.changes.iter() {
            let prev_kv = previous.next_if(|entry| entry.key == stored);
            let (kind, pair) = match record {
                Some(record) if self.has_puts => {
                    (EventType::Put, keys::decode(stored, record.clone(), event.at)?)
                }
                None if self.has_deletes => {
                    let key = keys::key_of_record(stored);
                    let mod_revision = revision(event.at);
                    (EventType::Delete, KeyValue { key, mod_revision, ..KeyValue::default() })
                }
                Some(_) | None => continue,
            };
            let prev_kv = prev_kv.map(keys::decode_entry).transpose()?;
            events.push(Event { r#type: kind.into(), kv: Some(pair), prev_kv });
        }
        Ok(events)
    }
}
