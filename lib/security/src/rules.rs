//! Rules that give roles to certificates.
//!
//! A rule is a list of conditions on the fields of a certificate, and `*` stands for any text:
//!
//! ```text
//! OU=tinykv-store                                      what `tinykv-ctl cert store` writes
//! URI=spiffe://example.org/tinykv/*                    a subject alternative name with this prefix
//! O=shop + CN=*.db.example.org                         both conditions must hold
//! ```

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::certificate::{Certificate, Field};
use crate::identity::{Identity, Role};

/// The separator between the conditions of a rule.
const AND: &str = " + ";

/// A condition on certificates.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Rule(Vec<(Field, String)>);

/// Why a text is not a rule.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "{0:?} is not a rule; write CN=, O=, OU=, DNS= or URI= and a value, such as OU=tinykv-store"
)]
pub struct RuleError(String);

impl Rule {
    /// The rule that matches the certificates that `tinykv-ctl cert` issues for a role.
    fn of_unit(role: Role) -> Self {
        Rule(vec![(Field::Unit, unit(role))])
    }

    fn matches(&self, certificate: &Certificate) -> bool {
        let holds = |(field, pattern): &(Field, String)| {
            certificate.values(*field).any(|value| fits(pattern, value))
        };
        self.0.iter().all(holds)
    }
}

/// The organisational unit that certificates of `tinykv-ctl cert` have for a role.
pub(crate) fn unit(role: Role) -> String {
    format!("tinykv-{role}")
}

/// Whether a value matches a pattern in which `*` stands for any text.
fn fits(pattern: &str, value: &str) -> bool {
    let Some((start, rest)) = pattern.split_once('*') else { return pattern == value };
    let Some(mut value) = value.strip_prefix(start) else { return false };
    let (middle, end) = rest.rsplit_once('*').unwrap_or(("", rest));
    // Matching each part as early as possible leaves the most room for the next ones.
    for part in middle.split('*') {
        let Some(place) = value.find(part) else { return false };
        value = &value[place + part.len()..];
    }
    value.ends_with(end)
}

impl FromStr for Rule {
    type Err = RuleError;

    fn from_str(text: &str) -> Result<Self, RuleError> {
        let condition = |part: &str| {
            let (field, value) = part.split_once('=')?;
            let value = value.trim();
            Some((Field::named(field.trim())?, (!value.is_empty()).then(|| value.to_owned())?))
        };
        let conditions: Option<Vec<_>> = text.split(AND).map(condition).collect();
        conditions.map(Rule).ok_or_else(|| RuleError(text.to_owned()))
    }
}

impl TryFrom<String> for Rule {
    type Error = RuleError;

    fn try_from(text: String) -> Result<Self, RuleError> {
        text.parse()
    }
}

impl fmt::Display for Rule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let conditions = self.0.iter().map(|(field, value)| format!("{}={value}", field.as_str()));
        f.write_str(&conditions.collect::<Vec<_>>().join(AND))
    }
}

impl From<Rule> for String {
    fn from(rule: Rule) -> String {
        rule.to_string()
    }
}

/// Which certificates have which role. A certificate has a role if one of the role's rules matches.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case", deny_unknown_fields)]
pub struct Roles {
    /// Rules for certificates of stores and schedulers, which may send Raft messages.
    pub store: Vec<Rule>,
    /// Rules for certificates that may change regions, the safe point and members, and may read and write data.
    pub admin: Vec<Rule>,
    /// Rules for certificates that may read and write data.
    pub client: Vec<Rule>,
    /// Rules for certificates that may only read the state of the cluster.
    pub viewer: Vec<Rule>,
}

impl Default for Roles {
    fn default() -> Self {
        let [store, admin, client, viewer] = Role::ALL.map(|role| vec![Rule::of_unit(role)]);
        Roles { store, admin, client, viewer }
    }
}

impl Roles {
    fn of(&self, certificate: &Certificate) -> Vec<Role> {
        let rules = |role| match role {
            Role::Store => &self.store,
            Role::Admin => &self.admin,
            Role::Client => &self.client,
            Role::Viewer => &self.viewer,
        };
        let has = |role: &Role| rules(*role).iter().any(|rule| rule.matches(certificate));
        Role::ALL.into_iter().filter(has).collect()
    }
}

/// Which organisation certificates must have.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Cluster {
    Any,
    Only(Option<String>),
}

