//! Bulk data is ingested, and bypasses the WAL, the memtables and most compactions of the kv engine.
//!
//! A restore or an import sends large writes of ascending keys. They reach the replicas through the log, like any
//! write. Each replica then builds an SST file from the entry:
//!
//! ```text
//!   sync the earlier entries ── ingest `default` ── ingest `write` ── write the rest with the applied index
//! ```
//!
//! The data is the same either way, so each replica decides for itself.
//!
//! These steps are not atomic. Between them, and after a crash there, the data is *one entry ahead* of the applied
//! index. That is safe: the entry is committed, values precede their commit records, and applying it again changes
//! nothing. See `docs/internals/decisions/0008-ingest-from-the-log.md`.

use bytes::Bytes;
use engine::{Cf, Engine, KeyRange, Op, WriteBatch};

use crate::error::Result;

/// The column families in the order of their ingestion.
const ORDER: [Cf; 4] = [Cf::Default, Cf::Expiry, Cf::Raw, Cf::Write];

/// The puts of an entry into one column family.
struct Part {
    cf: Cf,
    pairs: Vec<(Bytes, Bytes)>,
    bytes: usize,
}

/// Ingests the changes of one entry if they are bulk data, and removes them from `batch`. All earlier entries must be
/// written.
pub(crate) fn ingest_bulk(kv: &dyn Engine, batch: &mut WriteBatch, bytes_min: usize) -> Result<()> {
    let Some(parts) = sorted_parts(batch) else { return Ok(()) };
    let Some(last) = parts.iter().rposition(|part| part.bytes >= bytes_min) else { return Ok(()) };
    let (bulk, rest) = parts.split_at(last + 1);
    for part in bulk {
        match is_range_empty(kv, part) {
            Ok(true) => {}
            // A file among existing keys would need a flush, and compactions would rewrite it anyway.
            Ok(false) => return Ok(()),
            // A plain write reads nothing. An error would stop the store at this entry, again at each start.
            Err(error) if error.is_corrupt() => return Ok(()),
            Err(error) => return Err(error.into()),
        }
    }
    util::mark!("an entry is ingested");
    // An ingestion is durable at once. It must not survive a crash that loses earlier entries.
    kv.sync()?;
    for part in bulk {
        // With an open snapshot, the file cannot appear in the middle of a read. Timestamps do that for transactions.
        let _snapshot = (part.cf == Cf::Raw).then(|| kv.snapshot()).transpose()?;
        kv.ingest_sorted(part.cf, &part.pairs)?;
    }
    batch.clear();
    for part in rest {
        for (key, value) in &part.pairs {
            batch.put(part.cf, key.clone(), value.clone());
        }
    }
    Ok(())
}

/// Divides a batch by column family. Returns `None` unless it has only puts with ascending keys.
fn sorted_parts(batch: &WriteBatch) -> Option<Vec<Part>> {
    let mut parts = ORDER.map(|cf| Part { cf, pairs: Vec::new(), bytes: 0 });
    for op in batch.ops() {
        let Op::Put { cf, key, value } = op else { return None };
        let part = parts.iter_mut().find(|part| part.cf == *cf)?;
        if part.pairs.last().is_some_and(|(previous, _)| previous >= key) {
            return None;
        }
        part.pairs.push((key.clone(), value.clone()));
        part.bytes += key.len() + value.len();
    }
    Some(parts.into_iter().filter(|part| !part.pairs.is_empty()).collect())
}

/// Whether the engine has no key from the first to the last key of a part.
fn is_range_empty(kv: &dyn Engine, part: &Part) -> engine::Result<bool> {
    let (first, _) = &part.pairs[0];
    let (last, _) = &part.pairs[part.pairs.len() - 1];
    let end = [&last[..], &[0]].concat();
    let has_keys = kv.snapshot()?.has_keys(&[part.cf], KeyRange::new(first, &end))?;
    Ok(!has_keys)
}
