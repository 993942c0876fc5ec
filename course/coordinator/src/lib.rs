//! The simulator of lesson 4D. It runs real clients against the real `storage` of lessons 4A to 4C, without Raft and gRPC.
//!
//! ```text
//!   script ──► world ──► clients ── link ──► network with faults ──► store ──► serve ──► storage
//!                │                                                     │
//!                └───────────────────► judge ◄─────────────────────────┘
//! ```
//!
//! A [`Step`] of a script starts a transaction, or names a request of a client and what happens to it. [`check`] plays a script,
//! and shows the fewest steps with which it still violates a rule. Lesson 5 uses only [`link`] and [`serve()`], with whole stores.

#[path = "../../../components/server/src/respond/errors.rs"]
#[expect(unreachable_pub, reason = "the server exports these functions")]
mod errors;
mod judge;
pub mod link;
mod narrator;
mod script;
mod serve;
mod store;
mod work;
mod world;

use test_support::steps::shrink;
use test_support::trace::{Recording, Test, catch_silently};

pub use self::judge::Report;
pub use self::script::{ACCOUNTS, Fault, Name, Step, Work, random_script};
pub use self::serve::serve;
use self::world::play;
pub use self::world::{LAST_READER, Outcome};

/// Plays a script, and calls `expect` with the outcome. If that panics, or if a rule is violated, the test fails with a trace.
pub fn check(test: &Test, script: &[Step], expect: impl Fn(&Outcome<'_>)) {
    let failure = |script: &[Step]| {
        test_support::watchdog::feed();
        catch_silently(|| play(script, None, &expect)).err()
    };
    let Some(message) = failure(script) else { return };
    // An expectation is about the whole script, but a rule holds in every script.
    let rule = message.lines().next().filter(|line| line.starts_with("Violated: "));
    let violates_rule = |script: &[Step]| {
        let found = catch_silently(|| play(script, None, &|_| ())).err();
        rule.zip(found).is_some_and(|(rule, found)| found.starts_with(rule))
    };
    show(test, &shrink(script.to_vec(), violates_rule), expect);
    panic!("The same steps have failed, and then passed.");
}

/// Like [`check`], but plays the script as it is, and also writes its page if it passes and `TRACE` is set.
pub fn show(test: &Test, script: &[Step], expect: impl Fn(&Outcome<'_>)) {
    play(script, Some(Recording::of(test.clone(), "key")), &expect);
}