/// Decides whether a certificate belongs to the cluster, and which roles it has.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Rules {
    cluster: Cluster,
    roles: Roles,
}

/// Why a verified certificate is rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum IdentityError {
    #[error("the certificate is malformed")]
    Malformed,
    #[error(
        "{name} has a certificate of {}, and this is {}; use a certificate of this cluster, or set \
         security.cluster", cluster(.found.as_ref()), cluster(.wanted.as_ref())
    )]
    OfOtherCluster { name: String, found: Option<String>, wanted: Option<String> },
    #[error("{0} has no role in this cluster: no rule in security.roles matches its certificate")]
    WithoutRole(String),
    #[error("{0} is neither a store nor a scheduler: its certificate has another role")]
    NoStore(String),
}

fn cluster(name: Option<&String>) -> String {
    name.map_or_else(
        || "a cluster without a name".to_owned(),
        |name| format!("the cluster {name:?}"),
    )
}

impl Rules {
    /// Rules for the cluster that the settings name. Without a name, it is the cluster of our own certificate.
    pub(crate) fn new(cluster: &str, roles: &Roles, own: &Certificate) -> Self {
        let cluster = match cluster {
            "" => Cluster::Only(own.organisation().map(str::to_owned)),
            "*" => Cluster::Any,
            name => Cluster::Only(Some(name.to_owned())),
        };
        Rules { cluster, roles: roles.clone() }
    }

    /// Rules for a process without a certificate, which does not know the name of its cluster.
    pub(crate) fn of_any_cluster() -> Self {
        Rules { cluster: Cluster::Any, roles: Roles::default() }
    }

    /// Reads a certificate, and rejects one of another cluster.
    pub(crate) fn admit(&self, der: &[u8]) -> Result<Certificate, IdentityError> {
        let certificate = Certificate::read(der).ok_or(IdentityError::Malformed)?;
        let found = certificate.organisation();
        match &self.cluster {
            Cluster::Only(wanted) if wanted.as_deref() != found => {
                Err(IdentityError::OfOtherCluster {
                    name: certificate.name().to_owned(),
                    found: found.map(str::to_owned),
                    wanted: wanted.clone(),
                })
            }
            Cluster::Any | Cluster::Only(_) => Ok(certificate),
        }
    }

    /// Rejects a server without the role `store`. Certificates of other tools may have no role at all.
    pub(crate) fn admit_server(&self, der: &[u8]) -> Result<(), IdentityError> {
        let certificate = self.admit(der)?;
        let roles = self.roles.of(&certificate);
        if roles.is_empty() || roles.contains(&Role::Store) {
            return Ok(());
        }
        Err(IdentityError::NoStore(certificate.name().to_owned()))
    }

    /// Returns the identity of a certificate. Rejects one without a role.
    pub(crate) fn identify(&self, der: &[u8]) -> Result<Identity, IdentityError> {
        let certificate = self.admit(der)?;
        let name = certificate.name();
        let roles = self.roles.of(&certificate);
        if roles.is_empty() {
            return Err(IdentityError::WithoutRole(name.to_owned()));
        }
        Ok(Identity::new(name, roles).of_server(certificate.is_for_servers))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pattern_fits_whole_values() {
        let cases = [
            ("a", "a", true),
            ("a", "ab", false),
            ("a*", "ab", true),
            ("*b", "ab", true),
            ("*b", "ba", false),
            ("a*a", "a", false),
            ("a*a", "aa", true),
            ("a*b*c", "a-bb-c", true),
            ("a*b*c", "a-c", false),
            ("*ab*ab*", "abab", true),
            ("*ab*ab*", "aba", false),
            ("*", "", true),
            ("**", "x", true),
        ];
        for (pattern, value, expected) in cases {
            assert_eq!(fits(pattern, value), expected, "{pattern} {value}");
        }
    }

    #[test]
    fn rules_are_read_as_they_are_printed() {
        for text in ["OU=tinykv-store", "O=shop + CN=*.db", "URI=spiffe://a/b?c=d+e"] {
            assert_eq!(text.parse::<Rule>().unwrap().to_string(), text);
        }
        for text in ["", "store", "ou=store", "OU=", "OU=a + b", "OU=a + "] {
            let error = text.parse::<Rule>().unwrap_err().to_string();
            assert!(error.starts_with(&format!("{text:?} is not a rule")), "{error}");
        }
    }
}
