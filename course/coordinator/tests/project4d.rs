//! Lesson 4D: the coordinator. The rules of the judge hold in every run, so most tests only choose the scripts.

use std::cell::Cell;
use std::time::Duration;

use course_coordinator::Fault::{
    Abort, Crash, CutOff, CutOffAfter, Delay, Election, LoseRequest, LoseResponse, Outage, Repeat,
    Split,
};
use course_coordinator::Step::{Begin, Boundary};
use course_coordinator::Work::{Audit, Foreign, Load, Overwrite, Transfer};
use course_coordinator::{
    ACCOUNTS, Fault, LAST_READER, Name, Outcome, Step, check, random_script, show,
};
use test_support::trace::{Test, seeds};
use util::Rng;

/// The number of random scripts for each seed.
const SCRIPTS: usize = 100;

/// Longer than a commit keeps trying.
const LONG_MS: u64 = 40_000;

/// A moves money from ann, its primary key, to bob and dan. Each is in a region of its own.
fn transfer() -> Vec<Step> {
    vec![Boundary("bob"), Boundary("dan"), Begin('A', 0, Transfer(vec!["ann", "bob", "dan"]))]
}

fn and(script: &[Step], more: impl IntoIterator<Item = Step>) -> Vec<Step> {
    script.iter().cloned().chain(more).collect()
}

