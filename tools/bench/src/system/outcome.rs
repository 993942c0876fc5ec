//! The outcome of an operation, and the check of the values that a system returns.

use bytes::Bytes;

use crate::keys::{Values, number};

/// The result of a successful operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Done {
    /// Rows that were read.
    pub rows: u64,
    /// Number of retries after a conflict.
    pub retries: u64,
}

impl Done {
    pub fn rows(rows: usize) -> Self {
        Done { rows: rows as u64, retries: 0 }
    }
}

/// Why an operation failed.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum Failure {
    /// It certainly had no effect.
    #[error("rejected: {0}")]
    Rejected(String),
    /// It may have had an effect.
    #[error("unknown: {0}")]
    Unknown(String),
    /// The response was wrong, which ends the run.
    #[error("wrong response: {0}")]
    Wrong(String),
}

/// Why there is no connection.
#[derive(Debug, thiserror::Error)]
#[error("cannot connect to {0}")]
pub struct ConnectError(pub String);

/// Checks the value that a get has returned. A key that existed from the beginning must have a value. A key that
/// another client is inserting may have none.
pub(super) fn check(
    values: &Values,
    key: u64,
    filled: u64,
    found: Option<&[u8]>,
) -> Result<Done, Failure> {
    match found {
        Some(value) if values.fits(key, value) => Ok(Done::rows(1)),
        None if key >= filled => Ok(Done::rows(0)),
        Some(value) => {
            Err(Failure::Wrong(format!("{} bytes that do not belong to key {key}", value.len())))
        }
        None => Err(Failure::Wrong(format!("key {key} does not exist"))),
    }
}

/// Checks the pairs that a scan has returned.
pub(super) fn check_scan<'a>(
    values: &Values,
    pairs: impl Iterator<Item = (&'a Bytes, &'a Bytes)>,
) -> Result<Done, Failure> {
    let mut rows = 0;
    for (key, value) in pairs {
        if !number(key).is_some_and(|number| values.fits(number, value)) {
            return Err(Failure::Wrong(format!("a scan returned {key:?} with a wrong value")));
        }
        rows += 1;
    }
    Ok(Done::rows(rows))
}

#[cfg(test)]
mod tests {
    use util::Rng;

    use super::*;

    #[test]
    fn a_value_must_fit_its_key_and_only_a_new_key_may_have_none() {
        let values = Values::new(20);
        let value = values.of(3, &mut Rng::new(1));
        assert_eq!(check(&values, 3, 10, Some(&value)), Ok(Done::rows(1)));
        assert_eq!(check(&values, 10, 10, None), Ok(Done::rows(0)));
        let wrong = |text: &str| Err(Failure::Wrong(text.to_owned()));
        assert_eq!(check(&values, 3, 10, None), wrong("key 3 does not exist"));
        assert_eq!(
            check(&values, 4, 10, Some(&value)),
            wrong("20 bytes that do not belong to key 4")
        );
    }
}
