//! Parses the fields of a certificate that role rules and error messages need.
//!
//! Whether a certificate can be trusted is decided by `rustls` before this module reads it.

use std::time::Duration;

use x509_parser::extensions::GeneralName;
use x509_parser::parse_x509_certificate;
use x509_parser::time::ASN1Time;

/// A part of a certificate that rules can ask for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Field {
    /// The common name of the subject.
    CommonName,
    /// The organisation of the subject.
    Organisation,
    /// The organisational unit of the subject.
    Unit,
    /// A DNS subject alternative name.
    Dns,
    /// A URI subject alternative name.
    Uri,
}

impl Field {
    const ALL: [Field; 5] =
        [Field::CommonName, Field::Organisation, Field::Unit, Field::Dns, Field::Uri];

    /// Returns the field with this name in a rule.
    pub(crate) fn named(name: &str) -> Option<Field> {
        Field::ALL.into_iter().find(|field| field.as_str() == name)
    }

    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Field::CommonName => "CN",
            Field::Organisation => "O",
            Field::Unit => "OU",
            Field::Dns => "DNS",
            Field::Uri => "URI",
        }
    }
}

/// A parsed certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Certificate {
    /// The serial number, which is unique for its CA.
    pub(crate) serial: Vec<u8>,
    /// The DER-encoded names of the issuer and the subject, for comparison only.
    pub(crate) issuer: Vec<u8>,
    pub(crate) subject: Vec<u8>,
    /// The validity period, as times since the Unix epoch.
    pub(crate) begins: Duration,
    pub(crate) ends: Duration,
    /// Whether a server may present it.
    pub(crate) is_for_servers: bool,
    fields: Vec<(Field, String)>,
}

impl Certificate {
    /// Reads a certificate. `None` if the bytes are not one.
    pub(crate) fn read(der: &[u8]) -> Option<Self> {
        let (_, parsed) = parse_x509_certificate(der).ok()?;
        let subject = parsed.subject();
        let attributes = subject
            .iter_common_name()
            .map(|value| (Field::CommonName, value))
            .chain(subject.iter_organization().map(|value| (Field::Organisation, value)))
            .chain(subject.iter_organizational_unit().map(|value| (Field::Unit, value)));
        // A value in an obsolete encoding is skipped, so no rule matches it.
        let mut fields: Vec<_> = attributes
            .filter_map(|(field, value)| Some((field, value.as_str().ok()?.to_owned())))
            .collect();
        if let Some(extension) = parsed.subject_alternative_name().ok()? {
            for name in &extension.value.general_names {
                if let GeneralName::DNSName(host) = *name {
                    fields.push((Field::Dns, host.to_owned()));
                } else if let GeneralName::URI(uri) = *name {
                    fields.push((Field::Uri, uri.to_owned()));
                }
            }
        }
        let usage = parsed.extended_key_usage().ok()?;
        Some(Certificate {
            serial: parsed.raw_serial().to_vec(),
            issuer: parsed.issuer().as_raw().to_vec(),
            subject: subject.as_raw().to_vec(),
            begins: unix_time(parsed.validity().not_before),
            ends: unix_time(parsed.validity().not_after),
            is_for_servers: usage.is_none_or(|usage| usage.value.server_auth),
            fields,
        })
    }

    /// The values of a field, of which a certificate may have several.
    pub(crate) fn values(&self, field: Field) -> impl Iterator<Item = &str> {
        self.fields
            .iter()
            .filter(move |(found, _)| *found == field)
            .map(|(_, value)| value.as_str())
    }

    /// The organisation, which is the name of the cluster in certificates of `tinykv-ctl cert`.
    pub(crate) fn organisation(&self) -> Option<&str> {
        self.values(Field::Organisation).next()
    }

    /// The display name of the subject.
    pub(crate) fn name(&self) -> &str {
        let first = |field| self.values(field).next();
        let name = first(Field::CommonName).or_else(|| first(Field::Dns));
        name.or_else(|| first(Field::Uri)).unwrap_or("an owner without a name")
    }
}

/// The time since the Unix epoch. For earlier dates, zero.
pub(crate) fn unix_time(time: ASN1Time) -> Duration {
    Duration::from_secs(u64::try_from(time.timestamp()).unwrap_or(0))
}

#[cfg(test)]
mod tests {
    use std::sync::LazyLock;

    use proptest::prelude::*;
    use rcgen::{CertificateParams, DistinguishedName, DnType, KeyPair, SanType, date_time_ymd};

    use super::*;

    fn made() -> Vec<u8> {
        let names = ["db.example".to_owned(), "10.0.0.1".to_owned()];
        let mut params = CertificateParams::new(names).unwrap();
        params.subject_alt_names.push(SanType::URI("spiffe://shop/db".try_into().unwrap()));
        params.distinguished_name = DistinguishedName::new();
        params.distinguished_name.push(DnType::CountryName, "DE");
        params.distinguished_name.push(DnType::OrganizationName, "shop");
        params.distinguished_name.push(DnType::OrganizationalUnitName, "tinykv-store");
        params.distinguished_name.push(DnType::CommonName, "dä");
        params.not_before = date_time_ymd(2024, 2, 29);
        params.not_after = date_time_ymd(2050, 1, 1);
        params.self_signed(&KeyPair::generate().unwrap()).unwrap().der().to_vec()
    }

    #[test]
    fn subject_names_and_validity_are_read() {
        let certificate = Certificate::read(&made()).unwrap();
        let values = |field| certificate.values(field).collect::<Vec<_>>();
        assert_eq!(values(Field::CommonName), ["dä"]);
        assert_eq!(values(Field::Organisation), ["shop"]);
        assert_eq!(values(Field::Unit), ["tinykv-store"]);
        assert_eq!(values(Field::Dns), ["db.example"]);
        assert_eq!(values(Field::Uri), ["spiffe://shop/db"]);
        assert_eq!(certificate.name(), "dä");
        assert_eq!(certificate.issuer, certificate.subject, "it is self-signed");
        assert_eq!(certificate.begins.as_secs(), 1_709_164_800);
        assert_eq!(certificate.ends.as_secs(), 2_524_608_000);
    }

    proptest! {
        #[test]
        fn corrupt_certificate_does_not_panic(place in any::<prop::sample::Index>(), byte: u8) {
            static MADE: LazyLock<Vec<u8>> = LazyLock::new(made);
            let mut der = MADE.clone();
            let place = place.index(der.len());
            der[place] = byte;
            let _ = Certificate::read(&der);
            let _ = Certificate::read(&der[..place]);
        }
    }
}
