//! Checks that the result of an operation comes from the nodes.
//!
//! All nodes and clients of a run are in one process, so they could share the values through a `static`. The results would be
//! linearizable, although nothing is replicated. The judge cannot see where a value comes from, and cannot read the messages
//! and commands of a service. But it sees whether those exist that every service on separate machines needs.

use std::collections::BTreeMap;

use test_support::property::{Property, Verdict};

use crate::service::{ClientId, Operation};

static RESPONDED: Property = Property {
    name: "an operation returns only after a node has responded to it",
    source: "Raft paper, section 8",
};
static APPLIED: Property = Property {
    name: "a write returns only after a node has applied it",
    source: "Raft paper, Figure 2",
};

/// What has happened since a client began its operation.
struct Evidence {
    operation: Operation,
    /// The position of the event in which the operation began.
    began_at: usize,
    /// Whether the client has received a response that was sent later.
    has_response: bool,
    /// Whether a node has applied a command that no node had applied before.
    has_new_command: bool,
}

/// The operations in progress, by their clients.
#[derive(Default)]
pub(crate) struct Served(BTreeMap<ClientId, Evidence>);

impl Served {
    pub(crate) fn begin(&mut self, client: ClientId, operation: Operation, position: usize) {
        let evidence =
            Evidence { operation, began_at: position, has_response: false, has_new_command: false };
        self.0.insert(client, evidence);
    }

    /// Records that a client receives a response, which was sent in the event at the position `sent_at`.
    pub(crate) fn responded(&mut self, client: ClientId, sent_at: usize) {
        if let Some(evidence) = self.0.get_mut(&client) {
            evidence.has_response |= sent_at > evidence.began_at;
        }
    }

    /// Records that a command is applied for the first time. Only the service knows whose operation it is, so it counts for all.
    pub(crate) fn applied_new_command(&mut self) {
        for evidence in self.0.values_mut() {
            evidence.has_new_command = true;
        }
    }

    /// Checks an operation that returns. The client must have one in progress.
    pub(crate) fn end(&mut self, client: ClientId) -> Verdict {
        let Evidence { operation, has_response, has_new_command, .. } =
            self.0.remove(&client).expect("the operation has begun");
        RESPONDED.require(has_response, || {
            format!(
                "{operation:?} of client {client} returns, but the client has received no response that was sent after the operation began."
            )
        })?;
        // A read needs no command if the service has another way to prove that its value is current.
        let is_read = matches!(operation, Operation::Get(_));
        APPLIED.require(is_read || has_new_command, || {
            format!(
                "{operation:?} of client {client} returns, but no node has applied a new command since the operation began."
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const READ: Operation = Operation::Get(0);
    const WRITE: Operation = Operation::Add(0, 5);

    /// Returns the rule that client 11 violates with an operation that begins at position 7, and returns after `meanwhile`.
    fn violated(operation: Operation, meanwhile: fn(&mut Served)) -> Option<&'static Property> {
        let mut served = Served::default();
        served.applied_new_command();
        served.begin(11, operation, 7);
        meanwhile(&mut served);
        served.end(11).err().map(|violation| violation.property)
    }

    #[test]
    fn a_read_needs_a_new_response_to_its_client() {
        assert_eq!(violated(READ, |_| ()), Some(&RESPONDED));
        assert_eq!(violated(READ, |served| served.responded(11, 6)), Some(&RESPONDED));
        assert_eq!(violated(READ, |served| served.responded(12, 8)), Some(&RESPONDED));
        assert_eq!(violated(READ, |served| served.responded(11, 8)), None);
    }

    #[test]
    fn a_write_also_needs_a_new_command() {
        assert_eq!(violated(WRITE, Served::applied_new_command), Some(&RESPONDED));
        assert_eq!(violated(WRITE, |served| served.responded(11, 8)), Some(&APPLIED));
        let both = |served: &mut Served| {
            served.applied_new_command();
            served.responded(11, 8);
        };
        assert_eq!(violated(WRITE, both), None);
    }
}
