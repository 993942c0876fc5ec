//! Decides during the handshake whether the certificate of the other end is accepted.
//!
//! `rustls` verifies signatures, validity, purpose, revocation and name. The verifiers here add the rules of the
//! cluster, so that the other end is told in the handshake that it is rejected, and not after its first request.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, OtherError, SignatureScheme,
};
use util_core::clock::{Clock, Instant};

use crate::rules::{IdentityError, Rules};

fn rejected(error: IdentityError) -> Error {
    CertificateError::Other(OtherError(Arc::new(error))).into()
}

/// The time of day as it would be if the wall clock had not jumped since the certificates were loaded.
pub(crate) struct SteadyTime {
    clock: Arc<dyn Clock>,
    loaded: (Instant, Duration),
}

impl SteadyTime {
    pub(crate) fn new(clock: Arc<dyn Clock>) -> Self {
        SteadyTime { loaded: (clock.now(), clock.wall()), clock }
    }

    fn now(&self) -> UnixTime {
        let (moment, wall) = self.loaded;
        UnixTime::since_unix_epoch(wall + self.clock.now().since(moment))
    }
}

impl fmt::Debug for SteadyTime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.now().fmt(f)
    }
}

/// Accepts clients of the cluster.
#[derive(Debug)]
pub(crate) struct ClientVerifier {
    pub(crate) trust: Arc<dyn ClientCertVerifier>,
    pub(crate) rules: Arc<Rules>,
    /// Whether a client without a certificate is rejected.
    pub(crate) is_mandatory: bool,
    pub(crate) steady: SteadyTime,
}

impl ClientCertVerifier for ClientVerifier {
    fn client_auth_mandatory(&self) -> bool {
        self.is_mandatory
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.trust.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let verify = |time| self.trust.verify_client_cert(certificate, intermediates, time);
        let verified = match verify(now) {
            // A server whose clock was set back keeps its leaders over its old connections, so it must accept clients.
            Err(Error::InvalidCertificate(CertificateError::NotValidYetContext { .. })) => {
                verify(self.steady.now().max(now))
            }
            verified => verified,
        }?;
        self.rules.identify(certificate).map_err(rejected)?;
        Ok(verified)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.trust.verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.trust.verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.trust.supported_verify_schemes()
    }
}

/// Accepts servers of the cluster.
#[derive(Debug)]
pub(crate) struct ServerVerifier {
    pub(crate) trust: Arc<WebPkiServerVerifier>,
    pub(crate) rules: Arc<Rules>,
}

impl ServerCertVerifier for ServerVerifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let verified =
            self.trust.verify_server_cert(certificate, intermediates, name, ocsp, now)?;
        self.rules.admit_server(certificate).map_err(rejected)?;
        Ok(verified)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.trust.verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.trust.verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.trust.supported_verify_schemes()
    }
}
