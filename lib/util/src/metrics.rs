//! The metrics of a process.
//!
//! There is no global registry. A process creates one [`Registry`] and passes it to its
//! constructors. Each owner declares its metrics with name, unit and help text in one place, and
//! keeps the handles. [`Registry::text`] returns what `/metrics` serves.
//!
//! ```
//! use util::metrics::{Counter, Registry, Unit};
//!
//! let registry = Registry::new("tinykv").within("raftstore");
//! let proposals = registry.family::<Counter>("proposals", Unit::Count, "Commands proposed", "type");
//! let puts = proposals.of("put");
//! puts.inc();
//! assert!(registry.text().contains("tinykv_raftstore_proposals_total{type=\"put\"} 1"));
//! ```
//!
//! Metrics describe what an administrator cares about, and not single functions: how long a
//! proposal waits, how many entries a sync contains. The values of a label are constants, and never
//! ids or keys, so the number of series is limited.

mod counts;

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use prometheus_client::encoding::{EncodeMetric, MetricEncoder, NoLabelSet, text};
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::metrics::{MetricType, TypedMetric};
use prometheus_client::registry::{self, Registry as Exporter};

pub use self::counts::Counts;
use self::counts::{BOUNDED, BUCKETS, FIRST_NANOS};

/// A counter that only increases. Clones share it.
pub type Counter = prometheus_client::metrics::counter::Counter;
/// A counter for fractions, such as seconds. Clones share it.
pub type FloatCounter = prometheus_client::metrics::counter::Counter<f64, AtomicU64>;
/// A number that goes up and down. Clones share it.
pub type Gauge = prometheus_client::metrics::gauge::Gauge;
/// A gauge for fractions. Clones share it.
pub type FloatGauge = prometheus_client::metrics::gauge::Gauge<f64, AtomicU64>;

/// The format of [`Registry::text`], for the header of an HTTP response.
pub const CONTENT_TYPE: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

/// The unit of a metric, which is part of the metric's name in Prometheus.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unit {
    /// No unit: a number of things.
    Count,
    /// Bytes.
    Bytes,
    /// Seconds.
    Seconds,
    /// A ratio between 0 and 1.
    Ratio,
}

impl Unit {
    /// Returns the unit in the metric's name.
    fn suffix(self) -> Option<registry::Unit> {
        match self {
            Unit::Count => None,
            Unit::Bytes => Some(registry::Unit::Bytes),
            Unit::Seconds => Some(registry::Unit::Seconds),
            Unit::Ratio => Some(registry::Unit::Other("ratio".to_owned())),
        }
    }
}

/// Declares and returns metrics. Clones share them.
#[derive(Clone)]
pub struct Registry {
    prefix: String,
    declared: Arc<Mutex<Declared>>,
}

#[derive(Default)]
struct Declared {
    exporter: Exporter,
    names: BTreeSet<String>,
}

impl Registry {
    /// Creates an empty registry. All names start with `prefix`.
    pub fn new(prefix: &str) -> Self {
        Registry { prefix: prefix.to_owned(), declared: Arc::default() }
    }

    /// Returns the same registry, but the names of metrics that are declared through it contain
    /// `word` as well.
    #[must_use]
    pub fn within(&self, word: &str) -> Self {
        Registry { prefix: self.name(word), declared: Arc::clone(&self.declared) }
    }

    /// Declares a counter. Its name gets the suffix `_total`.
    pub fn counter(&self, name: &str, unit: Unit, help: &str) -> Counter {
        self.declare(name, unit, help, Counter::default())
    }

    /// Declares a gauge.
    pub fn gauge(&self, name: &str, unit: Unit, help: &str) -> Gauge {
        self.declare(name, unit, help, Gauge::default())
    }

    /// Declares a gauge for fractions.
    pub fn float_gauge(&self, name: &str, unit: Unit, help: &str) -> FloatGauge {
        self.declare(name, unit, help, FloatGauge::default())
    }

    /// Declares a histogram of durations. Its name gets the suffix `_seconds`.
    pub fn latency(&self, name: &str, help: &str) -> Latency {
        self.declare(name, Unit::Seconds, help, Latency::default())
    }

