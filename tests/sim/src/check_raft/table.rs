//! Interning tables: they store equal items once, and number them.

use std::fmt::{self, Debug, Write};
use std::hash::{BuildHasherDefault, Hasher};

use test_support::trace::mix;

/// A fast map whose order is the same in every run.
#[expect(clippy::disallowed_types, reason = "with this hasher, the order is the same in every run")]
pub(crate) type Map<K, V> = std::collections::HashMap<K, V, BuildHasherDefault<Mixer>>;

/// Items of one type, with numbers in the order in which they were added.
pub(crate) struct Table<T> {
    items: Vec<T>,
    numbers: Map<u64, u32>,
}

impl<T: Debug> Table<T> {
    pub(crate) fn new() -> Self {
        Table { items: Vec::new(), numbers: Map::default() }
    }

    /// Returns the number of `item`, and adds the item if it is new.
    pub(crate) fn number(&mut self, item: T) -> u32 {
        let next = u32::try_from(self.items.len()).expect("ids fit a u32");
        let number = *self.numbers.entry(digest(&item)).or_insert(next);
        if number == next {
            self.items.push(item);
        }
        number
    }

    pub(crate) fn get(&self, number: u32) -> &T {
        &self.items[number as usize]
    }

    pub(crate) fn len(&self) -> usize {
        self.items.len()
    }
}

/// The fields of a node that have no effect in a model without time: election timeouts and elapsed
/// ticks, and the number of the last `Ready`.
const IGNORED: [&str; 7] = [
    "idle_ticks",
    "elapsed",
    "heartbeat_elapsed",
    "quorum_elapsed",
    "is_active",
    "timeout",
    "number",
];

/// Returns a hash of the debug output of `item`, without the [`IGNORED`] fields.
///
/// A new field of a node is therefore hashed, unless it is added to [`IGNORED`]. A needlessly hashed
/// field costs time. A field that is ignored by mistake would hide runs.
fn digest(item: &impl Debug) -> u64 {
    let mut digest = Digest { hash: Mixer::default(), is_ignored: false };
    write!(digest, "{item:?}").expect("hashing cannot fail");
    digest.hash.finish()
}

struct Digest {
    hash: Mixer,
    /// Whether the output is between the name of an ignored field and the end of its value.
    is_ignored: bool,
}

impl Write for Digest {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        if IGNORED.contains(&text) {
            self.is_ignored = true;
        } else if text == ", " || text == " }" {
            self.is_ignored = false;
        }
        if !self.is_ignored {
            self.hash.write(text.as_bytes());
        }
        Ok(())
    }
}

/// A fast hasher. It need not resist attacks.
#[derive(Default)]
pub(crate) struct Mixer(u64);

impl Hasher for Mixer {
    fn finish(&self) -> u64 {
        self.0
    }

    fn write(&mut self, bytes: &[u8]) {
        let (words, rest) = bytes.as_chunks();
        for word in words {
            self.write_u64(u64::from_le_bytes(*word));
        }
        if !rest.is_empty() {
            self.write_u64(rest.iter().fold(0, |word, byte| word << 8 | u64::from(*byte)));
        }
    }

    fn write_u64(&mut self, word: u64) {
        self.0 = mix(self.0, word);
    }

    fn write_u8(&mut self, word: u8) {
        self.write_u64(word.into());
    }

    fn write_u32(&mut self, word: u32) {
        self.write_u64(word.into());
    }

    fn write_isize(&mut self, word: isize) {
        self.write_u64(word.unsigned_abs() as u64);
    }
}
