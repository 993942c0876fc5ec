//! Appends, their responses, and the commit index.

use super::*;
use crate::quorum::quorum_value;
use crate::unstable::ENTRY_OVERHEAD;

/// A follower acknowledges and commits only what it knows to be the leader's log, and never lowers its commit index.
#[test]
fn responses_of_a_follower() {
    let terms = [1, 1, 2, 4, 4];
    for (body, response, committed) in [
        (append(0, 0, &[entry(1, 1)], 1), accepted(2), 2),
        (append(1, 1, &[entry(2, 1), entry(3, 5)], 3), accepted(2), 2),
        (append(2, 1, &[entry(3, 2)], 5), accepted(3), 3),
        (append(4, 4, &[], 1), accepted(4), 2),
        (append(5, 3, &[entry(6, 5)], 5), rejected(5, at(3, 2)), 2),
        (append(9, 5, &[], 5), rejected(9, at(5, 4)), 2),
        (heartbeat(1), alive(false), 2),
        (heartbeat(5), alive(false), 5),
        (heartbeat(6), alive(false), 2),
        (request_vote(9, 3), REJECT, 2),
    ] {
        let mut raft = follower(config(), &terms);
        raft.core.log.committed = 2;
        let case = format!("a log with the terms {terms:?} and the commit index 2 gets `{body}`");
        assert_eq!((raft.hear(2, body), raft.committed()), (vec![response], committed), "{case}");
        assert_eq!(raft.log().all_entries().unwrap(), entries(&terms), "{case}");
        assert_eq!((raft.log().stabled(), raft.core.vote), (5, None), "{case}");
    }
}

/// The entries of an append before its first conflict stay on disk, because the node may have acknowledged them.
#[test]
fn a_conflict_within_an_append() {
    let mut raft = follower(config(), &[1, 2, 2]);
    assert_eq!(raft.hear(2, append(0, 0, &entries(&[1, 3]), 0)), [accepted(2)]);
    assert_eq!(raft.log().unstable_entries(), [entry(2, 3)]);
}

/// A compacted entry does not match, and ends the search for a common position with the term zero.
#[test]
fn searches_in_a_compacted_log() {
    let mut raft = follower(config(), &[1, 1, 2, 4, 4]);
    raft.storage().compact(3).unwrap();
    assert_eq!([at(2, 1), at(3, 2)].map(|it| raft.log().matches(it).unwrap()), [false, true]);
    for (index, term, want) in
        [(4, 4, at(4, 4)), (5, 2, at(3, 2)), (5, 1, at(2, 0)), (1, 1, at(1, 0))]
    {
        assert_eq!(raft.log().find_conflict_by_term(index, term).unwrap(), want, "{index}@{term}");
    }
}

/// After a rejection, the leader skips the terms that the follower cannot have, and it ignores nodes outside the group.
#[test]
fn a_rejection_skips_whole_terms() {
    let mut raft = leader(config(), &[1, 3, 3, 3]);
    assert_eq!(raft.hear(9, accepted(5)), []);
    assert_eq!(raft.hear(9, rejected(4, at(3, 2))), []);
    let sent = raft.hear(2, rejected(4, at(3, 2)));
    assert!(matches!(sent[..], [Body::Append { base, .. }] if base == at(1, 1)), "{sent:?}");
}

/// An acknowledgement lets the leader fill the follower's window, and a full window still admits a new commit index.
#[test]
fn appends_fill_the_window() {
    let config = Config { message_bytes_max: 1, inflight_messages_max: 2, ..config() };
    let mut raft = leader(config, &[1, 1, 1]);
    let want = [append(1, 1, &[entry(2, 1)], 0), append(2, 1, &[entry(3, 1)], 0)];
    assert_eq!(raft.hear(2, accepted(1)), want);
    raft.step(message(3, 1, 6, accepted(4))).unwrap();
    assert_eq!(raft.sent_to(2), [append(3, 1, &[], 4)]);
}

/// The leader counts only what it has on disk, and tells the followers if its own write commits an entry.
#[test]
fn the_leader_completes_a_majority() {
    let mut raft = leader(Config { async_persist: true, ..config() }, &[]);
    assert_eq!(raft.hear(2, accepted(1)), []);
    raft.persist();
    let Role::Leader(role) = &mut raft.role else { unreachable!() };
    role.on_persisted(&mut raft.core);
    assert_eq!(raft.sent_to(2), [append(1, 6, &[], 1)]);
}

/// Half of a group is no majority, and an empty group has reached nothing.
#[test]
fn quorum_of_an_even_group() {
    assert_eq!((quorum_value(&mut [9, 3, 7, 5]), quorum_value(&mut [])), (5, 0));
}

/// Committed entries are handed out once, within what is left of the limit, and here only when they are on disk.
#[test]
fn applying_is_limited() {
    let config = Config { applying_bytes_max: 3 * ENTRY_OVERHEAD, async_persist: true, ..config() };
    let mut raft = follower(config, &[]);
    raft.hear(2, append(0, 0, &entries(&[1; 5]), 0));
    raft.persist();
    let log = &mut raft.core.log;
    log.append(entry(6, 1));
    for (commit, applied, want) in
        [(1, 0, &[1][..]), (6, 0, &[2, 3]), (6, 0, &[]), (6, 1, &[4]), (6, 4, &[5])]
    {
        log.commit_to(commit);
        log.applied_to(applied);
        let next: Vec<_> = log.take_next_entries().unwrap().iter().map(|it| it.index).collect();
        assert_eq!(next, want, "three entries fit, {commit} are committed, and {applied} applied");
    }
}
