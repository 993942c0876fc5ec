//! The certificates of a playground with TLS. They stay in its directory, with the CA that issued them.

use std::path::Path;

use ctl::args::Files;
use security::ca::{CertificateAuthority, CertificateFiles};
use security::{CredentialsError, Role};
use util::clock::{Clock as _, SystemClock};

/// The certificates of the servers, and of the user of the playground.
#[derive(Default)]
pub(crate) struct Certificates {
    servers: Files,
    etcd: Files,
    pub(crate) user: Files,
}

impl Certificates {
    /// Issues new certificates. The CA may exist from an earlier start.
    pub(crate) fn make(dir: &Path) -> Result<Self, CredentialsError> {
        let now = SystemClock.wall();
        let cluster = dir.join("certificates");
        let etcd = cluster.join("etcd");
        let ca = CertificateAuthority::open_or_create(&cluster, "playground", now)?;
        let etcd_ca = CertificateAuthority::open_or_create(&etcd, "etcd", now)?;
        let files = |directory: &Path, made: CertificateFiles| Files {
            ca: Some(directory.join("ca.pem")),
            certificate: Some(made.certificate),
            key: Some(made.key),
            ..Files::default()
        };
        Ok(Certificates {
            servers: files(&cluster, ca.store(&[], now)?),
            etcd: files(&etcd, etcd_ca.store(&[], now)?),
            user: files(&cluster, ca.client("playground", Role::Admin, now)?),
        })
    }

    /// Returns the settings of the stores.
    pub(crate) fn settings(&self) -> Vec<String> {
        section("security", &self.servers)
    }

    /// Returns the settings of the schedulers.
    pub(crate) fn scheduler_settings(&self) -> Vec<String> {
        [self.settings(), section("etcd", &self.etcd)].concat()
    }
}

fn section(section: &str, Files { ca, certificate, key, .. }: &Files) -> Vec<String> {
    let named = [("ca", ca), ("certificate", certificate), ("key", key)];
    let setting = |(name, path): (&str, &Option<std::path::PathBuf>)| {
        path.as_ref().map(|path| format!("{section}.{name}={}", path.display()))
    };
    named.into_iter().filter_map(setting).collect()
}
