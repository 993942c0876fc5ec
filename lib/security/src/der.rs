//! The part of DER that certificates need: elements, each with a tag, a length and contents.
//!
//! Every function returns `None` if the bytes end too early or are not what the caller asks for. A reader never
//! reads past its input, and never reads a byte twice.

use std::time::Duration;

pub(crate) const BOOLEAN: u8 = 0x01;
pub(crate) const INTEGER: u8 = 0x02;
pub(crate) const OCTET_STRING: u8 = 0x04;
pub(crate) const OBJECT_ID: u8 = 0x06;
pub(crate) const SEQUENCE: u8 = 0x30;
pub(crate) const SET: u8 = 0x31;

/// The types of text that are UTF-8 or a part of it.
const UTF8_STRING: u8 = 0x0c;
const PRINTABLE_STRING: u8 = 0x13;
const IA5_STRING: u8 = 0x16;

const UTC_TIME: u8 = 0x17;
const GENERALIZED_TIME: u8 = 0x18;

/// The tag of element `number` of a structure whose elements are told apart by numbers.
pub(crate) const fn numbered(number: u8) -> u8 {
    0xa0 | number
}

/// Reads one element after the other.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Reader<'a>(&'a [u8]);

impl<'a> Reader<'a> {
    pub(crate) fn new(bytes: &'a [u8]) -> Self {
        Reader(bytes)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The next element: its tag and its contents.
    pub(crate) fn any(&mut self) -> Option<(u8, &'a [u8])> {
        let (&[tag, first], rest) = self.0.split_first_chunk::<2>()?;
        let (length, rest) = if first < 0x80 {
            (usize::from(first), rest)
        } else {
            // Three bytes are 16 MiB, which no certificate has.
            let bytes = usize::from(first & 0x7f);
            let (digits, rest) =
                rest.split_at_checked(bytes).filter(|_| (1..=3).contains(&bytes))?;
            (digits.iter().fold(0, |length, &digit| length << 8 | usize::from(digit)), rest)
        };
        let (contents, rest) = rest.split_at_checked(length)?;
        self.0 = rest;
        Some((tag, contents))
    }

    /// The contents of the next element, which must have this tag.
    pub(crate) fn take(&mut self, tag: u8) -> Option<&'a [u8]> {
        self.any().filter(|(found, _)| *found == tag).map(|(_, contents)| contents)
    }

    /// The contents of the next element if it has this tag. Otherwise the element stays.
    pub(crate) fn take_optional(&mut self, tag: u8) -> Option<&'a [u8]> {
        if self.0.first() == Some(&tag) { self.take(tag) } else { None }
    }

    /// A reader of the elements inside the next one, which must have this tag.
    pub(crate) fn open(&mut self, tag: u8) -> Option<Reader<'a>> {
        self.take(tag).map(Reader)
    }

    /// The next element as text, if it is text.
    pub(crate) fn text(&mut self) -> Option<&'a str> {
        let (tag, contents) = self.any()?;
        let is_text = [UTF8_STRING, PRINTABLE_STRING, IA5_STRING].contains(&tag);
        str::from_utf8(contents).ok().filter(|_| is_text)
    }

    /// The next element as a time since the beginning of 1970.
    pub(crate) fn time(&mut self) -> Option<Duration> {
        let (tag, contents) = self.any()?;
        let mut digits = contents.strip_suffix(b"Z")?;
        let mut number = |count: usize| {
            let (number, rest) = digits.split_at_checked(count)?;
            digits = rest;
            let is_number = number.iter().all(u8::is_ascii_digit);
            str::from_utf8(number).ok().filter(|_| is_number)?.parse::<u64>().ok()
        };
        let year = match tag {
            // RFC 5280: two digits mean 1950 to 2049.
            UTC_TIME => number(2).map(|year| if year < 50 { 2000 + year } else { 1900 + year })?,
            GENERALIZED_TIME => number(4)?,
            _ => return None,
        };
        let (month, day) = (number(2)?, number(2)?);
        let seconds = number(2)? * 3600 + number(2)? * 60 + number(2)?;
        let is_date = (1..=12).contains(&month) && (1..=31).contains(&day) && digits.is_empty();
        is_date.then(|| Duration::from_secs(days(year, month, day) * 86_400 + seconds))
    }
}

/// The days from the beginning of 1970 to a date. For earlier dates, zero.
fn days(year: u64, month: u64, day: u64) -> u64 {
    // Years that begin in March have their leap day at the end, so the lengths of the other months are regular.
    let (year, month) = if month > 2 { (year, month - 3) } else { (year.max(1) - 1, month + 9) };
    let since_march = (153 * month + 2) / 5 + day - 1;
    let days = 365 * year + year / 4 - year / 100 + year / 400 + since_march;
    days.saturating_sub(719_468)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn elements_are_read_one_after_the_other() {
        let bytes =
            [&[SEQUENCE, 5, INTEGER, 1, 7, BOOLEAN, 0][..], &[INTEGER, 0x81, 1, 9]].concat();
        let mut reader = Reader::new(&bytes);
        let mut inner = reader.open(SEQUENCE).unwrap();
        assert_eq!(inner.take_optional(OCTET_STRING), None);
        assert_eq!((inner.take(INTEGER), inner.take(BOOLEAN)), (Some(&[7][..]), Some(&[][..])));
        assert!(inner.is_empty());
        assert_eq!(reader.take(INTEGER), Some(&[9][..]));
        assert_eq!(reader.any(), None);
        for malformed in [&[INTEGER][..], &[INTEGER, 2, 0], &[INTEGER, 0x80], &[INTEGER, 0x84, 0]] {
            assert_eq!(Reader::new(malformed).any(), None, "{malformed:?}");
        }
    }

    #[test]
    fn times_are_seconds_since_1970() {
        let time = |tag, text: &str| {
            let length = u8::try_from(text.len()).unwrap();
            let bytes = [&[tag, length], text.as_bytes()].concat();
            Reader::new(&bytes).time().map(|time| time.as_secs())
        };
        let cases = [
            (UTC_TIME, "700101000000Z", Some(0)),
            (UTC_TIME, "500101000000Z", Some(0)),
            (UTC_TIME, "010909014640Z", Some(1_000_000_000)),
            (UTC_TIME, "240229120000Z", Some(1_709_208_000)),
            (GENERALIZED_TIME, "20240301000000Z", Some(1_709_251_200)),
            (GENERALIZED_TIME, "21000301000000Z", Some(4_107_542_400)),
            (GENERALIZED_TIME, "20241301000000Z", None),
            (GENERALIZED_TIME, "20240301000000", None),
            (UTC_TIME, "+40229120000Z", None),
            (INTEGER, "240229120000Z", None),
        ];
        for (tag, text, expected) in cases {
            assert_eq!(time(tag, text), expected, "{text}");
        }
    }

    proptest! {
        #[test]
        fn no_bytes_make_a_reader_panic(bytes in prop::collection::vec(any::<u8>(), 0..64)) {
            let mut reader = Reader::new(&bytes);
            while reader.any().is_some() {}
            let _ = (Reader::new(&bytes).time(), Reader::new(&bytes).text());
        }
    }
}
