//! The tokens of the cluster, as a process knows them, and how servers find one in a request.
//!
//! Clients send their token with each request, as `Authorization: Bearer tinykv_...`.

use std::collections::BTreeMap;
use std::sync::Arc;

use http::HeaderMap;
use http::header::AUTHORIZATION;
use parking_lot::RwLock;

use crate::identity::Identity;
use crate::token::PREFIX;

/// A valid token.
#[derive(Clone, Copy, Debug)]
pub struct Token<'a> {
    /// The hash of its text.
    pub hash: &'a [u8],
    /// Name of its owner.
    pub name: &'a str,
    /// Name of its role.
    pub role: &'a str,
    /// When it expires, as a Unix timestamp.
    pub ends: u64,
}

/// The owner of a token, and when the token expires.
#[derive(Debug)]
struct Entry {
    owner: Arc<Identity>,
    ends: u64,
}

/// The valid tokens.
#[derive(Debug, Default)]
pub(crate) struct Tokens(RwLock<BTreeMap<Vec<u8>, Entry>>);

impl Tokens {
    /// Replaces all known tokens.
    pub(crate) fn replace<'a>(&self, tokens: impl IntoIterator<Item = Token<'a>>) {
        let known = |token: Token<'_>| {
            let owner = Identity::of_token(token.name, token.role)?;
            Some((token.hash.to_vec(), Entry { owner: Arc::new(owner), ends: token.ends }))
        };
        let tokens = tokens.into_iter().filter_map(known).collect();
        *self.0.write() = tokens;
    }

    /// Returns the owner of the token with this hash, if the token is valid at `now`, in seconds since the Unix epoch.
    pub(crate) fn owner(&self, hash: &[u8], now: u64) -> Option<Arc<Identity>> {
        let tokens = self.0.read();
        let known = tokens.get(hash).filter(|known| known.ends > now)?;
        Some(Arc::clone(&known.owner))
    }

    /// Whether any token is valid at `now`.
    pub(crate) fn are_in_use(&self, now: u64) -> bool {
        let tokens = self.0.read();
        tokens.values().any(|known| known.ends > now)
    }
}

/// Returns the bearer token of a request.
pub fn bearer_token(headers: &HeaderMap) -> Option<&str> {
    // etcd's clients send it without a scheme, and over gRPC under another name.
    let value = headers.get(AUTHORIZATION).or_else(|| headers.get("token"))?.to_str().ok()?;
    if value.starts_with(PREFIX) {
        return Some(value);
    }
    let (scheme, token) = value.split_once(' ')?;
    scheme.eq_ignore_ascii_case("bearer").then(|| token.trim())
}

#[cfg(test)]
mod tests {
    use http::HeaderValue;

    use super::*;
    use crate::token::hash;

    #[test]
    fn token_is_valid_until_it_expires() {
        let tokens = Tokens::default();
        let ada = hash("a");
        let store = hash("b");
        let token = Token { hash: &ada, name: "ada", role: "client", ends: 20 };
        tokens.replace([token, Token { hash: &store, role: "store", ..token }]);
        assert_eq!(tokens.owner(&ada, 19).unwrap().name(), "token ada");
        assert!(tokens.owner(&ada, 20).is_none() && tokens.owner(b"unknown", 19).is_none());
        assert!(tokens.owner(&store, 19).is_none(), "a token cannot have the role of a store");
        assert!(tokens.are_in_use(19) && !tokens.are_in_use(20));
    }

    #[test]
    fn bearer_token_is_read_from_the_header() {
        let cases = [
            ("Bearer tinykv_1", Some("tinykv_1")),
            ("bearer  tinykv_1", Some("tinykv_1")),
            ("Basic YTpi", None),
            ("tinykv_1", Some("tinykv_1")),
        ];
        for (value, token) in cases {
            let value = HeaderValue::from_static(value);
            assert_eq!(bearer_token(&HeaderMap::from_iter([(AUTHORIZATION, value)])), token);
        }
        assert_eq!(bearer_token(&HeaderMap::new()), None);
    }
}
