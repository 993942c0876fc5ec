//! A storage around another storage.
//!
//! Tests wrap a storage to delay its calls, to record its writes, or to fail some of them. A
//! [`Wrapper`] implements only the methods that it changes; the inner storage serves all others.

use std::sync::Arc;

use engine::Cf;
use proto::RegionId;
use proto::Timestamp;
use proto::kvrpcpb::Context;

use crate::backend::{Changes, Pending, Reader, Storage, TermEpoch};

/// A storage that changes some calls to an inner storage. Every method calls the inner storage
/// unless the implementation replaces it; [`Storage`] describes the methods.
#[expect(missing_docs, reason = "the methods are those of `Storage`")]
pub trait Wrapper: Send + Sync {
    /// Returns the inner storage.
    fn inner(&self) -> &dyn Storage;

    fn snapshot<'a>(&'a self, context: &'a Context) -> Pending<'a, Arc<dyn Reader>> {
        self.inner().snapshot(context)
    }

    fn write<'a>(&'a self, context: &'a Context, changes: Changes) -> Pending<'a, ()> {
        self.inner().write(context, changes)
    }

    fn raw_cf(&self, named: Cf) -> Option<Cf> {
        self.inner().raw_cf(named)
    }

    fn safe_point(&self) -> Timestamp {
        self.inner().safe_point()
    }

    fn raise_safe_point(&self, safe_point: Timestamp) -> Pending<'_, Timestamp> {
        self.inner().raise_safe_point(safe_point)
    }
}

impl<W: Wrapper> Storage for W {
    fn snapshot<'a>(&'a self, context: &'a Context) -> Pending<'a, Arc<dyn Reader>> {
        Wrapper::snapshot(self, context)
    }

    fn write<'a>(&'a self, context: &'a Context, changes: Changes) -> Pending<'a, ()> {
        Wrapper::write(self, context, changes)
    }

    fn still_leads(&self, region: RegionId, term_epoch: TermEpoch) -> bool {
        self.inner().still_leads(region, term_epoch)
    }

    fn raw_cf(&self, named: Cf) -> Option<Cf> {
        Wrapper::raw_cf(self, named)
    }

    fn safe_point(&self) -> Timestamp {
        Wrapper::safe_point(self)
    }

    fn raise_safe_point(&self, safe_point: Timestamp) -> Pending<'_, Timestamp> {
        Wrapper::raise_safe_point(self, safe_point)
    }
}
