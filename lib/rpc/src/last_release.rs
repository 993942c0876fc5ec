//! Recognises the failures for which a store of version 0.6.0 sets no field.
//!
//! This is the only place that decides by the text of one of our errors. The clients of that version do the same, so the
//! stores keep these phrases for as long as it is supported.

/// Returns whether the text of an error says that a disk is almost full.
pub fn says_disk_full(text: &str) -> bool {
    text.contains("is almost full, so new data is rejected")
}

/// Returns whether the text of a status says that a block is corrupt.
pub fn says_corrupt(text: &str) -> bool {
    text.starts_with("corrupt data in")
}
