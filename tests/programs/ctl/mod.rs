//! `tinykv-ctl`.

mod backup;
mod cluster;
