//! Roles, and what each may do.
//!
//! | role | status | data | administration | registration | raft | ids | splits | locks | repairs |
//! |---|---|---|---|---|---|---|---|---|---|
//! | store | yes | | | yes | yes | yes | yes | yes | yes |
//! | admin | yes | yes | yes | | | yes | yes | yes | yes |
//! | client | yes | yes | | | | | | yes | |
//! | viewer | yes | | | | | | | | |
//!
//! An administrator may read and write data, because restoring and repairing a cluster need it. No user has the role
//! of a store: a forged Raft message can lose data of all clients.

use std::fmt;

use crate::token::{self, Prefix};

/// The role of a certificate or a token.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Role {
    /// A store or a scheduler.
    Store,
    /// A person or a tool that changes the cluster.
    Admin,
    /// An application that reads and writes data.
    Client,
    /// A person or a tool that only reads the state of the cluster.
    Viewer,
}

impl Role {
    /// All roles.
    pub const ALL: [Role; 4] = [Role::Store, Role::Admin, Role::Client, Role::Viewer];

    /// The name of the role in settings and commands.
    pub fn as_str(self) -> &'static str {
        match self {
            Role::Store => "store",
            Role::Admin => "admin",
            Role::Client => "client",
            Role::Viewer => "viewer",
        }
    }

    /// Whether the role permits requests of a class.
    pub fn may(self, class: Class) -> bool {
        match class {
            Class::Status | Class::Gateways | Class::Login => true,
            Class::Data | Class::Keys => matches!(self, Role::Admin | Role::Client),
            Class::Administration => self == Role::Admin,
            Class::Registration | Class::Raft => self == Role::Store,
            Class::Ids | Class::Splits | Class::Repairs => {
                matches!(self, Role::Store | Role::Admin)
            }
            Class::Locks => self != Role::Viewer,
        }
    }
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// A class of requests that need the same permission.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Class {
    /// Reads the state of the cluster: its members, regions, metrics.
    Status,
    /// Reads or writes data.
    Data,
    /// Changes regions, the safe point, members or settings.
    Administration,
    /// Registers stores and reports their state.
    Registration,
    /// Carries Raft messages and snapshots.
    Raft,
    /// Allocates ids for stores, regions and peers, and adds schedulers.
    Ids,
    /// Splitting a region, for an administrator or on behalf of one.
    Splits,
    /// Gets timestamps, lists and resolves locks, and deletes ranges, as servers do. This shows keys, but no values.
    Locks,
    /// Compares and removes replicas and stores. A store does so when its files are corrupt.
    Repairs,
    /// Reads or writes data at a gateway, which can enforce a [`Prefix`].
    Keys,
    /// Asks a gateway for its version and for the other gateways, as etcd's clients do.
    Gateways,
    /// Presents a password, before the client has any identity.
    Login,
}

impl Class {
    /// The classes of stores and schedulers.
    pub const ALL: [Class; 9] = [
        Class::Status,
        Class::Data,
        Class::Administration,
        Class::Registration,
        Class::Raft,
        Class::Ids,
        Class::Splits,
        Class::Locks,
        Class::Repairs,
    ];
}

impl fmt::Display for Class {
    /// Completes the sentence "the certificate does not permit ...".
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Class::Login => "signing in",
            Class::Status | Class::Gateways => "reading the state of the cluster",
            Class::Data | Class::Keys => "reading and writing data",
            Class::Administration => "administration",
            Class::Registration => "registering a store",
            Class::Raft => "Raft messages",
            Class::Ids => "taking ids and adding schedulers",
            Class::Splits => "splitting regions",
            Class::Locks => "taking timestamps and resolving locks",
            Class::Repairs => "administration of replicas and stores",
        })
    }
}

/// The authenticated identity of the remote end.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Identity {
    name: String,
    roles: Vec<Role>,
    prefix: Option<Prefix>,
    is_server: bool,
}

