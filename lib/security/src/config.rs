//! The TLS settings: the section `security` of a binary's settings.

use std::net::SocketAddr;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use crate::rules::Roles;

/// The settings. Every field is a setting of the same name in kebab case. Without `ca`, `certificate` and `key`,
/// connections are not encrypted.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case", deny_unknown_fields)]
pub struct Config {
    /// PEM file with the trusted CA certificates. Empty disables TLS.
    pub ca: PathBuf,
    /// PEM file with the certificate of this process, followed by intermediate certificates if there are any.
    pub certificate: PathBuf,
    /// PEM file with the private key of `certificate`.
    pub key: PathBuf,
    /// PEM file with the certificate revocation lists (CRLs) of the CAs. Connections with a revoked certificate are
    /// rejected. Empty means that revocation is not checked.
    pub revoked: PathBuf,
    /// Oldest version of TLS that is accepted: `1.2` or `1.3`.
    pub min_tls: MinTls,
    /// Also accept plaintext connections, and fall back to plaintext for servers without TLS. Only for enabling TLS
    /// in a running cluster, server by server.
    pub accept_plain: bool,
    /// Serve other machines without TLS. Every process that reaches the port can then read and change all data.
    pub insecure: bool,
    /// Name of the cluster. Certificates of other clusters are rejected; the name is the organisation (`O`) in a
    /// certificate. Empty means the name in `certificate`, and `*` accepts every name.
    pub cluster: String,
    /// Roles of certificates.
    pub roles: Roles,
}

/// The oldest version of TLS that is accepted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum MinTls {
    /// TLS 1.2, for clients that do not support the newest version.
    #[serde(rename = "1.2")]
    Tls12,
    /// TLS 1.3.
    #[default]
    #[serde(rename = "1.3")]
    Tls13,
}

impl Config {
    /// Whether connections are encrypted.
    pub fn is_on(&self) -> bool {
        !self.ca.as_os_str().is_empty()
    }

    /// Returns a message for each invalid setting.
    pub fn validate(&self) -> Vec<String> {
        let files = [("ca", &self.ca), ("certificate", &self.certificate), ("key", &self.key)];
        let (missing, set): (Vec<_>, Vec<_>) =
            files.into_iter().partition(|(_, path)| path.as_os_str().is_empty());
        let names = |files: &[(&str, _)]| {
            let names: Vec<_> = files.iter().map(|(name, _)| *name).collect();
            names.join(" and ")
        };
        if missing.is_empty() {
            return Vec::new();
        }
        if !set.is_empty() {
            let verb = if set.len() == 1 { "does" } else { "do" };
            let missing = names(&missing);
            let set = names(&set);
            return vec![format!(
                "{missing} must name a file, because {set} {verb}; encryption needs ca, \
                 certificate and key"
            )];
        }
        let needs = |is_set: bool, name: &str| {
            is_set.then(|| format!("{name} needs encryption: set ca, certificate and key, too"))
        };
        let revoked = needs(!self.revoked.as_os_str().is_empty(), "revoked");
        revoked.into_iter().chain(needs(self.accept_plain, "accept-plain")).collect()
    }

    /// Whether a server with these settings may listen on an address: without TLS, only on addresses that
    /// other machines do not reach. Otherwise the error says what to do.
    pub fn check_exposure(&self, address: SocketAddr) -> Result<(), ExposureError> {
        if self.is_on() || self.insecure || address.ip().is_loopback() {
            return Ok(());
        }
        Err(ExposureError(address))
    }
}

/// Other machines would reach a port without TLS.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "{0} can be reached by other machines, and connections are not encrypted; set \
     security.ca, security.certificate and security.key, or give every process that \
     reaches the port full access with --insecure"
)]
pub struct ExposureError(SocketAddr);

#[cfg(test)]
mod tests {
    use util::settings::{Origin, Settings};

    use super::*;

    fn config(text: &str) -> Config {
        toml::from_str(text).unwrap()
    }

    #[test]
    fn half_a_configuration_is_rejected() {
        let cases = [
            ("", ""),
            ("ca = 'a'\ncertificate = 'b'\nkey = 'c'\naccept-plain = true", ""),
            ("ca = 'a'\ncertificate = 'b'", "key must name a file, because ca and certificate do"),
            ("key = 'c'", "ca and certificate must name a file, because key does"),
            ("revoked = 'r'", "revoked needs encryption: set ca, certificate and key, too"),
            ("accept-plain = true", "accept-plain needs encryption"),
        ];
        for (text, expected) in cases {
            let problems = config(text).validate();
            assert!(problems.len() <= 1, "{problems:?}");
            let problem = problems.first().cloned().unwrap_or_default();
            assert!(problem.starts_with(expected) && problem.is_empty() == expected.is_empty());
        }
    }

    #[test]
    fn settings_come_from_all_layers() {
        let flag = || Origin::Flag("--set".to_owned());
        let mut settings = Settings::defaults(&Config::default());
        settings.set("min-tls", "1.2", flag()).unwrap();
        settings.set("roles.admin", "CN=ada, O=shop + CN=bob", flag()).unwrap();
        let read: Config = settings.read().unwrap();
        let admin = ["CN=ada", "O=shop + CN=bob"].map(|rule| rule.parse().unwrap());
        assert_eq!((read.min_tls, &read.roles.admin[..]), (MinTls::Tls12, &admin[..]));
        settings.set("roles.admin", "ada", flag()).unwrap();
        let error = settings.read::<Config>().unwrap_err().to_string();
        assert!(error.contains("\"ada\" is not a rule; write CN="), "{error}");
    }

    #[test]
    fn without_encryption_only_this_machine_is_served() {
        let config = Config::default();
        let outside = "0.0.0.0:1".parse().unwrap();
        assert_eq!(config.check_exposure("127.0.0.1:1".parse().unwrap()), Ok(()));
        assert!(config.check_exposure(outside).unwrap_err().to_string().contains("--insecure"));
        assert_eq!(Config { insecure: true, ..config.clone() }.check_exposure(outside), Ok(()));
        assert_eq!(Config { ca: "a".into(), ..config }.check_exposure(outside), Ok(()));
    }
}
