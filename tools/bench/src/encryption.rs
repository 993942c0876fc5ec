//! Certificates for a cluster with encrypted connections.

use std::path::Path;
use std::sync::Arc;

use security::ca::{CertificateAuthority, CertificateFiles};
use security::{Config, CredentialsError, Role, Security};
use slog::{Discard, Logger, o};
use util::clock::{Clock as _, SystemClock};

/// The TLS settings of a cluster's servers and clients. The default is plain text.
#[derive(Clone, Default)]
pub(crate) struct Encryption {
    /// Settings of the servers, as names and values.
    pub(crate) settings: Vec<String>,
    pub(crate) client: Security,
}

impl Encryption {
    /// Makes certificates in a directory.
    pub(crate) fn new(directory: &Path) -> Result<Self, CredentialsError> {
        let now = SystemClock.wall();
        let issuer = CertificateAuthority::create(directory, "bench", now)?;
        let ca = directory.join("ca.pem");
        let CertificateFiles { certificate, key } = issuer.store(&[], now)?;
        let files = [("ca", &ca), ("certificate", &certificate), ("key", &key)];
        let files = files.map(|(name, path)| format!("security.{name}={}", path.display()));
        // The readiness check connects without encryption.
        let settings = files.into_iter().chain(["security.accept-plain=true".to_owned()]).collect();
        let CertificateFiles { certificate, key } = issuer.client("bench", Role::Client, now)?;
        let files = Config { ca, certificate, key, ..Config::default() };
        let log = Logger::root(Discard, o!());
        let client = Security::of_client(&files, Arc::new(SystemClock), log)?;
        Ok(Encryption { settings, client })
    }

    /// Returns the settings of a server, together with others.
    pub(crate) fn with<'a>(&'a self, others: &[&'a str]) -> Vec<&'a str> {
        others.iter().copied().chain(self.settings.iter().map(String::as_str)).collect()
    }
}
