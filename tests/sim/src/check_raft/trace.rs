//! The description of a path through the states.

use super::event::{Event, Step};
use super::state::State;
use super::state_space::StateSpace;

impl StateSpace {
    /// Returns the steps of `path` from `state` on, each with the new status of its machine and
    /// with the responses of other nodes.
    pub(crate) fn describe(&mut self, mut state: State, path: &[Step]) -> Vec<String> {
        let mut trace = Vec::new();
        let mut responses = Vec::new();
        for step in path {
            trace.push(self.describe_step(*step));
            // The last step has violated a property, so it leads to no state.
            let Ok(Some(next)) = self.after(&state, *step) else { break };
            let before = std::mem::replace(&mut state, next);
            let machine = state.cluster.machines[usize::from(step.idx)];
            trace.push(format!("    {}", self.machines.get(machine).node.status()));
            let is_well = self.respond(&mut state, &before, step.idx, &mut responses).is_ok();
            trace.extend(
                responses.iter().map(|step| {
                    format!("  {}, and responds immediately", self.describe_step(*step))
                }),
            );
            if !is_well {
                break;
            }
        }
        trace
    }

    fn describe_step(&self, step: Step) -> String {
        let what = match step.event {
            Event::Arrives(message_id) => format!("receives {}", self.messages.get(message_id)),
            Event::Campaign => "campaigns".into(),
            Event::Command => "receives a command".into(),
            Event::Change(number) => {
                format!("receives a request to {}", self.scope.changes[usize::from(number)])
            }
            Event::Transfer(transferee) => {
                format!("receives a request for a leader transfer to {transferee}")
            }
            Event::Beat => "sends heartbeats".into(),
            Event::Apply => "applies a membership change".into(),
            Event::Removal(removed) => format!("learns that node {removed} was removed"),
            Event::Write => "completes a write".into(),
            Event::Compact => "saves its state machine and compacts its log".into(),
            Event::Crash => "crashes and restarts".into(),
        };
        let end = if step.is_cut_short { ", and crashes before the write" } else { "" };
        format!("node {} {what}{end}", step.idx + 1)
    }
}
