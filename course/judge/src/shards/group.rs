//! The replicas of a service on the log of their group.
//!
//! A follower applies nothing until it leads, and then only with the group's next commit. No real follower lags that far for
//! long, but each may, and so a service that trusts its local state fails soon.

use std::collections::BTreeMap;

use test_support::property::{Property, Verdict};

use super::io::{Input, Io};
use super::log::Log;
use super::service::{GroupId, Layout, SHARDS, Service, Shard};
use crate::node::Command;

const REPLICAS: usize = 3;

static AGREEMENT: Property = Property {
    name: "replicas that have applied the same commands have the same state",
    source: "Raft paper, section 2",
};

struct Replica<S> {
    service: S,
    /// The number of commands that it has applied.
    applied: usize,
}

pub(super) struct Group<S: Service> {
    id: GroupId,
    layout: Layout,
    log: Box<dyn Log>,
    /// The commands for which the numbers in the log stand, until they are committed.
    proposed: BTreeMap<Command, S::Command>,
    committed: Vec<S::Command>,
    /// The last snapshot, with the number of commands that it covers.
    snapshot: Option<(usize, S::Snapshot)>,
    replicas: [Replica<S>; REPLICAS],
    /// The position of the leader among the replicas.
    pub(super) leader: usize,
    /// A further replica, which applies each command at once, never leads, and restarts from each snapshot. The judge takes
    /// its state for that of the group.
    pub(super) witness: S,
    /// The shards that the witness reports.
    pub(super) shards: Vec<Shard>,
    pub(super) is_up: bool,
    pub(super) is_stalled: bool,
}

impl<S: Service> Group<S> {
    pub(super) fn new(id: GroupId, layout: Layout, log: Box<dyn Log>) -> Self {
        let mut group = Group {
            id,
            layout,
            log,
            proposed: BTreeMap::new(),
            committed: Vec::new(),
            snapshot: None,
            replicas: std::array::from_fn(|_| Replica { service: S::new(id, layout), applied: 0 }),
            leader: 0,
            witness: S::new(id, layout),
            shards: Vec::new(),
            is_up: true,
            is_stalled: false,
        };
        group.note_shards();
        group
    }

    pub(super) fn step(&mut self, io: &mut Io<S>, input: Input<S>) {
        self.replicas[self.leader].service.step(io, input);
    }

    pub(super) fn propose(&mut self, command: S::Command) {
        self.proposed.insert(self.log.propose(), command);
    }

    /// Lets the leader catch up, commits what it has in its log, and applies that. Returns these commands.
    pub(super) fn commit(&mut self, io: &mut Io<S>) -> Verdict<&[S::Command]> {
        let has_caught_up = self.catch_up();
        let first = self.committed.len();
        for number in self.log.commit() {
            let command = self.proposed.remove(&number).expect("it was proposed");
            self.witness.apply(&mut Io::new(0), command.clone());
            let leader = &mut self.replicas[self.leader];
            leader.service.apply(io, command.clone());
            leader.applied += 1;
            self.committed.push(command);
        }
        if has_caught_up || self.committed.len() > first {
            self.check_agreement()?;
        }
        Ok(&self.committed[first..])
    }

    /// Gives the leader what earlier leaders have committed, and returns whether that is anything. What it sends meanwhile is lost.
    fn catch_up(&mut self) -> bool {
        let leader = &mut self.replicas[self.leader];
        let is_behind = leader.applied < self.committed.len();
        if let Some((count, snapshot)) = self.snapshot.as_ref().filter(|it| it.0 > leader.applied) {
            leader.service.restore(snapshot.clone());
            leader.applied = *count;
        }
        for command in &self.committed[leader.applied..] {
            leader.service.apply(&mut Io::new(0), command.clone());
        }
        leader.applied = self.committed.len();
        is_behind
    }

    fn check_agreement(&mut self) -> Verdict {
        self.note_shards();
        let leader = self.replicas[self.leader].service.snapshot();
        let follower = self.witness.snapshot();
        AGREEMENT.require(leader == follower, || {
            let [leader, follower] = difference(&format!("{leader:?}"), &format!("{follower:?}"));
            format!(
                "The snapshots of two replicas of group {} differ. Does `step` change the replicated state, or is some of it \
                 missing in a snapshot?\nThe leader has: {leader}\nA follower has: {follower}",
                self.id
            )
        })
    }

    fn note_shards(&mut self) {
        self.shards = self.witness.shards();
        self.shards.sort_unstable();
        self.shards.dedup();
        assert!(
            self.shards.iter().all(|shard| *shard < SHARDS),
            "There are {SHARDS} shards, but group {} reports {:?}.",
            self.id,
            self.shards
        );
    }

    pub(super) fn elect(&mut self, kept: u64) {
        self.log.elect(kept);
        self.leader = (self.leader + 1) % REPLICAS;
    }

    pub(super) fn can_compact(&self) -> bool {
        let applied = self.replicas[self.leader].applied;
        applied == self.committed.len() && applied > self.snapshot.as_ref().map_or(0, |it| it.0)
    }

    pub(super) fn compact(&mut self) -> Verdict {
        self.log.compact();
        let Replica { service, applied } = &self.replicas[self.leader];
        self.snapshot = Some((*applied, service.snapshot()));
        self.witness = self.restarted().service;
        self.check_agreement()
    }

    pub(super) fn crash(&mut self) {
        self.is_up = false;
        self.log.restart();
        self.replicas = std::array::from_fn(|_| self.restarted());
    }

    fn restarted(&self) -> Replica<S> {
        let mut replica = Replica { service: S::new(self.id, self.layout), applied: 0 };
        if let Some((count, snapshot)) = &self.snapshot {
            replica.service.restore(snapshot.clone());
            replica.applied = *count;
        }
        replica
    }
}

/// Returns the parts of two texts around their first difference.
fn difference(one: &str, other: &str) -> [String; 2] {
    const CONTEXT: usize = 60;
    let common = one.chars().zip(other.chars()).take_while(|(one, other)| one == other).count();
    let skipped = common.saturating_sub(CONTEXT);
    [one, other].map(|text| {
        let part: String = text.chars().skip(skipped).take(2 * CONTEXT).collect();
        format!("{}{part}", if skipped > 0 { "... " } else { "" })
    })
}
