//! The history of the Raft groups that pages show. A *moment* is a sample in which something has changed.
//!
//! ```text
//!   sample ──► all peers have entry 40
//!   sample ──► all peers have applied entry 43 ──► a moment: "Entries 41 to 43 were committed."
//!   sample ──► the same                        ──► no moment
//! ```
//!
//! - A group may take several steps between two samples. A moment then covers all of them.
//! - The memory is limited: [`MOMENTS_MAX`] moments and [`MESSAGES_MAX`] messages for each region that a page shows, or
//!   has shown in the last [`KEPT`].

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use proto::tinykvext::SentMessage;
use proto::{RegionId, StoreId};
use serde::Serialize;
use util::clock::Instant;

use super::messages::{Message, message};
use super::parts::Parts;
use super::peers::{Peer, RegionSample, Role};
use health::Region;
use health::words::stores;

/// Maximum number of moments of a region.
const MOMENTS_MAX: u64 = 300;

/// Maximum number of messages of a region.
const MESSAGES_MAX: usize = 2000;

/// How long the moments of a region remain after its last page has closed. A page that is loaded again still has them.
const KEPT: Duration = Duration::from_secs(20);

/// The moments of all regions that pages show.
#[derive(Default)]
pub(super) struct Groups(BTreeMap<RegionId, Group>);

/// The moments of a region.
#[derive(Default)]
struct Group {
    moments: Parts,
    /// The number of the last moment.
    last: u64,
    /// The time of the last moment.
    at: u64,
    /// The changes at the last moment.
    changes: Vec<String>,
    peers: Vec<Peer>,
    /// The highest known commit index. An unresponsive leader may have been the only peer that knew it.
    committed: u64,
    /// The end of the region.
    end: String,
    message_log: MessageLog,
    /// The time of the last sample.
    seen: Instant,
}

/// The Raft messages of a region. The messages of one sample form one part.
#[derive(Default)]
struct MessageLog {
    parts: Parts,
    /// The number of each part, and how many messages it has.
    sizes: VecDeque<(u64, usize)>,
    /// The sequence number of the last message of each store.
    last_seen: BTreeMap<StoreId, u64>,
}

/// A moment, as the pages get it.
#[derive(Serialize)]
struct Moment<'a> {
    /// Milliseconds since the Unix epoch. Each moment of a region has a later time than the one before.
    at: u64,
    /// The changes since the previous moment.
    changes: &'a [String],
    peers: &'a [Peer],
}

impl Groups {
    /// Adds a sample of a region. `wall` is the time since the Unix epoch.
    pub(super) fn add(
        &mut self,
        now: Instant,
        wall: Duration,
        region: &Region,
        sample: RegionSample,
    ) {
        let new = || Group { end: region.end.clone(), ..Group::default() };
        let group = self.0.entry(region.id).or_insert_with(new);
        group.seen = now;
        group.message_log.add(region.id, &sample.sent);
        group.add(wall, region, sample.peers);
    }

    /// Returns the number of the last known message of each store of a region.
    pub(super) fn last_seen(&self, region: RegionId) -> BTreeMap<StoreId, u64> {
        self.0.get(&region).map_or_default(|group| group.message_log.last_seen.clone())
    }

    /// Forgets the regions that no page shows any more.
    pub(super) fn forget_old(&mut self, now: Instant) {
        self.0.retain(|_, group| now.since(group.seen) <= KEPT);
    }

    /// Adds the moments to the state of the pages.
    pub(super) fn put(&self, parts: &mut Parts) {
        for group in self.0.values() {
            parts.extend(&group.moments);
            parts.extend(&group.message_log.parts);
        }
    }
}

impl Group {
    fn add(&mut self, wall: Duration, region: &Region, peers: Vec<Peer>) {
        let committed = peers.iter().map(|peer| peer.committed.max(peer.applied)).max();
        let committed = committed.unwrap_or_default().max(self.committed);
        let mut changes = steps(&self.peers, &peers, [self.committed, committed]);
        if self.end != region.end {
            let end = if region.end.is_empty() { "the last key" } else { &region.end };
            changes.insert(0, format!("After a split or merge, the region ends at {end}."));
        }
        self.peers = peers;
        self.committed = committed;
        self.end.clone_from(&region.end);
        // A change that produces no sentence updates the last moment.
        if !changes.is_empty() || self.last == 0 {
            let at = u64::try_from(wall.as_millis()).unwrap_or(u64::MAX);
            self.at = at.max(self.at + 1);
            self.changes = changes;
            self.last += 1;
        }
        let name = |number: u64| format!("moment/{}/{number}", region.id);
        let moment = Moment { at: self.at, changes: &self.changes, peers: &self.peers };
        self.moments.put(name(self.last), &moment);
        if let Some(old) = self.last.checked_sub(MOMENTS_MAX) {
            self.moments.remove(&name(old));
        }
    }
}

