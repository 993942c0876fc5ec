//! A worker without a thread.

use crate::worker::{Queue, Runner, Tasks, queue, run_batch};

/// Replaces a [`Worker`](crate::worker::Worker) in tests: it executes tasks only when the test asks for a step.
#[derive(Debug)]
pub struct Inline<R: Runner> {
    queue: Queue<R::Task>,
    runner: R,
}

impl<R: Runner> Inline<R> {
    /// Creates a queue of the given capacity for `runner`.
    pub fn new(capacity: usize, runner: R) -> (Tasks<R::Task>, Inline<R>) {
        let (tasks, queue) = queue(capacity, true);
        (tasks, Inline { queue, runner })
    }

    /// Executes one task. Returns false if none waits.
    pub fn step(&mut self) -> bool {
        let task = self.queue.receiver().try_recv();
        let found = task.is_ok();
        if let Ok(task) = task {
            self.runner.run(task);
            self.runner.flush();
        }
        found
    }

    /// Executes all tasks in the same batches as a thread, including the tasks that arrive
    /// meanwhile. Returns the number of batches.
    pub fn run_all(&mut self) -> usize {
        let mut batches = 0;
        while let Ok(task) = self.queue.receiver().try_recv() {
            run_batch(&self.queue, &mut self.runner, task);
            batches += 1;
        }
        batches
    }

    /// Calls [`Runner::tick`].
    pub fn tick(&mut self) {
        self.runner.tick();
    }

    /// Executes the waiting tasks and stops, like a thread without senders. Returns the runner.
    pub fn stop(mut self) -> R {
        self.run_all();
        self.runner.stop();
        self.runner
    }

    /// Returns the number of waiting tasks.
    pub fn pending(&self) -> usize {
        self.queue.receiver().len()
    }

    /// Returns the runner, to check its state.
    pub fn runner(&self) -> &R {
        &self.runner
    }
}
