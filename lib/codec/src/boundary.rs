//! The boundaries of regions, as transactions see them.
//!
//! Regions order raw keys as they are, and transactional keys by their [encoding](crate::bytes). So a boundary may be an
//! encoded key or any other string. Each boundary still divides the transactional keys:
//!
//! ```text
//! encoded "user000/"   user000/ ff 00 ..
//! boundary               user0000123           no encoded key is between these two boundaries,
//! boundary               user0000456           so both have the first key "user0000"
//! encoded "user0000"   user0000 ff 00 ..
//! ```

use crate::bytes::{self, ENCODED_GROUP, GROUP, MARKER};

/// Returns the boundary at which a user key begins.
pub fn at(user_key: &[u8]) -> Vec<u8> {
    let mut boundary = Vec::with_capacity(bytes::encoded_len(user_key.len()));
    bytes::encode(&mut boundary, user_key);
    boundary
}

/// Returns the user key of a boundary that is exactly an encoded key.
pub fn user_key(boundary: &[u8]) -> Option<Vec<u8>> {
    let mut rest = boundary;
    bytes::decode(&mut rest).ok().filter(|_| rest.is_empty())
}

/// Returns the encoded key with which `key` begins, or else all of `key`. A boundary at the result never separates the
/// versions of a user key.
pub fn shorten(key: &[u8]) -> &[u8] {
    bytes::take(&mut &*key).unwrap_or(key)
}

/// Returns the smallest user key whose encoding is not before `boundary`.
///
/// Different boundaries may have the same first key. The first key of a boundary such as `00` is empty.
pub fn first_key(boundary: &[u8]) -> Vec<u8> {
    let mut key = Vec::new();
    let mut rest = boundary;
    while rest.get(GROUP) == Some(&MARKER) {
        key.extend_from_slice(&rest[..GROUP]);
        rest = &rest[ENCODED_GROUP..];
    }
    // The padding supplies the zeros at the end of the last group, unless the marker requires a longer key.
    let group = &rest[..rest.len().min(GROUP)];
    let used = group.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
    let padding = rest.get(GROUP).map_or(GROUP, |marker| usize::from(MARKER - marker));
    key.extend_from_slice(&group[..used.max(GROUP.saturating_sub(padding))]);
    if shorten(boundary).len() < boundary.len() {
        key.push(0);
    }
    key
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn strings() -> impl Strategy<Value = Vec<u8>> {
        let byte = prop::sample::select(vec![0_u8, 0, 0, 1, 0xf6, 0xf7, 0xfa, 0xfe, 0xff]);
        prop::collection::vec(byte, 0..20)
    }

    proptest! {
        #[test]
        fn first_key_preserves_boundary_order(
            key in strings(), kept in 0..28_usize, tail in strings()
        ) {
            let boundary: Vec<u8> = at(&key).into_iter().take(kept).chain(tail).collect();
            let first = first_key(&boundary);
            for whole in [&key, &first] {
                for len in 0..=whole.len() {
                    let near = &whole[..len];
                    prop_assert_eq!(at(near) >= boundary, near >= first.as_slice());
                }
            }
        }
    }
}
