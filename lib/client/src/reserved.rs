//! Keeps applications from writing the keys of the etcd layer by accident.

use proto::region::is_before_end;
use rpc::error::Cause;

use crate::{Client, KeyRange};

/// The prefix of the transactional keys that belong to the etcd layer. No text begins with it.
pub const RESERVED_PREFIX: &[u8] = b"\xfftinykv-etcd/";

/// Which keys a client may write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Access {
    Ordinary,
    All,
}

impl<E> Client<E> {
    /// Returns a client that may also write the keys under [`RESERVED_PREFIX`].
    #[must_use]
    pub fn with_reserved_keys(self) -> Self {
        Client { access: Access::All, ..self }
    }
}

impl Access {
    pub(crate) fn check(self, key: &[u8]) -> Result<(), Cause> {
        if self == Access::Ordinary && key.starts_with(RESERVED_PREFIX) {
            let prefix = RESERVED_PREFIX.escape_ascii();
            let why = format!("keys that begin with \"{prefix}\" are written through etcd's API");
            return Err(Cause::Invalid(why));
        }
        Ok(())
    }
}

/// Returns the parts of a range outside the reserved keys. Exactly their range is no accident, and stays.
pub(crate) fn spare_reserved(range: KeyRange) -> Result<Vec<KeyRange>, Cause> {
    let reserved = KeyRange::prefix(RESERVED_PREFIX);
    let overlaps = range.start < reserved.end && is_before_end(&reserved.start, &range.end);
    if !overlaps || range == reserved {
        return Ok(vec![range]);
    }
    let parts =
        [KeyRange::new(range.start, reserved.start), KeyRange::new(reserved.end, range.end)];
    let parts: Vec<_> = parts.into_iter().filter(|it| is_before_end(&it.start, &it.end)).collect();
    if parts.is_empty() {
        let why = "the keys of the etcd layer depend on each other; delete all of them, or none";
        return Err(Cause::Invalid(why.to_owned()));
    }
    Ok(parts)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_range_has_all_reserved_keys_and_no_others_or_none() {
        let reserved = KeyRange::prefix(RESERVED_PREFIX);
        let before = KeyRange::new("a", reserved.start.clone());
        let after = KeyRange::new(reserved.end.clone(), "");
        assert_eq!(spare_reserved(("a"..).into()), Ok(vec![before.clone(), after.clone()]));
        assert_eq!(spare_reserved((reserved.start.clone()..).into()), Ok(vec![after.clone()]));
        assert!(spare_reserved(KeyRange::prefix([RESERVED_PREFIX, b"l"].concat())).is_err());
        for unchanged in [before, after, reserved] {
            assert_eq!(spare_reserved(unchanged.clone()), Ok(vec![unchanged]));
        }
    }
}
