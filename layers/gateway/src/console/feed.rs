//! Shares one sample of the cluster among all open browser pages. The sample is sent as [`Parts`].
//!
//! ```text
//!   Observer ── every second, while a page is open ──► the latest parts ──► page 1: what changed since its last event
//!                                                                      └──► page 2
//! ```
//!
//! The Raft state of a region changes faster than the cluster. So the observer samples it every [`PEER_INTERVAL`]
//! while a page shows the region.
//!
//! Only the latest parts are kept. A page that reads slowly gets fewer and larger changes, and costs no memory.

use std::collections::BTreeMap;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::{Stream, unfold};
use parking_lot::Mutex;
use proto::RegionId;
use tokio::sync::{Notify, watch};
use tokio::task::JoinSet;
use tokio::time::{Sleep, sleep};
use util::clock::{Clock as _, SystemClock};

use super::parts::Parts;
use super::view::{ClusterSample, View};

/// How many more samples are taken after the last page has closed, so that a reloaded page keeps its activity log.
const LAST_SAMPLES: u32 = 20;

/// The sampling interval for the peers of a region.
const PEER_INTERVAL: Duration = Duration::from_millis(250);

/// Maximum number of open pages.
const PAGES_MAX: usize = 256;

/// The future of a sample.
pub(super) type SampleFuture<'a> = Pin<Box<dyn Future<Output = ClusterSample> + Send + 'a>>;

/// Samples a cluster.
pub(super) trait Sampler: Send + 'static {
    /// Returns the state of all pages, with the peers of the regions in `watched`.
    fn sample<'a>(&'a mut self, watched: &'a [RegionId]) -> SampleFuture<'a>;

    /// Returns the last sample, with a fresh Raft state of the peers.
    fn sample_peers<'a>(&'a mut self, watched: &'a [RegionId]) -> SampleFuture<'a>;

    /// Discards the last sample, because it will be stale when sampling resumes.
    fn forget(&mut self);
}

/// The latest parts, and their subscribers.
pub(super) struct Feed {
    latest: watch::Sender<Arc<ClusterSample>>,
    /// The sampling interval. It grows if a sample is slow, so that sampling takes at most half of the time.
    interval: Duration,
    /// Triggers the next sample early.
    refresh: Notify,
    demand: Mutex<Demand>,
}

#[derive(Default)]
struct Demand {
    observer: Option<Box<dyn Sampler>>,
    /// The sampling task. It owns the observer while it runs.
    task: JoinSet<()>,
    /// The number of pages that show the peers of a region.
    regions: BTreeMap<RegionId, usize>,
}

impl Feed {
    pub(super) fn new(observer: impl Sampler, interval: Duration) -> Arc<Self> {
        let demand = Demand { observer: Some(Box::new(observer)), ..Demand::default() };
        let latest = watch::Sender::default();
        Arc::new(Feed { latest, interval, refresh: Notify::new(), demand: Mutex::new(demand) })
    }

    /// Samples the cluster now, because something has just changed.
    pub(super) fn refresh(&self) {
        self.refresh.notify_one();
    }

    /// Returns the changes for a page, each as JSON. The first one has everything. Returns `None` if too many pages are
    /// open.
    pub(super) fn changes(
        self: &Arc<Self>,
        view: View,
    ) -> Option<impl Stream<Item = String> + use<>> {
        let mut demand = self.demand.lock();
        if self.latest.receiver_count() >= PAGES_MAX {
            return None;
        }
        let page = Page::new(Arc::clone(self), view, &mut demand);
        if let Some(observer) = demand.observer.take() {
            demand.task.spawn(Arc::clone(self).sample(observer));
        }
        drop(demand);
        self.refresh();
        Some(unfold(page, |mut page| async { Some((page.next().await?, page)) }))
    }

    async fn sample(self: Arc<Self>, mut observer: Box<dyn Sampler>) {
        let mut unread = 0;
        loop {
            let start = SystemClock.now();
            let watched = self.watched();
            self.publish(observer.sample(&watched).await);
            let taken = SystemClock.now().since(start);
            let pause = self.interval.saturating_sub(taken).max(taken);
            self.wait(sleep(pause), &mut *observer).await;
            unread = if self.latest.receiver_count() == 0 { unread + 1 } else { 0 };
            if unread > LAST_SAMPLES {
                // A new page takes the lock before it subscribes, so it finds either this task or the observer.
                let mut demand = self.demand.lock();
                if self.latest.receiver_count() == 0 {
                    self.latest.send_replace(Arc::default());
                    observer.forget();
                    demand.observer = Some(observer);
                    return;
                }
            }
        }
    }

