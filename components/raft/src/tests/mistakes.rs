//! Additional tests for the lessons. They catch common mistakes that the course's own tests miss.

mod project2aa {
    use crate::Error;
    use crate::tests::network::{FRESH, Network};
    use crate::tests::*;

    /// A candidate that loses becomes a follower, and keeps its vote, because the term is the same.
    #[test]
    fn a_vote_lasts_for_the_whole_term() {
        let mut raft = raft(1, &[1, 2, 3], 10, 1);
        raft.step(campaign(1)).unwrap();
        for voter in [2, 3] {
            raft.step(message(voter, 1, 1, Body::VoteResponse { granted: false })).unwrap();
        }
        assert_eq!(
            (raft.state(), raft.term()),
            (StateRole::Follower, 1),
            "a defeated candidate becomes a follower"
        );
        raft.take_messages();
        raft.step(message(2, 1, 1, request_vote(0, 0))).unwrap();
        let want = [message(1, 2, 1, Body::VoteResponse { granted: false })];
        assert_eq!(raft.take_messages(), want, "the node has voted for itself in this term");
    }

    /// A message of an earlier term changes nothing, and its response tells the sender the current term.
    #[test]
    fn an_old_leader_is_told_the_term() {
        let mut raft = raft(1, &[1, 2, 3], 10, 1);
        raft.become_follower(3, Some(2));
        raft.step(message(3, 1, 2, heartbeat(0))).unwrap();
        assert_eq!(raft.leader(), Some(2), "the node must keep its leader");
        let terms: Vec<_> = raft.take_messages().iter().map(|sent| (sent.to, sent.term)).collect();
        assert_eq!(terms, [(3, 3)], "node 3 must get one response, of term 3");
    }

    /// Returns whether a follower campaigns although it gets this message at every tick.
    fn campaigns_despite(sent: impl Fn(Term) -> Message, first_vote: Option<NodeId>) -> bool {
        let mut raft = raft(1, &[1, 2, 3], 10, 1);
        raft.become_follower(1, None);
        raft.core.vote = first_vote;
        (0..20).any(|_| {
            raft.step(sent(raft.term())).unwrap();
            raft.tick().unwrap();
            raft.state() == StateRole::Candidate
        })
    }

    /// Every message from the leader restarts the election timer, so that a healthy group holds no elections.
    #[test]
    fn the_leader_restarts_the_timer() {
        for body in [heartbeat(0), append(0, 0, &[], 0)] {
            let sent = |term| message(2, 1, term, body.clone());
            assert!(!campaigns_despite(sent, None), "the follower campaigns despite: {body}");
        }
    }

    /// Only a granted vote restarts the election timer. Otherwise a candidate that cannot win delays those that can.
    #[test]
    fn only_a_granted_vote_restarts_the_timer() {
        let request = |term| message(2, 1, term, request_vote(0, 0));
        assert!(!campaigns_despite(request, None), "the candidate must get time to win");
        assert!(campaigns_despite(request, Some(3)), "rejected requests must not stop the timer");
    }

    /// A later term without a known leader does not restart a follower's timer, for the same reason as a rejected vote.
    #[test]
    fn a_later_term_does_not_restart_the_timer() {
        let unrelated = |term| message(2, 1, term + 1, Body::VoteResponse { granted: false });
        assert!(campaigns_despite(unrelated, None), "the follower never campaigns");
    }

    /// A candidate counts each voter once, because the network may duplicate a response.
    #[test]
    fn a_repeated_vote_counts_once() {
        let mut raft = raft(1, &[1, 2, 3, 4, 5], 10, 1);
        raft.step(campaign(1)).unwrap();
        for _ in 0..2 {
            raft.step(message(2, 1, 1, Body::VoteResponse { granted: true })).unwrap();
        }
        assert_eq!(raft.state(), StateRole::Candidate, "two of five nodes are no majority");
    }

    /// A leader sends heartbeats once in each heartbeat interval, and a follower responds to each.
    #[test]
    fn heartbeats_have_their_interval() {
        let mut leader = raft(1, &[1, 2], 10, 3);
        let mut follower = raft(2, &[1, 2], 10, 3);
        leader.lead();
        leader.take_messages();
        for _ in 0..9 {
            leader.tick().unwrap();
        }
        let sent = leader.take_messages();
        assert_eq!(sent.len(), 3, "the heartbeats in nine ticks, with an interval of three");
        follower.step(sent[0].clone()).unwrap();
        let responses = follower.take_messages();
        let is_response = |sent: &Message| matches!(sent.body, Body::HeartbeatResponse { .. });
        assert!(matches!(&responses[..], [one] if is_response(one)), "it sends {responses:?}");
    }

