//! The errors of etcd's API. The texts are those of etcd, because its clients distinguish errors by their texts.

use util::reply::Abandoned;

/// The reason for which a request is rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MetaError {
    /// The request has no key.
    #[error("etcdserver: key is not provided")]
    EmptyKey,
    /// The request keeps the value or the lease of a key, and the key does not exist.
    #[error("etcdserver: key not found")]
    KeyNotFound,
    /// The request has a value, although it keeps the old value.
    #[error("etcdserver: value is provided")]
    ValueProvided,
    /// The request has a lease, although it keeps the old lease.
    #[error("etcdserver: lease is provided")]
    LeaseProvided,
    /// The transaction has too many comparisons or operations.
    #[error("etcdserver: too many operations in txn request")]
    TooManyOps,
    /// The transaction writes a key twice.
    #[error("etcdserver: duplicate key given in txn request")]
    DuplicateKey,
    /// The transaction contains another transaction.
    #[error("etcdserver: nested transactions are not served")]
    Nested,
    /// The request changes the members.
    #[error("members join by being started with the same --etcd-endpoints, and leave by ending")]
    Unchangeable,
    /// The request to an external etcd reaches beyond the keys of clients.
    #[error("a scheduler with --etcd-endpoints serves only the keys that begin with /tidb/")]
    OutsidePrefix,
    /// The request needs the scheduler's own key space.
    #[error(
        "a scheduler with --etcd-endpoints serves no transactions, watches and leases of etcd; \
         use an etcd of your own"
    )]
    NotForwarded,
    /// An operation of the transaction is empty.
    #[error("etcdserver: invalid operation in txn request")]
    NoOperation,
    /// The revision has been compacted.
    #[error("etcdserver: mvcc: required revision has been compacted")]
    Compacted,
    /// The revision does not exist yet.
    #[error("etcdserver: mvcc: required revision is a future revision")]
    FutureRevision,
    /// The key space has reached its quota.
    #[error("etcdserver: mvcc: database space exceeded")]
    NoSpace,
    /// The request is too large.
    #[error("etcdserver: request is too large")]
    TooLarge,
    /// The sort order, the sort target or the comparison is unknown.
    #[error("etcdserver: invalid sort option")]
    InvalidSort,
    /// The lease does not exist, or has expired.
    #[error("etcdserver: requested lease not found")]
    LeaseNotFound,
    /// A lease with this id exists.
    #[error("etcdserver: lease already exists")]
    LeaseExists,
    /// The limit on leases is reached.
    #[error("etcdserver: too many leases")]
    TooManyLeases,
    /// The time to live is longer than etcd allows.
    #[error("etcdserver: too large lease TTL")]
    LeaseTtlTooLarge,
    /// The queue of requests is full.
    #[error("etcdserver: too many requests")]
    TooManyRequests,
    /// This scheduler is not the leader, or the process is stopping.
    #[error("etcdserver: no leader")]
    NoLeader,
    /// A write to the disk has failed. The process stops.
    #[error("etcdserver: the disk failed: {0}")]
    Disk(String),
}

/// The result of a request. A request that is dropped without a response gets the error `no leader`, so that
/// the client tries another scheduler.
#[derive(Debug)]
pub struct Outcome<T>(pub Result<T, MetaError>);

impl<T> Abandoned for Outcome<T> {
    fn abandoned() -> Self {
        Outcome(Err(MetaError::NoLeader))
    }
}
