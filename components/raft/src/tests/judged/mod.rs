//! The lessons' searches: the judge of the second track tries many short schedules, and shrinks one that fails.

#[expect(unreachable_pub, reason = "the crate `my-raft` exports its types")]
mod driver;

use judge::{Command, Judge, Node, NodeId, Ready, Stage, Status};
use proto::eraftpb::Entry;

pub(super) use self::driver::Disk;
use self::driver::{Driver, IN_MEMORY, Message, addressed, command_of, config_of, status_of};
use super::{TestRaft, message, quiet};
use crate as raft;
use crate::{Body, MemoryStorage};

/// A node without a `RawNode`, for the lessons before 2AC. It never crashes, so its memory counts as its disk.
struct Bare<const REPLICATES: bool>(TestRaft);

impl<const REPLICATES: bool> Node for Bare<REPLICATES> {
    type Message = Message;
    type Disk = ();

    fn start(config: judge::Config, (): ()) -> Self {
        Bare(TestRaft::new(config_of(config), MemoryStorage::new(), quiet()).unwrap())
    }

    fn tick(&mut self) {
        self.0.tick().expect(IN_MEMORY);
    }

    fn step(&mut self, _: NodeId, Message(message): Message) {
        // A rejected message has no effect, like a lost one.
        let _ = self.0.step(message);
    }

    fn propose(&mut self, command: Command) -> bool {
        // `Raft::propose` belongs to lesson 2AC.
        let entries = vec![Entry { data: command.to_string().into(), ..Entry::default() }];
        let id = self.0.id();
        self.0.is_leader() && self.0.step(message(id, id, 0, Body::Propose { entries })).is_ok()
    }

    fn compact(&mut self, _: u64, _: Vec<u8>) {
        unreachable!("these stages have no snapshots")
    }

    fn ready(&mut self) -> Ready<Self> {
        let mut ready = Ready::default();
        if REPLICATES {
            self.0.persist();
            let entries = self.0.take_next_entries().expect(IN_MEMORY);
            ready.apply.extend(entries.iter().filter_map(command_of));
            if let Some(last) = entries.last() {
                self.0.on_applied(last.index);
            }
        }
        ready.messages.extend(self.0.take_messages().into_iter().map(addressed));
        ready
    }

    fn status(&self) -> Status {
        status_of(&raft::Status::of(&self.0))
    }

    fn term_at(&self, index: u64) -> Option<u64> {
        self.0.log().term(index).ok()
    }
}

mod project2aa {
    use super::*;

    /// A term has at most one leader, in whatever order the timers expire and the messages arrive.
    #[test]
    fn elections_in_any_order() {
        let judge = Judge::<Bare<false>>::new(Stage::Elections);
        judge.search(3, 200);
        judge.search(4, 30);
        judge.search(5, 60);
    }

    /// Each campaign has a new random timeout. Otherwise two nodes with the same one would split the vote forever.
    #[test]
    fn a_split_vote_ends() {
        Judge::<Bare<false>>::new(Stage::Elections).repeat(2, 30, |cluster| {
            cluster.is_in_lockstep = true;
            cluster.recover();
        });
    }
}

mod project2ab {
    use super::*;

    /// All nodes apply the same commands in any order of events.
    #[test]
    fn replication_in_any_order() {
        let judge = Judge::<Bare<true>>::new(Stage::Replication);
        judge.search(3, 150);
        judge.search(5, 40);
    }
}

mod project2ac {
    use super::*;

    /// A node that restarts at any time, and loses the writes that have not finished, has all that it has acknowledged.
    #[test]
    fn restarts_at_any_time() {
        let judge = Judge::<Driver>::new(Stage::Persistence);
        judge.search(3, 120);
        judge.search(5, 20);
    }
}

mod project2c {
    use super::*;

    /// No state machine goes back or skips a command, although snapshots are delayed, duplicated and interrupted by crashes.
    #[test]
    fn snapshots_at_any_time() {
        let judge = Judge::<Driver>::new(Stage::Snapshots);
        judge.search(3, 120);
        judge.search(5, 20);
    }
}

/// With this seed, a leader of five nodes once sent its window of appends again for each stale acknowledgement.
#[test]
fn reordered_responses_cause_no_storm_of_appends() {
    Judge::<Bare<true>>::new(Stage::Replication).with_seed(139_963_895).search(5, 40);
}
