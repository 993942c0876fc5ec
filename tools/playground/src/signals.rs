//! The signals that stop the playground. If one of them killed it, its servers would keep running.

use std::io;

use futures_util::future::select_all;
use tokio::signal::unix::{Signal, SignalKind, signal};

/// SIGINT and SIGTERM, and also what a terminal sends when it closes (SIGHUP) or after ctrl-\ (SIGQUIT).
pub(crate) struct Signals(Vec<(SignalKind, Signal)>);

impl Signals {
    /// Starts to listen.
    pub(crate) fn listen() -> io::Result<Self> {
        let mut kinds = vec![SignalKind::interrupt(), SignalKind::terminate(), SignalKind::quit()];
        // Under `nohup`, the cluster is meant to outlive the terminal.
        let was_ignored = ignore_hangup();
        if !was_ignored {
            kinds.push(SignalKind::hangup());
        }
        let streams = kinds.into_iter().map(|kind| Ok((kind, signal(kind)?)));
        streams.collect::<io::Result<_>>().map(Signals)
    }

    /// Waits for the next signal, and returns its kind.
    pub(crate) async fn next(&mut self) -> SignalKind {
        let waits = self.0.iter_mut().map(|(_, stream)| Box::pin(stream.recv()));
        let index = select_all(waits).await.1;
        self.0[index].0
    }
}

/// Ignores SIGHUP, and returns whether it was ignored before.
#[expect(unsafe_code, reason = "tokio does not tell whether a signal is ignored")]
fn ignore_hangup() -> bool {
    // SAFETY: the call installs no handler, and nothing else in this process listens to SIGHUP.
    unsafe { libc::signal(libc::SIGHUP, libc::SIG_IGN) == libc::SIG_IGN }
}
