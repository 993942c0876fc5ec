//! The certificates and the key of a process, read from files and checked together.
//!
//! A set of files is either usable as a whole or rejected as a whole: the key must belong to the certificate, and
//! the certificate must be valid now, for this kind of process, and from a trusted CA. Otherwise a process
//! would start, and fail at its first connection.

use std::fmt;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use http::HeaderValue;
use rustls::client::danger::ServerCertVerifier;
use rustls::client::{Resumption, WebPkiServerVerifier, verify_server_cert_signed_by_trust_anchor};
use rustls::crypto::CryptoProvider;
use rustls::crypto::ring::{self, kx_group};
use rustls::pki_types::pem::{self, PemObject};
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, PrivateKeyDer, UnixTime};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{ParsedCertificate, StoresServerSessions, WebPkiClientVerifier};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::time_provider::TimeProvider;
use rustls::version::{TLS12, TLS13};
use rustls::{
    CipherSuite, ClientConfig, InconsistentKeys, RootCertStore, ServerConfig,
    SupportedProtocolVersion,
};
use util_core::clock::Clock;

use crate::certificate::Certificate;
use crate::config::{Config, MinTls};
use crate::explain::{OURSELVES, explain};
use crate::identity::Role;
use crate::rules::Rules;
use crate::verifier::{ClientVerifier, ServerVerifier, SteadyTime};

/// The ALPN protocol names.
const HTTP2: &[u8] = b"h2";
const HTTP1: &[u8] = b"http/1.1";

/// Why certificates cannot be used. The text names the file, the reason, and what to do.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct CredentialsError(pub(crate) String);

/// How a process uses its certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Usage {
    /// It accepts connections, and also connects to other servers.
    Server,
    /// It only makes connections.
    Client,
}

/// The TLS configurations that are built from one set of files.
#[derive(Debug)]
pub(crate) struct Credentials {
    /// The server configurations. `None` in a process that has a token instead of a certificate.
    pub(crate) ports: Option<Ports>,
    /// For connections to servers of the cluster.
    pub(crate) cluster: Arc<ClientConfig>,
    /// For connections to an external etcd, to which the rules of the cluster do not apply.
    pub(crate) etcd: Arc<ClientConfig>,
    /// The value of the header `Authorization`.
    pub(crate) token: Option<HeaderValue>,
    /// When the certificate or its CA expires, since the Unix epoch.
    pub(crate) ends: Duration,
}

/// The TLS server configurations of a process.
#[derive(Debug)]
pub(crate) struct Ports {
    /// For ports that serve gRPC.
    pub(crate) grpc: Arc<ServerConfig>,
    /// For gRPC ports, if clients may have a token instead of a certificate.
    pub(crate) grpc_with_tokens: Arc<ServerConfig>,
    /// For ports that serve HTTP/1.1.
    pub(crate) http: Arc<ServerConfig>,
    /// For ports that serve both. HTTP/2 is only for clients that offer nothing else, as those of gRPC do.
    pub(crate) mixed: Arc<ServerConfig>,
    pub(crate) rules: Arc<Rules>,
}

/// Adapts the wall clock of the process for `rustls`.
struct WallClock(Arc<dyn Clock>);

impl fmt::Debug for WallClock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("WallClock")
    }
}

impl TimeProvider for WallClock {
    fn current_time(&self) -> Option<UnixTime> {
        Some(UnixTime::since_unix_epoch(self.0.wall()))
    }
}

/// Makes the server send a ticket with which no session can be resumed.
///
/// The ticket tells a client that the server accepted its certificate: TLS 1.3 has no other sign of it before the
/// first response. Sessions are not resumed, because the server would not verify the certificate again, which may
/// have expired or been revoked.
#[derive(Debug)]
struct DiscardSessions;

impl StoresServerSessions for DiscardSessions {
    fn put(&self, _: Vec<u8>, _: Vec<u8>) -> bool {
        true
    }

    fn get(&self, _: &[u8]) -> Option<Vec<u8>> {
        None
    }

    fn take(&self, _: &[u8]) -> Option<Vec<u8>> {
        None
    }

    fn can_cache(&self) -> bool {
        false
    }
}

/// The `rustls` crypto provider.
///
/// It lacks the group `secp384r1`, which servers of `rustls` prefer to all others. With `ring`, the key exchange then
/// takes longer than the rest of a handshake. Every implementation of TLS 1.3 supports one of the other groups.
#[expect(
    deprecated,
    reason = "the alternative needs cmake; docs/operate/security.md says what it would add"
)]
pub(crate) fn provider() -> CryptoProvider {
    let mut provider = ring::default_provider();
    provider.kx_groups = vec![kx_group::X25519, kx_group::SECP256R1];
    // The fastest cipher suites and key exchange groups first. All are safe.
    provider
        .cipher_suites
        .sort_by_key(|suite| suite.suite() != CipherSuite::TLS13_AES_128_GCM_SHA256);
    provider
}

/// Returns the error for the file that a setting names.
fn unusable_file(setting: &str, path: &Path, reason: impl fmt::Display) -> CredentialsError {
    CredentialsError(format!("cannot use {} (security.{setting}): {reason}", path.display()))
}

