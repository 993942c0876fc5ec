//! Checks the reads that a node confirms.
//!
//! A stale index fails here at once, whether or not a client would have noticed the missing command.

use std::collections::BTreeMap;

use test_support::property::{Property, Verdict};

use crate::node::{NodeId, Read, ReadId};

static FRESH: Property = Property {
    name: "the index of a read covers all that was committed when the read began",
    source: "Ongaro's thesis, section 6.4",
};
static ACCEPTED: Property = Property {
    name: "a node confirms only reads that it has accepted, each once",
    source: "Ongaro's thesis, section 6.4",
};

/// The last command that any node has applied.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Newest {
    pub(crate) index: u64,
    /// The node that has applied it first.
    pub(crate) node: NodeId,
}

/// The reads of a run.
#[derive(Debug, Default)]
pub(crate) struct Reads {
    /// The id of the last one.
    last: ReadId,
    /// Those that a node has accepted and not confirmed, each with that node and with what its index must cover.
    pending: BTreeMap<ReadId, (NodeId, Newest)>,
}

impl Reads {
    pub(crate) fn next_id(&self) -> ReadId {
        self.last + 1
    }

    /// Offers a new read to a node, and returns its id if `accepts` says that the node has taken it.
    pub(crate) fn begin(
        &mut self,
        id: NodeId,
        newest: Newest,
        accepts: impl FnOnce(ReadId) -> bool,
    ) -> Option<ReadId> {
        self.last += 1;
        let read = accepts(self.last).then_some(self.last)?;
        self.pending.insert(read, (id, newest));
        Some(read)
    }

    pub(crate) fn is_pending(&self, read: ReadId) -> bool {
        self.pending.contains_key(&read)
    }

    pub(crate) fn confirm(&mut self, id: NodeId, Read { id: read, index }: Read) -> Verdict {
        let Some((_, newest)) = self.pending.remove(&read).filter(|(node, _)| *node == id) else {
            let detail = format!("Node {id} confirms read {read}, which does not wait there.");
            return Err(ACCEPTED.violated(detail));
        };
        FRESH.require(index >= newest.index, || {
            format!(
                "Node {id} confirms read {read} with index {index}, but node {} had applied entry {} before that read began.",
                newest.node, newest.index
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_read_is_confirmed_once_by_its_node_with_a_fresh_index() {
        let violated = |confirmations: &[(NodeId, u64)]| {
            let mut reads = Reads::default();
            let id = reads.begin(1, Newest { index: 5, node: 2 }, |_| true).unwrap();
            let confirm = |&(node, index): &_| reads.confirm(node, Read { id, index });
            confirmations.iter().try_for_each(confirm).err().map(|violation| violation.property)
        };
        assert_eq!(violated(&[(1, 5)]), None);
        assert_eq!(violated(&[(1, 4)]), Some(&FRESH));
        assert_eq!(violated(&[(2, 5)]), Some(&ACCEPTED));
        assert_eq!(violated(&[(1, 5), (1, 5)]), Some(&ACCEPTED));
    }
}
