//! Issues the certificates of a cluster: the functions behind `tinykv-ctl cert`.
//!
//! A certificate authority (CA) is a directory:
//!
//! ```text
//! ca.pem                  certificate of the CA; every process of the cluster gets a copy
//! ca-key.pem              its key, which signs certificates; keep it offline
//! store-10.0.0.1.pem      certificate of a store or a scheduler, and beside it
//! store-10.0.0.1-key.pem  its key
//! admin-ada.pem, ...      the same for users and applications, by their role
//! issued.pem              all certificates that were ever issued, the oldest first
//! revoked.pem             the certificate revocation lists (CRLs), after the first revocation
//! ```
//!
//! Reissuing a certificate replaces its files. Only the owner of the files can read the keys.
//!
//! Every certificate that the processes accept can be revoked. So the directory keeps replaced certificates, and
//! `ca-key.pem` keeps the key of a previous CA for as long as `ca.pem` contains this CA.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::fs::{self, OpenOptions};
use std::io::{self, Write as _};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, DistinguishedName,
    DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyIdMethod, KeyPair, KeyUsagePurpose,
    PKCS_ECDSA_P256_SHA256, PublicKeyData as _, RevokedCertParams, SanType, SerialNumber,
    date_time_ymd,
};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer};
use rustls::server::ParsedCertificate;
use x509_parser::parse_x509_crl;

use crate::certificate::{Certificate, Field, unix_time};
use crate::credentials::CredentialsError;
use crate::identity::Role;
use crate::rules::unit;

/// The names of the files of a CA.
const CA: &str = "ca.pem";
const CA_KEY: &str = "ca-key.pem";
const ISSUED: &str = "issued.pem";
const REVOKED: &str = "revoked.pem";

const DAY: Duration = Duration::from_hours(24);

/// How long certificates are valid. Replacing a CA touches every process, so it lasts longer.
const CA_VALIDITY: Duration = Duration::from_hours(24 * 3650);
const CERTIFICATE_VALIDITY: Duration = Duration::from_hours(24 * 365);

/// Certificates are backdated by this duration, for machines whose clocks are behind.
const CLOCK_SKEW_MAX: Duration = DAY;

/// The maximum length of an organisation name in X.509.
const CLUSTER_NAME_MAX: usize = 64;

/// Unix file modes.
const BY_OWNER: u32 = 0o600;
const BY_ALL: u32 = 0o644;

/// A CA that signs certificates.
pub struct CertificateAuthority {
    directory: PathBuf,
    /// The cluster name in new certificates.
    cluster: String,
    own: Certificate,
    issuer: Issuer<'static, KeyPair>,
}

/// The files of an issued certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CertificateFiles {
    /// The certificate, for `security.certificate`.
    pub certificate: PathBuf,
    /// Its key, for `security.key`.
    pub key: PathBuf,
}

/// The result of a revocation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Revoked {
    /// The list of all revoked certificates, for `security.revoked` of each process.
    pub list: PathBuf,
    /// The number of certificates that this revocation covers.
    pub count: usize,
}

fn failed(path: &Path, error: &impl ToString) -> CredentialsError {
    CredentialsError(format!("cannot use {}: {}", path.display(), error.to_string()))
}

/// A new key of the kind with the fastest handshakes that all TLS libraries support. With the default of `rcgen`, a
/// handshake takes ten times as long.
fn new_key() -> Result<KeyPair, rcgen::Error> {
    KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)
}

/// Sets the validity period, backdated for clock skew.
fn set_validity(params: &mut CertificateParams, begins: Duration, ends: Duration) {
    let start = date_time_ymd(1970, 1, 1);
    params.not_before = start + begins.saturating_sub(CLOCK_SKEW_MAX);
    params.not_after = start + ends;
}

impl CertificateAuthority {
    /// Creates a CA for a cluster of this name, in a directory without one. `now` is the time since the Unix epoch.
    pub fn create(
        directory: &Path,
        cluster: &str,
        now: Duration,
    ) -> Result<Self, CredentialsError> {
        check_cluster(cluster)?;
        let path = directory.join(CA_KEY);
        if path.exists() {
            return Err(CredentialsError(format!(
                "there is a CA in {} already; choose another directory, or replace it with \
                 tinykv-ctl cert rotate",
                directory.display()
            )));
        }
        let created = fs::DirBuilder::new().recursive(true).mode(0o700).create(directory);
        created.map_err(|error| failed(directory, &error))?;
        Self::write(directory, cluster, now, "")
    }

