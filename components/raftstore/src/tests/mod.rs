//! Tests of whole stores in one thread. The disks fail and lose unsynced writes on request, and the test
//! controls the clock.

mod apply;
mod apply_failures;
mod batches;
mod bootstrap;
mod checks;
mod cluster;
mod commit_index;
mod course_storage;
mod course_util;
mod course_workers;
mod crash;
mod hashes;
mod idle;
mod late_syncs;
mod learners;
mod leases;
mod log_gc;
mod look;
mod lost_entries;
mod machine;
mod merges;
mod net;
mod range_deletes;
mod recover;
mod repair;
mod replies;
mod safe_point;
mod scheduler;
mod script;
mod sizes;
mod sleep;
mod snapshots;
mod splits;
mod stale;
mod traffic;