    /// Only a leader accepts a proposal. A follower names the leader in its error, so that the client can go there.
    #[test]
    fn only_a_leader_accepts_proposals() {
        let mut raft = raft(1, &[1, 2, 3], 10, 1);
        raft.become_follower(1, Some(2));
        let result = raft.step(propose(1, "x"));
        assert!(matches!(result, Err(Error::NotLeader { leader: Some(2) })), "{result:?}");
        raft.become_candidate();
        let result = raft.step(propose(1, "x"));
        assert!(matches!(result, Err(Error::NotLeader { leader: None })), "{result:?}");
    }

    /// With pre-votes, an election has two rounds, and a node that is cut off never raises its term.
    #[test]
    fn a_pre_vote_comes_before_the_election() {
        let mut network = Network::with_config(vec![FRESH, FRESH, FRESH], |it| it.pre_vote = true);
        network.isolate(3);
        network.send([campaign(3)]);
        assert_eq!(network.at(3).term(), 0, "a pre-vote must not change the term");
        network.send([campaign(1)]);
        assert_eq!((network.at(1).state(), network.at(1).term()), (StateRole::Leader, 1));
    }

    /// A late vote of the election that has timed out says nothing about the next one.
    #[test]
    fn a_vote_is_no_pre_vote() {
        let config = Config { pre_vote: true, ..test_config(1, &[1, 2, 3], 10, 1) };
        let mut raft = Raft::new(config, MemoryStorage::new(), quiet()).unwrap();
        raft.become_candidate();
        raft.step(campaign(1)).unwrap();
        raft.step(message(2, 1, 1, Body::VoteResponse { granted: true })).unwrap();
        assert_eq!(raft.term(), 1, "the node has no pre-vote but its own");
    }

    /// A vote does not make its candidate the leader, because that candidate may lose.
    #[test]
    fn a_voter_learns_its_leader_from_a_heartbeat() {
        let mut raft = raft(1, &[1, 2, 3], 10, 1);
        raft.step(message(2, 1, 1, request_vote(0, 0))).unwrap();
        assert_eq!(raft.leader(), None, "the candidate may still lose");
        raft.step(message(2, 1, 1, heartbeat(0))).unwrap();
        assert_eq!(raft.leader(), Some(2));
    }
}

mod project2ab {
    use crate::tests::network::{HOLE, Network, node};
    use crate::tests::*;

    /// The commit index never goes back, although an old message may contain a lower one.
    #[test]
    fn the_commit_index_never_goes_back() {
        let mut raft = raft_over(storage_with(&[1, 1, 1]), 1, &[1, 2, 3], 10, 1);
        raft.step(message(2, 1, 1, heartbeat(3))).unwrap();
        raft.step(message(2, 1, 1, heartbeat(1))).unwrap();
        assert_eq!(raft.committed(), 3, "a late heartbeat must not lower the commit index");
    }

    /// An acceptance confirms only the entries up to the end of the append, because later ones may be from an old leader.
    #[test]
    fn an_acceptance_confirms_only_the_append() {
        let mut raft = raft_over(storage_with(&[1, 1, 1]), 1, &[1, 2, 3], 10, 1);
        raft.step(message(2, 1, 2, append(1, 1, &[entry(2, 1)], 0))).unwrap();
        assert_eq!(raft.take_messages(), [message(1, 2, 2, Body::AppendAccept { match_index: 2 })]);
    }

    /// A rejection names the last position where the logs may agree, so that the leader skips whole terms.
    #[test]
    fn a_rejection_skips_whole_terms() {
        let mut raft = raft_over(storage_with(&[1, 1, 4, 4, 4]), 1, &[1, 2, 3], 10, 1);
        for (base_index, base_term, hint) in [(5, 2, (2, 1)), (9, 5, (5, 4))] {
            raft.step(message(2, 1, 5, append(base_index, base_term, &[], 0))).unwrap();
            let hint = Position { index: hint.0, term: hint.1 };
            let want = [message(1, 2, 5, Body::AppendReject { base_index, hint })];
            let case =
                format!("the log 1@1 2@1 3@4 4@4 5@4 lacks the base {base_index}@{base_term}");
            assert_eq!(raft.take_messages(), want, "{case}");
        }
    }

    /// After a rejection, the leader sends an earlier append at once, without waiting for a heartbeat.
    #[test]
    fn a_rejected_leader_tries_again() {
        let leader = raft_over(storage_with(&[1, 1]), 1, &[1, 2, 3], 10, 1);
        let follower = raft(2, &[1, 2, 3], 10, 1);
        let mut network = Network::new(vec![node(leader), node(follower), HOLE]);
        network.send([campaign(1)]);
        assert_eq!(network.at(2).committed(), 3, "the follower must catch up");
    }

