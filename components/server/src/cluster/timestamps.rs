//! Gets commit timestamps from the scheduler, and estimates its clock.
//!
//! The connection belongs to the runtime of the requests, which avoids a thread switch. Concurrent commits share a
//! round trip.
//!
//! A commit without a timestamp falls back to two phases, which costs several times as much. So the store falls back only
//! while its connection to the scheduler fails. A late response is no failure: most likely the store itself is overloaded,
//! and the fallback would add to its load.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use proto::Timestamp;
use proto::schedulerpb::ExpiryTime;
use rpc::SchedulerClient;
use slog::{Logger, warn};
use storage::{Pending, RegionError, Timestamps};
use tokio::runtime::Handle;
use util::clock::{Clock, Instant, SystemClock};

use crate::cluster::ClusterClient;
use crate::transport::CutOff;

/// How long a commit, and the readers of its keys, wait for a scheduler that is silent. The client waits longer, so it still
/// learns of the fallback.
const TIMESTAMP_TIMEOUT: Duration = Duration::from_secs(3);

/// If the connection is refused or breaks, these attempts take about half a second, which outlasts a leader transfer.
const ATTEMPTS_MAX: u32 = 6;

/// The pause between two tests of the connection.
const PAUSE: Duration = Duration::from_secs(1);

pub(crate) struct CommitTimestamps {
    client: SchedulerClient,
    cut_off: CutOff,
    /// While this is set, commits do not wait for the scheduler. Only the test of the connection clears it.
    has_failed: Arc<AtomicBool>,
    /// The physical part of the last timestamp, and when it arrived. Before the first one, the wall clock.
    last: Mutex<(u64, Instant)>,
    /// The same for the expiry clock.
    last_expiry: Mutex<(u64, Instant)>,
    log: Logger,
}

impl CommitTimestamps {
    pub(crate) fn new(cluster: &ClusterClient, runtime: &Handle, log: Logger) -> Self {
        let _inside = runtime.enter();
        let client = cluster.scheduler.with_own_limits(TIMESTAMP_TIMEOUT, ATTEMPTS_MAX);
        let has_failed = Arc::default();
        runtime.spawn(stay_connected(client.clone(), Arc::clone(&has_failed)));
        let cut_off = cluster.cut_off.clone();
        let wall = (whole_ms(SystemClock.wall()), SystemClock.now());
        let [last, last_expiry] = [wall; 2].map(Mutex::new);
        CommitTimestamps { client, cut_off, has_failed, last, last_expiry, log }
    }

    async fn request(&self, count: u16) -> storage::Result<(Timestamp, Option<ExpiryTime>)> {
        if !self.has_failed.load(Ordering::Relaxed) && !self.cut_off.is_on() {
            let response = self.client.timestamps_and_time(count).await;
            let now = SystemClock.now();
            let error = match response {
                Ok((timestamp, time)) => {
                    *self.last.lock() = (timestamp.physical_ms(), now);
                    return Ok((timestamp, time));
                }
                Err(error) => error,
            };
            if !self.has_failed.swap(true, Ordering::Relaxed) {
                warn!(self.log, "no timestamp from the scheduler; commits need two phases"; "error" => %error);
            }
        }
        Err(RegionError::Busy("the store gets no timestamp from the scheduler").into())
    }
}

impl Timestamps for CommitTimestamps {
    fn next(&self) -> Pending<'_, Timestamp> {
        Box::pin(async { Ok(self.request(1).await?.0) })
    }

    fn next_many(&self, count: usize) -> Pending<'_, Vec<Timestamp>> {
        let count = u16::try_from(count).expect("a group is small");
        Box::pin(async move {
            let (last, _) = self.request(count).await?;
            Ok((0..count).rev().map(|back| Timestamp::new(last.get() - u64::from(back))).collect())
        })
    }

    fn now_ms(&self) -> u64 {
        extrapolate(*self.last.lock())
    }

    fn expiry_time(&self) -> Pending<'_, ExpiryTime> {
        Box::pin(async {
            let (_, time) = self.request(1).await?;
            let time =
                time.ok_or(RegionError::Busy("the scheduler is not sure of the time yet"))?;
            *self.last_expiry.lock() = (time.earliest_ms, SystemClock.now());
            Ok(time)
        })
    }

    fn expiry_estimate_ms(&self) -> u64 {
        extrapolate(*self.last_expiry.lock())
    }
}

/// Follows the leading scheduler also while no client needs a timestamp. The timestamp probe uses another connection,
/// and says nothing about one that has yet to be opened.
async fn stay_connected(client: SchedulerClient, has_failed: Arc<AtomicBool>) {
    loop {
        if client.timestamp().await.is_ok() {
            has_failed.store(false, Ordering::Relaxed);
        }
        tokio::time::sleep(PAUSE).await;
    }
}

fn extrapolate((then_ms, at): (u64, Instant)) -> u64 {
    then_ms + whole_ms(SystemClock.now().since(at))
}

fn whole_ms(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).expect("the clock is far from overflowing")
}
