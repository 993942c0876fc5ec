//! The network between the stores of one process.
//!
//! A message passes all filters or is lost; then it is handed to the router of its store. A snapshot's
//! files go before its message. Delivery depends on the backend: with threads, messages arrive at
//! once, and files are copied by a thread of their own; with simulated time they are kept here until
//! the backend takes and delivers them.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};

use prost::Message;
use proto::raft_serverpb::{RaftMessage, RaftSnapshotData};
use proto::{RegionId, StoreId};
use raftstore::snapshot::{self, SnapKey, SnapManager};
use raftstore::{Router, SnapshotAccepted, Transport, Unsent};
use test_support::stores::trace::record_message;
use test_support::trace::Kind;
use util::Rng;
use util::reply::Reply;
use util::worker::Tasks;

use crate::filter::Filter;
use crate::recorder::Recorder;

/// Where a store can be reached.
#[derive(Clone)]
struct Endpoint {
    router: Router,
    snapshots: Arc<SnapManager>,
}

struct State {
    endpoints: BTreeMap<StoreId, Endpoint>,
    filters: Vec<Filter>,
    rng: Rng,
    /// Messages in flight, if delivery is deferred.
    kept: Vec<RaftMessage>,
    delivery: Delivery,
    recorder: Recorder,
}

/// How messages are delivered.
pub(crate) enum Delivery {
    /// The sender delivers messages at once; this thread copies snapshot files.
    Sender(Tasks<RaftMessage>),
    /// The backend delivers messages later.
    Backend,
}

/// The network of a cluster.
pub(crate) struct Network(Mutex<State>);

impl Network {
    pub(crate) fn new(rng: Rng, recorder: Recorder) -> Self {
        let state = State {
            endpoints: BTreeMap::new(),
            filters: Vec::new(),
            rng,
            kept: Vec::new(),
            delivery: Delivery::Backend,
            recorder,
        };
        Network(Mutex::new(state))
    }

    /// From now on messages are carried like this.
    pub(crate) fn set_delivery(&self, delivery: Delivery) {
        self.state().delivery = delivery;
    }

    /// The store can be reached.
    pub(crate) fn connect(&self, router: Router, snapshots: Arc<SnapManager>) {
        self.state().endpoints.insert(router.store(), Endpoint { router, snapshots });
    }

    /// The store is down.
    pub(crate) fn disconnect(&self, store: StoreId) {
        self.state().endpoints.remove(&store);
    }

    /// Adds a filter to those that are there.
    pub(crate) fn add_filter(&self, filter: Filter) {
        let mut state = self.state();
        state.recorder.text(Kind::Fault, || filter.to_string());
        state.filters.push(filter);
    }

    /// Everything passes again.
    pub(crate) fn clear_filters(&self) {
        let mut state = self.state();
        state.recorder.text(Kind::Fault, || "the network is repaired".to_owned());
        state.filters.clear();
    }

    /// The messages that wait to be carried.
    pub(crate) fn take(&self) -> Vec<RaftMessage> {
        std::mem::take(&mut self.state().kept)
    }

    /// Hands a message over, with the files of its snapshot if it has one.
    pub(crate) fn deliver(&self, message: RaftMessage) {
        let (from, to) = ends(&message);
        let state = self.state();
        let from = state.endpoints.get(&from).cloned();
        let to = state.endpoints.get(&to).cloned();
        state.recorder.record(|recording| record_message(recording, &message, to.is_none()));
        drop(state);
        let Some(to) = to else { return };
        let Some((key, data)) = announced(&message) else {
            return to.router.raft_message(Box::new(message));
        };
        let Some(from) = from else { return };
        let delivered = snapshot::transfer(&from.snapshots, &to.snapshots, key, &data).is_ok();
        let region = RegionId::new(key.region);
        let peer = message.to_peer.unwrap_or_default().id;
        let taken = Reply::from_fn(move |SnapshotAccepted(taken)| {
            from.router.snapshot_sent(region, peer, key, taken);
        });
        if delivered {
            to.router.snapshot_arrived(Box::new(message), taken);
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().expect("no thread panics while it holds the network")
    }
}

impl Transport for Network {
    fn send(&self, message: RaftMessage) -> Result<(), Unsent> {
        let (from, to) = ends(&message);
        let mut guard = self.state();
        let state = &mut *guard;
        if !state.filters.iter().all(|filter| filter.passes(from, to, &mut state.rng)) {
            state.recorder.record(|recording| record_message(recording, &message, true));
            return Err(Unsent { why: "a filter stopped it" });
        }
        if !state.endpoints.contains_key(&to) {
            return Err(Unsent { why: "the store is down" });
        }
        match &state.delivery {
            Delivery::Backend => state.kept.push(message),
            Delivery::Sender(files) if announced(&message).is_some() => {
                files.try_send(message).map_err(|_| Unsent { why: "too many snapshots" })?;
            }
            Delivery::Sender(_) => {
                drop(guard);
                self.deliver(message);
            }
        }
        Ok(())
    }
}

/// The stores between which a message goes.
pub(crate) fn ends(message: &RaftMessage) -> (StoreId, StoreId) {
    let (from, to) = test_support::stores::ends(message);
    (StoreId::new(from), StoreId::new(to))
}

/// The snapshot that a message refers to.
fn announced(message: &RaftMessage) -> Option<(SnapKey, RaftSnapshotData)> {
    let snapshot = message.message.as_ref()?.snapshot.as_ref()?;
    let data = RaftSnapshotData::decode(snapshot.data.clone()).ok()?;
    Some((SnapKey::of(snapshot, message.region_id), data))
}
