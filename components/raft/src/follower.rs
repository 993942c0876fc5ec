//! The follower: replicates the leader's log, votes, and campaigns after an election timeout.

use proto::eraftpb::{Entry, Snapshot};
use util_core::mark;

use crate::core::{CampaignReason, Core, Transition};
use crate::error::Result;
use crate::message::{Body, Message, Position};
use crate::reads::ReadState;
use crate::storage::Storage;
use crate::timer::ElectionTimer;
use crate::{Error, Index, NodeId};

/// The role of every node at its start, and of all voters except the leader.
#[derive(Clone, Debug)]
pub struct Follower {
    /// The leader of this term, if the node has received a message from it.
    pub(crate) leader: Option<NodeId>,
    /// Ticks since the last message from the leader, or since the node granted a vote.
    idle_ticks: u32,
    /// Restarts together with `idle_ticks`, and when the node fails to start a campaign.
    pub(crate) timer: ElectionTimer,
}

impl Follower {
    pub(crate) fn new(leader: Option<NodeId>, timeout: u32) -> Self {
        Follower { leader, idle_ticks: 0, timer: ElectionTimer::new(timeout) }
    }

    /// Counts a tick, and campaigns if the election timeout has passed.
    pub(crate) fn tick(&mut self) -> Transition {
        // Saturates, because an overflow would look like a recent message from the leader.
        self.idle_ticks = self.idle_ticks.saturating_add(1);
        self.timer.tick()
    }

    /// Returns the number of ticks for which the leader may have a lease that relies on this node.
    pub(crate) fn lease_ticks_left(&self, election_ticks: u32) -> u32 {
        if self.leader.is_some() { election_ticks.saturating_sub(self.idle_ticks) } else { 0 }
    }

    /// Handles a message of the current term.
    ///
    /// The free functions of this file handle the three messages of a leader, which also show who leads. A granted
    /// vote restarts the timers, and a rejected one does not. A proposal fails with [`Error::NotLeader`].
    /// `Campaign` is an election timeout that the driver asks for.
    pub(crate) fn step(
        &mut self,
        core: &mut Core<impl Storage>,
        message: Message,
    ) -> Result<Transition> {
        let Message { from, term, body, .. } = message;
        match body {
            // A node that does not know the voters needs a snapshot first.
            Body::Append { base, .. } if core.voters.is_empty() => {
                self.follow(from);
                request_snapshot(core, from, base);
            }
            // These messages also show who the leader is.
            Body::Append { base, entries, commit } => {
                self.follow(from);
                append(core, from, base, entries, commit)?;
            }
            Body::Heartbeat { commit, round } => {
                self.follow(from);
                heartbeat(core, from, commit, round);
            }
            Body::Snapshot { snapshot } => {
                self.follow(from);
                restore(core, from, *snapshot)?;
            }
            // The leader transfers its leadership to this node. This node has the whole log, so it
            // needs no pre-vote. `Raft::campaign` still checks whether the node may campaign.
            Body::TimeoutNow => return Ok(Transition::Campaign(CampaignReason::Transfer)),

            // After a granted vote, the candidate gets a full election timeout to win.
            Body::RequestVote { last, .. } => {
                if core.vote(from, last, self.leader)? {
                    self.reset_timers();
                }
            }
            Body::RequestPreVote { last } => core.pre_vote(from, term, last)?,

            // Only a leader can handle these requests. The follower forwards a request that any
            // leader may serve. It rejects proposals, so that only one node can know the result of
            // a proposal.
            Body::Propose { .. } => return Err(Error::NotLeader { leader: self.leader }),
            body @ (Body::TransferLeader | Body::ReadIndex { .. }) => {
                let Some(leader) = self.leader else {
                    return Err(Error::NotLeader { leader: None });
                };
                core.outbox.push(Message { from, to: leader, term: 0, body });
            }
            Body::ReadIndexResponse { index, context } => {
                core.read_states.push(ReadState { index, context });
            }
            Body::Campaign => return Ok(Transition::Campaign(CampaignReason::Timeout)),

            // These are requests to a leader, or responses to a campaign or a leadership of this node
            // that is over.
            Body::Beat
            | Body::AppendAccept { .. }
            | Body::AppendReject { .. }
            | Body::HeartbeatResponse { .. }
            | Body::VoteResponse { .. }
            | Body::Commit { .. }
            | Body::PreVoteResponse { .. } => {}
        }
        Ok(Transition::Stay)
    }

