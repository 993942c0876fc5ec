//! An apply worker that can no longer write.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use engine::{Faults, Observer};

use super::apply::Bench;
use crate::error::RegionError;
use crate::message::{CommandResult, Completion};

/// Breaks an assertion during the first write.
#[derive(Debug, Default)]
struct Broken(AtomicBool);

impl Observer for Broken {
    fn reads(&self) -> bool {
        false
    }

    fn writes(&self) {
        assert!(!self.0.swap(true, Ordering::Relaxed), "told to panic");
    }
}

/// Clients release their latches when they learn that the outcome of a write is unknown. Another command would then
/// decide without this write.
#[test]
fn after_a_failure_clients_wait_until_the_raft_thread_has_ended() {
    for panics in [false, true] {
        let faults = Faults::none();
        let mut bench = Bench::with(Arc::clone(&faults));
        let first = bench.write(&[("a", "1")]);
        assert!(bench.apply_one(first).is_ok());
        bench.reports();

        let expected = if panics {
            faults.set_observer(Arc::<Broken>::default());
            "panicked"
        } else {
            faults.fail_write_after(0);
            "told to fail"
        };
        let entries = vec![bench.write(&[("a", "2")]), bench.write(&[("b", "2")])];
        let mut waiters = bench.begin(entries);
        let why = bench.completions.try_take();
        assert!(matches!(&why, Some(Completion::Failed(why)) if why.contains(expected)), "{why:?}");
        let later = bench.write(&[("c", "3")]);
        waiters.extend(bench.begin(vec![later]));
        assert!(bench.completions.try_take().is_none(), "it says so once, and does nothing more");
        assert!(waiters.iter_mut().all(|waiter| waiter.try_take().is_none()));

        // The worker ends when the raft thread has dropped its queue.
        drop(bench);
        for waiter in &mut waiters {
            let response = waiter.try_take();
            assert!(
                matches!(response, Some(CommandResult(Err(RegionError::StaleCommand)))),
                "{response:?}"
            );
        }
    }
}
