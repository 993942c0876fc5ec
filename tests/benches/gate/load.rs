//! The load of a Raft group, and what is counted.

/// Bytes in one entry.
pub(crate) const ENTRY_BYTES: usize = 128;

/// How messages get from node to node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Wire {
    /// As structs.
    Moved,
    /// As bytes.
    Encoded,
}

/// The messages and `Ready`s of a run.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Traffic {
    pub(crate) messages: u64,
    pub(crate) readys: u64,
}

/// Three nodes, of which the first one leads.
pub(crate) trait Group {
    /// Proposes `entries` entries, `batch` at a time, and waits after each batch until all three have
    /// applied it. Returns the applied bytes, which must be equal for both implementations.
    fn run(&mut self, entries: usize, batch: usize) -> u64;

    /// Returns the traffic so far.
    fn traffic(&self) -> Traffic;
}
