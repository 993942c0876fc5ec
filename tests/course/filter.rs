//! Which messages between stores do not arrive.

use std::collections::BTreeSet;
use std::fmt;

use proto::StoreId;
use util::Rng;

/// A reason for a message to be lost. Clients and the scheduler reach every store all the time.
#[derive(Clone, Debug)]
pub(crate) enum Filter {
    /// Drops all messages between the two sides. A store that is on neither
    /// side reaches all stores.
    Partition(BTreeSet<StoreId>, BTreeSet<StoreId>),
    /// Drops about a tenth of all messages.
    Lossy,
}

/// Dropped messages per thousand.
const LOST_PER_MILLE: u64 = 101;

impl Filter {
    /// Creates a partition between two sets of stores.
    pub(crate) fn partition(
        one: impl IntoIterator<Item = StoreId>,
        other: impl IntoIterator<Item = StoreId>,
    ) -> Self {
        Filter::Partition(one.into_iter().collect(), other.into_iter().collect())
    }

    /// Whether it lets a message through.
    pub(crate) fn passes(&self, from: StoreId, to: StoreId, rng: &mut Rng) -> bool {
        match self {
            Filter::Partition(one, other) => {
                let crosses = |from, to| one.contains(&from) && other.contains(&to);
                !crosses(from, to) && !crosses(to, from)
            }
            Filter::Lossy => !rng.chance(LOST_PER_MILLE, 1000),
        }
    }
}

impl fmt::Display for Filter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ids = |side: &BTreeSet<StoreId>| side.iter().map(|id| id.get()).collect::<Vec<_>>();
        match self {
            Filter::Partition(one, other) => {
                write!(f, "a partition separates the stores {:?} from {:?}", ids(one), ids(other))
            }
            Filter::Lossy => f.write_str("the network loses a tenth more of the messages"),
        }
    }
}

#[test]
fn a_partition_stops_both_directions_and_a_lossy_network_some_messages() {
    let mut rng = Rng::new(1);
    let [a, b, c] = [1, 2, 3].map(StoreId::new);
    let partition = Filter::partition([a], [b]);
    let passes = [(a, b), (b, a), (a, c), (c, b)].map(|(x, y)| partition.passes(x, y, &mut rng));
    assert_eq!(passes, [false, false, true, true]);
    let lost = (0..10_000).filter(|_| !Filter::Lossy.passes(a, b, &mut rng)).count();
    assert!((900..1_120).contains(&lost), "{lost}");
}
