//! How a store talks to its scheduler.
//!
//! | type | purpose |
//! |---|---|
//! | [`ClusterClient`] | the connections, and the runtime to which they belong |
//! | [`ClusterView`] | what the store learns from the scheduler, and the one loop that asks for it |
//! | [`SchedulerAdapter`] | the requests and heartbeats of `raftstore`, to which it adds the store's [`Description`] |

mod adapter;
mod client;
mod description;
mod view;

pub(crate) use self::adapter::SchedulerAdapter;
pub(crate) use self::client::ClusterClient;
pub(crate) use self::description::Description;
pub(crate) use self::view::ClusterView;
