//! The settings of a client.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use security::{CredentialsError, Security, TokenSource};
use slog::{Discard, Logger, o};
use util_core::clock::SystemClock;

/// Timeouts and other settings of a client.
///
/// There are two kinds of timeouts: for a single attempt, after which the client tries another peer or
/// server, and for all attempts together, after which the operation fails.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    /// Timeout to connect to a server.
    pub connect: Duration,
    /// Timeout of one attempt of a request to the scheduler.
    pub scheduler_timeout: Duration,
    /// Timeout of all attempts of a request to the scheduler, including the search for the leader.
    pub scheduler_total: Duration,
    /// Timeout of one attempt of a request to a store. It has to be longer than an election, because a store
    /// responds to some requests only after the election. A request of several MiB gets a multiple of it.
    pub store_timeout: Duration,
    /// Timeout of a read, a write, an atomic operation or a lock, including all attempts and the wait for locks.
    pub operation_total: Duration,
    /// Timeout of the commit of a transaction, with all its phases. A prewrite takes at most `operation_total` of it, so
    /// that there is time left to learn the outcome.
    pub commit_total: Duration,
    /// After this time, `transact` does not run the function again. A run in
    /// progress continues.
    pub transact_total: Duration,
    /// How often a watch without changes reports its progress. It must be shorter than `gc.life-time`.
    pub watch_progress: Duration,
    /// Maximum number of attempts of an operation.
    pub attempts_max: u32,
    /// Whether concurrent requests to one store share messages on a stream, if the store supports it. `false`
    /// sends each request as a unary RPC, which costs more on both sides. The guarantees are the same.
    pub batched: bool,
    /// Maximum number of unary RPCs in flight to one store; further ones wait. A request of more than 64 KiB is always unary.
    /// Each unary RPC has buffers of its own for the whole request and the whole response, so this bounds their memory.
    pub unary_max: usize,
    /// Whether long transactions register a service safe point. It outlives the application by up to 30 seconds.
    pub holds_safe_point: bool,
    /// The certificates, if the cluster requires encryption.
    pub security: Security,
}

impl Config {
    /// Enables TLS with a client certificate. Each path is a PEM file: the trusted CAs, the application's certificate,
    /// and its private key. The client reloads changed files.
    pub fn with_certificates(
        self,
        ca: impl AsRef<Path>,
        certificate: impl AsRef<Path>,
        key: impl AsRef<Path>,
    ) -> Result<Self, CredentialsError> {
        let files = security::Config {
            ca: ca.as_ref().to_owned(),
            certificate: certificate.as_ref().to_owned(),
            key: key.as_ref().to_owned(),
            ..security::Config::default()
        };
        let log = Logger::root(Discard, o!());
        let security = Security::of_client(&files, Arc::new(SystemClock), log)?;
        Ok(Config { security, ..self })
    }

    /// Enables TLS and authenticates with a token, which is the text that `tinykv-ctl token create` printed. `ca` is the
    /// PEM file with the trusted CAs.
    pub fn with_token(self, ca: impl AsRef<Path>, token: &str) -> Result<Self, CredentialsError> {
        self.with_token_source(ca.as_ref(), TokenSource::Text(token.to_owned()))
    }

    /// Like [`with_token`](Self::with_token), for a token in a file. The client reloads the file when it changes.
    pub fn with_token_file(
        self,
        ca: impl AsRef<Path>,
        token: impl AsRef<Path>,
    ) -> Result<Self, CredentialsError> {
        self.with_token_source(ca.as_ref(), TokenSource::File(token.as_ref().to_owned()))
    }

    fn with_token_source(self, ca: &Path, token: TokenSource) -> Result<Self, CredentialsError> {
        let log = Logger::root(Discard, o!());
        let clock = Arc::new(SystemClock);
        let files = security::Config { ca: ca.to_owned(), ..security::Config::default() };
        let security = Security::of_token(files, token, clock, log)?;
        Ok(Config { security, ..self })
    }
}

impl Default for Config {
    fn default() -> Self {
        Config {
            connect: Duration::from_secs(2),
            scheduler_timeout: Duration::from_secs(3),
            scheduler_total: Duration::from_secs(10),
            store_timeout: Duration::from_secs(5),
            operation_total: Duration::from_secs(20),
            commit_total: Duration::from_secs(40),
            transact_total: Duration::from_mins(1),
            watch_progress: Duration::from_secs(10),
            attempts_max: 1000,
            batched: true,
            unary_max: 1024,
            holds_safe_point: true,
            security: Security::default(),
        }
    }
}
