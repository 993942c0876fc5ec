//! The four stages of the second track. They run the student's crate `my-raft`, or in this repository the reference.

mod project6a;
mod project6b;
mod project6c;
mod project6d;

fn run(size: u64, test: impl Fn(&mut judge::Cluster<my_raft::Raft>)) {
    judge::run(size, test);
}
