//! The figures in the handout of stage 6F are those of the reference, with and without batching and pipelining.

use judge::{
    Clock, Command, Config, Judge, Node, NodeId, Read, ReadId, Ready, Score, Stage, Status,
};
use my_raft::Raft;

type Pipelined = Raft<256, false>;

/// A node that decides on its messages in each call, as a plain solution does, and not once for each `Ready`.
struct Unbatched {
    node: Pipelined,
    effects: Ready<Self>,
}

impl Unbatched {
    fn call<T>(&mut self, call: impl FnOnce(&mut Pipelined) -> T) -> T {
        let result = call(&mut self.node);
        let Ready { save, messages, apply } = self.node.ready();
        self.effects.save = save.or(self.effects.save.take());
        self.effects.messages.extend(messages);
        self.effects.apply.extend(apply);
        result
    }
}

impl Node for Unbatched {
    type Message = <Pipelined as Node>::Message;
    type Disk = <Pipelined as Node>::Disk;

    fn start(config: Config, disk: Self::Disk) -> Self {
        Unbatched { node: Pipelined::start(config, disk), effects: Ready::default() }
    }

    fn start_with_clock(config: Config, disk: Self::Disk, clock: Clock) -> Self {
        Unbatched {
            node: Pipelined::start_with_clock(config, disk, clock),
            effects: Ready::default(),
        }
    }

    fn tick(&mut self) {
        self.call(Pipelined::tick);
    }

    fn step(&mut self, from: NodeId, message: Self::Message) {
        self.call(|node| node.step(from, message));
    }

    fn propose(&mut self, command: Command) -> bool {
        self.call(|node| node.propose(command))
    }

    fn read(&mut self, id: ReadId) -> bool {
        self.call(|node| node.read(id))
    }

    fn compact(&mut self, index: u64, state: Vec<u8>) {
        self.call(|node| node.compact(index, state));
    }

    fn ready(&mut self) -> Ready<Self> {
        self.call(|_| ());
        std::mem::take(&mut self.effects)
    }

    fn confirmed_reads(&mut self) -> Vec<Read> {
        self.node.confirmed_reads()
    }

    fn status(&self) -> Status {
        self.node.status()
    }

    fn term_at(&self, index: u64) -> Option<u64> {
        self.node.term_at(index)
    }
}

fn score<N: Node>() -> Score {
    Judge::<N, my_kv::Store>::new(Stage::Leases).score()
}

#[test]
fn each_technique_reaches_the_next_level_with_the_figures_of_the_handout() {
    let handout = include_str!("../../../docs/course/6f.md");
    let solutions = [
        ("plain", score::<Unbatched>()),
        ("batching", score::<Raft<1, false>>()),
        ("pipelining", score::<Pipelined>()),
        ("sending first", score::<Raft>()),
    ];
    for (level, (name, score)) in solutions.into_iter().enumerate() {
        let costs =
            score.0.map(|it| format!("{:.2} / {:.2} / {:.2}", it.messages, it.saves, it.ticks));
        let row = format!("| {name} | {} | {:.1} |", costs.join(" | "), score.total());
        assert!(handout.contains(&row), "the handout lacks: {row}");
        assert_eq!(score.level(), level, "{row}");
    }
}