    /// Replaces the key and the certificate of a CA. The processes also trust the previous CA until
    /// [`CertificateAuthority::retire_previous`]; so first copy `ca.pem` to all of them, then reissue all certificates.
    pub fn rotate(self, now: Duration) -> Result<Self, CredentialsError> {
        let path = self.directory.join(CA);
        let previous = fs::read_to_string(&path).map_err(|error| failed(&path, &error))?;
        let cluster = self.own.organisation().unwrap_or_default();
        Self::write(&self.directory, cluster, now, &previous)
    }

    /// Removes the previous CAs from `ca.pem`. Processes that receive this file reject their certificates.
    pub fn retire_previous(&self) -> Result<(), CredentialsError> {
        let path = self.directory.join(CA);
        let text = fs::read_to_string(&path).map_err(|error| failed(&path, &error))?;
        write(&path, &blocks(&text).next().unwrap_or_default(), BY_ALL)?;
        write(&self.directory.join(CA_KEY), &self.issuer.key().serialize_pem(), BY_OWNER)
    }

    fn write(
        directory: &Path,
        cluster: &str,
        now: Duration,
        previous: &str,
    ) -> Result<Self, CredentialsError> {
        let key = new_key().map_err(|error| failed(directory, &error))?;
        let mut params = CertificateParams::default();
        // Each CA has a distinct name. Otherwise a certificate of the previous CA would fail with a bad signature
        // instead of an unknown issuer.
        let mut name = format!("{cluster} ");
        for byte in params.key_identifier(&key).iter().take(4) {
            write!(name, "{byte:02x}").expect("writing to a string cannot fail");
        }
        params.distinguished_name = subject(cluster, None, &name);
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        set_validity(&mut params, now, now + CA_VALIDITY);
        let own = params.self_signed(&key).map_err(|error| failed(directory, &error))?;
        let keys = directory.join(CA_KEY);
        write(&keys, &format!("{}{}", key.serialize_pem(), read_or_empty(&keys)?), BY_OWNER)?;
        write(&directory.join(CA), &format!("{}{previous}", own.pem()), BY_ALL)?;
        Self::open(directory)
    }

    /// Opens the CA in a directory.
    pub fn open(directory: &Path) -> Result<Self, CredentialsError> {
        Self::with_certificate(directory, &certificates(&directory.join(CA))?[0])
    }

    /// Opens the CA in a directory, or [creates](Self::create) one.
    pub fn open_or_create(
        directory: &Path,
        cluster: &str,
        now: Duration,
    ) -> Result<Self, CredentialsError> {
        if directory.join(CA).exists() {
            Self::open(directory)
        } else {
            Self::create(directory, cluster, now)
        }
    }

    /// Opens one of the CAs in `ca.pem`.
    fn with_certificate(
        directory: &Path,
        der: &CertificateDer<'_>,
    ) -> Result<Self, CredentialsError> {
        let path = directory.join(CA);
        let key_path = directory.join(CA_KEY);
        let own = Certificate::read(der).ok_or_else(|| failed(&path, &"it is malformed"))?;
        let parsed = ParsedCertificate::try_from(der).map_err(|error| failed(&path, &error))?;
        let keys = fs::read_to_string(&key_path).map_err(|error| failed(&key_path, &error))?;
        let key = blocks(&keys)
            .filter_map(|block| KeyPair::from_pem(&block).ok())
            .find(|key| parsed.subject_public_key_info().as_ref() == key.subject_public_key_info());
        let Some(key) = key else {
            let reason = format!("it lacks the key of {:?} in {}", own.name(), path.display());
            return Err(failed(&key_path, &reason));
        };
        let mut params = CertificateParams::default();
        let name = own.values(Field::CommonName).next().unwrap_or_default();
        let cluster = own.organisation().unwrap_or_default().to_owned();
        params.distinguished_name = subject(&cluster, None, name);
        Ok(CertificateAuthority {
            directory: directory.to_owned(),
            cluster,
            own,
            issuer: Issuer::new(params, key),
        })
    }

