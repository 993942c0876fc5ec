//! Mutual TLS, authentication and authorization.
//!
//! All connections of a cluster use mutual TLS: both ends present a certificate, signed by a CA that the other end
//! trusts. The certificate also determines the roles of its owner.
//!
//! ```text
//!   settings ──► Security ──► Connector ──── TLS, both certificates ────► Acceptor ──► Peer ──► Guard ──► service
//!                  ▲          a client, or a store that connects          a server    identity  authorization
//!   files ─────────┘ reloaded when they change
//! ```
//!
//! - [`Security`] holds the certificates of a process. Without certificates it makes and accepts plain connections,
//!   so callers need no separate code path.
//! - [`identity`] has the roles, and [`permissions`] the permission that each RPC needs.
//! - [`ca`] issues certificates, for `tinykv-ctl cert` and for tests.
//! - A [`token`] replaces the certificate for users and applications that have none.
//!
//! # Limitations
//!
//! An open connection continues when its certificate expires or is revoked. Sessions are not resumed: a new
//! connection always verifies the certificate.

mod acceptor;
mod bearer;
#[cfg(any(test, feature = "ca"))]
pub mod ca;
mod certificate;
mod config;
mod connector;
mod credentials;
mod expiry;
mod explain;
mod guard;
pub mod identity;
mod keyring;
pub mod permissions;
mod rejection;
mod rules;
mod stream;
#[cfg(test)]
mod tests;
pub mod token;
mod tokens;
mod verifier;

use std::fmt;
use std::sync::Arc;

use http::HeaderValue;
use slog::Logger;
use util_core::clock::Clock;

pub use acceptor::{Accepted, Acceptor, Peer};
pub use bearer::{Bearer, ResponseFuture, Watched};
pub use config::{Config, ExposureError, MinTls};
pub use connector::{Connector, is_rejected_handshake};
pub use credentials::CredentialsError;
pub use expiry::Expiry;
pub use guard::{Guard, Guarded};
pub use identity::{Class, Identity, Role};
pub use keyring::TokenSource;
pub use rules::{Roles, Rule, RuleError};
pub use stream::Stream;
pub use tokens::{Token, bearer_token};

use acceptor::Port;
use connector::Target;
use credentials::{Credentials, Usage};
use keyring::Keyring;

/// Installs this crate's crypto provider as the `rustls` default, for libraries that make their own connections.
pub fn provide_cryptography() {
    // An error means that a provider is installed already.
    let _ = credentials::provider().install_default();
}

/// The certificates of a process, or none. Clones share them.
#[derive(Clone, Default)]
pub struct Security(Option<Arc<Keyring>>);

impl Security {
    /// For a process that accepts connections. Its certificate must be that of a store.
    pub fn of_server(
        config: &Config,
        clock: Arc<dyn Clock>,
        log: Logger,
    ) -> Result<Self, CredentialsError> {
        Self::open(config, Usage::Server, clock, log)
    }

    /// For a process that only makes connections.
    pub fn of_client(
        config: &Config,
        clock: Arc<dyn Clock>,
        log: Logger,
    ) -> Result<Self, CredentialsError> {
        Self::open(config, Usage::Client, clock, log)
    }

    /// For the connections of a scheduler to an external etcd, which has a CA of its own.
    pub fn of_etcd(
        config: &Config,
        clock: Arc<dyn Clock>,
        log: Logger,
    ) -> Result<Self, CredentialsError> {
        Self::of_client(config, clock, log)
            .map_err(|error| CredentialsError(explain::for_etcd(&error.0)))
    }

    fn open(
        config: &Config,
        usage: Usage,
        clock: Arc<dyn Clock>,
        log: Logger,
    ) -> Result<Self, CredentialsError> {
        if let Some(problem) = config.validate().first() {
            return Err(CredentialsError(format!("security.{problem}")));
        }
        if !config.is_on() {
            return Ok(Security(None));
        }
        let keyring = Keyring::open(config.clone(), None, usage, clock, log)?;
        Ok(Security(Some(Arc::new(keyring))))
    }

    /// For a process that only makes connections, and presents a token instead of a certificate. Of the settings,
    /// only `ca` and `revoked` apply.
    pub fn of_token(
        config: Config,
        token: TokenSource,
        clock: Arc<dyn Clock>,
        log: Logger,
    ) -> Result<Self, CredentialsError> {
        let keyring = Keyring::open(config, Some(token), Usage::Client, clock, log)?;
        Ok(Security(Some(Arc::new(keyring))))
    }

    /// Whether connections are encrypted.
    pub fn is_on(&self) -> bool {
        self.0.is_some()
    }

    /// Accepts connections for a port that serves gRPC. Every client needs a certificate or a token.
    pub fn acceptor(&self, log: Logger) -> Acceptor {
        Acceptor::new(self.clone(), Port::Grpc, log)
    }

    /// Accepts connections for a port that serves HTTP. A client without a certificate is anonymous, and has no
    /// role.
    pub fn http_acceptor(&self, log: Logger) -> Acceptor {
        Acceptor::new(self.clone(), Port::Http, log)
    }

    /// Accepts connections for a port that serves both gRPC and HTTP/1.1. A client without a certificate is anonymous.
    pub fn mixed_acceptor(&self, log: Logger) -> Acceptor {
        Acceptor::new(self.clone(), Port::Mixed, log)
    }

    /// Connects to stores and schedulers.
    pub fn connector(&self) -> Connector {
        Connector::new(self.clone(), Target::Cluster)
    }

    /// Connects to an external etcd: encrypted if its URL begins with `https`.
    pub fn connector_to_etcd(&self) -> Connector {
        Connector::new(self.clone(), Target::Etcd)
    }

    /// Replaces the tokens that clients may present instead of a certificate.
    pub fn learn_tokens<'a>(&self, tokens: impl IntoIterator<Item = Token<'a>>) {
        if let Some(keyring) = &self.0 {
            keyring.tokens.replace(tokens);
        }
    }

    /// Returns the owner of a valid token.
    pub fn owner_of(&self, token: &str) -> Option<Arc<Identity>> {
        self.0.as_ref()?.owner(&token::hash(token))
    }

    /// Whether the token with this hash is valid.
    fn is_valid(&self, hash: &[u8]) -> bool {
        self.0.as_ref().is_some_and(|keyring| keyring.owner(hash).is_some())
    }

    fn expects_tokens(&self) -> bool {
        self.0.as_ref().is_some_and(|keyring| keyring.expects_tokens())
    }

    /// The header with the token of this process.
    fn token(&self) -> Option<HeaderValue> {
        let keyring = self.0.as_ref().filter(|keyring| keyring.has_token())?;
        keyring.current().token.clone()
    }

    /// When the certificate expires. `None` without certificates.
    pub fn expiry(&self) -> Option<Expiry> {
        self.0.as_ref().map(|keyring| keyring.expiry())
    }

    fn credentials(&self) -> Option<Arc<Credentials>> {
        self.0.as_ref().map(|keyring| keyring.current())
    }

    fn accepts_plain(&self) -> bool {
        self.0.as_ref().is_none_or(|keyring| keyring.config.accept_plain)
    }
}

impl fmt::Debug for Security {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.is_on() { "Security(on)" } else { "Security(off)" })
    }
}

impl PartialEq for Security {
    /// Whether both are off, or share their certificates.
    fn eq(&self, other: &Self) -> bool {
        match (&self.0, &other.0) {
            (Some(ours), Some(theirs)) => Arc::ptr_eq(ours, theirs),
            (None, None) => true,
            (Some(_), None) | (None, Some(_)) => false,
        }
    }
}

impl Eq for Security {}
