//! What a restore or an import does with the keys of the layer. They all get new revisions.

use bytes::Bytes;
use tinykv_client::{Client, KeyRange, RESERVED_PREFIX, Result, Timestamp, Transaction};

use crate::keys;
use crate::revision::raise_floor;

/// What becomes of a pair of a backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Restored {
    Written,
    /// The key has a lease.
    Dropped,
    /// It is no record, such as a lease or the floor. Those of the target cluster stay as they are.
    Skipped,
}

fn classify(key: &Bytes, value: Option<&Bytes>) -> Restored {
    if key.starts_with(RESERVED_PREFIX) && !keys::is_record(key) {
        return Restored::Skipped;
    }
    if value.is_some_and(|record| has_lease(key, record)) {
        Restored::Dropped
    } else {
        Restored::Written
    }
}

fn has_lease(key: &Bytes, record: &Bytes) -> bool {
    keys::is_record(key)
        && keys::decode(key, record.clone(), Timestamp::ZERO).is_ok_and(|pair| pair.lease != 0)
}

/// Returns etcd's key if a pair is dropped because it has a lease.
pub fn dropped(key: &Bytes, value: &Bytes) -> Option<Bytes> {
    has_lease(key, value).then(|| keys::key_of_record(key))
}

/// Returns where the layer keeps those of etcd's keys that have a prefix.
pub fn records_with_prefix(prefix: &[u8]) -> KeyRange {
    KeyRange::prefix(keys::record(prefix))
}

/// Writes any key of a backup, or deletes it if it has no value. The transaction must be able to write reserved keys.
pub async fn write(txn: &mut Transaction, key: &Bytes, value: Option<&Bytes>) -> Result<()> {
    match (classify(key, value), value) {
        (Restored::Written, Some(value)) => txn.put(key.clone(), value.clone()),
        (Restored::Written, None) => txn.delete(key.clone()),
        // An earlier backup of the chain may have the key without a lease. With one, it may be a lock that is held now.
        (Restored::Dropped, _) => match txn.get(key.clone()).await? {
            Some(record) if !has_lease(key, &record) => txn.delete(key.clone()),
            Some(_) | None => Ok(()),
        },
        (Restored::Skipped, _) => Ok(()),
    }
}

/// Compacts all revisions so far. A client that knows one from before the restore would otherwise miss deletes.
pub async fn compact(client: &Client) -> Result<()> {
    let now = client.timestamp().await?;
    raise_floor(&client.clone().with_reserved_keys(), now).await.map(drop)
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
            (keys::record(b"a"), Some(record(7)), Restored::Dropped),
            (keys::record(b"a"), None, Restored::Written),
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
