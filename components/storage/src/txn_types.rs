//! The locks of transactions, as plain data. Errors contain them, so this module depends on no other.

use bytes::Bytes;
use proto::Timestamp;

/// The kind of a mutation.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum WriteKind {
    /// Sets the value of the key.
    #[default]
    Put,
    /// Deletes the key.
    Delete,
    /// The transaction was rolled back, and can never commit.
    Rollback,
    /// Only prevents other transactions from writing the key. Readers ignore it. Go TinyKV
    /// does not have this kind.
    Lock,
}

/// A lock: an active transaction writes this key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Lock {
    /// The primary key. The transaction is committed if and only if this key is.
    pub primary: Bytes,
    /// The start timestamp of the transaction, which identifies it.
    pub ts: Timestamp,
    /// The time to live in milliseconds, counted from the start. After it, other clients may roll
    /// the transaction back.
    pub ttl: u64,
    /// The kind of the mutation.
    pub kind: WriteKind,
    /// The value of a put, if it is short. The commit moves it into its record.
    pub short_value: Option<Bytes>,
    /// The transaction commits at this timestamp or later. Zero, as in the course, if its client cannot guarantee that.
    pub min_commit_ts: Timestamp,
    /// Whether the transaction is committed as soon as all its keys have such locks. The course does not have this.
    pub is_async: bool,
    /// The number of the transaction's keys in this region, as a hint for clients; zero if it is unknown.
    pub txn_size: u64,
}

/// A pessimistic lock: an active transaction intends to write this key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PessimisticLock {
    /// The primary key. The transaction may choose another one before its prewrite.
    pub primary: Bytes,
    /// The start timestamp of the transaction.
    pub start_ts: Timestamp,
    /// The time to live in milliseconds, counted from the start.
    pub ttl: u64,
    /// The timestamp at which the key was locked.
    pub for_update_ts: Timestamp,
}