    /// `find_conflict_by_term` returns the same position as a walk backwards, also in a compacted log.
    #[test]
    fn a_conflict_is_found_in_any_log() {
        let mut rng = util_core::Rng::new(3);
        for _ in 0..200 {
            let mut term = 1;
            let terms: Vec<Term> = (0..=rng.below(12))
                .map(|_| {
                    term += rng.below(3);
                    term
                })
                .collect();
            let last = terms.len() as Index;
            let mut storage = storage_with(&terms);
            let compacted = rng.below(last + 1);
            if compacted > 0 {
                storage.compact(compacted).unwrap();
            }
            let log = raft_over(storage, 1, &[1, 2], 10, 1).core.log;
            for (index, term) in (0..=last + 2).flat_map(|index| (0..20).map(move |t| (index, t))) {
                let mut walk = index.min(last);
                while walk > 0 && log.term(walk).is_ok_and(|found| found > term) {
                    walk -= 1;
                }
                let want = Position { term: log.term(walk).unwrap_or(0), index: walk };
                assert_eq!(log.find_conflict_by_term(index, term).unwrap(), want);
            }
        }
    }
}

mod project2ac {
    use crate::RawNode;
    use crate::tests::*;

    /// A `Ready` that must be synced has a hard state, so that no entry is on disk with an older one.
    #[test]
    fn entries_are_written_with_the_hard_state() {
        let config = test_config(1, &[1, 2, 3], 10, 1);
        let mut node = RawNode::new(config, MemoryStorage::new(), quiet()).unwrap();
        node.step(message(2, 1, 1, heartbeat(0))).unwrap();
        let first = node.ready().unwrap();
        node.advance(&first).unwrap();
        node.step(message(2, 1, 1, append(0, 0, &[entry(1, 1)], 0))).unwrap();
        let ready = node.ready().unwrap();
        assert!(ready.must_sync, "a new entry must be synced");
        let want = HardState { term: 1, vote: 0, commit: 0 };
        assert_eq!(ready.hard_state, Some(want), "a Ready with must_sync needs a hard state");
    }

    /// A new commit index alone needs no sync, because the leader sends it again after a crash.
    #[test]
    fn a_commit_index_needs_no_sync() {
        let config = test_config(1, &[1, 2, 3], 10, 1);
        let mut node = RawNode::new(config, MemoryStorage::new(), quiet()).unwrap();
        node.step(message(2, 1, 1, append(0, 0, &[entry(1, 1)], 0))).unwrap();
        let first = node.ready().unwrap();
        node.storage_mut().append(&first.entries);
        node.advance(&first).unwrap();
        node.step(message(2, 1, 1, heartbeat(1))).unwrap();
        assert!(!node.ready().unwrap().must_sync, "only the commit index has changed");
    }

    /// A new term alone is a reason for a `Ready`, and so is a new role alone.
    #[test]
    fn each_change_of_state_is_reported() {
        let config = test_config(1, &[1, 2], 10, 1);
        let mut node = RawNode::new(config, MemoryStorage::new(), quiet()).unwrap();
        let rejection = |term| message(2, 1, term, Body::VoteResponse { granted: false });
        node.step(rejection(1)).unwrap();
        assert!(node.has_ready(), "the term has changed");
        node.campaign().unwrap();
        let ready = node.ready().unwrap();
        node.advance(&ready).unwrap();
        node.step(rejection(2)).unwrap();
        assert!(node.has_ready(), "the candidate has become a follower");
    }

    /// `advance` reports that the entries of a `Ready` are on disk, and that its committed entries are applied.
    #[test]
    fn advance_reports_both_disk_and_state_machine() {
        let config = test_config(1, &[1, 2, 3], 10, 1);
        let mut node = RawNode::new(config, MemoryStorage::new(), quiet()).unwrap();
        node.step(message(2, 1, 1, append(0, 0, &[entry(1, 1)], 1))).unwrap();
        while node.has_ready() {
            let ready = node.ready().unwrap();
            node.storage_mut().append(&ready.entries);
            node.advance(&ready).unwrap();
        }
        let log = node.raft().log();
        assert_eq!(log.unstable_entries(), [], "the entry is on disk");
        assert_eq!(log.applied, 1, "the entry is applied");
    }

    /// With asynchronous writes, a candidate counts its own vote only when the `Ready` with that vote is on disk.
    #[test]
    fn an_earlier_write_does_not_save_the_own_vote() {
        let config = Config { async_persist: true, ..test_config(1, &[1, 2, 3], 10, 1) };
        let mut node = RawNode::new(config, MemoryStorage::new(), quiet()).unwrap();
        node.campaign().unwrap();
        let first_vote = node.ready().unwrap();
        node.campaign().unwrap();
        let second_vote = node.ready().unwrap();
        node.step(message(2, 1, 2, Body::VoteResponse { granted: true })).unwrap();
        node.on_persisted(first_vote.number).unwrap();
        assert_eq!(node.raft().state(), StateRole::Candidate, "the vote on disk is of term 1");
        node.on_persisted(second_vote.number).unwrap();
        assert_eq!(node.raft().state(), StateRole::Leader);
    }
}