/// Reads all objects of a kind from a PEM file.
fn read<T: PemObject>(setting: &str, path: &Path, what: &str) -> Result<Vec<T>, CredentialsError> {
    let unusable = |reason: String| unusable_file(setting, path, reason);
    let bytes = std::fs::read(path).map_err(|error| unusable(error.to_string()))?;
    let objects: Result<Vec<T>, pem::Error> = T::pem_slice_iter(&bytes).collect();
    let objects = objects.map_err(|error| unusable(format!("it is not a PEM file: {error}")))?;
    if objects.is_empty() {
        return Err(unusable(format!("it contains no {what} in PEM format")));
    }
    Ok(objects)
}

impl Credentials {
    /// Reads and checks the files that the settings name.
    pub(crate) fn load(
        config: &Config,
        usage: Usage,
        clock: &Arc<dyn Clock>,
    ) -> Result<Self, CredentialsError> {
        let provider = &Arc::new(provider());
        let files = Files::read(config, provider)?;
        let own = Certificate::read(&files.own.cert[0])
            .ok_or_else(|| files.unusable("it is malformed"))?;
        let rules = Arc::new(Rules::new(&config.cluster, &config.roles, &own));
        files.check(usage, &rules, clock.wall())?;

        let versions = match config.min_tls {
            MinTls::Tls12 => &[&TLS13, &TLS12][..],
            MinTls::Tls13 => &[&TLS13],
        };
        let time = || Arc::new(WallClock(Arc::clone(clock)));
        let resolver = Arc::new(SingleCertAndKey::from(files.own.clone()));
        let server = |is_mandatory, protocols: &[&[u8]]| {
            let trust = Arc::clone(&files.clients);
            let rules = Arc::clone(&rules);
            let steady = SteadyTime::new(Arc::clone(clock));
            let verifier = Arc::new(ClientVerifier { trust, rules, is_mandatory, steady });
            let mut server = ServerConfig::builder_with_details(Arc::clone(provider), time())
                .with_protocol_versions(versions)
                .expect("the provider supports both versions")
                .with_client_cert_verifier(verifier)
                .with_cert_resolver(Arc::clone(&resolver) as _);
            server.alpn_protocols = protocols.iter().map(|name| name.to_vec()).collect();
            server.session_storage = Arc::new(DiscardSessions);
            server.send_tls13_tickets = 1;
            Arc::new(server)
        };
        let (cluster, etcd) = clients(&files.servers, &rules, versions, provider, clock);
        let client = |mut client: ClientConfig| {
            client.client_auth_cert_resolver = Arc::clone(&resolver) as _;
            Arc::new(client)
        };
        Ok(Credentials {
            ports: Some(Ports {
                grpc: server(true, &[HTTP2]),
                grpc_with_tokens: server(false, &[HTTP2]),
                http: server(false, &[HTTP1]),
                mixed: server(false, &[HTTP1, HTTP2]),
                rules,
            }),
            cluster: client(cluster),
            etcd: client(etcd),
            token: None,
            ends: files.ends(&own),
        })
    }

    /// Reads the CAs, and the token that the process presents instead of a certificate.
    pub(crate) fn of_token(
        config: &Config,
        token: &str,
        clock: &Arc<dyn Clock>,
    ) -> Result<Self, CredentialsError> {
        if !config.is_on() {
            let reason = "a token needs security.ca, too: the file with the trusted CAs";
            return Err(CredentialsError(reason.to_owned()));
        }
        let value = HeaderValue::try_from(format!("Bearer {token}"));
        let mut value = value.expect("a token has only printable characters");
        value.set_sensitive(true);
        let provider = &Arc::new(provider());
        let (roots, _) = trusted(&config.ca)?;
        let (_, trust) = verifiers(config, &roots, provider)?;
        let rules = Arc::new(Rules::of_any_cluster());
        let (cluster, etcd) = clients(&trust, &rules, &[&TLS13], provider, clock);
        let cluster = Arc::new(cluster);
        let etcd = Arc::new(etcd);
        Ok(Credentials { ports: None, cluster, etcd, token: Some(value), ends: Duration::MAX })
    }
}

