//! Only schedulers may use the external etcd.
//!
//! etcd does not know the roles of the cluster: any client that it accepts can write an administrator's token. So etcd
//! needs a separate certificate authority. A scheduler cannot read the settings of etcd, so it tries to connect with a
//! certificate of the cluster, as an attacker would.

use std::time::Duration;

use proto::etcdserverpb::RangeRequest;
use proto::etcdserverpb::kv_client::KvClient;
use security::Security;
use tokio::task::JoinSet;

use super::{CLUSTER_ID, key};
use crate::error::NodeError;
use crate::metadata::replicated::endpoints::Endpoints;

/// How long a member may take to respond to the check.
const CHECK_TIMEOUT: Duration = Duration::from_secs(3);

/// How often the scheduler checks the expiry of its certificate for etcd.
const EXPIRY_INTERVAL: Duration = Duration::from_hours(1);

/// Checks that no member lets the owner of a certificate of the cluster read a record. A member that is down passes,
/// because a scheduler must start without it.
pub async fn check(urls: &[String], etcd: &Security, cluster: &Security) -> Result<(), NodeError> {
    let connector = etcd.connector_to_etcd().presenting(cluster.clone());
    let mut attempts = JoinSet::new();
    for url in urls {
        let member = Endpoints::new(std::slice::from_ref(url), &connector, Some(CHECK_TIMEOUT))?;
        let read = RangeRequest { key: key(CLUSTER_ID), ..RangeRequest::default() };
        let exposed = NodeError::EtcdExposed(url.clone());
        attempts.spawn(async move {
            if KvClient::new(member).range(read).await.is_ok() { Err(exposed) } else { Ok(()) }
        });
    }
    attempts.join_all().await.into_iter().collect()
}

/// Logs a warning before the certificate for etcd expires. A new connection would do that, but the connections to etcd
/// may last for months.
pub async fn warn_of_expiry(etcd: Security) {
    while etcd.expiry().is_some() {
        tokio::time::sleep(EXPIRY_INTERVAL).await;
    }
}
