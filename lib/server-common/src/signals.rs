//! Stops the process after a signal or a panic.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use slog::{Logger, error, info};
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::time::{sleep, timeout};
use util::shutdown::Trigger;
use util::worker::{Alarm, Thread};

use crate::Failure;
use crate::entry::{FAILURE, exit};

/// Timeout of a graceful shutdown. Kubernetes kills a process after 30 seconds.
const STOP_TIMEOUT: Duration = Duration::from_secs(25);

/// Time for the log thread to write the last line. It may be blocked, so it is not joined.
const LOG_GRACE: Duration = Duration::from_millis(200);

/// Stops the process gracefully after a signal. If a graceful stop takes too long, whatever has triggered it, or if
/// another signal arrives, the process exits immediately; that loses no acknowledged write. The thread does nothing
/// else, so it also reacts while other threads wait for a disk.
pub fn listen_to_signals(trigger: Trigger, logger: Logger) -> io::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let mut signals = {
        let _inside = runtime.enter();
        Signals::listen()?
    };
    let supervise = async move {
        tokio::select! {
            _ = signals.next() => {
                info!(logger, "stopping after the requests in progress; a second signal stops immediately");
                trigger.ask();
            }
            () = trigger.asked() => {}
        }
        if timeout(STOP_TIMEOUT, signals.next()).await.is_err() {
            error!(logger, "the graceful stop has timed out; exiting"; "waited" => ?STOP_TIMEOUT);
            sleep(LOG_GRACE).await;
        }
    };
    let listen = move || {
        runtime.block_on(supervise);
        exit(FAILURE);
    };
    // The thread is never joined, because it runs until the process ends.
    drop(Thread::spawn("signals", &Alarm::ignored(), listen)?);
    Ok(())
}

/// Stops the process after a panic on any thread, because the state after a panic cannot be trusted.
pub fn stop_on_panic(failure: Arc<Failure>) {
    let print = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        print(panic);
        failure.report(panic.to_string());
    }));
}

/// SIGINT and SIGTERM. Listening to them disables their default action of terminating the process.
pub struct Signals {
    interrupt: Signal,
    terminate: Signal,
}

impl Signals {
    /// Starts to listen.
    pub fn listen() -> io::Result<Self> {
        let interrupt = signal(SignalKind::interrupt())?;
        Ok(Signals { interrupt, terminate: signal(SignalKind::terminate())? })
    }

    /// Waits for the next signal, and returns its kind: SIGINT or SIGTERM.
    pub async fn next(&mut self) -> SignalKind {
        tokio::select! {
            _ = self.interrupt.recv() => SignalKind::interrupt(),
            _ = self.terminate.recv() => SignalKind::terminate(),
        }
    }
}
