//! What the node gives to a store of a cluster.

use std::sync::Arc;

use server_common::{Diagnostics, Failure};
use tokio::runtime::Handle;
use util::shutdown::Stopping;

use super::description::Description;
use crate::cluster::{ClusterClient, ClusterView};
use crate::damage::StoreDamage;
use crate::disk::Disk;

/// The dependencies of a store that joins its cluster.
pub(crate) struct ClusterContext<'a> {
    /// The address for other stores and clients.
    pub(crate) address: &'a str,
    pub(crate) client: &'a Arc<ClusterClient>,
    pub(crate) view: Arc<ClusterView>,
    pub(crate) description: Arc<Description>,
    pub(crate) disk: &'a Arc<Disk>,
    pub(crate) damage: &'a Arc<StoreDamage>,
    pub(crate) diagnostics: &'a Diagnostics,
    pub(crate) failure: &'a Arc<Failure>,
    pub(crate) stopping: &'a Stopping,
    /// The runtime for connections to other stores.
    pub(crate) runtime: &'a Handle,
}
