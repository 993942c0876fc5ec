//! The errors of decoders.

/// The reason why a decoder has rejected its input.
///
/// Errors end up in logs, and keys may be confidential. The messages therefore contain no byte of
/// the input except the marker.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The input ends before the end of the value.
    #[error("insufficient bytes to decode value")]
    Truncated,
    /// A group of a byte string has an invalid marker.
    #[error("invalid marker byte {0:#04x}")]
    Marker(u8),
    /// The padding of a last group contains a byte that is not padding. Otherwise one string could
    /// have two encodings.
    #[error("invalid padding byte")]
    Padding,
    /// The number does not fit into 64 bits.
    #[error("value larger than 64 bits")]
    Overflow,
    /// The length of a byte string is negative.
    #[error("negative length {0}")]
    NegativeLength(i64),
}

/// The result of a decoder.
pub type Result<T> = std::result::Result<T, Error>;
