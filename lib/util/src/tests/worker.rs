//! Workers with a thread and workers in tests must behave in the same way.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use crossbeam_channel::{Receiver, Sender, bounded};
use parking_lot::Mutex;

use crate::fatal::Fatal;
use crate::reply::{Abandoned, Reply};
use crate::worker::{Alarm, BATCH_MAX, Inline, Rejected, Runner, Tasks, Thread, Worker};

/// Reports each call.
#[derive(Debug)]
struct Reporter {
    calls: Sender<String>,
    /// Its own queue, for tasks that send another task.
    again: Arc<OnceLock<Tasks<Task>>>,
}

enum Task {
    Say(&'static str),
    /// Waits until the test continues it.
    Hold(Receiver<()>),
    SayAgain(&'static str),
    Owe(Reply<Known>),
    Panic,
}

#[derive(Debug, PartialEq)]
enum Known {
    Yes,
    No,
}

impl Abandoned for Known {
    fn abandoned() -> Self {
        Known::No
    }
}

impl Runner for Reporter {
    type Task = Task;

    fn run(&mut self, task: Task) {
        match task {
            Task::Say(word) => self.report(word),
            Task::Hold(go) => go.recv().expect("the test unblocks the task"),
            Task::SayAgain(word) => {
                let again = self.again.get().expect("a queue of its own");
                again.try_send(Task::Say(word)).expect("room for one");
            }
            Task::Owe(reply) => reply.respond(Known::Yes),
            Task::Panic => panic!("the task was {}", "bad"),
        }
    }

    fn flush(&mut self) {
        self.report("flush");
    }

    fn tick(&mut self) {
        self.report("tick");
    }

    fn stop(&mut self) {
        self.report("stop");
    }
}

impl Reporter {
    fn new() -> (Reporter, Receiver<String>) {
        let (calls, receiver) = bounded(1000);
        (Reporter { calls, again: Arc::default() }, receiver)
    }

    fn report(&self, call: &str) {
        self.calls.send(call.to_owned()).expect("room for all messages");
    }
}

#[test]
fn worker_drains_queue_before_stopping() {
    let (runner, reports) = Reporter::new();
    let (tasks, worker) =
        Worker::spawn("reporter", 3, &Alarm::ignored(), runner).expect("a thread");
    let (go, held) = bounded(0);
    // The other tasks wait until the first one ends, and are in the same batch.
    for task in [Task::Hold(held), Task::Say("one"), Task::Say("two")] {
        tasks.send(task).expect("the worker runs");
    }
    drop(tasks);
    go.send(()).expect("held");
    assert_eq!(worker.join(), Ok(()));
    let calls: Vec<_> = reports.iter().filter(|call| call != "flush").collect();
    assert_eq!(calls, ["one", "two", "stop"]);
}

#[test]
fn full_queue_returns_the_task() {
    fn fills(tasks: &Tasks<Task>) {
        tasks.try_send(Task::Say("first")).expect("room for one");
        let rejected = tasks.try_send(Task::Say("second")).expect_err("no room for two");
        assert!(rejected.is_full(), "{rejected}");
        assert!(matches!(rejected.into_task(), Task::Say("second")));
        assert_eq!(tasks.len(), 1);
    }

    let (runner, _reports) = Reporter::new();
    let (tasks, mut inline) = Inline::new(1, runner);
    fills(&tasks);
    assert!(inline.step());
    assert!(!inline.step());

    let (runner, _reports) = Reporter::new();
    let (tasks, worker) =
        Worker::spawn("reporter", 1, &Alarm::ignored(), runner).expect("a thread");
    let (go, held) = bounded(0);
    tasks.send(Task::Hold(held)).expect("the worker runs");
    // The second blocking send returns only when the worker has taken the first task.
    tasks.send(Task::Say("before")).expect("the worker runs");
    let rejected = tasks.try_send(Task::Say("rejected")).expect_err("one held, one waits");
    assert!(rejected.is_full(), "{rejected}");
    go.send(()).expect("held");
    drop(tasks);
    assert_eq!(worker.join(), Ok(()));
}

#[test]
fn panic_calls_alarm_closes_queue_and_fails_join() {
    let rung = Arc::new(Mutex::new(Vec::new()));
    let alarm = Alarm::new({
        let rung = Arc::clone(&rung);
        move |panicked: &Fatal| rung.lock().push(panicked.to_string())
    });
    let (runner, reports) = Reporter::new();
    let (tasks, worker) = Worker::spawn("fragile", 8, &alarm, runner).expect("a thread");
    let (go, held) = bounded(0);
    let (reply, response) = Reply::new();
    for task in [Task::Hold(held), Task::Panic, Task::Owe(reply)] {
        tasks.send(task).expect("the worker runs");
    }
    go.send(()).expect("held");
    let panicked = worker.join().expect_err("it panicked");
    assert_eq!(panicked.to_string(), "thread fragile panicked: the task was bad");
    assert_eq!(*rung.lock(), [panicked.to_string()]);

    assert_eq!(response.wait(), Known::No, "queued tasks must be abandoned");
    let rejected = tasks.send(Task::Say("late")).expect_err("the worker has ended");
    assert!(matches!(rejected, Rejected::Closed(Task::Say("late"))), "{rejected}");
    assert!(reports.iter().all(|call| call != "stop"), "a broken runner is not asked to stop");
}

#[test]
fn task_racing_with_panic_is_abandoned() {
    for _ in 0..200 {
        let (runner, _reports) = Reporter::new();
        let (tasks, worker) =
            Worker::spawn("fragile", 1, &Alarm::ignored(), runner).expect("a thread");
        let (reply, response) = Reply::new();
        let sender = Thread::spawn("sender", &Alarm::ignored(), {
            let tasks = tasks.clone();
            // The task is either rejected or dropped from the queue, depending on which thread is
            // faster.
            move || drop(tasks.send(Task::Owe(reply)))
        });
        // This may wait for the other task, but not forever.
        drop(tasks.send(Task::Panic));
        assert!(worker.join().is_err());
        assert_eq!(sender.expect("a thread").join(), Ok(()));
        // The `Tasks` still exist here, so the reply was not dropped with them.
        let (Known::Yes | Known::No) = response.wait();
        assert!(tasks.is_empty());
    }
}

#[test]
fn a_panic_in_the_alarm_is_still_an_error() {
    let alarm = Alarm::new(|_| panic!("the alarm broke"));
    let thread = Thread::spawn("unlucky", &alarm, || panic!("first")).expect("a thread");
    let panicked = thread.join().expect_err("it panicked");
    assert_eq!(panicked.to_string(), "thread unlucky panicked: the alarm broke");
}

#[test]
fn a_ticking_worker_ticks_runs_and_stops() {
    let (runner, reports) = Reporter::new();
    let interval = Duration::from_millis(1);
    let alarm = Alarm::ignored();
    let (tasks, worker) =
        Worker::spawn_ticking("metronome", 8, interval, &alarm, runner).expect("a thread");
    assert_eq!(reports.recv().as_deref(), Ok("tick"));
    tasks.send(Task::Say("between")).expect("the worker runs");
    assert!(reports.iter().any(|call| call == "between"));
    assert!(reports.iter().any(|call| call == "tick"), "ticks continue");
    drop(tasks);
    assert_eq!(worker.join(), Ok(()));
    assert_eq!(reports.iter().last().as_deref(), Some("stop"));
}

#[test]
fn inline_runner_runs_only_when_stepped() {
    let (runner, reports) = Reporter::new();
    let (tasks, mut inline) = Inline::new(1000, runner);
    for _ in 0..BATCH_MAX {
        tasks.try_send(Task::Say("word")).expect("room");
    }
    tasks.try_send(Task::Say("word")).expect("room");
    assert_eq!(reports.len(), 0);
    assert_eq!(inline.pending(), BATCH_MAX + 1);

    assert_eq!(inline.run_all(), 2, "the last task is a batch of its own");
    let flushes = reports.try_iter().filter(|call| call == "flush").count();
    assert_eq!(flushes, 2);
    inline.tick();
    assert_eq!(reports.try_recv().as_deref(), Ok("tick"));
    tasks.try_send(Task::Say("last")).expect("room");
    inline.stop();
    assert_eq!(reports.iter().collect::<Vec<_>>(), ["last", "flush", "stop"]);
    assert!(matches!(tasks.try_send(Task::Panic), Err(Rejected::Closed(_))));
}

#[test]
fn tasks_queued_by_tasks_also_run() {
    let (runner, reports) = Reporter::new();
    let again = Arc::clone(&runner.again);
    let (tasks, mut inline) = Inline::new(2, runner);
    again.set(tasks.clone()).expect("set once");
    tasks.try_send(Task::SayAgain("echo")).expect("room");
    assert_eq!(inline.run_all(), 1);
    assert_eq!(reports.try_iter().collect::<Vec<_>>(), ["echo", "flush"]);
    assert_eq!(inline.runner().again.get().map(Tasks::len), Some(0));
}

#[test]
#[should_panic(expected = "would never return")]
fn blocking_send_to_full_stepped_queue_panics() {
    let (tasks, _inline) = Inline::new(1, Reporter::new().0);
    tasks.send(Task::Say("one")).expect("room");
    let _ = tasks.send(Task::Say("two"));
}
