//! What a restore or an import does with the keys of the layer. They all get new revisions.

use bytes::Bytes;
use tinykv_client::{Client, RESERVED_PREFIX, Timestamp};

use crate::keys;
use crate::revision::{raise_floor, revision};

/// What becomes of a pair of a backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Restored {
    /// It is written as it is.
    Written,
    /// The key has a lease. It is deleted, because an earlier backup of the chain may have it without one.
    Deleted,
    /// It belongs to a lease, or is the floor. Those of the target cluster stay as they are.
    Skipped,
}

/// Returns what becomes of a pair, or of a deleted key.
pub fn classify(key: &Bytes, value: Option<&Bytes>) -> Restored {
    if key.starts_with(RESERVED_PREFIX) && !keys::is_record(key) {
        return Restored::Skipped;
    }
    let has_lease = |record: &Bytes| {
        keys::is_record(key)
            && keys::decode(key, record.clone(), Timestamp::ZERO).is_ok_and(|pair| pair.lease != 0)
    };
    if value.is_none_or(has_lease) { Restored::Deleted } else { Restored::Written }
}

/// Compacts all revisions so far. A client that knows one from before the restore would otherwise miss deletes.
pub async fn compact(client: &Client) -> tinykv_client::Result<()> {
    let now = client.timestamp().await?;
    raise_floor(&client.clone().with_reserved_keys(), revision(now)).await.map(drop)
}

#[cfg(test)]
mod tests {
    use proto::mvccpb::KeyValue;

    use super::*;

    #[test]
    fn leases_and_their_keys_are_not_restored() {
        let record = |lease| keys::encode(&KeyValue { lease, ..KeyValue::default() });
        let cases = [
            (keys::record(b"a"), Some(record(0)), Restored::Written),
            (keys::record(b"a"), Some(record(7)), Restored::Deleted),
            (keys::record(b"a"), None, Restored::Deleted),
            ("other".into(), Some(record(7)), Restored::Written),
            (keys::renewal(7), Some("10".into()), Restored::Skipped),
            (keys::attachment(7, b"a"), None, Restored::Skipped),
            (keys::floor(), Some("10".into()), Restored::Skipped),
        ];
        for (key, value, expected) in cases {
            assert_eq!(classify(&key, value.as_ref()), expected, "{key:?}");
        }
    }
}
