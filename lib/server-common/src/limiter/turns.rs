//! Turns on the processor: a connection with expensive calls does not delay the calls of others.
//!
//! The time that a connection and its calls have taken is its debt. A connection with a debt waits: each time that other
//! tasks have had their turn pays a part of the debt. If no other task is ready, this takes microseconds, so a client
//! that is alone loses little. Small reads and writes are free: a client that makes thousands of them a second would pay
//! with a third of its throughput, and they delay nobody for long.
//!
//! Only processor time counts, not the time in which the thread was interrupted. Reading it takes longer than a small
//! read from memory, so a connection is measured only for a while after it has taken long.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::sync::Semaphore;
use tokio::task::yield_now;
use util::clock::{Clock as _, Instant, SystemClock, thread_time};

use super::Share;

/// The part of a debt that one turn of the other tasks pays. Smaller debts do not count.
const TURN: Duration = Duration::from_micros(20);

/// A call, or a read or write of a connection, is free for so long.
pub(crate) const FREE: Duration = Duration::from_micros(200);

/// After a piece of work that took longer, the processor time of so many further ones is measured.
const MEASURED: u32 = 16;

/// What a connection owes to the others.
#[derive(Debug)]
pub(crate) struct Debt {
    nanoseconds: AtomicU64,
    /// How many pieces of work are still to be measured.
    measured: AtomicU32,
    /// The calls of a connection wait one after the other.
    payer: Semaphore,
}

impl Default for Debt {
    fn default() -> Self {
        Debt {
            nanoseconds: AtomicU64::new(0),
            measured: AtomicU32::new(MEASURED),
            payer: Semaphore::new(1),
        }
    }
}

impl Debt {
    /// Completes when the debt is paid. Each poll pays a part, and the next one comes after other tasks.
    pub(crate) fn poll_paid(&self, context: &mut Context<'_>) -> Poll<()> {
        if !self.is_large() {
            return Poll::Ready(());
        }
        self.pay_turn();
        // The first poll of this future is never ready.
        pin!(yield_now()).poll(context)
    }

    fn pay_turn(&self) {
        let turn = u64::try_from(TURN.as_nanos()).expect("a turn is short");
        let pay = |debt: u64| Some(debt.saturating_sub(turn));
        let _ = self.nanoseconds.fetch_update(Ordering::Relaxed, Ordering::Relaxed, pay);
    }

    /// Does some work, and adds its processor time to the debt. The time in `free` does not count, and is used up.
    pub(crate) fn during<T>(&self, free: &mut Duration, work: impl FnOnce() -> T) -> T {
        let measured = self.measured.load(Ordering::Relaxed);
        let elapsed = || SystemClock.now().since(Instant::default());
        let now = || if measured > 0 { thread_time() } else { elapsed() };
        let start = now();
        let done = work();
        let time = now().saturating_sub(start);
        if measured == 0 && time > *free {
            // The thread may have been interrupted.
            self.measured.store(MEASURED, Ordering::Relaxed);
            return done;
        }
        let owed = time.saturating_sub(*free);
        *free = free.saturating_sub(time);
        if owed > Duration::ZERO {
            self.add(owed);
            self.measured.store(MEASURED, Ordering::Relaxed);
        } else if measured > 0 {
            // If two threads do this at the same time, one piece more is measured.
            self.measured.store(measured - 1, Ordering::Relaxed);
        }
        done
    }

    fn add(&self, time: Duration) {
        let time = u64::try_from(time.as_nanos()).unwrap_or(u64::MAX);
        self.nanoseconds.fetch_add(time, Ordering::Relaxed);
    }

    fn is_large(&self) -> bool {
        u128::from(self.nanoseconds.load(Ordering::Relaxed)) >= TURN.as_nanos()
    }

    /// Lets other tasks run until the debt is paid.
    async fn pay(&self) {
        if !self.is_large() {
            return;
        }
        let _payer = self.payer.acquire().await;
        // What other calls and the connection add meanwhile is for the next call.
        let owed = u128::from(self.nanoseconds.load(Ordering::Relaxed));
        for _ in 0..owed / TURN.as_nanos() {
            if !self.is_large() {
                return;
            }
            self.pay_turn();
            yield_now().await;
        }
    }
}

/// Executes a call whose connection has this share. The call begins only when the connection has no debt. If the call
/// `may_pause`, it also continues only then.
pub(super) async fn in_turns<F: Future>(
    share: Option<Arc<Share>>,
    may_pause: bool,
    call: F,
) -> F::Output {
    let Some(share) = share else { return call.await };
    let (mut call, mut free) = (pin!(call), FREE);
    loop {
        share.debt.pay().await;
        let mut is_polled = false;
        let output = poll_fn(|context| {
            // A call that waits pays its debt before it is polled again.
            if std::mem::replace(&mut is_polled, true) && may_pause {
                return Poll::Ready(None);
            }
            share.debt.during(&mut free, || call.as_mut().poll(context)).map(Some)
        });
        if let Some(output) = output.await {
            return output;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicUsize;

    use tokio::sync::mpsc::channel;
    use tokio::task::JoinSet;

    use super::*;

    #[tokio::test]
    async fn others_have_their_turns_before_a_connection_with_a_debt() {
        let turns = Arc::<AtomicUsize>::default();
        let counted = Arc::clone(&turns);
        let mut others = JoinSet::new();
        others.spawn(async move {
            loop {
                counted.fetch_add(1, Ordering::Relaxed);
                yield_now().await;
            }
        });
        let share = Arc::<Share>::default();
        let call =
            || in_turns(Some(Arc::clone(&share)), true, async { turns.load(Ordering::Relaxed) });
        assert_eq!(call().await, 0, "it owes nothing");
        share.debt.add(10 * TURN);
        let first = call().await;
        assert!(first >= 10, "others had {first} turns");
        assert!(call().await <= first + 1, "the debt is paid");
    }

    #[test]
    fn only_processor_time_makes_a_debt() {
        let debt = Debt::default();
        for _ in 0..=MEASURED {
            let (_sender, receiver) = std::sync::mpsc::sync_channel::<()>(1);
            let interrupted = debt.during(&mut { FREE }, || receiver.recv_timeout(2 * FREE));
            assert!(interrupted.is_err() && !debt.is_large());
        }
        let long = || {
            let end = thread_time() + 2 * FREE;
            while thread_time() < end {}
        };
        // The first piece may be the one after which the others are measured.
        debt.during(&mut { FREE }, long);
        debt.during(&mut { FREE }, long);
        assert!(debt.is_large());
    }

    #[test]
    fn many_small_pieces_make_a_debt() {
        let (debt, mut free) = (Debt::default(), FREE);
        let mut pieces = 0;
        while !debt.is_large() {
            pieces += 1;
            debt.during(&mut free, || {
                let end = thread_time() + FREE / 8;
                while thread_time() < end {}
            });
        }
        assert!((8..=9).contains(&pieces), "{pieces}");
    }

    #[tokio::test]
    async fn a_call_that_waits_is_continued() {
        let (sender, mut receiver) = channel(1);
        let mut others = JoinSet::new();
        others.spawn(async move {
            for number in 0..3 {
                yield_now().await;
                sender.send(number).await.expect("the call waits for it");
            }
        });
        let call = async {
            let mut numbers = Vec::new();
            while let Some(number) = receiver.recv().await {
                numbers.push(number);
            }
            numbers
        };
        assert_eq!(in_turns(Some(Arc::default()), true, call).await, [0, 1, 2]);
    }
}
