//! Additional tests for the lessons. They catch common mistakes that the course's own tests miss.

mod project4b {
    use crate::KeyError;
    use crate::mvcc::WriteKind::{Put, Rollback};
    use crate::tests::fixture::{Builder, Row, put, write};

    /// Returns whether a prewrite that starts at 100 has a conflict with these records.
    fn has_conflict(rows: &[Row]) -> bool {
        let mut builder = Builder::with(rows);
        let prewrite = builder.prewrite(&[put(&[3], &[42])]);
        matches!(builder.run(prewrite).unwrap()[..], [KeyError::Conflict(_)])
    }

    #[test]
    fn a_repeated_prewrite_succeeds() {
        let mut builder = Builder::new();
        let prewrite = builder.prewrite(&[put(&[3], &[42])]);
        for _ in 0..2 {
            let rejected = builder.run(prewrite.clone()).unwrap();
            assert_eq!(rejected, [], "a transaction's own lock is not a conflict");
        }
    }

    #[test]
    fn a_prewrite_looks_below_the_rollback_of_another_transaction() {
        let rollback = write(&[3], 110, Rollback, 110);
        assert!(!has_conflict(std::slice::from_ref(&rollback)), "the rollback is no conflict");
        assert!(
            has_conflict(&[rollback, write(&[3], 105, Put, 90)]),
            "the commit below the rollback is a conflict"
        );
    }

    #[test]
    fn a_prewrite_after_its_rollback_is_rejected() {
        assert!(has_conflict(&[write(&[3], 100, Rollback, 100)]), "a rollback is final");
    }
}