    /// Declares a histogram of durations for each value of a label.
    pub fn latency_by(&self, name: &str, help: &str, label: &'static str) -> Labelled<Latency> {
        self.family(name, Unit::Seconds, help, label)
    }

    /// Declares a histogram of amounts.
    pub fn amount(&self, name: &str, unit: Unit, help: &str) -> Amount {
        let histogram = Histogram::new(exponential_buckets(1.0, 4.0, 16));
        Amount(self.declare(name, unit, help, histogram))
    }

    /// Declares a metric family: one counter or gauge for each value of a label.
    pub fn family<M>(&self, name: &str, unit: Unit, help: &str, label: &'static str) -> Labelled<M>
    where
        M: EncodeMetric + TypedMetric + Clone + Default + fmt::Debug + Send + Sync + 'static,
    {
        Labelled { label, family: self.declare(name, unit, help, Family::default()) }
    }

    /// Returns all declared metrics in the format of [`CONTENT_TYPE`].
    pub fn text(&self) -> String {
        let mut out = String::new();
        text::encode(&mut out, &self.declared.lock().exporter)
            .expect("writing to memory cannot fail");
        out
    }

    fn declare<M>(&self, name: &str, unit: Unit, help: &str, metric: M) -> M
    where
        M: registry::Metric + Clone,
    {
        let name = self.name(name);
        let mut declared = self.declared.lock();
        assert!(declared.names.insert(name.clone()), "the metric {name} is declared twice");
        let registry = &mut declared.exporter;
        let handle = metric.clone();
        match unit.suffix() {
            Some(unit) => registry.register_with_unit(name, help, unit, metric),
            None => registry.register(name, help, metric),
        }
        handle
    }

    /// Returns the full name of the metric `word`.
    fn name(&self, word: &str) -> String {
        let is_fit = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'_';
        assert!(word.bytes().all(is_fit), "{word:?} is not a valid metric name");
        format!("{}_{word}", self.prefix)
    }
}

impl fmt::Debug for Registry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Metrics({}, {} declared)", self.prefix, self.declared.lock().names.len())
    }
}

/// The name of a label and one of its values.
type Label = [(&'static str, &'static str); 1];

/// One metric for each value of a label.
#[derive(Clone, Debug)]
pub struct Labelled<M> {
    label: &'static str,
    family: Family<Label, M>,
}

impl<M: Clone> Labelled<M> {
    /// Returns the metric for one value of the label. Keep the handle, because this call searches
    /// for it.
    pub fn of(&self, value: &'static str) -> M {
        self.family.get_or_create_owned(&[(self.label, value)])
    }
}

/// A histogram of durations, with the buckets of [`Counts`]. Clones share it.
///
/// An observation takes no lock and no search, so it is fast enough for every call.
#[derive(Clone, Debug, Default)]
pub struct Latency(Arc<Buckets>);

#[derive(Debug, Default)]
struct Buckets {
    counts: [AtomicU64; BUCKETS],
    nanos: AtomicU64,
}

/// A histogram of amounts. Clones share it.
///
/// Each upper bound is four times the one before, from 1 to a billion. This is enough for entries
/// in a batch and for the bytes of a snapshot.
#[derive(Clone, Debug)]
pub struct Amount(Histogram);

impl Latency {
    /// Adds a duration.
    pub fn observe(&self, duration: Duration) {
        let nanos = u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX);
        let multiples_of_first_bound = nanos.div_ceil(FIRST_NANOS).max(1);
        // The smallest power of two that is greater than or equal to it.
        let power = (multiples_of_first_bound - 1).bit_width() as usize;
        self.0.counts[power.min(BOUNDED)].fetch_add(1, Ordering::Relaxed);
        self.0.nanos.fetch_add(nanos, Ordering::Relaxed);
    }

    /// Returns how many durations each bucket has.
    pub fn counts(&self) -> Counts {
        Counts(self.0.counts.each_ref().map(|count| count.load(Ordering::Relaxed)))
    }
}

impl Amount {
    /// Adds an amount.
    #[expect(
        clippy::cast_precision_loss,
        reason = "rounding above 2^53 does not change the bucket"
    )]
    pub fn observe(&self, amount: u64) {
        self.0.observe(amount as f64);
    }
}

impl TypedMetric for Latency {
    const TYPE: MetricType = MetricType::Histogram;
}

