//! The stages of project 7. They run the student's crate `my-shards`, or in this repository the reference.

mod project7a;
mod project7b;
mod project7c;

type Judge = judge::shards::Judge<my_shards::Replica, my_raft::Raft>;
type Cluster<'a> = judge::shards::Cluster<'a, my_shards::Replica, my_raft::Raft>;
