//! An apply worker that can no longer write.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use engine::{Faults, Observer};

use super::apply::Fixture;
use crate::error::RegionError;
use crate::message::{CommandResult, Completion};

/// Panics during the first write.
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
        let mut fixture = Fixture::with(Arc::clone(&faults));
        let first = fixture.write(&[("a", "1")]);
        assert!(fixture.apply_one(first).is_ok());
        fixture.reports();

        let expected = if panics {
            faults.set_observer(Arc::<Broken>::default());
            "panicked"
        } else {
            faults.fail_write_after(0);
            "injected disk failure"
        };
        let entries = vec![fixture.write(&[("a", "2")]), fixture.write(&[("b", "2")])];
        let mut waiters = fixture.begin(entries);
        let why = fixture.completions.try_take();
        assert!(
            matches!(&why, Some(Completion::Failed(why)) if why.reason.contains(expected)),
            "{why:?}"
        );
        let later = fixture.write(&[("c", "3")]);
        waiters.extend(fixture.begin(vec![later]));
        assert!(fixture.completions.try_take().is_none(), "the failure is reported only once");
        assert!(waiters.iter_mut().all(|waiter| waiter.try_take().is_none()));

        // The worker ends when the raft thread has dropped its queue.
        drop(fixture);
        for waiter in &mut waiters {
            let response = waiter.try_take();
            assert!(
                matches!(response, Some(CommandResult(Err(RegionError::StaleCommand)))),
                "{response:?}"
            );
        }
    }
}
