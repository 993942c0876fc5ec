//! A scheduler and its clients over gRPC, in the process of the test.

#![expect(clippy::unwrap_used, reason = "a test may fail at every step")]

mod etcd;
mod etcd_access;
mod etcdctl;
mod failover;
mod fixture;
mod forward;
mod fuzz;
mod limits;
mod new_cluster;
mod pd;
mod service;
