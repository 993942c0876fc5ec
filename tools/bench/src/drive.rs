//! Runs many clients, each as a task.

use std::sync::Arc;
use std::time::Duration;

use indicatif::ProgressBar;
use parking_lot::Mutex;
use tokio::task::JoinSet;
use util::Rng;
use util::clock::{Clock, Instant};

use crate::pace::{Pace, Schedule};
use crate::record::{Measurement, Recorder, SLICE, Slice};
use crate::system::Perform;
use crate::workload::Generator;

/// The settings of a run.
#[derive(Clone, Debug)]
pub struct Shape {
    /// Planned operations per second; `None` for a closed loop.
    pub rate: Option<u64>,
    pub warm_up: Duration,
    pub length: Duration,
    pub seed: u64,
}

/// Why a run failed.
#[derive(Debug, thiserror::Error)]
pub enum DriveError {
    /// A response was wrong.
    #[error("{0}")]
    Wrong(String),
    /// The operating system reported an error.
    #[error(transparent)]
    System(#[from] std::io::Error),
}

/// The state that all clients of a run share.
struct Shared {
    generator: Arc<Generator>,
    pace: Pace,
    clock: Arc<dyn Clock>,
    recorder: Mutex<Recorder>,
}

/// Runs a load with one client for each session. `title` is shown with the progress.
pub async fn run<S: Perform>(
    sessions: Vec<S>,
    generator: Arc<Generator>,
    shape: &Shape,
    clock: Arc<dyn Clock>,
    title: &str,
) -> Result<Measurement, DriveError> {
    let begin = clock.now();
    let measured_from = begin + shape.warm_up;
    let end = measured_from + shape.length;
    let schedule =
        shape.rate.map(|rate| Arc::new(Schedule::new(rate, begin, shape.warm_up + shape.length)));
    let pace = match &schedule {
        Some(schedule) => Pace::Open(Arc::clone(schedule)),
        None => Pace::Closed { end },
    };
    let recorder = Mutex::new(Recorder::new(measured_from, end));
    let shared = Arc::new(Shared { generator, pace, clock, recorder });
    let Shared { clock, recorder, .. } = &*shared;
    let seed = Rng::new(shape.seed);
    let mut clients = JoinSet::new();
    for (number, session) in sessions.into_iter().enumerate() {
        clients.spawn(run_client(session, Arc::clone(&shared), seed.fork(&number.to_string())));
    }
    let release = async {
        match &schedule {
            Some(schedule) => schedule.release(clock.as_ref()).await,
            None => Ok(()),
        }
    };
    let work = async { tokio::join!(release, clients.join_all()).0 };
    tokio::select! {
        result = work => result?,
        () = show_progress(&shared, measured_from, title) => {}
    }
    let mut recorder = recorder.lock();
    if let Some(schedule) = schedule {
        recorder.record_not_started(schedule.not_started());
    }
    match recorder.wrong() {
        Some(what) => Err(DriveError::Wrong(what.to_owned())),
        None => Ok(recorder.finish()),
    }
}

/// Runs the operations of one client, until the end of the run or a wrong response.
async fn run_client(mut session: impl Perform, shared: Arc<Shared>, mut rng: Rng) {
    let Shared { generator, pace, clock, recorder } = &*shared;
    while let Some(due) = pace.next(clock.as_ref()).await {
        let (kind, operation) = generator.next(&mut rng);
        let ended = session.perform(operation, &mut rng).await;
        let mut recorder = recorder.lock();
        recorder.record(kind, due, clock.now(), ended);
        if recorder.wrong().is_some() {
            return;
        }
    }
}

/// Prints the progress every second, if the standard error stream is a terminal. Never returns.
async fn show_progress(shared: &Shared, begin: Instant, title: &str) {
    // It clears its line when this future is dropped.
    let line = ProgressBar::new_spinner();
    loop {
        tokio::time::sleep(SLICE).await;
        let now = shared.clock.now();
        let slice = shared.recorder.lock().latest(now);
        if let Some(slice) = slice {
            line.set_message(progress(title, now.since(begin), slice));
        }
    }
}

fn progress(title: &str, elapsed: Duration, slice: Slice) -> String {
    format!(
        "{title} {:>3} s  {:>8}/s  p50 {:>8.2} ms  p99 {:>8.2} ms",
        elapsed.as_secs(),
        slice.done,
        slice.p50_us / 1e3,
        slice.p99_us / 1e3,
    )
}

#[cfg(test)]
mod tests {
    use util::clock::SystemClock;

    use super::*;
    use crate::system::{Done, Failure};
    use crate::workload::{Operation, Workload};

    const STALL: Duration = Duration::from_millis(300);

    /// Responds immediately, except to the first operation, which stalls.
    struct Stalling(bool);

    impl Perform for Stalling {
        async fn perform(&mut self, _: Operation, _: &mut Rng) -> Result<Done, Failure> {
            if !std::mem::replace(&mut self.0, true) {
                tokio::time::sleep(STALL).await;
            }
            tokio::task::yield_now().await;
            Ok(Done::rows(0))
        }
    }

    /// Responds with wrong data.
    struct WrongResponses;

    impl Perform for WrongResponses {
        async fn perform(&mut self, _: Operation, _: &mut Rng) -> Result<Done, Failure> {
            Err(Failure::Wrong("key 1".to_owned()))
        }
    }

    fn shape(rate: Option<u64>) -> Shape {
        let warm_up = Duration::ZERO;
        let length = Duration::from_millis(400);
        Shape { rate, warm_up, length, seed: 1 }
    }

    fn generator() -> Arc<Generator> {
        Arc::new(Generator::new(Workload::Put, None, 10, 10))
    }

    async fn load<S: Perform>(session: S, rate: Option<u64>) -> Result<Measurement, DriveError> {
        run(vec![session], generator(), &shape(rate), Arc::new(SystemClock), "test").await
    }

    #[tokio::test]
    async fn a_stall_affects_all_waiting_operations_of_an_open_loop() {
        let open = load(Stalling(false), Some(1000)).await.unwrap();
        let planned = open.latency.count;
        assert_eq!(planned, 400, "unstarted operations must be recorded too");
        assert!(open.latency.p50_us > 50_000.0, "most of them waited: {:?}", open.latency);
        let closed = load(Stalling(false), None).await.unwrap();
        assert!(closed.latency.max_us >= 300_000.0, "{:?}", closed.latency);
        assert!(closed.latency.p50_us < 50_000.0, "only one waited: {:?}", closed.latency);
    }

    #[tokio::test]
    async fn a_wrong_response_ends_the_run() {
        let error = load(WrongResponses, None).await.unwrap_err();
        assert_eq!(error.to_string(), "wrong response: key 1");
    }

    #[test]
    fn the_progress_has_fixed_columns() {
        let slice = Slice { done: 12_345, p50_us: 1234.5, p99_us: 99_000.0 };
        assert_eq!(
            progress("put tinykv 1/3", Duration::from_millis(4200), slice),
            "put tinykv 1/3   4 s     12345/s  p50     1.23 ms  p99    99.00 ms"
        );
    }
}