    /// The same CA, which makes certificates for another cluster from here on. Each of the two clusters rejects
    /// the certificates of the other one.
    #[cfg(any(test, feature = "testing"))]
    pub fn of_cluster(self, cluster: &str) -> Result<Self, CredentialsError> {
        check_cluster(cluster)?;
        Ok(CertificateAuthority { cluster: cluster.to_owned(), ..self })
    }

    /// Issues a certificate for a store or a scheduler, valid for these host names and IP addresses, and for
    /// `localhost`.
    pub fn store(
        &self,
        hosts: &[String],
        now: Duration,
    ) -> Result<CertificateFiles, CredentialsError> {
        self.server(Role::Store, hosts, now)
    }

    /// Issues a certificate for a gateway, valid for these host names and IP addresses. It has the role `client`.
    pub fn gateway(
        &self,
        hosts: &[String],
        now: Duration,
    ) -> Result<CertificateFiles, CredentialsError> {
        self.server(Role::Client, hosts, now)
    }

    fn server(
        &self,
        role: Role,
        hosts: &[String],
        now: Duration,
    ) -> Result<CertificateFiles, CredentialsError> {
        let mut params = CertificateParams::default();
        for host in hosts {
            params.subject_alt_names.push(alternative_name(host)?);
        }
        let local =
            [Ipv4Addr::LOCALHOST.into(), Ipv6Addr::LOCALHOST.into()].map(SanType::IpAddress);
        for name in [alternative_name("localhost")?].into_iter().chain(local) {
            if !params.subject_alt_names.contains(&name) {
                params.subject_alt_names.push(name);
            }
        }
        // Each server also connects to stores and to the scheduler.
        params.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        let name = hosts.first().map_or("localhost", String::as_str);
        self.issue(params, role, name, now)
    }

    /// Issues a certificate for a user or an application.
    pub fn client(
        &self,
        name: &str,
        role: Role,
        now: Duration,
    ) -> Result<CertificateFiles, CredentialsError> {
        if role == Role::Store {
            let reason = "a client has the role admin, client or viewer";
            return Err(CredentialsError(reason.to_owned()));
        }
        let mut params = CertificateParams::default();
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        self.issue(params, role, name, now)
    }

    fn issue(
        &self,
        mut params: CertificateParams,
        role: Role,
        name: &str,
        now: Duration,
    ) -> Result<CertificateFiles, CredentialsError> {
        let is_plain = |letter: char| letter.is_alphanumeric() || "-_.:@".contains(letter);
        if name.is_empty() || name.starts_with('.') || !name.chars().all(is_plain) {
            let reason = "use letters, digits and - _ . : @, because it is also the name of a file";
            return Err(CredentialsError(format!(
                "{name:?} cannot be the name of a certificate; {reason}"
            )));
        }
        params.distinguished_name = subject(&self.cluster, Some(role), name);
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.use_authority_key_identifier_extension = true;
        set_validity(&mut params, now, (now + CERTIFICATE_VALIDITY).min(self.own.ends));

        let rejected = |error: rcgen::Error| failed(&self.directory, &error);
        let key = new_key().map_err(rejected)?;
        let made = params.signed_by(&key, &self.issuer).map_err(rejected)?;
        let read = Certificate::read(made.der()).expect("it was made here");
        if read.issuer != self.own.subject {
            return Err(failed(
                &self.directory.join(CA),
                &"tinykv-ctl cert init did not make it; make certificates with the tool that did",
            ));
        }
        let path = |ending| self.directory.join(format!("{role}-{name}{ending}"));
        let files = CertificateFiles { certificate: path(".pem"), key: path("-key.pem") };
        self.record(&files.certificate, &made.pem())?;
        write(&files.key, &key.serialize_pem(), BY_OWNER)?;
        write(&files.certificate, &made.pem(), BY_ALL)?;
        Ok(files)
    }

