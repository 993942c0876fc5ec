//! The time of a cluster, which no single machine decides, and its [ids](id).
//!
//! | clock | follows | may go back | runs ahead | used for |
//! |---|---|---|---|---|
//! | [time of day](ClockQuorum) | the wall clocks of most machines | with them | no | the other two; tokens, service safe points |
//! | [timestamps](crate::time::tso) | the time of day | no | after each election and recovery | transactions |
//! | [expiry](ExpiryClock) | the time of day | no | by at most half a second | the TTL of raw keys |
//!
//! The [`History`] remembers how far timestamps were ahead, so that a user can name a time of day.

mod expiry;
mod history;
pub mod id;
mod quorum;
pub mod tso;

use proto::tinykvext::TimeRecord;

pub use self::expiry::ExpiryClock;
pub use self::history::History;
pub use self::quorum::{ClockQuorum, TimeOfDay};

/// The clocks of a leader, besides the timestamps.
#[derive(Debug, Default)]
pub struct LeaderTime {
    /// The clock by which keys expire.
    pub expiry: ExpiryClock,
    /// The lead of the timestamps.
    pub history: History,
}

impl LeaderTime {
    /// Continues from the record of the last leader.
    pub fn new(saved: TimeRecord, time: TimeOfDay) -> Self {
        LeaderTime { expiry: ExpiryClock::new(&saved, time), history: History::new(saved.history) }
    }

    /// Returns the next record. The caller saves it, and then passes its end to [`ExpiryClock::extended`].
    pub fn record(&mut self, time: TimeOfDay) -> TimeRecord {
        let (expiry_ms, expiry_end_ms) = self.expiry.next_window(time);
        TimeRecord { expiry_ms, expiry_end_ms, history: self.history.spans().to_vec() }
    }
}
