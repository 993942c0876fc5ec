//! What a certificate says, as far as rules and messages need it.
//!
//! Whether a certificate can be trusted is decided by `rustls` before this module reads it.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use crate::der::{BOOLEAN, INTEGER, OBJECT_ID, OCTET_STRING, Reader, SEQUENCE, SET, numbered};

/// A part of a certificate that rules can ask for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Field {
    /// The common name of the subject.
    CommonName,
    /// The organisation of the subject.
    Organisation,
    /// The organisational unit of the subject.
    Unit,
    /// An alternative name that is the name of a host.
    Dns,
    /// An alternative name that is a URI.
    Uri,
}

impl Field {
    const ALL: [Field; 5] =
        [Field::CommonName, Field::Organisation, Field::Unit, Field::Dns, Field::Uri];

    fn as_str(self) -> &'static str {
        match self {
            Field::CommonName => "CN",
            Field::Organisation => "O",
            Field::Unit => "OU",
            Field::Dns => "DNS",
            Field::Uri => "URI",
        }
    }
}

impl fmt::Display for Field {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl FromStr for Field {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        Field::ALL.into_iter().find(|field| field.as_str() == text).ok_or(())
    }
}

/// A certificate that was read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Certificate {
    /// Its number, which is unique for its authority.
    pub(crate) serial: Vec<u8>,
    /// Names of the authority and of the owner in their encoded form, which can only be compared.
    pub(crate) issuer: Vec<u8>,
    pub(crate) subject: Vec<u8>,
    /// The period in which it is valid, as times since the beginning of 1970.
    pub(crate) begins: Duration,
    pub(crate) ends: Duration,
    fields: Vec<(Field, String)>,
}

/// The ids of the fields of a subject, and of the extension with alternative names.
const COMMON_NAME: &[u8] = &[0x55, 4, 3];
const ORGANISATION: &[u8] = &[0x55, 4, 10];
const UNIT: &[u8] = &[0x55, 4, 11];
const ALTERNATIVE_NAMES: &[u8] = &[0x55, 29, 17];

/// The tags of alternative names.
const DNS: u8 = 0x82;
const URI: u8 = 0x86;

impl Certificate {
    /// Reads a certificate. `None` if the bytes are not one.
    pub(crate) fn read(der: &[u8]) -> Option<Self> {
        let mut body = Reader::new(der).open(SEQUENCE)?.open(SEQUENCE)?;
        body.take_optional(numbered(0));
        let serial = body.take(INTEGER)?.to_vec();
        let _algorithm = body.take(SEQUENCE)?;
        let issuer = body.take(SEQUENCE)?.to_vec();
        let mut validity = body.open(SEQUENCE)?;
        let (begins, ends) = (validity.time()?, validity.time()?);
        let subject = body.take(SEQUENCE)?.to_vec();
        let mut fields = subject_fields(&subject)?;
        while !body.is_empty() {
            let (tag, contents) = body.any()?;
            if tag == numbered(3) {
                alternative_names(contents, &mut fields)?;
            }
        }
        Some(Certificate { serial, issuer, subject, begins, ends, fields })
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

    /// The name by which people know the owner.
    pub(crate) fn name(&self) -> &str {
        let first = |field| self.values(field).next();
        let name = first(Field::CommonName).or_else(|| first(Field::Dns));
        name.or_else(|| first(Field::Uri)).unwrap_or("an owner without a name")
    }
}

/// The fields of a subject: a sequence of sets, in which each element is an id and a value.
fn subject_fields(subject: &[u8]) -> Option<Vec<(Field, String)>> {
    let mut fields = Vec::new();
    let mut sets = Reader::new(subject);
    while !sets.is_empty() {
        let mut set = sets.open(SET)?;
        while !set.is_empty() {
            let mut pair = set.open(SEQUENCE)?;
            let field = match pair.take(OBJECT_ID)? {
                COMMON_NAME => Field::CommonName,
                ORGANISATION => Field::Organisation,
                UNIT => Field::Unit,
                _ => continue,
            };
            // A value in an encoding of the past is skipped, so no rule matches it.
            fields.extend(pair.text().map(|value| (field, value.to_owned())));
        }
    }
    Some(fields)
}

/// The alternative names among the extensions.
fn alternative_names(extensions: &[u8], fields: &mut Vec<(Field, String)>) -> Option<()> {
    let mut extensions = Reader::new(extensions).open(SEQUENCE)?;
    while !extensions.is_empty() {
        let mut extension = extensions.open(SEQUENCE)?;
        if extension.take(OBJECT_ID)? != ALTERNATIVE_NAMES {
            continue;
        }
        let _is_critical = extension.take_optional(BOOLEAN);
        let mut names = Reader::new(extension.take(OCTET_STRING)?).open(SEQUENCE)?;
        while !names.is_empty() {
            let (tag, name) = names.any()?;
            let field = match tag {
                DNS => Field::Dns,
                URI => Field::Uri,
                _ => continue,
            };
            fields.push((field, str::from_utf8(name).ok()?.to_owned()));
        }
    }
    Some(())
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
        assert_eq!(certificate.issuer, certificate.subject, "it signed itself");
        assert_eq!(certificate.begins.as_secs(), 1_709_164_800);
        assert_eq!(certificate.ends.as_secs(), 2_524_608_000);
    }

    proptest! {
        #[test]
        fn no_damage_makes_the_reader_panic(place in any::<prop::sample::Index>(), byte: u8) {
            static MADE: LazyLock<Vec<u8>> = LazyLock::new(made);
            let mut der = MADE.clone();
            let place = place.index(der.len());
            der[place] = byte;
            let _ = Certificate::read(&der);
            let _ = Certificate::read(&der[..place]);
        }
    }
}
