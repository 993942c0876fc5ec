//! Additional tests for the lessons. They catch common mistakes that the course's own tests miss.

mod project2aa {
    use crate::tests::*;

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

    #[test]
    fn a_voter_learns_its_leader_from_a_heartbeat() {
        let mut raft = raft(1, &[1, 2, 3], 10, 1);
        raft.step(message(2, 1, 1, request_vote(0, 0))).unwrap();
        assert_eq!(raft.leader(), None, "the candidate may still lose");
        raft.step(message(2, 1, 1, heartbeat(0))).unwrap();
        assert_eq!(raft.leader(), Some(2));
    }
}

mod project2ac {
    use crate::RawNode;
    use crate::tests::*;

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
}