    /// Waits for the next sample of the cluster. Meanwhile it samples the peers that pages show.
    async fn wait(&self, end: Sleep, observer: &mut dyn Sampler) {
        let mut end = pin!(end);
        loop {
            tokio::select! {
                () = &mut end => return,
                () = self.refresh.notified() => return,
                () = sleep(PEER_INTERVAL) => {}
            }
            let watched = self.watched();
            if !watched.is_empty() {
                self.publish(observer.sample_peers(&watched).await);
            }
        }
    }

    fn watched(&self) -> Vec<RegionId> {
        self.demand.lock().regions.keys().copied().collect()
    }

    fn publish(&self, seen: ClusterSample) {
        self.latest.send_if_modified(|latest| {
            let is_new = **latest != seen;
            *latest = Arc::new(seen);
            is_new
        });
    }
}

/// An open page.
struct Page {
    feed: Arc<Feed>,
    latest: watch::Receiver<Arc<ClusterSample>>,
    /// The parts that the page has received.
    sent: Parts,
    view: View,
}

impl Page {
    fn new(feed: Arc<Feed>, view: View, demand: &mut Demand) -> Self {
        if let Some(region) = view.region {
            *demand.regions.entry(region).or_default() += 1;
        }
        let mut latest = feed.latest.subscribe();
        latest.mark_changed();
        Page { feed, latest, sent: Parts::default(), view }
    }

    /// Waits for the next change.
    async fn next(&mut self) -> Option<String> {
        loop {
            self.latest.changed().await.ok()?;
            let latest = Arc::clone(&self.latest.borrow_and_update());
            let parts = latest.shown(self.view);
            if let Some(change) = self.sent.change(&parts) {
                self.sent = parts;
                return Some(change);
            }
        }
    }
}

impl Drop for Page {
    fn drop(&mut self) {
        let Some(region) = self.view.region else { return };
        let mut demand = self.feed.demand.lock();
        if let Some(pages) = demand.regions.get_mut(&region) {
            *pages -= 1;
            if *pages == 0 {
                demand.regions.remove(&region);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::StreamExt as _;
    use tokio::sync::mpsc::{Sender, channel};

    use super::*;

    /// Counts its samples, so that each one differs from the last one, and reports when they end.
    struct Counter(u32, Sender<()>);

    impl Sampler for Counter {
        fn sample<'a>(&'a mut self, watched: &'a [RegionId]) -> SampleFuture<'a> {
            let mut parts = Parts::default();
            self.0 += 1;
            parts.put("sample", &self.0);
            for region in watched {
                parts.put(format!("moment/{region}/1"), region);
            }
            Box::pin(async { ClusterSample { parts, ..ClusterSample::default() } })
        }

        fn sample_peers<'a>(&'a mut self, watched: &'a [RegionId]) -> SampleFuture<'a> {
            self.sample(watched)
        }

        fn forget(&mut self) {
            self.1.try_send(()).expect("the test reads it");
        }
    }

    #[tokio::test]
    async fn sampling_stops_after_the_last_page_closes() {
        let (sender, mut ended) = channel(1);
        let feed = Feed::new(Counter(0, sender), Duration::from_millis(1));
        for _ in 0..2 {
            let mut page = Box::pin(feed.changes(View::default()).expect("there are few pages"));
            assert_ne!(page.next().await, None);
            assert_ne!(page.next().await, None);
            drop(page);
            ended.recv().await.expect("the counter exists");
            assert!(feed.demand.lock().observer.is_some());
        }
    }

    #[tokio::test]
    async fn a_page_gets_only_the_peers_that_it_shows() {
        let (sender, _ended) = channel(1);
        let feed = Feed::new(Counter(0, sender), Duration::from_hours(1));
        let open = |region| {
            let view = View { region, ..View::default() };
            Box::pin(feed.changes(view).expect("there are few pages"))
        };
        let mut one = open(Some(RegionId::new(7)));
        let mut all = open(None);
        let has_peers = |event: Option<String>| event.map(|event| event.contains("moment/7/1"));
        assert_eq!(has_peers(one.next().await), Some(true));
        assert_eq!(has_peers(all.next().await), Some(false));
        assert_ne!(one.next().await, None, "an hour before the next sample of the cluster");
        drop(one);
        assert!(feed.demand.lock().regions.is_empty());
    }
}