/// Returns the client configurations for the cluster and for an external etcd, without a client certificate.
fn clients(
    trust: &Arc<WebPkiServerVerifier>,
    rules: &Arc<Rules>,
    versions: &[&'static SupportedProtocolVersion],
    provider: &Arc<CryptoProvider>,
    clock: &Arc<dyn Clock>,
) -> (ClientConfig, ClientConfig) {
    let client = |verifier: Arc<dyn ServerCertVerifier>| {
        let time = Arc::new(WallClock(Arc::clone(clock)));
        let mut client = ClientConfig::builder_with_details(Arc::clone(provider), time)
            .with_protocol_versions(versions)
            .expect("the provider supports both versions")
            .dangerous()
            .with_custom_certificate_verifier(verifier)
            .with_no_client_auth();
        client.alpn_protocols = vec![HTTP2.to_vec()];
        client.resumption = Resumption::disabled();
        client
    };
    let trust = Arc::clone(trust);
    let rules = Arc::clone(rules);
    (client(Arc::new(ServerVerifier { trust: Arc::clone(&trust), rules })), client(trust))
}

/// Reads the trusted CAs.
fn trusted(
    path: &Path,
) -> Result<(Arc<RootCertStore>, Vec<CertificateDer<'static>>), CredentialsError> {
    let cas: Vec<CertificateDer<'_>> = read("ca", path, "certificate")?;
    let mut roots = RootCertStore::empty();
    for ca in &cas {
        roots.add(ca.clone()).map_err(|error| unusable_file("ca", path, error))?;
    }
    Ok((Arc::new(roots), cas))
}

/// Reads the revocation lists, and returns the verifiers of clients and of servers.
fn verifiers(
    config: &Config,
    roots: &Arc<RootCertStore>,
    provider: &Arc<CryptoProvider>,
) -> Result<(Arc<dyn ClientCertVerifier>, Arc<WebPkiServerVerifier>), CredentialsError> {
    let lists: Vec<CertificateRevocationListDer<'_>> = if config.revoked.as_os_str().is_empty() {
        Vec::new()
    } else {
        read("revoked", &config.revoked, "revocation list")?
    };
    let rejected = |error| unusable_file("revoked", &config.revoked, error);
    // A CA without a list revokes nothing. An old list is better than no connections.
    let clients = WebPkiClientVerifier::builder_with_provider(roots.clone(), provider.clone())
        .with_crls(lists.clone())
        .allow_unknown_revocation_status()
        .build()
        .map_err(rejected)?;
    let servers = WebPkiServerVerifier::builder_with_provider(roots.clone(), provider.clone())
        .with_crls(lists)
        .allow_unknown_revocation_status()
        .build()
        .map_err(rejected)?;
    Ok((clients, servers))
}

/// The contents of the files.
struct Files<'a> {
    config: &'a Config,
    provider: &'a CryptoProvider,
    roots: Arc<RootCertStore>,
    cas: Vec<CertificateDer<'static>>,
    own: CertifiedKey,
    clients: Arc<dyn ClientCertVerifier>,
    servers: Arc<WebPkiServerVerifier>,
}

impl<'a> Files<'a> {
    fn read(
        config: &'a Config,
        provider: &'a Arc<CryptoProvider>,
    ) -> Result<Self, CredentialsError> {
        let (roots, cas) = trusted(&config.ca)?;
        let chain = read("certificate", &config.certificate, "certificate")?;
        let mut keys: Vec<PrivateKeyDer<'_>> = read("key", &config.key, "private key")?;
        let own = CertifiedKey::from_der(chain, keys.swap_remove(0), provider);
        let own = own.map_err(|error| {
            let key = config.key.display();
            let certificate = config.certificate.display();
            if error != rustls::Error::InconsistentKeys(InconsistentKeys::KeyMismatch) {
                return unusable_file("key", &config.key, error);
            }
            CredentialsError(format!(
                "the key in {key} (security.key) does not belong to the certificate in \
                 {certificate} (security.certificate); copy both from the same place"
            ))
        })?;
        let (clients, servers) = verifiers(config, &roots, provider)?;
        Ok(Files { config, provider, roots, cas, own, clients, servers })
    }

    fn unusable(&self, reason: &str) -> CredentialsError {
        unusable_file("certificate", &self.config.certificate, reason)
    }

    /// Checks that others will accept our certificate.
    fn check(&self, usage: Usage, rules: &Rules, now: Duration) -> Result<(), CredentialsError> {
        let now = UnixTime::since_unix_epoch(now);
        let (own, intermediates) = self.own.cert.split_first().expect("it was read from there");
        let rejected = |error| {
            self.unusable(&explain(&std::io::Error::other::<rustls::Error>(error), OURSELVES))
        };
        let as_client = self.clients.verify_client_cert(own, intermediates, now);
        as_client.map_err(rejected)?;
        if usage == Usage::Client {
            return Ok(());
        }
        let algorithms = self.provider.signature_verification_algorithms.all;
        let as_server = ParsedCertificate::try_from(own).and_then(|own| {
            let roots = &self.roots;
            verify_server_cert_signed_by_trust_anchor(&own, roots, intermediates, now, algorithms)
        });
        as_server.map_err(rejected)?;
        let identity = rules.identify(own).map_err(|error| self.unusable(&error.to_string()))?;
        if identity.roles().contains(&Role::Store) {
            return Ok(());
        }
        Err(self.unusable(
            "it does not have the role of a store; make one with tinykv-ctl cert store, or set \
             security.roles.store",
        ))
    }

    /// When our certificate expires, or the last CA that may have signed it, whichever is earlier.
    fn ends(&self, own: &Certificate) -> Duration {
        let last = self.own.cert.last().and_then(|last| Certificate::read(last));
        let issuer = last.map(|last| last.issuer);
        let cas = self.cas.iter().filter_map(|der| Certificate::read(der));
        let signers = cas.filter(|ca| Some(&ca.subject) == issuer.as_ref());
        signers.map(|ca| ca.ends).max().map_or(own.ends, |ends| ends.min(own.ends))
    }
}
