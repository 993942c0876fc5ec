//! The interface of the second track, as 0.5.0 has promised it, and as 0.7.0 has extended it for stage 6F.
//!
//! This file uses every name, field and variant as strictly as a solution may. If it stops compiling, so do the solutions
//! of students: undo the change to the judge, instead of changing this file.

use std::rc::Rc;
use std::time::Duration;

use judge::{
    Action, Apply, Client, ClientId, Clock, Command, Config, DRIFT_PERCENT, ELECTION_TICKS, Key,
    LocalNode, Node, NodeId, Operation, Read, ReadId, Ready, Rng, Role, Service, Status, TICK,
    Value,
};

/// Has only the traits that a message needs, so that a new bound does not compile.
#[derive(Clone, Debug)]
struct Message(Rc<()>);

#[derive(Clone, Debug, Default)]
struct Disk(Rc<()>);

#[derive(Default)]
struct Solution(Rc<()>);

impl Node for Solution {
    type Message = Message;
    type Disk = Disk;

    fn start(Config { id, voters, seed }: Config, disk: Disk) -> Self {
        let _: (u64, Vec<u64>, u64) = (id, voters, seed);
        Solution(disk.0)
    }

    fn tick(&mut self) {}

    fn step(&mut self, _: u64, _: Message) {}

    fn propose(&mut self, _: u64) -> bool {
        false
    }

    fn compact(&mut self, _: u64, _: Vec<u8>) {}

    fn ready(&mut self) -> Ready<Self> {
        let messages = vec![(1_u64, Message(Rc::clone(&self.0)))];
        let apply: Vec<Apply> = Ready::<Self>::default().apply;
        Ready { save: Some(Disk::default()), messages, apply }
    }

    fn status(&self) -> Status {
        let zero: u64 = Status::default().term;
        Status {
            role: Role::default(),
            term: zero,
            first_index: zero,
            last_index: zero,
            commit: zero,
        }
    }
}

impl Service for Solution {
    type Request = Message;
    type Response = Message;
    type Client = Solution;

    fn request(&mut self, node: &mut dyn LocalNode, _: u64, request: Message) -> Option<Message> {
        let _: (bool, Status) = (node.propose(0_u64), node.status());
        Some(Message(request.0))
    }

    fn apply(&mut self, _: u64) -> Option<(u64, Message)> {
        None
    }

    fn snapshot(&self) -> Vec<u8> {
        Vec::new()
    }

    fn restore(&mut self, _: &[u8]) {}
}

impl Client<Solution> for Solution {
    fn new(_: u64, _: Vec<u64>) -> Self {
        Solution::default()
    }

    fn begin(&mut self, operation: Operation) -> Action<Message> {
        let _: (u8, u16) = match operation {
            Operation::Get(key) => (key, 0),
            Operation::Put(key, number) | Operation::Add(key, number) => (key, number),
        };
        Action::Wait
    }

    fn tick(&mut self) -> Action<Message> {
        Action::Return(0_u64)
    }

    fn step(&mut self, from: u64, response: Message) -> Action<Message> {
        Action::Send(from, response)
    }
}

fn is_plain<T: Copy + Eq + std::fmt::Debug>() {}

fn can_be_kept<T: Clone + std::fmt::Debug>() {}

#[test]
fn a_solution_for_version_0_5_compiles() {
    let _: (NodeId, ClientId, Command, Key, Value) = (0_u64, 0_u64, 0_u64, 0_u8, 0_u64);
    let _: fn(&Solution, u64) -> Option<u64> = Solution::term_at;
    let _: fn(Role) = |(Role::Follower | Role::Candidate | Role::Leader)| ();
    let _: fn(Action<Message>) = |(Action::Wait | Action::Send(..) | Action::Return(_))| ();
    let _: fn(Apply) -> (u64, u64, Vec<u8>) = |apply| match apply {
        Apply::Command { index, command } => (index, command, Vec::new()),
        Apply::Snapshot { index, state } => (index, 0, state),
    };
    is_plain::<(Role, Status, Operation)>();
    can_be_kept::<(Config, Apply, Action<Message>, Rng)>();

    let mut rng = Rng::new(1_u64);
    let _: [u64; 3] = [rng.next_u64(), rng.below(2_u64), rng.range(1_u64..2)];
    let _: (bool, Option<&u8>) = (rng.chance(1_u64, 2_u64), rng.pick(&[0]));
    rng.shuffle(&mut [0]);

    assert_eq!(ELECTION_TICKS, 10_u32);
    assert_eq!(Operation::Add(1, 300).encode(), 0x0201_012c_u32);
    assert_eq!(Operation::decode(0x0201_012c_u32), Operation::Add(1, 300));
}

#[test]
fn a_solution_for_version_0_7_compiles() {
    let _: fn(Config, Disk, Clock) -> Solution = Solution::start_with_clock;
    let _: fn(&Clock) -> Duration = Clock::now;
    let _: fn(&mut dyn LocalNode) -> Option<u64> = |node| node.read();
    let mut solution = Solution::default();
    let id: ReadId = 0_u64;
    let _: bool = solution.read(id);
    let _: Vec<Read> = solution.confirmed_reads();
    let _: Vec<(u64, Message)> = solution.serve_reads(vec![Read { id, index: 0_u64 }], 0_u64);
    is_plain::<Read>();
    can_be_kept::<Clock>();

    assert_eq!(TICK, Duration::from_millis(10));
    assert_eq!(DRIFT_PERCENT, 10_u32);
}