    /// Records that a message of the leader has arrived, so that there is no reason for an election.
    fn follow(&mut self, leader: NodeId) {
        self.leader = Some(leader);
        self.reset_timers();
    }

    fn reset_timers(&mut self) {
        self.idle_ticks = 0;
        self.timer.reset();
    }
}

/// Appends the leader's entries, removes entries that conflict with them, and responds (paper, section 5.3).
///
/// An append whose base is before the commit index is old: it changes nothing, and is accepted up to the commit
/// index. A rejection has the result of `find_conflict_by_term` for the base as its hint.
/// The commit index advances to `commit`, but at most to the end of this append.
pub(crate) fn append(
    core: &mut Core<impl Storage>,
    leader: NodeId,
    base: Position,
    entries: Vec<Entry>,
    commit: Index,
) -> Result<()> {
    if base.index < core.log.committed {
        // This is an old message. All logs have the same committed entries, so this node can
        // acknowledge more entries than the message contains.
        mark!("append before the commit index");
        let match_index = core.log.committed;
        core.send(leader, Body::AppendAccept { match_index });
        return Ok(());
    }
    if let Some(match_index) = core.log.try_append(base, entries)? {
        // Entries after `match_index` may be from an earlier leader, so they are not committed by
        // this message.
        core.log.commit_to(commit.min(match_index));
        core.send(leader, Body::AppendAccept { match_index });
    } else {
        let hint = core.log.find_conflict_by_term(base.index, base.term)?;
        core.send(leader, Body::AppendReject { base_index: base.index, hint });
    }
    Ok(())
}

/// Rejects an append while the node does not know the voters. The log does not contain the
/// initial voters, so the node would count the votes of the wrong ones. After this rejection of
/// index 0, the leader sends a snapshot, which lists all voters.
fn request_snapshot(core: &mut Core<impl Storage>, leader: NodeId, base: Position) {
    mark!("append before the voters are known");
    core.send(leader, Body::AppendReject { base_index: base.index, hint: Position::default() });
}

/// Takes the commit index of a heartbeat, unless it is beyond the log, and responds.
fn heartbeat(core: &mut Core<impl Storage>, leader: NodeId, commit: Index, round: u64) {
    if commit <= core.log.last_index() {
        core.log.commit_to(commit);
    } else {
        // The leader believes that this node has more entries than it has. The node has lost its
        // disk, or another node used its id. Without the entries, this node must not advance its
        // commit index.
        mark!("heartbeat commits more than the log has");
    }
    let is_installing = core.log.is_installing_snapshot();
    let lease_duration = core.config.lease_duration;
    core.send(leader, Body::HeartbeatResponse { round, is_installing, lease_duration });
}

/// Replaces the log and the voters by those of the leader's snapshot, unless that would lose something, or the
/// snapshot lists this node neither as a voter nor as a learner (paper, section 7). In every case, the node accepts up
/// to its commit index afterwards.
pub(crate) fn restore(
    core: &mut Core<impl Storage>,
    leader: NodeId,
    snapshot: Snapshot,
) -> Result<()> {
    let covered = Position::of_snapshot(&snapshot);
    let nodes = snapshot.metadata.as_ref().and_then(|metadata| metadata.conf_state.as_ref());
    let nodes = nodes.cloned().unwrap_or_default();
    if covered.index <= core.log.committed {
        mark!("snapshot older than the commit index");
    } else if core.log.matches(covered)? {
        // The log has these entries already, and may have later ones that must not be lost.
        mark!("snapshot of entries that the log has");
        core.log.commit_to(covered.index);
    } else if !nodes.contains(core.id) {
        // This snapshot is from before the node was added. The leader will send a later one.
        mark!("snapshot without this node");
    } else {
        slog::info!(core.logger, "restoring a snapshot"; "index" => covered.index);
        core.log.restore(snapshot);
        core.set_conf_state(nodes);
    }
    let match_index = core.log.committed;
    core.send(leader, Body::AppendAccept { match_index });
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn idle_ticks_saturate_and_imply_no_lease() {
        let mut follower = Follower::new(Some(2), 10);
        follower.idle_ticks = u32::MAX;
        follower.tick();
        assert_eq!(follower.lease_ticks_left(10), 0);
    }
}
