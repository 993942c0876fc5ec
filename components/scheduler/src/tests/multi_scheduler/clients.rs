//! Clients of several schedulers, and the invariants of the responses.
//!
//! | request | condition |
//! |---|---|
//! | timestamps, up to all of a millisecond | none repeats; all are greater than those issued before the request |
//! | an id | none repeats |
//! | the bootstrap state, the safe point, the stores | the response contains what was confirmed before |
//! | a new safe point, also one in the far future | a safe point in the future is rejected |
//!
//! *Before the request* is important: of two concurrent requests, either one may be executed first.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use proto::metapb::Store;
use util::Rng;
use util::reply::Reply;
use util::worker::Tasks;

use crate::error::Error;
use crate::metadata::writer::{Done, Task};
use crate::state::State;
use crate::time::tso::compose;

/// Ten days, which is longer than any clock of the simulation is ahead.
const FAR: u64 = (1000 * 3600 * 24 * 10) * proto::Timestamp::PER_MS;

/// Changes that a scheduler has confirmed.
#[derive(Clone, Debug, Default)]
pub(super) struct Confirmed {
    is_bootstrapped: bool,
    safe_point: u64,
    stores: BTreeSet<u64>,
}

/// All clients, and the responses that they have received.
pub(super) struct Clients {
    rng: Rng,
    /// The first timestamp of each response, by its last timestamp.
    timestamps: BTreeMap<u64, u64>,
    ids: BTreeSet<u64>,
    confirmed: Arc<Mutex<Confirmed>>,
    served: BTreeSet<&'static str>,
    pub(super) given: u64,
    /// How often the scheduler that issues timestamps has changed.
    pub(super) changes: u64,
    giver: usize,
}

/// A request, and what was known when it was sent.
pub(super) struct Request {
    kind: RequestKind,
    newest: u64,
    before: Confirmed,
    confirmed: Arc<Mutex<Confirmed>>,
}

#[derive(Clone, Copy)]
enum RequestKind {
    Timestamps(u32),
    Id,
    ReadMetadata,
    Bootstrap,
    Register(u64),
    RaiseSafePoint(u64),
    RaiseSafePointToFuture(u64),
}

/// A response.
pub(super) enum Received {
    Timestamps(u64),
    Id(u64),
    Known(Confirmed),
}

fn locked(confirmed: &Mutex<Confirmed>) -> MutexGuard<'_, Confirmed> {
    confirmed.lock()
}

impl Clients {
    pub(super) fn new(rng: Rng) -> Self {
        Clients {
            rng,
            timestamps: BTreeMap::new(),
            ids: BTreeSet::new(),
            confirmed: Arc::default(),
            served: BTreeSet::new(),
            given: 0,
            changes: 0,
            giver: usize::MAX,
        }
    }

    /// Returns a random request.
    pub(super) fn next_request(&mut self) -> Request {
        let newest = self.timestamps.last_key_value().map_or(0, |(last, _)| *last);
        let kind = match self.rng.below(20) {
            0..9 => {
                let counts = [1, 10, 1000, 1 << 18];
                RequestKind::Timestamps(*self.rng.pick(&counts).expect("the list is not empty"))
            }
            9..12 => RequestKind::Id,
            12..15 => RequestKind::ReadMetadata,
            15 => RequestKind::Bootstrap,
            16 | 17 => RequestKind::Register(2 + self.rng.below(50)),
            _ => match self.rng.below(4) {
                0 => RequestKind::RaiseSafePointToFuture(u64::MAX),
                1 if newest > 0 => RequestKind::RaiseSafePointToFuture(newest + FAR),
                _ => RequestKind::RaiseSafePoint(newest.saturating_sub(self.rng.below(1 << 30))),
            },
        };
        let before = locked(&self.confirmed).clone();
        Request { kind, newest, before, confirmed: Arc::clone(&self.confirmed) }
    }

