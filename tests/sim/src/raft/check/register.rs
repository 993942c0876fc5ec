//! The clients see a register whose reads are linearizable (thesis, chapter 6).
//!
//! All writes have an order in the log. So the history of the register is linearizable if each read
//! returns a state that is at least as new as every state that a client had seen before the read
//! began. A client sees a state through the acknowledgement of a write, or through another read.

use raft::{Index, NodeId};

use super::{Property, Verdict};

pub(crate) static PROPERTY: Property = Property {
    name: "a read returns everything that was acknowledged before it began",
    source: "Linearizability, Raft thesis, chapter 6",
};

/// The newest state that any client has seen.
#[derive(Default)]
pub(crate) struct Client {
    shown: Index,
}

impl Client {
    /// Returns the index that a read must see if it begins now. The caller passes it to
    /// [`Client::read`].
    pub(crate) fn begin(&self) -> Index {
        self.shown
    }

    /// Records the acknowledgement of the write at `index`.
    pub(crate) fn wrote(&mut self, index: Index) {
        self.shown = self.shown.max(index);
    }

    /// Checks a read that began at `floor`, and that node `id` serves from the state at `index`.
    pub(crate) fn read(&mut self, id: NodeId, floor: Index, index: Index) -> Verdict {
        PROPERTY.require(index >= floor, || {
            format!(
                "node {id} served a read at index {index}, but a client had already seen \
                 index {floor}"
            )
        })?;
        self.shown = self.shown.max(index);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stale_read_is_detected() {
        let mut client = Client::default();
        client.wrote(7);
        let floor = client.begin();
        client.wrote(9);
        assert!(client.read(1, floor, 8).is_ok(), "9 became visible after the read began");
        assert!(client.read(1, client.begin(), 8).is_err());
    }
}
