//! What an administrator knows about the groups, and the rules for who holds the shards.

use std::collections::BTreeMap;

use test_support::property::{Property, Verdict};

use super::event::Setup;
use super::service::{Change, GroupId, Id, SHARDS, Shard};

static ONE_HOLDER: Property =
    Property { name: "at most one group serves a shard at any time", source: "stage 7A" };
static LEFT: Property =
    Property { name: "a group that has left serves no shard", source: "stage 7A" };

/// The shards that each group reports.
pub(super) type Holdings<'a> = BTreeMap<GroupId, &'a [Shard]>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Standing {
    Member,
    Outside,
    /// This change has begun, and may take effect at any time. That stays so if its controller dies.
    Changing(Change),
}

impl Standing {
    fn after(change: Change) -> Self {
        match change {
            Change::Join(_) => Standing::Member,
            Change::Leave(_) => Standing::Outside,
        }
    }
}

pub(super) struct Members {
    standings: BTreeMap<GroupId, Standing>,
    /// The change of each living controller that has one in progress.
    pending: BTreeMap<Id, Change>,
}

fn group_of(change: Change) -> GroupId {
    let (Change::Join(group) | Change::Leave(group)) = change;
    group
}

impl Members {
    pub(super) fn new(setup: Setup) -> Self {
        let standing = |group| {
            if setup.layout.contains(&group) { Standing::Member } else { Standing::Outside }
        };
        let standings = setup.groups().map(|group| (group, standing(group))).collect();
        Members { standings, pending: BTreeMap::new() }
    }

    pub(super) fn pending(&self, controller: Id) -> Option<Change> {
        self.pending.get(&controller).copied()
    }

    /// Returns whether a group may be switched off.
    pub(super) fn is_outside(&self, group: GroupId) -> bool {
        self.standings[&group] == Standing::Outside
    }

    /// Returns whether a change has returned, and no other has begun for its group since then.
    pub(super) fn has_made(&self, change: Change) -> bool {
        self.standings[&group_of(change)] == Standing::after(change)
    }

    /// Returns whether a careful administrator would ask for this change. Two opposite changes of one group could take
    /// effect in either order, so one whose outcome is unknown can only be repeated.
    pub(super) fn allows(&self, change: Change) -> bool {
        let members = self.standings.values().filter(|it| **it == Standing::Member).count();
        match (self.standings[&group_of(change)], change) {
            (Standing::Outside, Change::Join(_)) => true,
            (Standing::Member, Change::Leave(_)) => members > 1,
            (Standing::Changing(begun), _) => begun == change,
            (Standing::Outside, Change::Leave(_)) | (Standing::Member, Change::Join(_)) => false,
        }
    }

    pub(super) fn begin(&mut self, controller: Id, change: Change) {
        self.pending.insert(controller, change);
        self.standings.insert(group_of(change), Standing::Changing(change));
    }

    pub(super) fn abandon(&mut self, controller: Id) {
        self.pending.remove(&controller);
    }

    /// Checks a change that returns. The controller must have one in progress.
    pub(super) fn end(&mut self, controller: Id, holdings: &Holdings<'_>) -> Verdict {
        let change = self.pending.remove(&controller).expect("the change has begun");
        let group = group_of(change);
        let standing = Standing::after(change);
        // A rival that was asked for the same change may still carry it out.
        if !self.pending.values().any(|other| *other == change) {
            self.standings.insert(group, standing);
        }
        let shards = holdings[&group];
        LEFT.require(standing == Standing::Member || shards.is_empty(), || {
            format!("{change:?} of controller {controller} returns, but group {group} still has the shards {shards:?}.")
        })
    }

    /// Checks the groups after one of them has changed its shards.
    pub(super) fn check(&self, holdings: &Holdings<'_>) -> Verdict {
        for shard in 0..SHARDS {
            let holders = holders(holdings, shard);
            ONE_HOLDER.require(holders.len() <= 1, || {
                format!("The groups {holders:?} all serve shard {shard}.")
            })?;
        }
        holdings.iter().try_for_each(|(group, shards)| {
            LEFT.require(!self.is_outside(*group) || shards.is_empty(), || {
                format!("Group {group} is no member, but serves the shards {shards:?}.")
            })
        })
    }

    /// Says why these holdings cannot be the final ones.
    pub(super) fn imbalance(&self, holdings: &Holdings<'_>) -> Option<String> {
        if let Some(shard) = (0..SHARDS).find(|shard| holders(holdings, *shard).is_empty()) {
            return Some(format!("no group serves shard {shard}"));
        }
        let members = holdings.iter().filter(|(group, shards)| {
            self.standings[group] == Standing::Member || !shards.is_empty()
        });
        let (poorest, few) = members.clone().min_by_key(|(_, shards)| shards.len())?;
        let (richest, many) = members.max_by_key(|(_, shards)| shards.len())?;
        (few.is_empty() || many.len() > few.len() + 1).then(|| {
            format!("group {richest} has the shards {many:?}, and group {poorest} has {few:?}")
        })
    }
}

pub(super) fn holders(holdings: &Holdings<'_>, shard: Shard) -> Vec<GroupId> {
    holdings.iter().filter(|(_, shards)| shards.contains(&shard)).map(|(group, _)| *group).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn two_of_three() -> Members {
        Members::new(Setup { size: 3, layout: [1, 2, 1, 2, 1, 2], uses_raft: false, seed: 0 })
    }

    #[test]
    fn a_change_with_an_unknown_outcome_can_only_be_repeated() {
        let mut members = two_of_three();
        members.begin(11, Change::Leave(1));
        members.abandon(11);
        let changes = [Change::Leave(1), Change::Join(1), Change::Leave(2), Change::Join(3)];
        assert_eq!(changes.map(|it| members.allows(it)), [true, false, false, true]);
        assert!(!members.is_outside(1));
    }

    #[test]
    fn a_group_that_may_have_joined_has_its_share_or_nothing() {
        let mut members = two_of_three();
        members.begin(11, Change::Join(3));
        let is_final = |all: [&[Shard]; 3]| members.imbalance(&(1..).zip(all).collect()).is_none();
        assert!(is_final([&[0, 2, 4], &[1, 3, 5], &[]]) && is_final([&[2, 4], &[3, 5], &[0, 1]]));
        assert!(!is_final([&[2, 4], &[1, 3, 5], &[0]]) && !is_final([&[2, 4], &[3, 5], &[0]]));
    }
}
