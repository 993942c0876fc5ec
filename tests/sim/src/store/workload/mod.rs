//! The clients of the simulated stores. They write registers and lists on shared keys, through all
//! available methods.
//!
//! | key | content | checked by |
//! |---|---|---|
//! | `00r`, `02r`, … | a register: each write has a unique value | `check::zones` |
//! | `01l`, `03l`, … | a list: a client reads it, computes, and writes it back with the term and epoch of the read | `check::lists`, `check::zones` |
//! | `00s`, `01s`, … | data in all column families that is written and deleted, also by ranges, but never read | `check::replicas` |
//!
//! Clients do not wait for each other or for responses. Each operation has a beginning and, if
//! there is a response, an end. An append first reads the lists. Later, perhaps much later, it
//! writes them back with the term and the epoch of the read. In between it holds a latch, which
//! only clients of the same store see. Transaction commands work in the same way.
//!
//! A client may send a command to the wrong store or with an outdated region: it chooses the leader
//! that the scheduler knows, a store that considers itself the leader, or any store.

mod operation;
mod outcome;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use proto::metapb::{Peer, Region};
use raftstore::{Command, CommandResult, Header};
use test_support::stores::SimulatedCluster;
use util::Rng;
use util::reply::Reply;

use super::check::Checks;
use test_support::registers::Moment;

pub(crate) use operation::Operation;
pub(crate) use outcome::APPENDS;

/// The maximum number of operations in progress.
const PENDING_MAX: usize = 48;

/// The maximum length of a list. Clients do not append to longer lists.
const LIST_MAX: usize = 60;

/// The parameters of the clients.
#[derive(Clone, Debug)]
pub(crate) struct Rates {
    /// The number of keys. Half of them are registers.
    pub(crate) keys: usize,
    /// The number of additional bytes in each value.
    pub(crate) padding: u64,
    /// The maximum time between two operations.
    pub(crate) pace: Duration,
    /// The maximum time between the read and the write of an append.
    pub(crate) thinking: Duration,
    /// The weight of each type of operation.
    pub(crate) weights: [u64; 6],
}

/// An operation without a response yet.
pub(crate) struct PendingOperation {
    pub(crate) operation: Operation,
    pub(crate) header: Header,
    pub(crate) command: Command,
    pub(crate) store: u64,
    pub(crate) begun: Moment,
    pub(crate) since: Duration,
}

/// An append that has read its lists, but not written them yet.
struct Computed {
    id: u64,
    store: u64,
    header: Header,
    lists: BTreeMap<usize, Vec<u64>>,
}

/// All clients.
pub(crate) struct Workload {
    pub(crate) rates: Rates,
    pub(crate) rng: Rng,
    moment: Moment,
    next_id: u64,
    pending: BTreeMap<u64, PendingOperation>,
    computed: BTreeMap<u64, Computed>,
    /// The lists with an append in progress, each with its store.
    latches: BTreeSet<(u64, usize)>,
    /// The new responses, each with the number of its operation.
    responses: Arc<Mutex<Vec<(u64, CommandResult)>>>,
    /// Outdated states of regions.
    remembered: Vec<(Region, Peer)>,
    /// The keys that were read after the final reads have begun.
    read: BTreeSet<usize>,
    /// The last state of each list that was read through the log.
    pub(crate) finally: BTreeMap<usize, Vec<u64>>,
}

/// Returns the name of a key.
pub(crate) fn name(key: usize) -> Bytes {
    let kind = if is_list(key) { 'l' } else { 'r' };
    format!("{key:02}{kind}").into()
}

/// Returns whether a key is a list.
pub(crate) fn is_list(key: usize) -> bool {
    key % 2 == 1
}

/// Returns the list in a value.
pub(crate) fn list_of(value: Option<&Bytes>) -> Vec<u64> {
    let text = value.map_or("", |value| std::str::from_utf8(value).expect("lists are text"));
    text.split_terminator(',').map(|id| id.parse().expect("lists hold numbers")).collect()
}

/// Returns the value as that of a register: the number of its last write, or zero.
pub(crate) fn register_of(key: usize, value: Option<&Bytes>) -> u64 {
    if is_list(key) {
        return list_of(value).last().copied().unwrap_or(0);
    }
    let text = value.map_or("0", |value| std::str::from_utf8(value).expect("values are text"));
    text.split(':').next().and_then(|id| id.parse().ok()).expect("values begin with a number")
}

impl Workload {
    pub(crate) fn new(rates: Rates, rng: Rng) -> Self {
        Workload {
            rates,
            rng,
            moment: 0,
            next_id: 0,
            pending: BTreeMap::new(),
            computed: BTreeMap::new(),
            latches: BTreeSet::new(),
            responses: Arc::default(),
            remembered: Vec::new(),
            read: BTreeSet::new(),
            finally: BTreeMap::new(),
        }
    }

    /// Returns a description of the oldest operation in progress.
    pub(crate) fn oldest(&self) -> Option<String> {
        if let Some(id) = self.computed.keys().next() {
            return Some(format!("append {id} is not written back yet"));
        }
        let (_, first) = self.pending.first_key_value()?;
        let PendingOperation { store, since, command, header, .. } = first;
        Some(format!("since {since:?} at store {store}: {command:?} for {header:?}"))
    }

    pub(crate) fn now(&mut self) -> Moment {
        self.moment += 1;
        self.moment
    }

    pub(crate) fn id(&mut self) -> u64 {
        self.next_id += 1;
        self.next_id
    }

    /// Returns the time until the next operation.
    pub(crate) fn pause(&mut self) -> Duration {
        super::settings::draw(&mut self.rng, &(Duration::ZERO..self.rates.pace))
    }

    /// Removes the latches of a store that has stopped.
    pub(crate) fn forget(&mut self, store: u64) {
        self.latches.retain(|(of, _)| *of != store);
        self.computed.retain(|_, computed| computed.store != store);
    }

    fn send(
        &mut self,
        cluster: &mut SimulatedCluster,
        store: u64,
        header: Header,
        operation: Operation,
        command: Command,
    ) {
        let begun = self.now();
        let number = self.id();
        let since = cluster.now();
        cluster.trace.event(number << 8 | store, || {
            let region = header.region;
            let epoch = header.epoch;
            format!("client to store {store}, region {region} {epoch:?}: {number} {command:?}")
        });
        let pending =
            PendingOperation { operation, header, command: command.clone(), store, begun, since };
        self.pending.insert(number, pending);
        let responses = Arc::clone(&self.responses);
        let reply = Reply::from_fn(move |response| {
            let mut responses = responses.lock();
            responses.push((number, response));
        });
        cluster.command(store, header, command, reply);
    }

    /// Handles the new responses.
    pub(crate) fn collect(
        &mut self,
        cluster: &mut SimulatedCluster,
        checks: &mut Checks,
    ) -> super::Verdict {
        loop {
            let mut responses = self.responses.lock();
            let came = std::mem::take(&mut *responses);
            drop(responses);
            if came.is_empty() {
                return Ok(());
            }
            for (number, response) in came {
                let pending = self.pending.remove(&number).ok_or_else(|| {
                    super::check::responses::ONE_RESPONSE.violated(format!("{number} came twice"))
                })?;
                self.handle_response(cluster, checks, number, pending, response)?;
            }
        }
    }
}
