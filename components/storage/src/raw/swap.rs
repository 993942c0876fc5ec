//! Compare-and-swap of a raw key.
//!
//! No write may come between its read and its write. Latches exclude the writes of this store. The term and the epoch
//! of its snapshot exclude those of other leaders and of other regions.

use bytes::Bytes;
use codec::expiry::has_expired;
use engine::{Cf, WriteBatch};

use super::expiry::{self, expires, plain};
use crate::error::Result;
use crate::limits::Limits;
use crate::pipeline::{Command, Decision, Latched, Outcome, ReadPhase, View, Writer};

pub(super) struct CompareAndSwap {
    pub(super) cf: Cf,
    pub(super) key: Bytes,
    /// The new value, in its stored form.
    pub(super) stored: Bytes,
    /// `None` expects that the key does not exist.
    pub(super) expected: Option<Bytes>,
}

impl Command for CompareAndSwap {
    fn check(&self, limits: &Limits) -> Result<()> {
        limits.check_key(&self.key)?;
        limits.check_value(&self.stored)
    }

    fn latches(&self) -> Latched {
        Latched::RawKeys(vec![self.key.clone()])
    }
}

/// The stored form of the present value, which may have expired.
pub(super) struct Found(Option<Bytes>);

impl ReadPhase for CompareAndSwap {
    type Output = Found;

    async fn execute(&self, view: &View<'_>) -> Result<Found> {
        view.reader.check(&self.key)?;
        view.reader.get(self.cf, &self.key).map(Found)
    }
}

impl Decision<CompareAndSwap> for Found {
    /// The previous value.
    type Response = Option<Bytes>;

    async fn finish(
        self,
        swap: &CompareAndSwap,
        writer: &mut Writer<'_>,
    ) -> Result<Outcome<Option<Bytes>>> {
        let Found(mut stored) = self;
        if stored.as_deref().is_some_and(expires) {
            // An expired value stays in the engine for a while, but must compare as missing.
            let now_ms = writer.expiry_time().await?;
            stored = stored.filter(|stored| !has_expired(stored, now_ms));
        }
        let previous = stored.map(plain);
        let mut batch = WriteBatch::new();
        if previous == swap.expected {
            expiry::put(&mut batch, swap.cf, swap.key.clone(), swap.stored.clone());
        }
        Ok(Outcome { writes: batch, response: previous })
    }
}
