//! The certificates of a playground with TLS. They stay in its directory, with the CA that issued them.

use std::path::Path;

use ctl::args::Files;
use security::ca::{CertificateAuthority, CertificateFiles};
use security::{CredentialsError, Role};
use util::clock::{Clock as _, SystemClock};

/// The certificates of the servers, and of the user of the playground.
#[derive(Default)]
pub(crate) struct Certificates {
    pub(crate) servers: Files,
    pub(crate) user: Files,
}

impl Certificates {
    /// Issues new certificates. The CA may exist from an earlier start.
    pub(crate) fn make(dir: &Path) -> Result<Self, CredentialsError> {
        let directory = dir.join("certificates");
        let now = SystemClock.wall();
        let ca = if directory.join("ca.pem").exists() {
            CertificateAuthority::open(&directory)?
        } else {
            CertificateAuthority::create(&directory, "playground", now)?
        };
        let files = |made: CertificateFiles| Files {
            ca: Some(directory.join("ca.pem")),
            certificate: Some(made.certificate),
            key: Some(made.key),
            ..Files::default()
        };
        Ok(Certificates {
            servers: files(ca.store(&[], now)?),
            user: files(ca.client("playground", Role::Admin, now)?),
        })
    }

    /// Returns the settings of the servers.
    pub(crate) fn settings(&self) -> Vec<String> {
        let Files { ca, certificate, key, .. } = &self.servers;
        let named = [("ca", ca), ("certificate", certificate), ("key", key)];
        let setting = |(name, path): (&str, &Option<std::path::PathBuf>)| {
            path.as_ref().map(|path| format!("security.{name}={}", path.display()))
        };
        named.into_iter().filter_map(setting).collect()
    }
}
