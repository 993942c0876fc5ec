//! Tests each program from outside, as a process. The directories `browser`, `s3` and `guides` are suites of their own.

mod backup;
mod bench;
mod ctl;
mod etcd;
mod expiry;
mod gateway;
mod gc;
mod locks;
mod playground;
mod recipes;
mod scheduler;
mod server;
mod settings;
mod space;
mod waits;
mod watch;
