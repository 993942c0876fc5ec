//! The clients that wait for log entries.

use std::collections::VecDeque;

use util::clock::Instant;

use crate::message::Proposal;

/// The commands of this store that are proposed but not applied yet, in the order of the log, each with the
/// time of its proposal.
#[derive(Debug, Default)]
pub(crate) struct Proposals(VecDeque<(Proposal, Option<Instant>)>);

impl Proposals {
    /// Adds the clients that wait for an entry.
    pub(crate) fn push(&mut self, proposal: Proposal, since: Option<Instant>) {
        let last_term = self.0.back().map_or(0, |(last, _)| last.term);
        assert!(last_term <= proposal.term, "proposals are in the order of their terms");
        self.forget_from(proposal.index);
        self.0.push_back((proposal, since));
    }

    /// Returns the time of the oldest proposal, if it is one of these entries.
    pub(crate) fn oldest_in(&self, entries: &[proto::eraftpb::Entry]) -> Option<Instant> {
        let (Proposal { index, term, .. }, since) = self.0.front()?;
        let since = (*since)?;
        let is_among = entries.iter().any(|entry| entry.index == *index && entry.term == *term);
        if is_among { Some(since) } else { None }
    }

    /// Returns the clients that wait for these entries. If another leader has replaced an entry, its clients
    /// learn that the outcome is unknown. So do all clients that still wait from a term before that of the last entry.
    pub(crate) fn take_through(&mut self, entries: &[proto::eraftpb::Entry]) -> Vec<Proposal> {
        let mut taken = Vec::new();
        let Some((last, term)) = entries.last().map(|entry| (entry.index, entry.term)) else {
            return taken;
        };
        let mut entries = entries.iter().peekable();
        while let Some((proposal, _)) = self.0.pop_front_if(|(proposal, _)| proposal.index <= last)
        {
            // Some entries have no client on this store, for example those of other leaders, and are skipped. The
            // entry at the proposal's index must also have the proposal's term, or it is another leader's command.
            while entries.next_if(|entry| entry.index < proposal.index).is_some() {}
            let is_there = |entry: &&proto::eraftpb::Entry| {
                entry.index == proposal.index && entry.term == proposal.term
            };
            if entries.peek().is_some_and(is_there) {
                taken.push(proposal);
            } else {
                // Dropping the proposal tells its clients that the outcome is unknown.
                util::mark!("a proposal that another leader's entry replaced");
            }
        }
        self.forget_before(term);
        taken
    }

    /// Drops the proposals that a snapshot covers. Their clients learn that the outcome is unknown.
    pub(crate) fn forget_through(&mut self, index: u64, term: u64) {
        while self.0.pop_front_if(|(proposal, _)| proposal.index <= index).is_some() {}
        self.forget_before(term);
    }

    /// Drops the proposals of earlier terms, because an entry of `term` is committed. Later entries of an
    /// earlier term will never be committed. The log may reach their indexes only much later, so their
    /// clients must not wait for that.
    fn forget_before(&mut self, term: u64) {
        let is_lost = |(proposal, _): &mut (Proposal, _)| proposal.term < term;
        while self.0.pop_front_if(is_lost).is_some() {
            util::mark!("a proposal that a later term has cut off");
        }
    }

    /// Drops the proposals from `index` on, because a leader of a later term writes new entries there.
    fn forget_from(&mut self, index: u64) {
        while self.0.pop_back_if(|(proposal, _)| proposal.index >= index).is_some() {}
    }

    /// Returns the number of waiting clients.
    pub(crate) fn len(&self) -> usize {
        self.0.iter().map(|(proposal, _)| proposal.replies.len()).sum()
    }
}
