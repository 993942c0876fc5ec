//! Sets of messages in transit, by their numbers.

/// The maximum number of different messages in one search.
pub(crate) const MESSAGES_MAX: usize = 64 * WORDS;

const WORDS: usize = 10;

/// A set of messages. A message stays in the set after it has arrived, because it may arrive again,
/// late or never.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct MessageSet([u64; WORDS]);

impl MessageSet {
    pub(crate) fn insert(&mut self, message_id: u32) {
        let (word, bit) = idx(message_id);
        self.0[word] |= bit;
    }

    pub(crate) fn remove(&mut self, message_id: u32) {
        let (word, bit) = idx(message_id);
        self.0[word] &= !bit;
    }

    /// Returns the messages that are in this set and not in `other`.
    pub(crate) fn without(&self, other: &MessageSet) -> MessageSet {
        MessageSet(std::array::from_fn(|word| self.0[word] & !other.0[word]))
    }

    /// Returns whether this set contains all messages of `other`.
    pub(crate) fn includes(&self, other: &MessageSet) -> bool {
        self.0.iter().zip(&other.0).all(|(ours, theirs)| theirs & !ours == 0)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = u32> + use<> {
        self.0.into_iter().zip(0..).flat_map(|(mut word, idx)| {
            std::iter::from_fn(move || {
                let bit = (word != 0).then(|| word.trailing_zeros())?;
                word &= word - 1;
                Some(64 * idx + bit)
            })
        })
    }
}

fn idx(message_id: u32) -> (usize, u64) {
    (message_id as usize / 64, 1 << (message_id % 64))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_set_returns_the_inserted_messages() {
        let mut in_transit = MessageSet::default();
        for message_id in [600, 3, 64, 3] {
            in_transit.insert(message_id);
        }
        let less = in_transit;
        in_transit.insert(63);
        assert!(in_transit.includes(&less) && !less.includes(&in_transit));
        in_transit.remove(64);
        assert_eq!(in_transit.iter().collect::<Vec<_>>(), [3, 63, 600]);
        assert!(!in_transit.includes(&less));
        assert_eq!(less.without(&in_transit).iter().collect::<Vec<_>>(), [64]);
    }
}