/// Plays a script once for each request that A sends in it, with these faults at that request and the following ones.
fn at_each_request(script: &[Step], faults: &[Option<Fault>], expect: impl Fn(&Outcome<'_>)) {
    let test = Test::current();
    let requests = Cell::new(0);
    check(&test, script, |outcome| requests.set(outcome.requests('A')));
    for first in 1..=requests.get() {
        let faults =
            (first..).zip(faults).filter_map(|(number, it)| Some(Step::Fault('A', number, (*it)?)));
        check(&test, &and(script, faults), &expect);
    }
}

fn under(fault: Fault, script: &[Step], expect: impl Fn(&Outcome<'_>)) {
    at_each_request(script, &[Some(fault)], expect);
}

fn only_the_rules(_: &Outcome<'_>) {}

#[track_caller]
fn succeeds(outcome: &Outcome<'_>, client: Name) {
    let result = outcome.report(client).map(|report| &report.result);
    assert!(matches!(result, Some(Ok(_))), "{client} must succeed, but has returned {result:?}.");
}

#[track_caller]
fn ends_by(outcome: &Outcome<'_>, client: Name, limit_ms: u64) {
    let at = outcome.report(client).expect("the client is alive").at;
    assert!(
        at <= Duration::from_millis(limit_ms),
        "{client} can end within {limit_ms} ms, but has taken {at:?}."
    );
}

// Commits without faults.

/// A transaction locks its key, takes a timestamp, and commits the key.
#[test]
fn commit_of_one_key() {
    show(&Test::current(), &[Begin('A', 0, Overwrite(vec!["ann"]))], |outcome| {
        succeeds(outcome, 'A');
    });
}

/// A transaction sends one prewrite to each region, and leaves no lock behind.
#[test]
fn commit_in_several_regions() {
    let script = [Boundary("cat"), Boundary("eve"), Begin('A', 0, Transfer(ACCOUNTS.to_vec()))];
    show(&Test::current(), &script, |outcome| {
        succeeds(outcome, 'A');
        assert_eq!(outcome.prewrites('A'), [2, 2, 1], "the numbers of keys in the prewrites");
    });
}

/// The keys of a region are divided into as few requests as their size allows. A very large value has a request of its own.
#[test]
fn commit_of_large_values() {
    let test = Test::current();
    for (count, bytes, expected) in [(9, 60_000, &[4, 4, 1, 4, 4, 1][..]), (2, 300_000, &[1; 4])] {
        let script = [Boundary("bob"), Begin('A', 0, Load(vec!["ann", "bob"], count, bytes))];
        check(&test, &script, |outcome| {
            succeeds(outcome, 'A');
            assert_eq!(outcome.prewrites('A'), expected, "the numbers of keys in the prewrites");
        });
    }
}

// Faults that a client gets through.

/// A client sends a request again if it gets no response, and commits all the same.
#[test]
fn retry_after_a_lost_message() {
    for fault in [LoseRequest, LoseResponse] {
        under(fault, &transfer(), |outcome| succeeds(outcome, 'A'));
    }
}

/// A request that arrives twice, or after its retry, does no harm.
#[test]
fn retry_beside_a_late_request() {
    for fault in [Repeat(1), Repeat(8000), Delay(7000)] {
        under(fault, &transfer(), |outcome| succeeds(outcome, 'A'));
    }
}

/// While the regions elect leaders, the client keeps trying. It pauses once after each round, however many requests have failed.
#[test]
fn retry_during_an_election() {
    let script = and(&ACCOUNTS.map(Boundary), [Begin('A', 0, Overwrite(ACCOUNTS.to_vec()))]);
    under(Election, &script, |outcome| {
        succeeds(outcome, 'A');
        // The elections take two seconds, and a pause at most half a second.
        ends_by(outcome, 'A', 2550);
    });
}

/// If a region splits at any point of a commit, the client divides the keys of the rejected request again.
#[test]
fn retry_after_a_split() {
    let script = [Boundary("dan"), Begin('A', 0, Overwrite(ACCOUNTS.to_vec()))];
    for key in ["bob", "cat", "eve"] {
        under(Split(key), &script, |outcome| succeeds(outcome, 'A'));
        at_each_request(&script, &[Some(LoseResponse), Some(Split(key))], |outcome| {
            succeeds(outcome, 'A');
        });
    }
}

// Commits that fail, or may have failed.

/// A transaction with a conflict fails. It removes its locks, and a prewrite that is still on its way leaves none either.
#[test]
fn failure_of_a_prewrite() {
    // B commits a key between the reads of A and its prewrites.
    for key in ["ann", "bob", "dan"] {
        let script = and(
            &transfer(),
            [Step::Fault('A', 4, Delay(300)), Begin('B', 150, Overwrite(vec![key]))],
        );
        for fault in [Delay(7000), Repeat(8000), LoseResponse, Split("cat")] {
            under(fault, &script, only_the_rules);
        }
    }
}

/// A store may abort any request. Before the commit point the transaction then fails, and after it the transaction does not.
#[test]
fn failure_of_a_store() {
    under(Abort, &transfer(), only_the_rules);
}

/// A rollback goes to all regions at once, so that a region which fails keeps only its own lock.
#[test]
fn failure_of_a_rollback() {
    let script =
        [Boundary("bob"), Boundary("dan"), Begin('A', 0, Overwrite(vec!["ann", "bob", "dan"]))];
    // The start timestamp, three prewrites and the commit timestamp come first. So this is the commit, and then a rollback.
    let aborts = [6, 7].map(|number| Step::Fault('A', number, Abort));
    check(&Test::current(), &and(&script, aborts), |outcome| {
        assert_eq!(outcome.locks_left('A'), 1, "the number of locks that A has left");
    });
}

/// A rollback has batches like any other phase, so each region gets one request.
#[test]
fn failure_in_several_regions() {
    // The start timestamp, two prewrites and the commit timestamp come first. So request 5 is the commit.
    let script =
        [Boundary("dan"), Begin('A', 0, Overwrite(ACCOUNTS.to_vec())), Step::Fault('A', 5, Abort)];
    check(&Test::current(), &script, |outcome| {
        assert_eq!(outcome.rollbacks('A'), 2, "the number of requests that roll A back");
    });
}

/// If one region stays down, the client still removes its locks from the other regions, whether it commits or fails.
#[test]
fn failure_of_a_region() {
    under(Outage("dan", LONG_MS), &transfer(), |outcome| {
        let locks = outcome.locks_left('A');
        assert!(locks <= 1, "Only the region of dan is down, but A has left {locks} locks.");
    });
}

/// A request that a region rejects says nothing about an earlier one, even if the region has split in between.
#[test]
fn failure_of_the_primary_region() {
    let script = [Boundary("dan"), Begin('A', 0, Overwrite(vec!["ann", "bob", "dan"]))];
    for between in [None, Some(Split("bob"))] {
        let faults = [Some(LoseResponse), between, Some(Outage("ann", LONG_MS))];
        at_each_request(&script, &faults, only_the_rules);
    }
    under(Outage("ann", LONG_MS), &script, only_the_rules);
}

/// A client that loses its network says that the outcome is unknown only if it has sent the commit of its primary key. It then
/// rolls nothing back, because that commit may have arrived.
#[test]
fn failure_of_the_network() {
    for fault in [CutOff(LONG_MS), CutOffAfter(LONG_MS), CutOff(LONG_MS / 2)] {
        under(fault, &transfer(), only_the_rules);
    }
}

/// After a commit without a response, an error ends the doubt only if it says what has become of the primary key.
#[test]
fn failure_after_a_lost_message() {
    for lost in [LoseRequest, LoseResponse, Delay(7000)] {
        for then in [Abort, CutOff(LONG_MS)] {
            at_each_request(&transfer(), &[Some(lost), Some(then)], only_the_rules);
        }
    }
}

// Foreign locks.

/// Wherever a client dies, a later reader finishes its transaction as the primary key says.
#[test]
fn lock_of_a_dead_client() {
    under(Crash, &transfer(), only_the_rules);
}

/// The same holds for a transaction so large that one request resolves all its locks in a region.
#[test]
fn lock_of_a_large_transaction() {
    let script = [Boundary("bob"), Begin('A', 0, Load(vec!["ann", "bob"], 9, 4))];
    under(Crash, &script, |outcome| {
        let resolves = outcome.resolves(LAST_READER);
        assert!(
            resolves <= 2,
            "There are two regions, but the reader has resolved locks {resolves} times."
        );
    });
}

/// A reader that finds the primary lock of a large transaction also resolves the other locks in its region.
#[test]
fn lock_of_a_large_transaction_at_its_primary() {
    // A dies before it asks for its commit timestamp.
    let script = [
        Begin('A', 0, Load(vec!["ann", "bob"], 9, 4)),
        Step::Fault('A', 3, Crash),
        Begin('B', 3500, Audit(vec!["ann/00"])),
    ];
    check(&Test::current(), &script, |outcome| {
        assert_eq!(outcome.locks_left('A'), 0, "the number of locks of A that B has left");
    });
}

/// A writer waits for the lock of a dead client until it expires, and then takes the key.
#[test]
fn lock_stops_a_writer() {
    let script = and(&transfer(), [Begin('B', 150, Overwrite(vec!["bob", "cat", "dan"]))]);
    under(Crash, &script, |outcome| {
        succeeds(outcome, 'B');
        ends_by(outcome, 'B', 3100);
    });
}

/// A writer that finds abandoned locks in several regions resolves all of them before it sends its prewrites again.
#[test]
fn lock_in_each_region() {
    let transactions = [
        Begin('A', 0, Foreign(vec!["bob", "cat", "dan", "eve"], None)),
        Begin('B', 3500, Overwrite(vec!["ann", "cat", "dan", "eve"])),
    ];
    check(&Test::current(), &and(&ACCOUNTS.map(Boundary), transactions), |outcome| {
        succeeds(outcome, 'B');
        assert_eq!(
            outcome.prewrites('B').len(),
            7,
            "one prewrite of ann, and two of each other key"
        );
    });
}

/// A writer gives up at a younger transaction's lock, whatever else it has met. Otherwise the two could wait for each other.
#[test]
fn lock_of_a_younger_transaction() {
    // A waits for the lock of B on ann. Meanwhile C begins, and locks dan.
    let transactions = [
        Begin('B', 0, Overwrite(vec!["ann"])),
        Step::Fault('B', 3, Delay(100)),
        Step::Fault('B', 4, Abort),
        Begin('A', 10, Overwrite(vec!["ann", "bob", "dan"])),
        Begin('C', 20, Foreign(vec!["cat", "dan"], None)),
    ];
    let script = and(&ACCOUNTS.map(Boundary), transactions);
    for fault in [Delay(1), LoseResponse] {
        under(fault, &script, only_the_rules);
    }
}

/// A writer that waits for a lock goes on soon after the other transaction has ended.
#[test]
fn lock_goes_away_during_the_wait() {
    let script = and(&transfer(), [Begin('B', 150, Overwrite(vec!["bob"]))]);
    under(Delay(300), &script, |outcome| ends_by(outcome, 'B', 600));
}

/// A writer that waits for several transactions pauses once for all of them, which takes at most 200 ms.
#[test]
fn lock_of_several_transactions() {
    for pause_ms in [700, 1000, 1300, 1600] {
        // Request 3 of these clients is that for the commit timestamp.
        let holders = [('B', "bob"), ('C', "cat"), ('D', "dan"), ('E', "eve")]
            .into_iter()
            .flat_map(|(name, key)| {
                [Begin(name, 0, Overwrite(vec![key])), Step::Fault(name, 3, Delay(pause_ms))]
            });
        let script = and(&[Begin('A', 10, Overwrite(ACCOUNTS.to_vec()))], holders);
        check(&Test::current(), &script, |outcome| ends_by(outcome, 'A', pause_ms + 250));
    }
}

/// Heartbeats keep a slow transaction alive. They extend only its primary lock, so the age of its other locks does not count.
#[test]
fn lock_of_a_slow_client() {
    for work in [Audit(vec!["dan"]), Overwrite(vec!["dan"])] {
        under(Delay(4500), &and(&transfer(), [Begin('B', 3500, work)]), only_the_rules);
    }
}

/// A client that was cut off finds that others have rolled it back, and reports that as a failure.
#[test]
fn lock_expires_while_its_client_is_away() {
    let script = and(&transfer(), [Begin('B', 3500, Audit(vec!["dan", "ann"]))]);
    for fault in [CutOff(4000), CutOffAfter(4000)] {
        under(fault, &script, |outcome| succeeds(outcome, 'B'));
    }
}

/// If the primary key is not locked yet, a reader waits for it until the lock that it has found expires, and no longer.
#[test]
fn lock_without_a_primary() {
    let test = Test::current();
    for (pause_ms, limit_ms) in [(Some(500), 800), (Some(4000), 3050), (None, 3050)] {
        let foreign = Begin('A', 0, Foreign(vec!["ann", "bob"], pause_ms));
        let script = [Boundary("bob"), foreign, Begin('B', 150, Audit(vec!["bob", "ann"]))];
        check(&test, &script, |outcome| {
            succeeds(outcome, 'B');
            ends_by(outcome, 'B', limit_ms);
        });
    }
}

/// The requests with which a reader resolves a lock are retried like any other. If a store aborts one, the read fails.
#[test]
fn lock_is_resolved_under_faults() {
    for pause_ms in [Some(10), None] {
        let foreign = Begin('B', 0, Foreign(vec!["ann", "bob", "cat"], pause_ms));
        let script = [Boundary("bob"), foreign, Begin('A', 3500, Audit(vec!["cat", "bob", "ann"]))];
        for fault in [LoseRequest, LoseResponse, Split("cat"), Election] {
            under(fault, &script, |outcome| succeeds(outcome, 'A'));
        }
        let usual = Cell::new(0);
        check(&Test::current(), &script, |outcome| usual.set(outcome.requests('A')));
        under(LoseRequest, &script, |outcome| {
            let more = outcome.requests('A').saturating_sub(usual.get());
            assert!(more <= 1, "Only the lost request is repeated, but A has sent {more} more.");
        });
        under(Abort, &script, |outcome| {
            let has_failed = outcome.report('A').is_some_and(|report| report.result.is_err());
            assert!(has_failed || !outcome.was_aborted('A'), "A has ignored the error of a store.");
        });
    }
}

// Readers beside a commit.

/// A reader sees all of a transfer or nothing, because the commit timestamp is taken only when all keys are locked.
#[test]
fn a_reader_overtakes_the_prewrites() {
    let script = [
        Boundary("bob"),
        Begin('A', 0, Transfer(vec!["ann", "bob"])),
        // Request 4 of A is its first one after the reads, and request 3 of B is its read of bob.
        Step::Fault('A', 4, Delay(10)),
        Step::Fault('A', 5, Delay(20)),
        Begin('B', 20, Audit(vec!["bob", "ann"])),
        Step::Fault('B', 3, Delay(100)),
    ];
    show(&Test::current(), &script, |outcome| succeeds(outcome, 'B'));
}

/// A reader that arrives at any point of a commit sees a snapshot. If it pushes the transaction, that commits all its keys at a
/// later timestamp.
#[test]
fn a_reader_at_any_point() {
    for keys in [vec!["ann", "bob", "dan"], vec!["dan", "bob", "ann"]] {
        let script = and(&transfer(), [Begin('B', 150, Audit(keys))]);
        under(Delay(300), &script, |outcome| {
            succeeds(outcome, 'A');
            succeeds(outcome, 'B');
        });
    }
}

/// A transaction can be pushed more than once. A leader prevents that, but the next leader does not know of the first push.
#[test]
fn a_reader_pushes_again() {
    let readers = [Begin('B', 150, Audit(vec!["bob"])), Begin('C', 2500, Audit(vec!["bob"]))];
    let faults = [Some(Delay(300)), Some(Election), Some(Delay(3000))];
    at_each_request(&and(&transfer(), readers), &faults, |outcome| succeeds(outcome, 'A'));
}

/// A commit that is too early proves that no earlier commit has succeeded, or can still succeed.
#[test]
fn a_reader_pushes_a_commit_that_is_in_doubt() {
    let script = and(&transfer(), [Begin('B', 150, Audit(vec!["bob"]))]);
    for last in [CutOff(LONG_MS), LoseResponse] {
        at_each_request(&script, &[Some(LoseRequest), None, Some(last)], only_the_rules);
        at_each_request(&script, &[Some(Delay(300)), None, Some(last)], only_the_rules);
    }
}

/// All rules hold while a few transactions collide under random faults.
#[test]
fn random_transactions_and_faults() {
    for seed in seeds() {
        let test = Test::current().with_seed(seed);
        let mut rng = Rng::new(seed);
        for _ in 0..SCRIPTS {
            check(&test, &random_script(&mut rng), only_the_rules);
        }
    }
}
