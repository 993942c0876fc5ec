//! Explains a failed TLS handshake to an administrator: what happened, and what to do.
#![expect(
    clippy::wildcard_enum_match_arm,
    reason = "rustls has many errors that need no explanation"
)]

use std::io;
use std::net::IpAddr;
use std::time::Duration;

use rustls::pki_types::UnixTime;
use rustls::{
    AlertDescription, CertificateError, Error as TlsError, ExtendedKeyPurpose, InvalidMessage,
};

/// The process that a sentence is about.
pub(crate) const CLIENT: &str = "the client";
pub(crate) const SERVER: &str = "the server";
pub(crate) const OURSELVES: &str = "this process";

/// The TLS error inside an I/O error.
pub(crate) fn tls(error: &io::Error) -> Option<&TlsError> {
    error.get_ref()?.downcast_ref()
}

/// Whether the other end responded without TLS, or hung up when it saw TLS.
pub(crate) fn is_plain(error: &io::Error) -> bool {
    match tls(error) {
        Some(TlsError::InvalidMessage(InvalidMessage::InvalidContentType)) => true,
        Some(_) => false,
        None => has_hung_up(error),
    }
}

fn has_hung_up(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::UnexpectedEof
            | io::ErrorKind::ConnectionReset
            | io::ErrorKind::ConnectionAborted
            | io::ErrorKind::BrokenPipe
    )
}

/// Why a handshake with the other end failed.
pub(crate) fn explain(error: &io::Error, who: &str) -> String {
    let Some(error) = tls(error) else {
        return if has_hung_up(error) {
            format!("{who} closed the connection during the TLS handshake")
        } else {
            error.to_string()
        };
    };
    match error {
        TlsError::InvalidCertificate(error) => explain_certificate(error, who),
        TlsError::AlertReceived(alert) => explain_alert(*alert, who),
        TlsError::NoCertificatesPresented => format!(
            "{who} has no certificate; make one with tinykv-ctl cert, and set \
             security.certificate and security.key there"
        ),
        TlsError::InvalidMessage(InvalidMessage::InvalidContentType) => format!(
            "{who} does not encrypt its connections; set security.ca, security.certificate and \
             security.key there"
        ),
        TlsError::PeerIncompatible(_) => format!(
            "{who} supports no common version of TLS; update it, or set security.min-tls = 1.2"
        ),
        TlsError::NoApplicationProtocol => {
            format!("{who} does not speak the protocol of this port over TLS")
        }
        error => format!("the TLS handshake with {who} failed: {error}"),
    }
}

/// Why we reject the certificate of the other end.
fn explain_certificate(error: &CertificateError, who: &str) -> String {
    match error {
        CertificateError::ExpiredContext { time, not_after } => format!(
            "the certificate of {who} expired {} ago; make a new one",
            between(*not_after, *time)
        ),
        CertificateError::NotValidYetContext { time, not_before } => format!(
            "the certificate of {who} is valid only in {}; compare the clocks of both machines",
            between(*time, *not_before)
        ),
        CertificateError::Revoked => format!("the certificate of {who} is revoked"),
        CertificateError::UnknownIssuer | CertificateError::BadSignature => {
            format!("the certificate of {who} is from a CA that is not in security.ca")
        }
        CertificateError::NotValidForNameContext { expected, presented } => format!(
            "the certificate of {who} is not valid for the name {}, only for {}; make a \
             certificate with this name, or connect to another name",
            expected.to_str(),
            names(presented),
        ),
        CertificateError::InvalidPurposeContext { required, .. } => {
            let purpose = match required {
                ExtendedKeyPurpose::ClientAuth => "clients",
                ExtendedKeyPurpose::ServerAuth => "servers",
                ExtendedKeyPurpose::Other(_) => "this purpose",
            };
            format!("the certificate of {who} was not made for {purpose}; make one that was")
        }
        CertificateError::Other(error) => error.0.to_string(),
        error => format!("the certificate of {who} is rejected: {error}"),
    }
}

/// The names in a certificate. `rustls` writes each as its type with the name inside, and addresses in an unusual
/// form.
fn names(presented: &[String]) -> String {
    let inner = |name: &String| {
        let inner = name.split_once('(').map_or(name.as_str(), |(_, inner)| inner);
        let inner = inner.trim_end_matches(')').trim_matches('"');
        inner.parse().map_or_else(|_| inner.to_owned(), |address: IpAddr| address.to_string())
    };
    match presented {
        [] => "no name".to_owned(),
        names => names.iter().map(inner).collect::<Vec<_>>().join(", "),
    }
}

/// Why the other end rejected us.
fn explain_alert(alert: AlertDescription, who: &str) -> String {
    let reason = match alert {
        AlertDescription::CertificateExpired => {
            "has expired or is not valid yet; make a new one, or compare the clocks"
        }
        AlertDescription::CertificateRevoked => "is revoked; make a new one",
        AlertDescription::UnknownCA | AlertDescription::DecryptError => {
            "is from a CA that is not in security.ca there"
        }
        AlertDescription::BadCertificate => "is not valid for the name of this server",
        AlertDescription::CertificateUnknown | AlertDescription::AccessDenied => {
            "belongs to another cluster, or has no role there"
        }
        AlertDescription::UnsupportedCertificate => "was made for another purpose; make a new one",
        AlertDescription::CertificateRequired | AlertDescription::HandshakeFailure => {
            return format!(
                "{who} requires a certificate, or supports none of our ciphers; set \
                 security.certificate and security.key"
            );
        }
        AlertDescription::ProtocolVersion => {
            return format!(
                "{who} supports no common version of TLS; set security.min-tls = 1.2 there"
            );
        }
        AlertDescription::NoApplicationProtocol => {
            return format!("{who} does not speak our protocol on this port");
        }
        alert => return format!("{who} rejected the TLS handshake: {alert:?}"),
    };
    format!("{who} rejected our certificate: it {reason}")
}

/// Formats the difference between two times.
fn between(earlier: UnixTime, later: UnixTime) -> String {
    rounded(Duration::from_secs(later.as_secs().saturating_sub(earlier.as_secs())))
}

/// A period in its largest unit, such as `35 days`. Certificates live too long for the other units to matter.
pub(crate) fn rounded(period: Duration) -> String {
    let seconds = period.as_secs();
    let (count, unit) = match seconds {
        86_400.. => (seconds / 86_400, "day"),
        3600.. => (seconds / 3600, "hour"),
        60.. => (seconds / 60, "minute"),
        _ => (seconds, "second"),
    };
    let plural = if count == 1 { "" } else { "s" };
    format!("{count} {unit}{plural}")
}

/// Adapts a reason to the connections to an external etcd, whose files have other settings.
pub(crate) fn for_etcd(reason: &str) -> String {
    reason
        .replace("security.ca there", "its trusted-ca-file")
        .replace("security.ca", "etcd.ca")
        .replace("security.certificate", "etcd.certificate")
        .replace("security.key", "etcd.key")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn periods_have_one_unit() {
        let cases =
            [(0, "0 seconds"), (61, "1 minute"), (7200, "2 hours"), (86_400 * 35, "35 days")];
        for (seconds, expected) in cases {
            assert_eq!(rounded(Duration::from_secs(seconds)), expected);
        }
    }
}
