//! A store as a client of its own cluster.
//!
//! | type | purpose |
//! |---|---|
//! | [`ClusterClient`] | the connections, and the runtime to which they belong |
//! | [`ClusterView`] | what the store learns from the scheduler, and the one loop that asks for it |
//! | [`CommitTimestamps`](timestamps::CommitTimestamps) | the timestamps of the commits that the store decides |
//! | [`ClusterRecovery`](locks::ClusterRecovery) | access to other regions, to resolve locks |

mod client;
pub(crate) mod locks;
pub(crate) mod timestamps;
mod view;

pub(crate) use self::client::ClusterClient;
pub(crate) use self::view::ClusterView;
