//! Raw keys that expire.
//!
//! The expiry is part of the [stored form](codec::expiry) of a value. Its clock is the scheduler's expiry clock, which never goes
//! back, so a key that has expired stays so under every later leader. Only a request that meets an expiry asks for the
//! time:
//!
//! ```text
//!   read ── no value has an expiry ───────────────────────────────────────────────► respond
//!        └─ get a timestamp ── none has expired ──────────────────────────────────► respond
//!                           └─ wait for the published swaps ── read again ────────► respond
//! ```
//!
//! The wait is necessary because a compare-and-swap may have found the key alive just before, and is about to renew it.
//! Like a [one-phase commit](crate::txn::one_phase), such a swap publishes its latch before it gets the time.
//!
//! A put with an expiry also writes a record into the column family `expiry`, by which the leader finds the keys to
//! delete. Other writes do not touch that record, so they cost nothing more. It is removed when it is due, or when the
//! leader finds it *stale*: its key is deleted, or has become permanent.

use bytes::Bytes;
use codec::expiry::{decode, encode};
use engine::{Cf, KeyRange, WriteBatch};
use util::Rng;

use crate::backend::Reader;
use crate::error::Result;
use crate::limits::Limits;
use crate::pipeline::{Command, Latched, Outcome, ReadPhase, View};

/// The number of records in the column family `expiry` that one step reads.
const PAGE_RECORDS: usize = 1024;

/// The size of the keys at which a step ends early, so that their deletes fit into a log entry.
const PAGE_BYTES: usize = 128 << 10;

/// The same for the values that a search for stale records reads.
const PAGE_VALUE_BYTES: usize = 4 << 20;

/// Returns the stored form of a value that expires `ttl_secs` after `now_ms`. A time to live of zero means never.
pub(super) fn stored_form(value: Bytes, ttl_secs: u64, now_ms: u64) -> Bytes {
    let expires_ms = (ttl_secs > 0).then(|| now_ms.saturating_add(ttl_secs.saturating_mul(1000)));
    encode(&value, expires_ms).map_or(value, Bytes::from)
}

/// Returns the value in a stored form.
pub(super) fn plain(mut stored: Bytes) -> Bytes {
    match header(&stored).len() {
        0 => stored,
        length => stored.split_off(length),
    }
}

/// Returns a stored form without its value.
pub(super) fn header(stored: &[u8]) -> &[u8] {
    &stored[..stored.len() - decode(stored).0.len()]
}

/// Adds the put of a stored form to a batch.
pub(super) fn put(batch: &mut WriteBatch, cf: Cf, key: Bytes, stored: Bytes) {
    if let Some(expires_ms) = decode(&stored).1 {
        batch.put(Cf::Expiry, key.clone(), expires_ms.to_be_bytes().to_vec());
    }
    batch.put(cf, key, stored);
}

pub(super) fn expires(stored: &[u8]) -> bool {
    decode(stored).1.is_some()
}

/// Returns the keys of one page whose records are due or stale, and the start of the next page.
pub(super) fn find_due(
    reader: &dyn Reader,
    start: &[u8],
    now_ms: u64,
) -> Result<(Vec<Bytes>, Option<Bytes>)> {
    let mut cursor = reader.cursor(Cf::Expiry, KeyRange::new(start, b""))?;
    let mut records = Vec::new();
    let mut key_bytes = 0;
    cursor.seek_to_first()?;
    while cursor.is_valid() && records.len() < PAGE_RECORDS && key_bytes < PAGE_BYTES {
        let (key, expires_ms) = cursor.entry();
        key_bytes += key.len();
        records.push((Bytes::copy_from_slice(key), expires_ms <= &now_ms.to_be_bytes()[..]));
        cursor.next()?;
    }
    // Only its value shows whether a record is stale. So a page is searched only if a random sample is.
    let Some((sample, _)) = Rng::new(now_ms).pick(&records) else { return Ok((Vec::new(), None)) };
    let has_stale = !reader.get(Cf::Raw, sample)?.as_deref().is_some_and(expires);
    let mut found = Vec::new();
    let mut value_bytes = 0;
    for (key, is_due) in records {
        if value_bytes >= PAGE_VALUE_BYTES {
            return Ok((found, Some(key)));
        }
        if is_due {
            found.push(key);
        } else if has_stale {
            let stored = reader.get(Cf::Raw, &key)?.unwrap_or_default();
            value_bytes += stored.len();
            found.extend((!expires(&stored)).then_some(key));
        }
    }
    Ok((found, cursor.is_valid().then(|| Bytes::copy_from_slice(cursor.key()))))
}

/// Deletes the keys that have expired, and the records that no value needs. It works like a compare-and-swap of each
/// key, because a put may have renewed it.
pub(super) struct DeleteExpired {
    pub(super) keys: Vec<Bytes>,
    pub(super) now_ms: u64,
}

impl Command for DeleteExpired {
    fn check(&self, _: &Limits) -> Result<()> {
        Ok(()) // the store has found the keys
    }

    fn latches(&self) -> Latched {
        Latched::RawKeys(self.keys.clone())
    }
}

impl ReadPhase for DeleteExpired {
    type Output = Outcome<()>;

    async fn execute(&self, view: &View<'_>) -> Result<Outcome<()>> {
        let mut writes = WriteBatch::new();
        for key in &self.keys {
            match view.reader.get(Cf::Raw, key)?.and_then(|stored| decode(&stored).1) {
                Some(expires_ms) if expires_ms > self.now_ms => continue,
                Some(_) => writes.delete(Cf::Raw, key.clone()),
                None => {}
            }
            writes.delete(Cf::Expiry, key.clone());
        }
        Ok(Outcome { writes, response: () })
    }
}