mod project2c {
    use crate::tests::*;

    /// A snapshot that is ignored gets a response too, because the leader sends nothing else until it has one.
    #[test]
    fn an_old_snapshot_gets_a_response() {
        let mut raft = raft_over(storage_with(&[1, 1, 1]), 1, &[1, 2], 10, 1);
        raft.core.log.committed = 3;
        raft.handle_snapshot(2, snapshot(1, 1, &[1, 2]));
        assert_eq!(raft.take_messages(), [message(1, 2, 0, Body::AppendAccept { match_index: 3 })]);
    }

    /// `Follower::step` follows the sender of a snapshot, as it does for every message of a leader.
    #[test]
    fn a_snapshot_shows_who_leads() {
        let mut raft = raft(1, &[1, 2], 10, 1);
        raft.become_follower(1, None);
        let snapshot = Box::new(snapshot(11, 1, &[1, 2]));
        raft.step(message(2, 1, 1, Body::Snapshot { snapshot })).unwrap();
        assert_eq!(raft.leader(), Some(2));
    }

    /// A snapshot that ends before the compacted entries would leave a gap, so the leader waits for a newer one.
    #[test]
    fn a_snapshot_that_leaves_a_gap_is_not_sent() {
        let mut storage = MemoryStorage::new();
        storage.apply_snapshot(snapshot(1, 1, &[1, 2])).unwrap();
        storage.append(&[entry(2, 1), entry(3, 1)]);
        storage.compact(2).unwrap();
        storage.set_hard_state(HardState { term: 1, vote: 0, commit: 3 });
        let mut raft = raft_over(storage, 1, &[], 10, 1);
        raft.lead();
        *raft.progress(2) = Progress::new(2, 1);
        assert_eq!(raft.take_messages(), []);
    }

    /// A snapshot from before the commit index changes nothing, also if the log no longer has its last entry.
    #[test]
    fn an_old_snapshot_does_not_replace_a_newer_one() {
        let mut raft = raft(1, &[1, 2], 10, 1);
        raft.handle_snapshot(2, snapshot(11, 1, &[1, 2]));
        raft.handle_snapshot(2, snapshot(5, 1, &[1, 2]));
        assert_eq!((raft.committed(), raft.last_index()), (11, 11), "commit index and last index");
    }
}

mod project3a {
    use proto::eraftpb::EntryType;

    use crate::Error;
    use crate::tests::network::Network;
    use crate::tests::*;

    /// A second change is rejected before the first is applied, because two changes allow majorities that share no node.
    #[test]
    fn a_change_waits_for_the_previous_one() {
        let mut network = Network::led_by_one(3);
        let mut propose = |id| {
            network.at(1).propose(EntryType::EntryConfChange, conf_change_entry(&add_node(id)).data)
        };
        propose(4).unwrap();
        let second = propose(5);
        assert!(
            matches!(second, Err(Error::ConfChangePending { index: 2 })),
            "the second change: {second:?}"
        );
    }

    /// A removed leader first tells the followers that its removal is committed, because nobody else knows that.
    #[test]
    fn a_removed_leader_sends_the_commit_index() {
        let mut raft = raft(1, &[1, 2], 10, 1);
        raft.lead();
        raft.commit_noop_entry();
        raft.propose(EntryType::EntryConfChange, conf_change_entry(&remove_node(1)).data).unwrap();
        for sent in raft.take_messages() {
            raft.step(accept(&sent)).unwrap();
        }
        raft.apply_conf_change(&remove_node(1)).unwrap();
        assert_eq!(raft.take_messages(), [message(1, 2, 1, append(2, 1, &[], 2))]);
    }

    /// The leader keeps what it knows of the voters that stay, also if a change names one of them.
    #[test]
    fn a_change_keeps_the_progress() {
        let mut network = Network::led_by_one(3);
        network.at(1).apply_conf_change(&add_node(2)).unwrap();
        assert_eq!(
            [2, 3].map(|id| network.at(1).progress(id).match_index),
            [1, 1],
            "the match indexes"
        );
    }

    /// A repeated request does not prolong a transfer, because a dead transferee would block proposals forever.
    #[test]
    fn a_repeated_request_does_not_prolong_a_transfer() {
        let mut network = Network::led_by_one(3);
        network.isolate(3);
        for _ in 0..10 {
            network.send([transfer(3, 1)]);
            assert!(
                network.at(1).step(propose(1, "x")).is_err(),
                "a transfer must block proposals"
            );
            network.at(1).tick().unwrap();
        }
        assert!(network.at(1).step(propose(1, "x")).is_ok(), "the transfer must be cancelled");
    }
}
