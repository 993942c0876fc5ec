//! Records a run for its page. A run that has not failed before is not recorded.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use test_support::trace::{Kind, Recording};

/// The recording of a run, if there is one. Clones share it.
#[derive(Clone, Default)]
pub(crate) struct Recorder(Option<Arc<Mutex<Recording>>>);

impl Recorder {
    pub(crate) fn on() -> Self {
        Recorder(Some(Arc::default()))
    }

    pub(crate) fn record<T>(&self, record: impl FnOnce(&mut Recording) -> T) -> Option<T> {
        Some(record(&mut self.0.as_ref()?.lock().expect("no thread panics while it records")))
    }

    pub(crate) fn set_time(&self, now: Duration) {
        self.record(|recording| recording.set_time(now));
    }

    pub(crate) fn text(&self, kind: Kind, tell: impl FnOnce() -> String) {
        self.record(|recording| recording.text(kind, tell()));
    }
}
