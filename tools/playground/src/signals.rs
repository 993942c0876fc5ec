//! The signals that stop the playground. If one of them killed it, its servers would keep running.

use std::io;

use tokio::signal::unix::{Signal, SignalKind, signal};

/// The signals that stop a server, and those that a terminal sends after ctrl-\ or when it closes.
pub(crate) struct Signals {
    common: server_common::Signals,
    quit: Signal,
    /// `None` under `nohup`, where the cluster is meant to outlive the terminal.
    hangup: Option<Signal>,
}

impl Signals {
    /// Starts to listen.
    pub(crate) fn listen() -> io::Result<Self> {
        let common = server_common::Signals::listen()?;
        let quit = signal(SignalKind::quit())?;
        let was_ignored = ignore_hangup();
        let hangup = if was_ignored { None } else { Some(signal(SignalKind::hangup())?) };
        Ok(Signals { common, quit, hangup })
    }

    /// Waits for the next signal, and returns its kind.
    pub(crate) async fn next(&mut self) -> SignalKind {
        let hangup = async { self.hangup.as_mut()?.recv().await };
        tokio::select! {
            kind = self.common.next() => kind,
            _ = self.quit.recv() => SignalKind::quit(),
            Some(()) = hangup => SignalKind::hangup(),
        }
    }
}

/// Ignores SIGHUP, and returns whether it was ignored before.
#[expect(unsafe_code, reason = "tokio does not tell whether a signal is ignored")]
fn ignore_hangup() -> bool {
    // SAFETY: the call installs no handler, and nothing else in this process listens to SIGHUP.
    unsafe { libc::signal(libc::SIGHUP, libc::SIG_IGN) == libc::SIG_IGN }
}