    /// Adds a new certificate to `issued.pem`, after the one that it replaces in `file`.
    fn record(&self, file: &Path, new: &str) -> Result<(), CredentialsError> {
        let path = self.directory.join(ISSUED);
        // The directories of version 0.1.0 have certificates, and no record of them.
        let mut text = read_or_empty(file)?;
        if read_or_empty(&path)?.contains(&text) {
            text.clear();
        }
        text += new;
        // Appends, because concurrent commands would lose certificates if each replaced the file.
        let append = || {
            let mut issued =
                OpenOptions::new().append(true).create(true).mode(BY_ALL).open(&path)?;
            issued.write_all(text.as_bytes())?;
            issued.sync_all()
        };
        append().map_err(|error| failed(&path, &error))
    }

    /// Revokes the certificate in a file, and all earlier ones with the same role and name.
    pub fn revoke(&self, file: &Path, now: Duration) -> Result<Revoked, CredentialsError> {
        let (named, mut all) = self.history(file)?;
        all.push(named);
        let revoked = self.revoke_all(&all, now)?;
        revoked.ok_or_else(|| failed(file, &"it is a certificate of another CA"))
    }

    /// Revokes the certificates that the one in a file has replaced. This one stays valid.
    pub fn revoke_replaced(&self, file: &Path, now: Duration) -> Result<Revoked, CredentialsError> {
        let (_, replaced) = self.history(file)?;
        let reason = "the CA knows no earlier certificate with this role and name; to revoke \
                      this one, leave out --replaced";
        self.revoke_all(&replaced, now)?.ok_or_else(|| failed(file, &reason))
    }

    /// Returns the certificate in a file, and the earlier ones with the same subject.
    fn history(&self, file: &Path) -> Result<(Certificate, Vec<Certificate>), CredentialsError> {
        let malformed = || failed(file, &"it is malformed");
        let named = Certificate::read(&certificates(file)?[0]).ok_or_else(malformed)?;
        let issued = read_or_empty(&self.directory.join(ISSUED))?;
        // An interrupted command may leave half a certificate, whose key was never written.
        let mut earlier: Vec<Certificate> = blocks(&issued)
            .filter_map(|block| CertificateDer::from_pem_slice(block.as_bytes()).ok())
            .filter_map(|der| Certificate::read(&der))
            .filter(|other| other.subject == named.subject)
            .collect();
        earlier.truncate(earlier.iter().position(|other| *other == named).unwrap_or(0));
        Ok((named, earlier))
    }

    /// Revokes each certificate with the CA in `ca.pem` that issued it. Returns `None` if no CA issued any.
    fn revoke_all(
        &self,
        all: &[Certificate],
        now: Duration,
    ) -> Result<Option<Revoked>, CredentialsError> {
        let mut count = 0;
        for der in certificates(&self.directory.join(CA))? {
            let Some(trusted) = Certificate::read(&der) else { continue };
            let part = all.iter().filter(|one| one.issuer == trusted.subject);
            let serials: BTreeMap<_, _> = part.map(|one| (one.serial.clone(), now)).collect();
            if serials.is_empty() {
                continue;
            }
            let ca = Self::with_certificate(&self.directory, &der).map_err(|error| {
                CredentialsError(format!(
                    "{error}; tinykv-ctl cert rotate --finish invalidates all certificates of this CA"
                ))
            })?;
            count += serials.len();
            ca.extend_list(serials, now)?;
        }
        Ok((count > 0).then(|| Revoked { list: self.directory.join(REVOKED), count }))
    }

    /// Adds serial numbers, each with the time of its revocation, to the list of this CA.
    fn extend_list(
        &self,
        mut all: BTreeMap<Vec<u8>, Duration>,
        now: Duration,
    ) -> Result<(), CredentialsError> {
        let path = self.directory.join(REVOKED);
        let text = read_or_empty(&path)?;
        // Lists of other CAs stay as they are.
        let mut others = String::new();
        for block in blocks(&text) {
            let list = read_revocations(&block).ok_or_else(|| failed(&path, &"it is malformed"))?;
            if list.issuer == self.own.subject {
                all.extend(list.entries);
            } else {
                others += &block;
            }
        }
        let date = |since| date_time_ymd(1970, 1, 1) + since;
        let entry = |(serial, since): (Vec<u8>, Duration)| RevokedCertParams {
            serial_number: SerialNumber::from(serial),
            revocation_time: date(since),
            reason_code: None,
            invalidity_date: None,
        };
        let params = CertificateRevocationListParams {
            this_update: date(now),
            next_update: date(self.own.ends.max(now + DAY)),
            crl_number: SerialNumber::from(now.as_secs()),
            issuing_distribution_point: None,
            revoked_certs: all.into_iter().map(entry).collect(),
            key_identifier_method: KeyIdMethod::Sha256,
        };
        let list = params.signed_by(&self.issuer).and_then(|list| list.pem());
        let list = list.map_err(|error| failed(&path, &error))?;
        write(&path, &(list + &others), BY_ALL)
    }
}

