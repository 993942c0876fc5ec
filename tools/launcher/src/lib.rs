//! Starts schedulers and stores as processes of this machine, and watches, pauses, stops, kills and
//! restarts them.
//!
//! The playground, the benchmarks and the tests start their clusters with this crate:
//!
//! ```text
//! let mut store = Server::store(home, "store1", &scheduler.address, &FAST_HEARTBEATS)?;
//! store.start(&mut store.command())?;
//! while !store.is_serving() { ... }        // the caller waits, and decides how long
//! store.process = None;                    // kills the process, as a crash would
//! store.start(&mut store.command())?;      // the same data, and the same address
//! ```
//!
//! - A process is killed when its [`Process`] is dropped, so a caller that fails leaves no process behind.
//! - A process logs into a file, so it never blocks because its caller does not read the log.
//!
//! Out of scope: timeouts, and the reaction to a server that does not start. The playground reacts to signals while it
//! waits, a benchmark reports an error, and a test panics.

mod port;
mod process;
mod server;

pub use port::reserve_address;
pub use process::Process;
pub use server::{FAST_HEARTBEATS, Server, address, binary};
