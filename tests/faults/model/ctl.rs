//! Runs `tinykv-ctl`, and waits for events.

use std::error::Error;
use std::io::read_to_string;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use serde_json::Value;
use test_support::cluster::binary;
use test_support::wait::TIMEOUT;
use util::clock::{Clock, SystemClock};

use crate::history::History;

/// A value, or the reason why there is none yet.
pub(crate) type Attempt<T> = Result<T, Box<dyn Error>>;

/// Repeats an attempt until it succeeds, for at most [`TIMEOUT`].
pub(crate) async fn until<T>(what: &str, attempt: impl AsyncFnMut() -> Attempt<T>) -> T {
    until_within(TIMEOUT, what, attempt).await
}

/// Repeats an attempt until it succeeds. The pauses grow, because many runs wait at the same time.
pub(crate) async fn until_within<T>(
    timeout: Duration,
    what: &str,
    mut attempt: impl AsyncFnMut() -> Attempt<T>,
) -> T {
    let start = SystemClock.now();
    loop {
        let reason = match Box::pin(attempt()).await {
            Ok(value) => return value,
            Err(reason) => reason,
        };
        let waited = SystemClock.now().since(start);
        assert!(waited < timeout, "timed out: waited for {what}: {reason}");
        let pause = (waited / 4).clamp(Duration::from_millis(4), Duration::from_millis(250));
        tokio::time::sleep(pause).await;
    }
}

/// A running command. It is killed when this value is dropped.
pub(crate) struct Ctl<'a> {
    child: Child,
    history: &'a History,
}

impl<'a> Ctl<'a> {
    /// Starts a command in a directory.
    pub(crate) fn start(scheduler: &str, dir: &Path, line: &str, history: &'a History) -> Self {
        history.note(&format!("$ {line}"));
        let mut command = Command::new(binary("tinykv-ctl"));
        command.args(["--output=json", "--timeout=50s", "--scheduler", scheduler]);
        command.args(line.split_whitespace()).current_dir(dir);
        let child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        Ctl { child, history }
    }

    /// Waits until the command has made some progress, or has ended.
    pub(crate) async fn wait_for(&mut self, mut has_progress: impl AsyncFnMut() -> bool) {
        until("the progress of the command", async || {
            let is_over = self.child.try_wait()?.is_some() || has_progress().await;
            Ok(is_over.then_some(()).ok_or("it has made none")?)
        })
        .await;
    }

    /// Kills the command. Returns its output if it has succeeded before.
    pub(crate) async fn kill(mut self) -> Option<Value> {
        self.child.kill().unwrap();
        self.finish().await
    }

    /// Waits for the end of the command. Returns its output if it has succeeded.
    pub(crate) async fn finish(mut self) -> Option<Value> {
        let ended = async || Ok(self.child.try_wait()?.ok_or("it still runs")?);
        let status = until("the end of the command", ended).await;
        let output = read_to_string(self.child.stdout.take().unwrap()).unwrap();
        let error = read_to_string(self.child.stderr.take().unwrap()).unwrap();
        let words: Vec<&str> = output.split_whitespace().chain(error.split_whitespace()).collect();
        self.history.note(&format!("    {status} {}", words.join(" ")));
        assert!(status.code() != Some(2) && !error.contains("panicked"), "{error}");
        status.success().then(|| serde_json::from_str(&output).unwrap())
    }
}

impl Drop for Ctl<'_> {
    fn drop(&mut self) {
        // An error means that the process has already ended.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
