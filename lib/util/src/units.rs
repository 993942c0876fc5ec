//! Sizes and periods in the format of a configuration: `96MiB`, `100ms`.
//!
//! Parsing the printed text returns exactly the same value. So a server that starts with its
//! printed configuration behaves the same.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use serde::de::{Deserialize, Deserializer, Visitor};
use serde::{Serialize, Serializer};

/// A number of bytes.
///
/// `KiB`, `MiB`, `GiB` and `TiB` are powers of 1024; `KB`, `MB`, `GB` and `TB` are powers of 1000.
/// A number without a unit is in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ByteSize(u64);

/// A duration, such as `100ms`, `2s` or `1h 30m`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Period(Duration);

/// Why a text is not a size or a period.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum UnitError {
    /// The text is not a size.
    #[error("{0:?} is not a size; write a number and a unit, such as 96MiB, 512KiB or 4096B")]
    NotASize(String),
    /// The size is too large.
    #[error("{0:?} is too large; the largest size is 8191PiB")]
    TooLarge(String),
    /// The text is not a duration.
    #[error("{0:?} is not a duration; write numbers with units, such as 100ms, 2s or 1h 30m")]
    NotAPeriod(String),
}

impl ByteSize {
    const LARGEST: u64 = 8191 << 50;

    /// Creates a size of `bytes`.
    pub const fn new(bytes: u64) -> Self {
        ByteSize(bytes)
    }

    /// Creates a size of `n` KiB.
    pub const fn kib(n: u64) -> Self {
        ByteSize(n << 10)
    }

    /// Creates a size of `n` MiB.
    pub const fn mib(n: u64) -> Self {
        ByteSize(n << 20)
    }

    /// Creates a size of `n` GiB.
    pub const fn gib(n: u64) -> Self {
        ByteSize(n << 30)
    }

    /// Returns the number of bytes.
    pub const fn get(self) -> u64 {
        self.0
    }

    /// Returns the number of bytes for a size in memory, at most `usize::MAX`.
    pub fn as_usize(self) -> usize {
        usize::try_from(self.0).unwrap_or(usize::MAX)
    }
}

impl Period {
    /// Creates a period of `n` microseconds.
    pub const fn micros(n: u64) -> Self {
        Period(Duration::from_micros(n))
    }

    /// Creates a period of `n` milliseconds.
    pub const fn millis(n: u64) -> Self {
        Period(Duration::from_millis(n))
    }

    /// Creates a period of `n` seconds.
    pub const fn secs(n: u64) -> Self {
        Period(Duration::from_secs(n))
    }

    /// Returns the period as a [`Duration`].
    pub const fn get(self) -> Duration {
        self.0
    }
}

impl From<Duration> for Period {
    fn from(duration: Duration) -> Self {
        Period(duration)
    }
}

impl fmt::Display for ByteSize {
    /// Writes the size in the largest binary unit that needs no fraction.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let units = [(50, "PiB"), (40, "TiB"), (30, "GiB"), (20, "MiB"), (10, "KiB")];
        let fitting = units.iter().find(|(bits, _)| self.0 > 0 && self.0.trailing_zeros() >= *bits);
        match fitting {
            Some((bits, unit)) => write!(f, "{}{unit}", self.0 >> bits),
            None => write!(f, "{}B", self.0),
        }
    }
}

impl fmt::Display for Period {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        humantime::format_duration(self.0).fmt(f)
    }
}

impl FromStr for ByteSize {
    type Err = UnitError;

    fn from_str(text: &str) -> Result<Self, UnitError> {
        let size: bytesize::ByteSize =
            text.trim().parse().map_err(|_| UnitError::NotASize(text.to_owned()))?;
        // The library returns its largest number for all larger ones, so sizes close to it are
        // rejected.
        if size.as_u64() > Self::LARGEST {
            return Err(UnitError::TooLarge(text.to_owned()));
        }
        Ok(ByteSize(size.as_u64()))
    }
}

impl FromStr for Period {
    type Err = UnitError;

    fn from_str(text: &str) -> Result<Self, UnitError> {
        let parsed = humantime::parse_duration(text.trim());
        parsed.map(Period).map_err(|_| UnitError::NotAPeriod(text.to_owned()))
    }
}

impl Serialize for ByteSize {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl Serialize for Period {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for ByteSize {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Reader;

        impl Visitor<'_> for Reader {
            type Value = ByteSize;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a size, such as \"96MiB\", or a number of bytes")
            }

