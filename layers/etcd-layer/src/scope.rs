//! The keys that an application may use.

use bytes::Bytes;
use proto::etcdserverpb::TxnRequest;
use proto::etcdserverpb::request_op::Request;
use proto::region::ends_within;
use tinykv_client::KeyRange;

use crate::{Error, Result};

/// What is done with keys. Whoever may write a key may also read it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[expect(missing_docs, reason = "the names say it")]
pub enum Access {
    Read,
    Write,
}

/// The keys with one prefix, and what may be done with them.
#[derive(Clone, Debug)]
pub struct Scope {
    keys: KeyRange,
    access: Access,
}

impl Default for Scope {
    /// Returns the scope without limits.
    fn default() -> Self {
        Scope::new(Bytes::new(), Access::Write)
    }
}

impl Scope {
    /// Returns the scope of a prefix.
    pub fn new(prefix: Bytes, access: Access) -> Self {
        Scope { keys: KeyRange::prefix(prefix), access }
    }

    /// Returns the prefix, which is empty for all keys.
    pub fn prefix(&self) -> &Bytes {
        &self.keys.start
    }

    /// Returns whether the scope has a key.
    pub fn has_key(&self, access: Access, key: &[u8]) -> bool {
        access <= self.access && key.starts_with(self.prefix())
    }

    /// Returns whether the scope has a whole range. An empty end stands for the end of all keys.
    pub fn has_range(&self, access: Access, start: &[u8], end: &[u8]) -> bool {
        access <= self.access && self.keys.start <= start && ends_within(end, &self.keys.end)
    }

    /// Checks the keys that a request names with `key` and `range_end`.
    pub(crate) fn check(&self, access: Access, key: &[u8], range_end: &[u8]) -> Result<()> {
        require(match range_end {
            [] => self.has_key(access, key),
            [0] => self.has_range(access, key, b""),
            end => self.has_range(access, key, end),
        })
    }

    /// Checks all branches, so that the outcome does not depend on the data.
    pub(crate) fn check_txn(&self, txn: &TxnRequest) -> Result<()> {
        txn.compare.iter().try_for_each(|it| self.check(Access::Read, &it.key, &it.range_end))?;
        let operations = txn.success.iter().chain(&txn.failure);
        operations.filter_map(|it| it.request.as_ref()).try_for_each(|request| match request {
            Request::RequestRange(it) => self.check(Access::Read, &it.key, &it.range_end),
            Request::RequestPut(it) => self.check(Access::Write, &it.key, b""),
            Request::RequestDeleteRange(it) => self.check(Access::Write, &it.key, &it.range_end),
            Request::RequestTxn(nested) => self.check_txn(nested),
        })
    }

    pub(crate) fn check_unlimited(&self) -> Result<()> {
        require(self.has_range(Access::Write, b"", b""))
    }

    /// Checks the use of a lease that was granted in the scope with the prefix `owner`.
    pub(crate) fn check_lease(&self, owner: &[u8]) -> Result<()> {
        require(
            self.access == Access::Write && (self.prefix().is_empty() || self.prefix() == owner),
        )
    }
}

fn require(is_permitted: bool) -> Result<()> {
    if is_permitted { Ok(()) } else { Err(Error::PermissionDenied) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_range_must_lie_within_the_prefix() {
        let scope = Scope::new("a/".into(), Access::Read);
        let inside = [("a/", ""), ("a/", "a0"), ("a/x", "a/y")];
        let outside =
            [("a", ""), ("a0", ""), ("a", "a0"), ("a/", "a0\0"), ("a/", "\0"), ("\0", "\0")];
        for case @ (key, end) in inside.into_iter().chain(outside) {
            let may =
                |scope: &Scope, access| scope.check(access, key.as_bytes(), end.as_bytes()).is_ok();
            assert_eq!(may(&scope, Access::Read), inside.contains(&case), "{case:?}");
            assert!(!may(&scope, Access::Write) && may(&Scope::default(), Access::Write));
        }
    }
}