impl MessageLog {
    fn add(&mut self, region: RegionId, sent: &BTreeMap<StoreId, Vec<SentMessage>>) {
        let all = sent.iter().flat_map(|(from, sent)| sent.iter().map(|sent| message(*from, sent)));
        let all: Vec<Message> = all.collect();
        if all.is_empty() {
            return;
        }
        for (store, sent) in sent {
            self.last_seen.extend(sent.last().map(|last| (*store, last.number)));
        }
        let name = |number: u64| format!("said/{region}/{number}");
        let number = self.sizes.back().map_or(0, |(number, _)| number + 1);
        self.sizes.push_back((number, all.len()));
        self.parts.put(name(number), &all);
        while self.sizes.iter().map(|(_, size)| size).sum::<usize>() > MESSAGES_MAX
            && let Some((old, _)) = self.sizes.pop_front()
        {
            self.parts.remove(&name(old));
        }
    }
}

/// A peer at two samples.
type Pair<'a> = (&'a Peer, &'a Peer);

/// Returns a sentence for each change between two samples. `committed` has the last committed entry at both.
fn steps(old: &[Peer], new: &[Peer], committed: [u64; 2]) -> Vec<String> {
    if old.is_empty() {
        return Vec::new();
    }
    let before = |peer: &Peer| old.iter().find(|old| old.store == peer.store);
    let pairs: Vec<Pair<'_>> = new.iter().filter_map(|peer| Some((before(peer)?, peer))).collect();
    let mut responding = pairs.clone();
    responding.retain(|(old, new)| old.role.is_some() && new.role.is_some());
    let mut found = changes_of_members(old, new);
    found.extend(votes(&responding));
    found.extend(pairs.iter().filter_map(change_of_role));
    found.extend(changes_of_logs(responding, committed));
    found
}

fn changes_of_members(old: &[Peer], new: &[Peer]) -> Vec<String> {
    let beyond = |these: &[Peer], others: &[Peer]| -> Vec<StoreId> {
        let is_other = |store: &StoreId| others.iter().any(|other| other.store == *store);
        these.iter().map(|peer| peer.store).filter(|store| !is_other(store)).collect()
    };
    let added = beyond(new, old).into_iter().map(|store| format!("Store {store} got a replica."));
    let removed = beyond(old, new).into_iter();
    added.chain(removed.map(|store| format!("Store {store} gave up its replica."))).collect()
}

/// Describes what was appended, committed and applied.
fn changes_of_logs(pairs: Vec<Pair<'_>>, [before, now]: [u64; 2]) -> Vec<String> {
    let is_restored = |(old, new): &Pair<'_>| new.first > old.last + 1;
    let (restored, following): (Vec<_>, Vec<_>) = pairs.into_iter().partition(is_restored);
    let mut found = Vec::new();
    for (_, Peer { store, first, .. }) in restored {
        found.push(format!("Store {store} got a snapshot that ends with entry {}.", first - 1));
    }
    for (_, Peer { store, last, .. }) in following.iter().filter(|(old, new)| new.last < old.last) {
        found.push(format!("Store {store} dropped its entries after {last}."));
    }
    found.extend(progress(&following, "appended", |peer| peer.last));
    if before > 0 && now > before {
        let verb = if now == before + 1 { "was" } else { "were" };
        let entries = entries(before + 1, now).replace("entr", "Entr");
        found.push(format!("{entries} {verb} committed."));
    }
    found.extend(progress(&following, "applied", |peer| peer.applied));
    found
}

