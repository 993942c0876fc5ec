//! The second track of the course: the student writes all of Raft behind the trait [`Node`], and a simulated
//! [`Cluster`] judges it by its behaviour. The stages are in `tests/stages`, and `docs/course/6a.md` is the first handout.

mod chaos;
mod cluster;
mod node;
mod verdict;

pub use util_core::Rng;

pub use crate::chaos::Chaos;
pub use crate::cluster::{Cluster, run};
pub use crate::node::{Apply, Command, Config, ELECTION_TICKS, Node, NodeId, Ready, Role, Status};
