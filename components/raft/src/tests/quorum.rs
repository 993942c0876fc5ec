//! Majorities and votes. These tests are not in `quorum.rs`, because a student submits that file.

mod project2aa {
    use crate::quorum::{VoteResult, vote_result};

    /// An election is won with a majority, and lost as soon as no majority is left.
    #[test]
    fn an_election_ends_as_soon_as_its_result_is_certain() {
        use VoteResult::{Lost, Pending, Won};
        let table = [
            ((1, 1, 0), Won),
            ((2, 1, 0), Pending),
            ((2, 1, 1), Lost),
            ((3, 2, 0), Won),
            ((3, 1, 1), Pending),
            ((3, 1, 2), Lost),
            ((4, 2, 2), Lost),
            ((5, 3, 2), Won),
            ((5, 2, 2), Pending),
            ((0, 0, 0), Lost),
        ];
        for ((voters, granted, rejected), want) in table {
            assert_eq!(
                vote_result(voters, granted, rejected),
                want,
                "{voters} {granted} {rejected}"
            );
        }
    }
}

mod project2ab {
    use crate::quorum::{majority, quorum_value};

    /// The quorum value is the greatest value that a majority has reached, or zero for an empty group.
    #[test]
    fn quorum_value_examples() {
        let table: &[(&[u64], u64)] = &[
            (&[], 0),
            (&[4], 4),
            (&[4, 5], 4),
            (&[4, 5, 6], 5),
            (&[9, 0, 0], 0),
            (&[1, 2, 3, 4], 2),
            (&[9, 3, 7, 8, 5], 7),
        ];
        for (values, want) in table {
            assert_eq!(quorum_value(&mut values.to_vec()), *want, "{values:?}");
        }
    }

    /// A majority has reached the quorum value, and no majority has reached a greater one.
    #[test]
    fn quorum_value_is_the_highest_majority_value() {
        let mut rng = util_core::Rng::new(7);
        for _ in 0..1000 {
            let voters = usize::try_from(rng.range(1..8)).unwrap();
            let values: Vec<u64> = (0..voters).map(|_| rng.below(6)).collect();
            let index = quorum_value(&mut values.clone());
            let holders = |index| values.iter().filter(|value| **value >= index).count();
            assert!(holders(index) >= majority(voters));
            assert!(holders(index + 1) < majority(voters));
        }
    }
}
