//! Only schedulers may use the external etcd.
//!
//! etcd does not know the roles of the cluster: whoever it serves can write the record of an administrator's token. So
//! etcd has an authority of its own. A scheduler cannot read the settings of etcd, but it can try what an attacker would
//! try.

use std::time::Duration;

use proto::etcdserverpb::RangeRequest;
use proto::etcdserverpb::kv_client::KvClient;
use security::Security;
use tokio::task::JoinSet;

use super::{CLUSTER_ID, key};
use crate::endpoints::Endpoints;
use crate::error::NodeError;

/// How long a member may take to respond to the check.
const CHECK_TIMEOUT: Duration = Duration::from_secs(3);

/// How often the scheduler looks at the end of its certificate for etcd.
const EXPIRY_INTERVAL: Duration = Duration::from_hours(1);

/// Checks that no member lets the owner of a certificate of the cluster read a record. A member that is down passes,
/// because a scheduler must start without it.
pub async fn check(urls: &[String], etcd: &Security, cluster: &Security) -> Result<(), NodeError> {
    let connector = etcd.connector_to_etcd().showing(cluster.clone());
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

/// Makes the log warn before the certificate for etcd ends. A new connection would do that, but the connections to etcd
/// may last for months.
pub async fn warn_of_expiry(etcd: Security) {
    while etcd.expiry().is_some() {
        tokio::time::sleep(EXPIRY_INTERVAL).await;
    }
}
