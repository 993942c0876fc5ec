//! The library `backup`, on real clusters.

mod cluster;
mod incremental;