impl EncodeMetric for Latency {
    fn encode(&self, mut encoder: MetricEncoder<'_>) -> fmt::Result {
        let ends = (0..BOUNDED).map(|power| Duration::from_nanos(FIRST_NANOS << power));
        let ends = ends.map(|end| end.as_secs_f64()).chain([f64::INFINITY]);
        let counts = self.counts();
        let buckets: Vec<(f64, u64)> = ends.zip(counts.0).collect();
        let seconds = Duration::from_nanos(self.0.nanos.load(Ordering::Relaxed)).as_secs_f64();
        encoder.encode_histogram::<NoLabelSet>(seconds, counts.total(), &buckets, None)
    }

    fn metric_type(&self) -> MetricType {
        Self::TYPE
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn metrics_are_exported_with_name_unit_and_help() {
        let root = Registry::new("tinykv");
        let registry = root.within("raft");
        let synced = registry.counter("synced", Unit::Bytes, "Bytes made durable");
        let regions = root.gauge("regions", Unit::Count, "Regions on this store");
        synced.inc_by(10);
        synced.clone().inc_by(5);
        regions.set(-3);
        let expected = "\
# HELP tinykv_raft_synced_bytes Bytes made durable.
# TYPE tinykv_raft_synced_bytes counter
# UNIT tinykv_raft_synced_bytes bytes
tinykv_raft_synced_bytes_total 15
# HELP tinykv_regions Regions on this store.
# TYPE tinykv_regions gauge
tinykv_regions -3
# EOF
";
        assert_eq!(root.text(), expected);
        assert_eq!(registry.text(), expected, "every handle serves everything");
    }

    #[test]
    fn each_value_of_a_label_is_a_series_of_its_own() {
        let registry = Registry::new("tinykv");
        let messages = registry.family::<Counter>("messages", Unit::Count, "Messages sent", "type");
        messages.of("append").inc();
        messages.of("append").inc();
        messages.of("vote").inc();
        let queued = registry.family::<Gauge>("queued", Unit::Count, "Tasks that wait", "worker");
        queued.of("apply").set(2);
        let text = registry.text();
        for line in [
            "tinykv_messages_total{type=\"append\"} 2\n",
            "tinykv_messages_total{type=\"vote\"} 1\n",
            "tinykv_queued{worker=\"apply\"} 2\n",
        ] {
            assert!(text.contains(line), "{text}");
        }
    }

    #[test]
    fn latencies_and_amounts_fall_into_our_buckets() {
        let registry = Registry::new("tinykv");
        let sync = registry.latency_by("sync", "How long a sync takes", "engine").of("raft");
        sync.observe(Duration::from_micros(15));
        sync.observe(Duration::from_mins(1));
        sync.observe(Duration::ZERO);
        sync.observe(Duration::from_micros(20));
        let batch = registry.amount("batch", Unit::Count, "Entries per sync");
        batch.observe(5);
        let text = registry.text();
        for line in [
            "tinykv_sync_seconds_bucket{le=\"0.00001\",engine=\"raft\"} 1\n",
            "tinykv_sync_seconds_bucket{le=\"0.00002\",engine=\"raft\"} 3\n",
            "tinykv_sync_seconds_bucket{le=\"10.48576\",engine=\"raft\"} 3\n",
            "tinykv_sync_seconds_bucket{le=\"+Inf\",engine=\"raft\"} 4\n",
            "tinykv_sync_seconds_count{engine=\"raft\"} 4\n",
            "tinykv_sync_seconds_sum{engine=\"raft\"} 60.000035\n",
            "tinykv_batch_bucket{le=\"4.0\"} 0\n",
            "tinykv_batch_bucket{le=\"16.0\"} 1\n",
            "tinykv_batch_bucket{le=\"1073741824.0\"} 1\n",
        ] {
            assert!(text.contains(line), "{line}{text}");
        }
    }

    #[test]
    #[should_panic(expected = "the metric tinykv_regions is declared twice")]
    fn a_name_is_declared_once() {
        let registry = Registry::new("tinykv");
        registry.gauge("regions", Unit::Count, "Regions on this store");
        registry.clone().gauge("regions", Unit::Count, "Regions on another");
    }
}
