//! The storage of a store in a cluster: regions, each replicated by a Raft group.
//!
//! A leader with a lease returns a snapshot immediately. Without a lease it first confirms its leadership (read index).
//!
//! A write becomes an entry in the log of its region. The write has the term of the snapshot from which it was
//! computed, and a leader of another term rejects it: another leader may have written in between, so the command's
//! decision may be wrong.

use std::sync::Arc;

use engine::Cf;
use proto::RegionId;
use proto::Timestamp;
use proto::kvrpcpb::Context;
use raftstore::{Command, CommandResult, Header, LocalRead, RegionSnapshot, Router};
use util::reply::{self, Delivery, Reply};

use crate::backend::region_reader::{RegionReader, lock_key};
use crate::backend::sampler::Sampler;
use crate::backend::{Changes, Pending, Reader, Storage, TermEpoch};
use crate::error::{Error, RegionError};
use crate::phases::RequestPhase;

/// Maximum number of responses that wait for tasks of the runtime. A connection may have the same number of requests in
/// progress.
const RESPONSES_WAITING_MAX: usize = 1024;

/// The storage of the regions of one store.
pub struct Replicated {
    router: Router,
    sampler: Arc<Sampler>,
    delivery: Option<Delivery<CommandResult>>,
}

impl Replicated {
    /// Creates a storage of the regions behind `router`.
    pub fn new(router: Router) -> Self {
        Replicated { router, sampler: Arc::default(), delivery: None }
    }

    /// Makes the storage deliver its responses to tasks of a runtime in batches. The runtime must run the returned
    /// future, which does so.
    pub fn for_runtime(mut self) -> (Self, impl Future<Output = ()> + Send) {
        let (delivery, giving) = Delivery::new(RESPONSES_WAITING_MAX);
        self.delivery = Some(delivery);
        (self, giving)
    }

    /// Returns the router to the regions.
    pub fn router(&self) -> &Router {
        &self.router
    }

    /// Returns the sampler of the requests to this storage.
    pub fn sampler(&self) -> Arc<Sampler> {
        Arc::clone(&self.sampler)
    }

    fn reader(&self, snapshot: RegionSnapshot) -> Arc<dyn Reader> {
        Arc::new(RegionReader::new(snapshot).with_probe(self.sampler.count_read()))
    }

    fn reply(&self) -> (Reply<CommandResult>, reply::ResponseFuture<CommandResult>) {
        self.delivery.as_ref().map_or_else(Reply::new, Delivery::reply)
    }
}

/// Returns the region and the peer that the client has named.
fn header(context: &Context) -> Header {
    Header {
        region: RegionId::new(context.region_id),
        peer: context.peer,
        epoch: context.region_epoch.unwrap_or_default(),
        term: context.term,
    }
}

/// Translates a rejection into an error of commands. A client must not retry a request that a region will always
/// reject.
fn rejection(error: RegionError) -> Error {
    match error {
        RegionError::Rejected(why) => Error::invalid(why),
        RegionError::NotLeader { .. }
        | RegionError::NotFound { .. }
        | RegionError::KeyNotInRegion { .. }
        | RegionError::EpochNotMatch { .. }
        | RegionError::StaleCommand
        | RegionError::StoreNotMatch { .. }
        | RegionError::Busy(_) => error.into(),
    }
}

impl Storage for Replicated {
    fn snapshot<'a>(&'a self, context: &'a Context) -> Pending<'a, Arc<dyn Reader>> {
        RequestPhase::Read.begin();
        let header = header(context);
        match self.router.read(&header) {
            LocalRead::Served(response) => {
                let reader = response.map(|snapshot| self.reader(snapshot));
                Box::pin(std::future::ready(reader.map_err(rejection)))
            }
            LocalRead::Ask => {
                let (reply, response) = self.reply();
                self.router.command(header, Command::Read, reply);
                Box::pin(async move {
                    let CommandResult(response) = response.await;
                    match response.map_err(rejection)?.into_snapshot() {
                        Some(snapshot) => Ok(self.reader(snapshot)),
                        None => Err(RegionError::StaleCommand.into()),
                    }
                })
            }
        }
    }

    fn write<'a>(&'a self, context: &'a Context, changes: Changes) -> Pending<'a, ()> {
        RequestPhase::Write.begin();
        changes.assert_sound();
        let Changes { term_epoch, mut batch, latches, safe_point, range_deleted_at } = changes;
        // Regions are split at encoded keys, so a lock must be under the encoded key as well.
        batch.map_keys(Cf::Lock, lock_key);
        self.sampler.count_writes(raftstore::written_keys(&batch));
        if let Some(safe_point) = safe_point {
            raftstore::safe_point::put(&mut batch, safe_point);
        }
        if let Some(ts) = range_deleted_at {
            raftstore::range_deletes::put_ts(&mut batch, ts.get());
        }
        let mut header = header(context);
        // A write that was computed from a snapshot is valid only in the term and the epoch of that
        // snapshot. A blind write has read nothing, and keeps what the client has sent.
        if term_epoch != TermEpoch::NONE {
            header.term = term_epoch.term;
            header.epoch = term_epoch.epoch;
        }
        let (decided, outcome) = self.reply();
        // The latches are released when the outcome of the write is known, even if the client has disconnected.
        let reply = Reply::from_fn(move |response| {
            drop(latches);
            decided.respond(response);
        });
        self.router.command(header, Command::Write(batch), reply);
        Box::pin(async {
            let CommandResult(response) = outcome.await;
            response.map(drop).map_err(rejection)
        })
    }

    fn still_leads(&self, region: RegionId, term_epoch: TermEpoch) -> bool {
        let Some(now) = self.router.delegate(region) else { return false };
        let is_leader = now.leader == Some(now.peer);
        let current = TermEpoch { term: now.term, epoch: now.region.epoch() };
        is_leader && term_epoch.has_same_writer(current)
    }

    /// Raw keys and keys of transactions share the regions. Only transactions may use the other column families.
    fn raw_cf(&self, named: Cf) -> Option<Cf> {
        (named == Cf::Default).then_some(Cf::Raw)
    }

    fn safe_point(&self) -> Timestamp {
        self.router.safe_point()
    }

    fn raise_safe_point(&self, safe_point: Timestamp) -> Pending<'_, Timestamp> {
        let raised = self.router.raise_safe_point(safe_point);
        Box::pin(std::future::ready(Ok(raised)))
    }
}
