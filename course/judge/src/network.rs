//! All messages of a run. Each can be delivered at any later time, and any number of times.

use std::fmt;

/// How far [`Network::latest`] searches. Without a limit, the time to shrink a storm of messages would be quadratic.
const RECENT: usize = 256;

/// Identifies a message by what has caused it, so that the address stays valid in a run with fewer events.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Address {
    pub(crate) from: u64,
    pub(crate) to: u64,
    /// The position of the event in which it was sent.
    pub(crate) cause: usize,
    /// The number of earlier messages of this event on the same link.
    pub(crate) ordinal: usize,
}

impl Address {
    /// Replaces the ids of the sender and the receiver. Returns `None` if `rename` does so for one of them.
    pub(crate) fn renamed(self, rename: impl Fn(u64) -> Option<u64>) -> Option<Self> {
        Some(Address { from: rename(self.from)?, to: rename(self.to)?, ..self })
    }

    /// Reads the numbers that `Display` writes.
    pub(crate) fn parse(numbers: &[u64]) -> Option<Self> {
        let &[from, to, cause, ordinal] = numbers else { return None };
        Some(Address { from, to, cause: cause.try_into().ok()?, ordinal: ordinal.try_into().ok()? })
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Address { from, to, cause, ordinal } = self;
        write!(f, "{from} {to} {cause} {ordinal}")
    }
}

pub(crate) struct Envelope<M> {
    pub(crate) address: Address,
    /// The term in which the sender was.
    pub(crate) term: u64,
    pub(crate) content: M,
    pub(crate) is_delivered: bool,
}

/// The messages in the order in which they were sent.
pub(crate) struct Network<M>(Vec<Envelope<M>>);

impl<M> Network<M> {
    pub(crate) fn new() -> Self {
        Network(Vec::new())
    }

    pub(crate) fn all(&self) -> &[Envelope<M>] {
        &self.0
    }

    pub(crate) fn send(&mut self, (from, to): (u64, u64), cause: usize, term: u64, content: M) {
        let mut address = Address { from, to, cause, ordinal: 0 };
        while self.position(address).is_some() {
            address.ordinal += 1;
        }
        self.0.push(Envelope { address, term, content, is_delivered: false });
    }

    pub(crate) fn get(&self, address: Address) -> Option<&Envelope<M>> {
        self.position(address).map(|position| &self.0[position])
    }

    pub(crate) fn get_mut(&mut self, address: Address) -> Option<&mut Envelope<M>> {
        self.position(address).map(|position| &mut self.0[position])
    }

    /// Returns the latest message of a link that has not been delivered, if it is recent.
    pub(crate) fn latest(&self, from: u64, to: u64) -> Option<Address> {
        let pending = self.0.iter().rev().take(RECENT).filter(|envelope| !envelope.is_delivered);
        pending.map(|envelope| envelope.address).find(|it| it.from == from && it.to == to)
    }

    fn position(&self, address: Address) -> Option<usize> {
        let first = self.0.partition_point(|envelope| envelope.address.cause < address.cause);
        let mut same_cause =
            self.0[first..].iter().take_while(|it| it.address.cause == address.cause);
        same_cause.position(|envelope| envelope.address == address).map(|offset| first + offset)
    }
}
