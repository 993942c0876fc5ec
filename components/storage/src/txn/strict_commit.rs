//! The commit of TiKV's protocol: it succeeds only if the transaction is committed afterwards.
//!
//! Unlike [`Commit`], it fails for a key that was never prewritten. It succeeds if the transaction is committed at
//! another timestamp: a client may have missed the response to its one-phase commit, and gone on in two phases. It then
//! writes nothing.

use std::collections::BTreeSet;

use bytes::Bytes;
use engine::{Cf, Op};

use super::{Command, Commit, KEYS_PER_YIELD, Outcome, View};
use crate::error::{Abort, Error, KeyError, Result, Retryable};
use crate::limits::Limits;
use crate::mvcc::MvccReader;
use crate::yield_now::YieldNow;

/// Commits prewritten keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StrictCommit(pub Commit);

impl Command for StrictCommit {
    type Output = ();

    fn check(&self, limits: &Limits) -> Result<()> {
        self.0.check(limits)
    }

    fn keys(&self) -> Vec<Bytes> {
        self.0.keys()
    }

    async fn execute(&self, view: &View<'_>) -> Result<Outcome<()>> {
        let keys = &self.0.keys;
        let start_ts = self.0.start_ts;
        let outcome = match self.0.execute(view).await {
            Err(Error::Key(error))
                if matches!(*error, KeyError::Abort(Abort::Committed { .. })) =>
            {
                return Ok(Outcome::unchanged(()));
            }
            outcome => outcome?,
        };
        let ops = outcome.writes.ops();
        if ops.iter().filter(|op| matches!(op, Op::Delete { cf: Cf::Lock, .. })).count()
            == keys.len()
        {
            return Ok(outcome);
        }
        let mut reader = MvccReader::new(view.reader);
        let keys: BTreeSet<Bytes> = keys.iter().cloned().collect();
        for (count, key) in (1..).zip(keys) {
            if count % KEYS_PER_YIELD == 0 {
                YieldNow::default().await;
            }
            if reader.lock(&key)?.is_none() && reader.write_of(&key, start_ts)?.is_none() {
                return Err(KeyError::Retryable(Retryable::LockNotFound { start_ts }).into());
            }
        }
        Ok(outcome)
    }
}
