//! Stops the process after a signal or a panic.

use std::io;
use std::sync::Arc;

use slog::{Logger, info};
use tokio::signal::unix::{Signal, SignalKind, signal};
use util::shutdown::Trigger;
use util::worker::{Alarm, Thread};

use crate::Failure;

/// Stops the process gracefully after the first signal, and at once after the second one. Stopping at once
/// loses no acknowledged write, and a graceful stop may block for ever. The thread handles only signals, so
/// that it also reacts while other threads wait for a disk.
pub fn listen_to_signals(trigger: Trigger, logger: Logger) -> io::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build()?;
    let mut signals = {
        let _inside = runtime.enter();
        Signals::listen()?
    };
    let listen = move || {
        runtime.block_on(signals.next());
        info!(logger, "stopping after the calls in progress; a second signal stops at once");
        trigger.ask();
        runtime.block_on(signals.next());
        std::process::exit(1);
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
        failure.report(&panic.to_string());
    }));
}

/// The signals with which administrators and service managers stop a process. A process that listens to them
/// is no longer stopped by the system.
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
