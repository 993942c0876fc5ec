//! Bearer tokens, for users and applications without a certificate.
//!
//! A token is a random string. The cluster stores only its hash, so a disk or a backup reveals no usable token. The
//! string is too long to be guessed, so the hash needs no salt.

use ring::digest::{SHA256, digest};
use ring::rand::{SecureRandom as _, SystemRandom};

use crate::identity::Role;

/// The prefix of every token, which secret scanners can recognise.
pub(crate) const PREFIX: &str = "tinykv_";

/// The number of random bytes in a token.
const RANDOM: usize = 32;

/// Returns a new token, or `None` if the system has no random numbers.
pub fn generate() -> Option<String> {
    Some(format!("{PREFIX}{}", secret()?))
}

/// Returns 64 hexadecimal digits that nobody can guess, or `None` if the system has no random numbers.
pub fn secret() -> Option<String> {
    let mut random = [0; RANDOM];
    SystemRandom::new().fill(&mut random).ok()?;
    let digits = random.iter().map(|byte| format!("{byte:02x}"));
    Some(digits.collect())
}

/// Returns the hash by which the cluster knows a token.
pub fn hash(token: &str) -> Vec<u8> {
    digest(&SHA256, token.as_bytes()).as_ref().to_vec()
}

/// Returns the role with this name, if a token can have it. Stores always need a certificate.
pub(crate) fn role(name: &str) -> Option<Role> {
    let roles = [Role::Admin, Role::Client, Role::Viewer];
    roles.into_iter().find(|role| role.as_str() == name)
}

/// The role of a token that may use only the keys with one prefix, and only through a gateway.
///
/// The prefix is a part of the role's name, as in `write:shop/`. So a server that knows only the plain roles never takes
/// the token for an unlimited one.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Prefix {
    /// It is UTF-8 and not empty, so it covers none of the reserved keys, which begin with the byte 0xff.
    pub text: String,
    /// Whether the token may also change these keys.
    pub may_write: bool,
}

impl Prefix {
    /// Maximum length of the text.
    pub const BYTES_MAX: usize = 256;

    /// Returns the name of the role.
    pub fn role(&self) -> String {
        format!("{}:{}", if self.may_write { "write" } else { "read" }, self.text)
    }

    /// Returns the prefix in the name of a role.
    pub fn parse(role: &str) -> Option<Self> {
        let (access @ ("read" | "write"), text) = role.split_once(':')? else { return None };
        let prefix = Prefix { text: text.to_owned(), may_write: access == "write" };
        (1..=Self::BYTES_MAX).contains(&text.len()).then_some(prefix)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tokens_differ_and_have_the_standard_hash() {
        let one = generate().unwrap();
        let other = generate().unwrap();
        assert_eq!((one.len(), one.starts_with(PREFIX)), (PREFIX.len() + 2 * RANDOM, true));
        assert_ne!(one, other);
        assert_eq!(hash("abc")[..4], [0xba, 0x78, 0x16, 0xbf]);
    }

    #[test]
    fn token_cannot_have_the_store_role() {
        assert_eq!((role("client"), role("store"), role("")), (Some(Role::Client), None, None));
    }
}