    /// Checks a response.
    pub(super) fn check(&mut self, who: usize, request: Request, response: Option<Received>) {
        match response {
            None => {}
            Some(Received::Timestamps(last)) => {
                let RequestKind::Timestamps(count) = request.kind else {
                    unreachable!("the response must match the request")
                };
                let first = last + 1 - u64::from(count);
                assert!(first > request.newest, "{first} must be greater than {}", request.newest);
                let next = self.timestamps.range(first..).next().map(|(_, first)| *first);
                assert!(next.is_none_or(|next| next > last), "{first} to {last} were issued twice");
                self.timestamps.insert(last, first);
                self.given += 1;
                self.changes += u64::from(std::mem::replace(&mut self.giver, who) != who);
                self.served.insert("timestamps");
            }
            Some(Received::Id(id)) => {
                assert!(self.ids.insert(id), "id {id} was issued twice");
                self.served.insert("ids");
            }
            Some(Received::Known(known)) => {
                let before = request.before;
                assert!(known.is_bootstrapped || !before.is_bootstrapped, "the bootstrap was lost");
                let is = known.safe_point;
                let was = before.safe_point;
                assert!(is >= was, "the safe point fell from {was} to {is}");
                assert!(known.stores.is_superset(&before.stores), "{before:?}, and then {known:?}");
                if known.is_bootstrapped {
                    self.served.insert("metadata");
                }
            }
        }
    }

    pub(super) fn reset_served(&mut self) {
        self.served.clear();
    }

    /// Returns whether clients have received responses of all kinds.
    pub(super) fn has_all(&self) -> bool {
        self.served.len() == 3
    }
}

impl Request {
    /// Executes the request as the gRPC service does. A change is confirmed later, if at all.
    pub(super) fn ask(&self, state: &State, tasks: &Tasks<Task>) -> Option<Received> {
        state.check_leader().ok()?;
        let confirmed = Arc::clone(&self.confirmed);
        let store = |id: u64| Store { id, address: format!("s{id}"), ..Store::default() };
        let task = match self.kind {
            RequestKind::Timestamps(count) => {
                let given = state.take_timestamps(count).ok()?;
                return Some(Received::Timestamps(compose(given).get()));
            }
            RequestKind::Id => {
                let id = state.core().ids.take()?;
                return state.check_leader().ok().map(|()| Received::Id(id));
            }
            RequestKind::ReadMetadata => {
                let known = state.run_as_leader(|core| {
                    let cluster = &core.cluster;
                    let stores = cluster.stores.iter().map(|store| store.meta.id);
                    Ok(Confirmed {
                        is_bootstrapped: cluster.meta.is_some(),
                        safe_point: cluster.safe_point.get(),
                        stores: stores.collect(),
                    })
                });
                return known.ok().map(Received::Known);
            }
            RequestKind::Bootstrap => {
                let done = move |Done(done): Done<()>| {
                    locked(&confirmed).is_bootstrapped |=
                        matches!(done, Ok(()) | Err(Error::AlreadyBootstrapped));
                };
                Task::Bootstrap(store(1), Reply::from_fn(done))
            }
            RequestKind::Register(id) => {
                let done = move |Done(done): Done<()>| {
                    if done.is_ok() {
                        locked(&confirmed).stores.insert(id);
                    }
                };
                Task::PutStore(store(id), Reply::from_fn(done))
            }
            RequestKind::RaiseSafePoint(wanted) => {
                let done = move |Done(done): Done<proto::Timestamp>| {
                    let mut confirmed = locked(&confirmed);
                    confirmed.safe_point = confirmed.safe_point.max(done.unwrap_or_default().get());
                };
                Task::UpdateSafePoint(wanted.into(), Reply::from_fn(done))
            }
            RequestKind::RaiseSafePointToFuture(wanted) => {
                let done = move |Done(done): Done<proto::Timestamp>| {
                    assert!(done.is_err(), "the safe point {wanted} is in the future");
                };
                Task::UpdateSafePoint(wanted.into(), Reply::from_fn(done))
            }
        };
        // If the queue is full, the change is not executed.
        drop(tasks.try_send(task));
        None
    }
}
