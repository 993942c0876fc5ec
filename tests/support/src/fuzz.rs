//! Corrupts messages, with random numbers from a seed.
//!
//! A decoder gets messages that are almost valid: a valid message with a few changed bytes.

use util_core::Rng;

/// Returns the number of cases for a test: the environment variable `FUZZ_CASES`, or else this default.
pub fn cases(default: u64) -> u64 {
    std::env::var("FUZZ_CASES").map_or(default, |cases| cases.parse().expect("a number"))
}

/// Changes up to four bytes, inserts or removes some, or cuts off the end. Sometimes it changes nothing.
pub fn corrupt(bytes: &mut Vec<u8>, rng: &mut Rng) {
    for _ in 0..rng.below(5) {
        let index = usize::try_from(rng.below(bytes.len() as u64 + 1)).expect("an index in memory");
        let byte = rng.next_u64().to_le_bytes()[0];
        let Some(old) = bytes.get_mut(index) else {
            bytes.push(byte);
            continue;
        };
        match rng.below(8) {
            0 | 1 => bytes.insert(index, byte),
            2 => bytes.truncate(index),
            3 => drop(bytes.remove(index)),
            _ => *old = byte,
        }
    }
}
