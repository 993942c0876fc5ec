//! The access tokens of clients without certificates.

use std::collections::BTreeMap;

use proto::tinykvext::Token;
use security::Identity;

use crate::error::{Error, Result};

/// Maximum number of names. A name remains after its token has expired, and can be used again.
const NAMES_MAX: usize = 10_000;

/// Maximum length of a name.
const NAME_MAX: usize = 64;

/// The length of a hash.
const HASH: usize = 32;

/// The tokens, by name.
#[derive(Debug, Default)]
pub struct Tokens(BTreeMap<String, Token>);

impl Tokens {
    /// Adds a token that is on disk.
    pub fn put(&mut self, token: Token) {
        self.0.insert(token.name.clone(), token);
    }

    /// Returns the tokens that have not expired at `now`, in seconds since 1970.
    pub fn valid(&self, now: u64) -> Vec<Token> {
        self.0.values().filter(|token| token.ends > now).cloned().collect()
    }

    /// Checks a new token, or the new expiry time of a known one.
    pub fn check(&self, token: &Token, now: u64) -> Result<()> {
        let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"._@-".contains(&byte);
        if !(1..=NAME_MAX).contains(&token.name.len()) || !token.name.bytes().all(is_plain) {
            return Err(Error::invalid(
                "the name of a token has 1 to 64 letters, digits, and the signs . _ @ -",
            ));
        }
        if token.hash.len() != HASH || Identity::of_token(&token.name, &token.role).is_none() {
            return Err(Error::invalid(
                "a token has a hash, and the role admin, client or viewer, or a prefix of 1 to 256 bytes",
            ));
        }
        let known = self.0.get(&token.name);
        if known.is_some_and(|known| known.hash == token.hash) {
            // A repeated request must not bring a revoked token back.
            let is_longer = known.is_some_and(|known| known.ends < token.ends);
            let rejected = Error::invalid("a token cannot be prolonged; create a new one");
            return if is_longer { Err(rejected) } else { Ok(()) };
        }
        if token.ends <= now {
            return Err(Error::invalid("the token has already expired; compare the clocks"));
        }
        match known {
            Some(known) if known.ends > now => {
                let name = &token.name;
                Err(Error::invalid(format!("{name} has a token already; revoke it first")))
            }
            None if self.0.len() >= NAMES_MAX => {
                Err(Error::invalid("there are too many names of tokens; use an old one again"))
            }
            Some(_) | None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn token(name: &str, hash: u8, ends: u64) -> Token {
        Token { name: name.to_owned(), hash: vec![hash; HASH].into(), role: "client".into(), ends }
    }

    #[test]
    fn a_name_has_one_token_at_a_time() {
        let mut tokens = Tokens::default();
        assert!(tokens.check(&token("ada", 1, 20), 10).is_ok());
        tokens.put(token("ada", 1, 20));
        assert!(tokens.check(&token("ada", 2, 20), 10).is_err(), "the name is taken");
        assert!(tokens.check(&token("ada", 1, 0), 10).is_ok(), "a revocation must be accepted");
        assert!(tokens.check(&token("ada", 1, 21), 10).is_err(), "a token must not be prolonged");
        assert!(
            tokens.check(&token("eve", 3, 10), 10).is_err(),
            "an expired token must be rejected"
        );
        assert!(
            tokens.check(&token("ada", 2, 40), 20).is_ok(),
            "the name of an expired token is free"
        );
        assert_eq!((tokens.valid(19).len(), tokens.valid(20).len()), (1, 0));
    }

    #[test]
    fn invalid_tokens_are_rejected() {
        let long = "a".repeat(NAME_MAX + 1);
        for name in ["", "a/b", "a b", "\u{e4}", &long] {
            assert!(Tokens::default().check(&token(name, 1, 20), 10).is_err(), "{name:?}");
        }
        let store = token("a", 1, 20);
        let short = token("a", 1, 20);
        let store = Token { role: "store".into(), ..store };
        let short = Token { hash: vec![1].into(), ..short };
        assert!(Tokens::default().check(&store, 10).is_err());
        assert!(Tokens::default().check(&short, 10).is_err());
    }
}