            fn visit_str<E: serde::de::Error>(self, text: &str) -> Result<ByteSize, E> {
                text.parse().map_err(E::custom)
            }

            fn visit_u64<E: serde::de::Error>(self, number: u64) -> Result<ByteSize, E> {
                self.visit_str(&number.to_string())
            }

            fn visit_i64<E: serde::de::Error>(self, number: i64) -> Result<ByteSize, E> {
                self.visit_str(&number.to_string())
            }
        }

        deserializer.deserialize_any(Reader)
    }
}

impl<'de> Deserialize<'de> for Period {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Reader;

        impl Visitor<'_> for Reader {
            type Value = Period;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a period with its unit, such as \"100ms\"")
            }

            fn visit_str<E: serde::de::Error>(self, text: &str) -> Result<Period, E> {
                text.parse().map_err(E::custom)
            }
        }

        deserializer.deserialize_any(Reader)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[derive(Debug, PartialEq, Serialize, serde::Deserialize)]
    struct Sample {
        size: ByteSize,
        tick: Period,
    }

    #[test]
    fn units_parse_and_print_in_short_form() {
        let sizes = [
            ("96MiB", 96 << 20, "96MiB"),
            ("1.5 GiB", 3 << 29, "1536MiB"),
            ("100MB", 100_000_000, "100000000B"),
            ("4096", 4096, "4KiB"),
            ("0", 0, "0B"),
            (" 7 b ", 7, "7B"),
        ];
        for (text, bytes, printed) in sizes {
            assert_eq!(text.parse(), Ok(ByteSize::new(bytes)), "{text}");
            assert_eq!(ByteSize::new(bytes).to_string(), printed);
        }
        let periods = [
            ("100ms", Period::millis(100), "100ms"),
            ("1h30m", Period::secs(5400), "1h 30m"),
            ("250us", Period::micros(250), "250us"),
            ("0s", Period::default(), "0s"),
        ];
        for (text, period, printed) in periods {
            assert_eq!(text.parse(), Ok(period), "{text}");
            assert_eq!(period.to_string(), printed);
        }
    }

    #[test]
    fn invalid_units_are_rejected_with_an_example() {
        for text in ["", "MiB", "-1", "5 parsecs", "1.2.3MB", "ten"] {
            let error = text.parse::<ByteSize>().expect_err(text);
            assert_eq!(error, UnitError::NotASize(text.to_owned()));
            assert!(error.to_string().ends_with("such as 96MiB, 512KiB or 4096B"), "{error}");
        }
        for text in ["8192PiB", "99999EiB", "18446744073709551615"] {
            let rejected = text.parse::<ByteSize>();
            assert_eq!(rejected, Err(UnitError::TooLarge(text.to_owned())));
        }
        for text in ["", "100", "-1s", "5 parsecs", "99999999999999999999y"] {
            let rejected = text.parse::<Period>();
            assert_eq!(rejected, Err(UnitError::NotAPeriod(text.to_owned())));
        }
    }

    #[test]
    fn config_round_trips() {
        let sample = Sample { size: ByteSize::mib(96), tick: Period::millis(100) };
        let text = toml::to_string(&sample).expect("two strings");
        assert_eq!(text, "size = \"96MiB\"\ntick = \"100ms\"\n");
        assert_eq!(toml::from_str(&text), Ok(sample));

        let number: Sample = toml::from_str("size = 4096\ntick = \"1s\"").expect("a plain size");
        assert_eq!(number.size, ByteSize::kib(4));
        for (text, complaint) in [
            ("size = -1\ntick = \"1s\"", "\"-1\" is not a size"),
            ("size = true\ntick = \"1s\"", "expected a size"),
            ("size = 1\ntick = 100", "expected a period with its unit"),
        ] {
            let error = toml::from_str::<Sample>(text).expect_err(text).to_string();
            assert!(error.contains(complaint), "{error}");
        }
    }

    proptest! {
        #[test]
        fn sizes_read_back_exactly(bytes in 0..=ByteSize::LARGEST, zeros in 0..50u32) {
            for bytes in [bytes, bytes >> zeros << zeros] {
                prop_assert_eq!(ByteSize::new(bytes).to_string().parse(), Ok(ByteSize::new(bytes)));
            }
        }

        #[test]
        fn periods_read_back_exactly(secs in 0..1u64 << 40, nanos in 0..1_000_000_000u32) {
            let period = Period::from(Duration::new(secs, nanos));
            prop_assert_eq!(period.to_string().parse(), Ok(period));
        }
    }
}
