//! The events of the model.

use super::scope::Limits;

/// A possible next event.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Step {
    /// The index of the machine on which the event occurs.
    pub(crate) idx: u8,
    pub(crate) event: Event,
    /// Whether the power fails during the event, after the first messages are sent and before the
    /// write.
    pub(crate) is_cut_short: bool,
}

/// An event on one machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Event {
    /// The message with this number arrives.
    Arrives(u32),
    /// The election timeout of the node passes.
    Campaign,
    /// The leader receives a command.
    Command,
    /// The leader receives the membership change with this number.
    Change(u8),
    /// The leader receives a request for a leader transfer to this node.
    Transfer(u8),
    /// The leader sends heartbeats.
    Beat,
    /// The state machine applies the next membership change.
    Apply,
    /// The driver reports that the next membership change is committed, and removes this node.
    Removal(u8),
    /// The disk completes the oldest write.
    Write,
    /// The machine saves its state machine and compacts its log.
    Compact,
    /// The machine crashes and restarts.
    Crash,
}

impl Limits {
    /// Returns whether all events that `other` allows are allowed here as well.
    pub(crate) fn include(self, other: Limits) -> bool {
        let Limits { commands, crashes, compactions, transfers, beats } = self;
        commands >= other.commands
            && crashes >= other.crashes
            && compactions >= other.compactions
            && transfers >= other.transfers
            && beats >= other.beats
    }

    /// Returns how often `event` may still occur, if it is limited.
    pub(crate) fn of(&mut self, event: Event) -> Option<&mut u8> {
        match event {
            Event::Command => Some(&mut self.commands),
            Event::Crash => Some(&mut self.crashes),
            Event::Compact => Some(&mut self.compactions),
            Event::Transfer(_) => Some(&mut self.transfers),
            Event::Beat => Some(&mut self.beats),
            Event::Arrives(_)
            | Event::Campaign
            | Event::Change(_)
            | Event::Apply
            | Event::Removal(_)
            | Event::Write => None,
        }
    }

    /// Counts an event. Returns `false` if it may not occur any more.
    pub(crate) fn take(&mut self, event: Event) -> bool {
        let Some(left) = self.of(event) else { return true };
        let is_allowed = *left > 0;
        *left -= u8::from(is_allowed);
        is_allowed
    }
}
