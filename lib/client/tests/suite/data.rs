//! The data of the mock cluster: the handlers of a real store, over one storage in memory that all regions share.

use std::sync::Arc;

use bytes::Bytes;
use codec::boundary::first_key;
use engine::{Cf, Cursor, KeyRange, Op};
use parking_lot::Mutex;
use proto::Timestamp;
use proto::kvrpcpb::Context;
use proto::metapb::Region;
use proto::region::ends_within;
use server::service::{Dialect, Service};
use storage::testing::Wrapper;
use storage::{
    Changes, Kv, Limits, Pending, Reader, RegionError, Result, Standalone, Storage, TermEpoch,
    Timestamps, WAIT_TICK,
};
use util::clock::{Clock as _, SystemClock};

use crate::mock_cluster::State;

/// The layers of a store above its storage.
#[derive(Clone)]
pub(crate) struct Handlers {
    pub(crate) kv: Arc<Kv>,
    pub(crate) service: Arc<Service>,
}

impl Handlers {
    pub(crate) fn start(data: &Arc<Data>, limits: Limits) -> Self {
        let kv = Kv::new(Arc::clone(data) as _, limits).with_timestamps(Arc::clone(data) as _);
        let kv = Arc::new(kv);
        let ticked = Arc::clone(&kv);
        tokio::spawn(async move {
            loop {
                tokio::time::sleep(WAIT_TICK).await;
                ticked.tick();
            }
        });
        let service = Service::detached(Arc::clone(&kv)).with_dialect(Dialect::Native);
        Handlers { kv, service: Arc::new(service) }
    }
}

/// The storage and the clock.
pub(crate) struct Data {
    pub(crate) all: Standalone,
    pub(crate) state: Arc<Mutex<State>>,
}

impl Wrapper for Data {
    fn inner(&self) -> &dyn Storage {
        &self.all
    }

    fn snapshot<'a>(&'a self, context: &'a Context) -> Pending<'a, Arc<dyn Reader>> {
        Box::pin(async move {
            let all = self.all.snapshot(context).await?;
            let region = self.state.lock().admitted(context);
            Ok(Arc::new(Part { all, region }) as _)
        })
    }

    fn write<'a>(&'a self, context: &'a Context, changes: Changes) -> Pending<'a, ()> {
        Box::pin(async move {
            let region = self.state.lock().admitted(context);
            for op in changes.batch.ops() {
                if let Op::Put { cf: Cf::Raw, key, .. } | Op::Delete { cf: Cf::Raw, key } = op {
                    check(&region, key)?;
                }
            }
            self.all.write(context, changes).await?;
            if self.state.lock().fails_after_writes {
                return Err(RegionError::StaleCommand.into());
            }
            Ok(())
        })
    }

    fn raw_cf(&self, _: Cf) -> Option<Cf> {
        Some(Cf::Raw)
    }
}

impl Timestamps for Data {
    fn next(&self) -> Pending<'_, Timestamp> {
        Box::pin(async { Ok(self.state.lock().timestamps(1)) })
    }

    fn now_ms(&self) -> u64 {
        now_ms()
    }
}

/// Returns the time of day.
pub(crate) fn now_ms() -> u64 {
    u64::try_from(SystemClock.wall().as_millis()).expect("a millisecond fits")
}

/// A snapshot of one region.
struct Part {
    all: Arc<dyn Reader>,
    region: Region,
}

impl Reader for Part {
    fn term_epoch(&self) -> TermEpoch {
        TermEpoch::NONE
    }

    fn end(&self) -> Bytes {
        self.region.end_key.clone()
    }

    fn check(&self, region_key: &[u8]) -> Result<()> {
        check(&self.region, region_key)
    }

    fn get(&self, cf: Cf, key: &[u8]) -> Result<Option<Bytes>> {
        if cf == Cf::Lock {
            self.check(&codec::boundary::at(key))?;
        } else {
            self.check(key)?;
        }
        self.all.get(cf, key)
    }

    fn cursor<'a>(&'a self, cf: Cf, range: KeyRange<'_>) -> Result<Box<dyn Cursor + 'a>> {
        // Locks are ordered by user key.
        let bound = |key: &[u8]| if cf == Cf::Lock { first_key(key) } else { key.to_vec() };
        let start = bound(&self.region.start_key);
        let end = bound(&self.region.end_key);
        let end = if ends_within(range.end, &end) { range.end } else { &end };
        self.all.cursor(cf, KeyRange::new(range.start.max(&start), end))
    }
}

fn check(region: &Region, key: &[u8]) -> Result<()> {
    if region.contains(key) {
        return Ok(());
    }
    Err(RegionError::key_not_in_region(key, region).into())
}