impl Identity {
    /// The owner of a certificate.
    pub(crate) fn new(name: &str, roles: Vec<Role>) -> Self {
        Identity { name: name.to_owned(), roles, prefix: None, is_server: false }
    }

    /// Notes whether a server may present the certificate.
    pub(crate) fn of_server(self, is_server: bool) -> Self {
        Identity { is_server, ..self }
    }

    /// Whether this may be a gateway. A gateway has the role of an application, but the certificate of a server.
    pub fn may_be_gateway(&self) -> bool {
        self.is_plain() || (self.is_server && self.may(Class::Data))
    }

    /// The owner of a token, if the name of its role is valid.
    pub fn of_token(name: &str, role: &str) -> Option<Self> {
        let roles = Vec::from_iter(token::role(role));
        let prefix = Prefix::parse(role);
        (!roles.is_empty() || prefix.is_some()).then(|| Identity {
            name: format!("token {name}"),
            roles,
            prefix,
            is_server: false,
        })
    }

    /// The keys to which a token is limited. Such a token has none of the [`roles`](Self::roles).
    pub fn prefix(&self) -> Option<&Prefix> {
        self.prefix.as_ref()
    }

    /// The other end of a connection without TLS, where the settings allow such connections. It has all
    /// roles, as in a cluster without certificates.
    pub(crate) fn unverified() -> Self {
        Identity::new("unverified", Role::ALL.to_vec())
    }

    /// The other end of an encrypted connection that presents no certificate. Only status ports accept it.
    pub(crate) fn anonymous() -> Self {
        Identity::new("anonymous", Vec::new())
    }

    /// Whether the other end has presented no certificate.
    pub(crate) fn is_anonymous(&self) -> bool {
        *self == Identity::anonymous()
    }

    /// Whether the connection is not encrypted.
    pub fn is_plain(&self) -> bool {
        *self == Identity::unverified()
    }

    /// The name in the certificate, for logs.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The roles. A certificate may have several.
    pub fn roles(&self) -> &[Role] {
        &self.roles
    }

    /// Whether this identity may send requests of a class.
    pub fn may(&self, class: Class) -> bool {
        class == Class::Login
            || (self.prefix.is_some() && matches!(class, Class::Keys | Class::Gateways))
            || self.roles.iter().any(|role| role.may(class))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_role_may_do_what_the_table_says() {
        let head = include_str!("identity.rs").lines().skip(2).take(6);
        let rows = head.map(|line| line.trim_start_matches("//!").split('|').map(str::trim));
        let table: Vec<Vec<&str>> = rows.map(Iterator::collect).collect();
        for (role, row) in Role::ALL.iter().zip(&table[2..]) {
            assert_eq!(row[1], role.as_str());
            for (class, cell) in Class::ALL.iter().zip(&row[2..]) {
                assert_eq!(role.may(*class), *cell == "yes", "{role} and {class}");
            }
        }
        assert_eq!(
            table[0][2..11],
            [
                "status",
                "data",
                "administration",
                "registration",
                "raft",
                "ids",
                "splits",
                "locks",
                "repairs"
            ]
        );
    }

    #[test]
    fn a_token_with_a_prefix_works_only_at_gateways() {
        let limited = Identity::of_token("shop", "write:shop/").unwrap();
        assert!(limited.may(Class::Keys) && !Class::ALL.iter().any(|class| limited.may(*class)));
        assert!(
            ["write:", "admin:a", "store"]
                .iter()
                .all(|role| Identity::of_token("a", role).is_none())
        );
    }

    #[test]
    fn several_roles_add_up() {
        let both = Identity::new("both", vec![Role::Viewer, Role::Store]);
        assert!(both.may(Class::Raft) && both.may(Class::Status) && !both.may(Class::Data));
        assert!(Class::ALL.iter().all(|class| Identity::unverified().may(*class)));
        assert!(!Class::ALL.iter().any(|class| Identity::anonymous().may(*class)));
    }
}
