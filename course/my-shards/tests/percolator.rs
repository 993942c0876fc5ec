//! Stage 7C prescribes no protocol: the second reference passes the same tests.

#[path = "../../judge/tests/shards/project7c.rs"]
mod project7c;

type Replica = my_shards::Sharded<my_shards::Percolator>;
type Judge = judge::shards::Judge<Replica, my_raft::Raft>;
type Cluster<'a> = judge::shards::Cluster<'a, Replica, my_raft::Raft>;
