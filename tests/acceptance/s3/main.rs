//! Backups in S3.

mod backup;
mod bucket;
mod server;