fn check_cluster(name: &str) -> Result<(), CredentialsError> {
    let is_short = (1..=CLUSTER_NAME_MAX).contains(&name.len());
    if is_short && name != "*" && !name.chars().any(char::is_control) {
        return Ok(());
    }
    Err(CredentialsError(format!(
        "{name:?} cannot be the name of a cluster; choose a word of 1 to {CLUSTER_NAME_MAX} letters"
    )))
}

/// The subject of a certificate. The default rules for roles read the organisational unit (OU).
fn subject(cluster: &str, role: Option<Role>, name: &str) -> DistinguishedName {
    let mut subject = DistinguishedName::new();
    subject.push(DnType::OrganizationName, cluster);
    if let Some(role) = role {
        subject.push(DnType::OrganizationalUnitName, unit(role));
    }
    subject.push(DnType::CommonName, name);
    subject
}

fn alternative_name(host: &str) -> Result<SanType, CredentialsError> {
    if let Ok(address) = host.parse::<IpAddr>() {
        return Ok(SanType::IpAddress(address));
    }
    let is_name = !host.is_empty() && !host.contains([':', '/', ' ']);
    let name = host.try_into().ok().filter(|_| is_name);
    name.map(SanType::DnsName).ok_or_else(|| {
        CredentialsError(format!(
            "{host:?} is not the name or the IP address of a host; leave out the port"
        ))
    })
}

fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, CredentialsError> {
    let bytes = fs::read(path).map_err(|error| failed(path, &error))?;
    let certificates: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&bytes).collect();
    let certificates = certificates.map_err(|error| failed(path, &error))?;
    if certificates.is_empty() {
        return Err(failed(path, &"it contains no certificate in PEM format"));
    }
    Ok(certificates)
}

/// Reads a file that may not exist yet.
fn read_or_empty(path: &Path) -> Result<String, CredentialsError> {
    match fs::read_to_string(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(String::new()),
        read => read.map_err(|error| failed(path, &error)),
    }
}

/// The objects of a PEM file, each as text.
fn blocks(text: &str) -> impl Iterator<Item = String> {
    const BEGIN: &str = "-----BEGIN";
    text.split(BEGIN).skip(1).map(|rest| format!("{BEGIN}{rest}"))
}

/// A certificate revocation list (CRL).
struct Revocations {
    issuer: Vec<u8>,
    /// The serial number of each certificate, and when it was revoked.
    entries: Vec<(Vec<u8>, Duration)>,
}

fn read_revocations(pem: &str) -> Option<Revocations> {
    let der = CertificateRevocationListDer::from_pem_slice(pem.as_bytes()).ok()?;
    let (_, list) = parse_x509_crl(&der).ok()?;
    let issuer = list.issuer().as_raw().to_vec();
    let entries = list
        .iter_revoked_certificates()
        .map(|entry| (entry.raw_serial().to_vec(), unix_time(entry.revocation_date)))
        .collect();
    Some(Revocations { issuer, entries })
}

/// Replaces a file atomically, because a running process may read it.
fn write(path: &Path, text: &str, mode: u32) -> Result<(), CredentialsError> {
    let name = path.file_name().expect("it was joined with a name").to_string_lossy();
    let new = path.with_file_name(format!(".{name}.new"));
    let write = || {
        // A file left by a killed process could have other permissions.
        let _ = fs::remove_file(&new);
        let mut file = OpenOptions::new().write(true).create_new(true).mode(mode).open(&new)?;
        file.write_all(text.as_bytes())?;
        file.sync_all()?;
        fs::rename(&new, path)
    };
    write().map_err(|error| failed(path, &error))
}
