//! The stages of the second track. They run the student's crates `my-raft` and `my-kv`, or in this repository the references.

mod interface;
mod project6a;
mod project6b;
mod project6c;
mod project6d;
mod project6e;
mod project6f;

type Judge = judge::Judge<my_raft::Raft>;
type Cluster<'a> = judge::Cluster<'a, my_raft::Raft>;
