//! The certificates of a playground with TLS. They stay in its directory, with the CA that issued them.

use std::path::Path;

use ctl::args::Files;
use security::ca::{CertificateAuthority, CertificateFiles};
use security::{CredentialsError, Role};
use util::clock::{Clock as _, SystemClock};

/// The certificates of the servers, and of the user of the playground.
#[derive(Default)]
pub(crate) struct Certificates {
    /// The values of `--set` for the stores.
    pub(crate) store_settings: Vec<String>,
    /// The values of `--set` for the schedulers.
    pub(crate) scheduler_settings: Vec<String>,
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
        let store_settings = settings("security", &cluster, ca.store(&[], now)?);
        let etcd_settings = settings("etcd", &etcd, etcd_ca.store(&[], now)?);
        let scheduler_settings = [store_settings.clone(), etcd_settings].concat();
        let made = ca.client("playground", Role::Admin, now)?;
        let user = Files {
            ca: Some(cluster.join("ca.pem")),
            certificate: Some(made.certificate),
            key: Some(made.key),
            ..Files::default()
        };
        Ok(Certificates { store_settings, scheduler_settings, user })
    }
}

/// Returns the settings that name a certificate, its key, and the CA in `directory`.
fn settings(section: &str, directory: &Path, made: CertificateFiles) -> Vec<String> {
    let files =
        [("ca", directory.join("ca.pem")), ("certificate", made.certificate), ("key", made.key)];
    files.map(|(name, path)| format!("{section}.{name}={}", path.display())).into()
}
