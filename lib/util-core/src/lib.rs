//! The part of `util` that `raft` and the client need. So these build without threads, settings and metrics. All other
//! crates use it through `util`.

#[cfg(feature = "clock")]
pub mod clock;
#[cfg(feature = "testing")]
mod manual_clock;
pub mod mark;
pub mod memory;
pub mod rng;

pub use rng::Rng;
