//! The interfaces between our code and the machine, and their test doubles.
//!
//! A distributed system fails because of the order of events, and this order comes from outside:
//! from the clock, from the scheduler of threads, from random numbers. Code that uses these
//! directly cannot be tested reliably. Therefore this crate provides each of them as a value that
//! the caller passes in. Each has a test double that a test or the simulator controls by hand. So a
//! whole store runs in one thread, from one seed, and repeats exactly.
//!
//! | source | in production | in tests and simulation |
//! |---|---|---|
//! | time | [`SystemClock`](clock::SystemClock) | [`ManualClock`](clock::ManualClock), which the test advances |
//! | random numbers | [`Rng`] with a random seed | [`Rng`] with a known seed |
//! | threads | [`Worker`](worker::Worker) | [`Inline`](worker::Inline), which runs when the test asks for a step |
//! | responses | [`ResponseFuture`](reply::ResponseFuture), awaited | polled with [`try_take`](reply::ResponseFuture::try_take) |
//! | periodic work | [`Ticker`](ticker::Ticker) derives ticks from the clock | the test passes ticks to [`Schedule`](ticker::Schedule) |
//! | log | [`Log`](log::Log) writes lines | [`Capture`](log::Capture) keeps messages |
//!
//! The following need no test double, because no decision depends on them: [`metrics`],
//! [`settings`], [`units`], [marks](mod@mark) and the
//! [`Stop`](shutdown::Stop) of a process.
//!
//! There are no globals. A type that needs one of these takes it in its constructor.

pub mod busy;
pub mod disk;
pub mod fatal;
pub mod flags;
pub mod log;
pub mod metrics;
pub mod progress;
pub mod rate;
pub mod reply;
pub mod settings;
pub mod shutdown;
#[cfg(any(test, feature = "testing"))]
mod testing;
pub mod ticker;
pub mod units;
pub mod worker;

pub use util_core::{Rng, clock, mark, memory};

#[cfg(test)]
mod tests;
