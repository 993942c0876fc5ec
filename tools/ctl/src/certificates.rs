//! Issues the certificates of a cluster. These commands need only the directory of the CA.

use std::path::{Path, PathBuf};

use clap::{Args, Subcommand, ValueEnum};
use security::ca::{CertificateAuthority, CertificateFiles, Revoked};
use security::{CredentialsError, Role};
use util::clock::{Clock as _, SystemClock};

use crate::Result;
use crate::error::CtlError;
use crate::output::{Cell, Output};

/// The arguments of `cert`.
#[derive(Clone, Debug, PartialEq, Eq, Args)]
pub struct Cert {
    /// Directory of the certificate authority (CA). New certificates are written into it.
    #[arg(long, global = true, default_value = "certificates", value_name = "DIR")]
    pub directory: PathBuf,
    /// The command.
    #[command(subcommand)]
    pub command: CertCommand,
}

/// A command on the CA of a cluster.
#[derive(Clone, Debug, PartialEq, Eq, Subcommand)]
pub enum CertCommand {
    /// Create a certificate authority (CA) for a new cluster. Every process of the cluster needs its file ca.pem.
    Init {
        /// Name of the cluster. Processes reject certificates of clusters with other names.
        cluster: String,
    },
    /// Issue a certificate for a store or a scheduler.
    Store {
        /// Names and IP addresses under which others reach the server; `localhost` is always included.
        hosts: Vec<String>,
    },
    /// Issue a certificate for a gateway, which reads and writes data for others.
    Gateway {
        /// Names and IP addresses under which others reach the gateway; `localhost` is always included.
        hosts: Vec<String>,
    },
    /// Issue a certificate for a user or an application.
    Client {
        /// Name of the user or the application, which the servers write into their logs.
        name: String,
        /// What the owner of the certificate may do.
        #[arg(long, value_enum, default_value_t)]
        role: ClientRole,
    },
    /// Replace the CA. Its file ca.pem then contains the new and the previous one.
    Rotate {
        /// Remove the previous CA from ca.pem, once all certificates are new.
        #[arg(long)]
        finish: bool,
    },
    /// Revoke a certificate, and all earlier ones with the same role and name.
    ///
    /// Every server needs the written list as its setting `security.revoked`.
    Revoke {
        /// PEM file with the certificate.
        certificate: PathBuf,
        /// Revoke only the earlier certificates, which this one has replaced.
        #[arg(long)]
        replaced: bool,
    },
}

/// The role of a user or an application.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum ClientRole {
    /// Also change regions, members and the safe point.
    Admin,
    /// Read and write data.
    #[default]
    Client,
    /// Read the state of the cluster, and no data.
    Viewer,
}

impl From<ClientRole> for Role {
    fn from(role: ClientRole) -> Role {
        match role {
            ClientRole::Admin => Role::Admin,
            ClientRole::Client => Role::Client,
            ClientRole::Viewer => Role::Viewer,
        }
    }
}

impl From<CredentialsError> for CtlError {
    fn from(error: CredentialsError) -> Self {
        // The message says what to do.
        CtlError::failed(error.to_string())
    }
}

/// Runs a command.
pub(crate) fn run(args: &Cert) -> Result<Output> {
    let directory = &args.directory;
    let now = SystemClock.wall();
    let file = |name, path: &Path| (name, Cell::Text(path.display().to_string()));
    let ca_file = || file("ca", &directory.join("ca.pem"));
    let written = |made: CertificateFiles| {
        vec![ca_file(), file("certificate", &made.certificate), file("key", &made.key)]
    };
    let ca = || CertificateAuthority::open(directory);
    let fields = match &args.command {
        CertCommand::Init { cluster } => {
            CertificateAuthority::create(directory, cluster, now)?;
            vec![ca_file(), file("key", &directory.join("ca-key.pem"))]
        }
        CertCommand::Store { hosts } => written(ca()?.store(hosts, now)?),
        CertCommand::Gateway { hosts } => written(ca()?.gateway(hosts, now)?),
        CertCommand::Client { name, role } => written(ca()?.client(name, (*role).into(), now)?),
        CertCommand::Rotate { finish } => {
            if *finish {
                ca()?.retire_previous()?;
            } else {
                ca()?.rotate(now)?;
            }
            vec![ca_file()]
        }
        CertCommand::Revoke { certificate, replaced } => {
            let Revoked { list, count } = if *replaced {
                ca()?.revoke_replaced(certificate, now)?
            } else {
                ca()?.revoke(certificate, now)?
            };
            vec![file("revoked", &list), ("certificates", Cell::Number(count as u64))]
        }
    };
    Ok(Output::Record(fields))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ca_issues_rotates_and_revokes_certificates() {
        let home = tempfile::tempdir().unwrap();
        let directory = home.path().join("certificates");
        let run = |command| run(&Cert { directory: directory.clone(), command });
        let store = || CertCommand::Store { hosts: vec!["10.0.0.1".to_owned()] };
        let rejected = run(store()).unwrap_err();
        assert!(rejected.what.contains("ca.pem"), "{rejected}");
        run(CertCommand::Init { cluster: "shop".to_owned() }).unwrap();
        let Output::Record(fields) = run(store()).unwrap() else { panic!("it lists files") };
        for (name, cell) in &fields {
            let Cell::Text(path) = cell else { panic!("{name} is a path") };
            assert!(Path::new(path).is_file(), "{name}: {path}");
        }
        run(CertCommand::Gateway { hosts: Vec::new() }).unwrap();
        assert!(directory.join("client-localhost.pem").is_file());
        let name = "ada".to_owned();
        let role = ClientRole::Admin;
        run(CertCommand::Client { name, role }).unwrap();
        let certificate = directory.join("admin-ada.pem");
        let revoke =
            |replaced| run(CertCommand::Revoke { certificate: certificate.clone(), replaced });
        assert!(revoke(true).unwrap_err().what.contains("no earlier certificate"));
        revoke(false).unwrap();
        assert!(directory.join("revoked.pem").is_file());
        let cas = || {
            let text = std::fs::read_to_string(directory.join("ca.pem")).unwrap();
            text.matches("BEGIN CERTIFICATE").count()
        };
        for (finish, expected) in [(false, 2), (true, 1)] {
            run(CertCommand::Rotate { finish }).unwrap();
            assert_eq!(cas(), expected);
            let keys = std::fs::read_to_string(directory.join("ca-key.pem")).unwrap();
            assert_eq!(keys.matches("-----BEGIN").count(), expected);
        }
    }
}
