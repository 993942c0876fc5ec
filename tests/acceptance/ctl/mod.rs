//! `tinykv-ctl`.

mod backup;
mod cluster;
mod kinds;
mod peers;
mod revert;
mod roles;