/// Describes the votes.
fn votes(pairs: &[Pair<'_>]) -> Vec<String> {
    let mut votes: BTreeMap<(u64, StoreId), Vec<StoreId>> = BTreeMap::new();
    for (old, new) in pairs {
        if new.vote != 0 && (new.term, new.vote) != (old.term, old.vote) {
            votes.entry((new.term, StoreId::new(new.vote))).or_default().push(new.store);
        }
    }
    let say = |((term, candidate), voters): (&(u64, StoreId), &Vec<StoreId>)| {
        format!("{} voted for store {candidate} in term {term}.", stores(voters))
    };
    votes.iter().map(say).collect()
}

fn change_of_role((old, new): &Pair<'_>) -> Option<String> {
    let term = new.term;
    let what = match (old.role, new.role) {
        (before, now) if before == now && (now != Some(Role::Leader) || old.term == term) => {
            return None;
        }
        (_, None) => "stopped responding".to_owned(),
        (None, Some(Role::Leader)) => format!("responds again, and leads in term {term}"),
        (None, Some(_)) => "responds again".to_owned(),
        (_, Some(Role::Leader)) => format!("became leader in term {term}"),
        (_, Some(Role::OldLeader)) => format!("does not know yet that term {term} has ended"),
        (_, Some(Role::Candidate)) => "asks for votes".to_owned(),
        (_, Some(Role::Learner)) => "gets the data, and does not vote yet".to_owned(),
        (_, Some(Role::Follower)) => format!("follows in term {term}"),
    };
    Some(format!("Store {} {what}.", new.store))
}

/// Describes how far each store has advanced. Stores with the same progress share a sentence.
fn progress(pairs: &[Pair<'_>], verb: &str, index: impl Fn(&Peer) -> u64) -> Vec<String> {
    let mut steps: BTreeMap<(u64, u64), Vec<StoreId>> = BTreeMap::new();
    for (old, new) in pairs {
        let before = index(old);
        let now = index(new);
        if now > before {
            steps.entry((before + 1, now)).or_default().push(new.store);
        }
    }
    let say = |((first, last), who): (&(u64, u64), &Vec<StoreId>)| {
        format!("{} {verb} {}.", stores(who), entries(*first, *last))
    };
    steps.iter().map(say).collect()
}

/// Returns words such as `entry 43`, `entries 42 and 43` and `entries 41 to 43`.
pub(super) fn entries(first: u64, last: u64) -> String {
    match last - first {
        0 => format!("entry {last}"),
        1 => format!("entries {first} and {last}"),
        _ => format!("entries {first} to {last}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a peer whose numbers are the term, the vote, and the last, committed and applied entry.
    fn peer(store: u64, role: Role, [term, vote, last, committed, applied]: [u64; 5]) -> Peer {
        Peer {
            store: StoreId::new(store),
            role: Some(role),
            term,
            vote,
            first: 6,
            last,
            committed,
            applied,
        }
    }

    fn unresponsive(store: u64) -> Peer {
        Peer { store: StoreId::new(store), ..Peer::default() }
    }

    #[track_caller]
    fn check(old: &[Peer], new: &[Peer], committed: [u64; 2], expected: &str) {
        assert_eq!(steps(old, new, committed).join(" "), expected);
    }

    #[test]
    fn a_write_is_appended_committed_and_applied() {
        use Role::{Follower, Leader};
        let at = |entry| [7, 1, entry, entry, entry];
        let before =
            [peer(1, Leader, at(40)), peer(4, Follower, at(40)), peer(5, Follower, at(40))];
        let after = [
            peer(1, Leader, at(43)),
            peer(4, Follower, [7, 1, 43, 40, 40]),
            peer(5, Follower, [7, 1, 41, 40, 40]),
        ];
        check(&before, &before, [40, 40], "");
        check(
            &before,
            &after,
            [40, 43],
            "Store 5 appended entry 41. Stores 1 and 4 appended entries 41 to 43. Entries 41 to 43 were \
             committed. Store 1 applied entries 41 to 43.",
        );
    }

    #[test]
    fn an_election_names_the_votes_and_the_leader() {
        use Role::{Candidate, Follower, Leader, OldLeader};
        let at = |term, vote| [term, vote, 40, 40, 40];
        let before =
            [peer(1, Leader, at(7, 1)), peer(4, Follower, at(7, 1)), peer(5, Follower, at(7, 1))];
        let during = [unresponsive(1), peer(4, Candidate, at(8, 4)), peer(5, Follower, at(7, 1))];
        let after = [unresponsive(1), peer(4, Leader, at(8, 4)), peer(5, Follower, at(8, 4))];
        let back =
            [peer(1, OldLeader, at(7, 1)), peer(4, Leader, at(8, 4)), peer(5, Follower, at(8, 4))];
        let end =
            [peer(1, Follower, at(8, 0)), peer(4, Leader, at(8, 4)), peer(5, Follower, at(8, 4))];
        let committed = [40, 40];
        check(
            &before,
            &during,
            committed,
            "Store 4 voted for store 4 in term 8. Store 1 stopped responding. Store 4 asks for votes.",
        );
        check(
            &during,
            &after,
            committed,
            "Store 5 voted for store 4 in term 8. Store 4 became leader in term 8.",
        );
        check(&after, &back, committed, "Store 1 responds again.");
        check(&back, &end, committed, "Store 1 follows in term 8.");
    }

    #[test]
    fn a_new_replica_gets_a_snapshot() {
        use Role::{Follower, Leader};
        let leader = peer(1, Leader, [7, 1, 90, 90, 90]);
        let empty = Peer { first: 1, ..peer(4, Follower, [7, 0, 0, 0, 0]) };
        let full = Peer { first: 91, ..peer(4, Follower, [7, 0, 90, 90, 90]) };
        let [one, two, three] =
            [vec![leader.clone()], vec![leader.clone(), empty], vec![leader, full]];
        check(&one, &two, [90, 90], "Store 4 got a replica.");
        check(&two, &three, [90, 90], "Store 4 got a snapshot that ends with entry 90.");
        check(&three, &one, [90, 90], "Store 4 gave up its replica.");
    }

    /// Adds a sample of a region whose only peer has entry 10 and some more.
    fn sample(groups: &mut Groups, second: u64, end: &str, more: u64) -> Parts {
        let entry = 10 + more;
        let region = Region { id: RegionId::new(2), end: end.into(), ..Region::default() };
        let peers = vec![peer(1, Role::Leader, [7, 1, entry, entry, entry])];
        let since = Duration::from_secs(second);
        let sample = RegionSample { peers, sent: BTreeMap::new() };
        groups.add(Instant::from_start(since), since, &region, sample);
        let mut parts = Parts::default();
        groups.put(&mut parts);
        parts
    }

    #[test]
    fn the_oldest_messages_are_forgotten() {
        let mut message_log = MessageLog::default();
        for sample in 1..=3 {
            let message = |index: u64| SentMessage {
                number: 1000 * sample + index,
                ..SentMessage::default()
            };
            message_log.add(
                RegionId::new(2),
                &BTreeMap::from([
                    (StoreId::new(4), (0..1000).map(message).collect()),
                    (StoreId::new(5), vec![]),
                ]),
            );
        }
        assert_eq!(
            (message_log.sizes.len(), message_log.last_seen),
            (2, BTreeMap::from([(StoreId::new(4), 3999)]))
        );
        assert_ne!(message_log.parts.only(|name| name == "said/2/2"), Parts::default());
        assert_eq!(message_log.parts.only(|name| name == "said/2/0"), Parts::default());
    }

    #[test]
    fn only_changes_are_moments_and_the_oldest_are_forgotten() {
        let mut groups = Groups::default();
        let first = sample(&mut groups, 1, "", 1);
        assert_eq!(sample(&mut groups, 2, "", 1), first);
        let split = first.change(&sample(&mut groups, 3, "m", 1)).expect("a split is a change");
        assert!(
            split.contains(
                r#""at":3000,"changes":["After a split or merge, the region ends at m."]"#
            ),
            "{split}"
        );
        for entry in 2..=MOMENTS_MAX {
            sample(&mut groups, 4, "m", entry);
        }
        let last = groups.0[&RegionId::new(2)].moments.clone();
        let has = |number: u64| {
            last.only(|name| name == format!("moment/2/{number}")) != Parts::default()
        };
        assert_eq!([1, 2, MOMENTS_MAX + 1, MOMENTS_MAX + 2].map(has), [false, true, true, false]);
        groups.forget_old(Instant::from_start(Duration::from_secs(4) + KEPT));
        assert_eq!(groups.0.len(), 1);
        groups.forget_old(Instant::from_start(Duration::from_secs(5) + KEPT));
        assert_eq!(groups.0.len(), 0);
    }
}
