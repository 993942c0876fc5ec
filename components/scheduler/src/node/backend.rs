//! Opens the metadata at the start: in the scheduler's own engine, or in etcd.

use std::sync::Arc;
use std::time::Duration;

use security::Security;
use slog::info;
use tokio::task::JoinSet;
use util::Rng;

use crate::config::Config;
use crate::environment::Environment;
use crate::error::{Error, NodeError};
use crate::metadata::key_space::{CLIENT_PREFIX, CLIENT_PREFIX_END, KeySpace};
use crate::metadata::replicated::endpoints::Endpoints;
use crate::metadata::replicated::maintenance::{self, Maintenance};
use crate::metadata::replicated::members::Members;
use crate::metadata::replicated::supervisor::Supervisor;
use crate::metadata::replicated::{EtcdClient, GrpcEtcd, access, bootstrap};
use crate::metadata::{Backend, EngineMetadataStore};
use crate::service::keys::Forwarder;

/// Timeout of the scheduler's own requests to etcd. It may be long, because no failover waits for it.
const ETCD_TIMEOUT: Duration = Duration::from_secs(8);

/// A member of an external etcd is down if it does not report its status in this time.
const STATUS_TIMEOUT: Duration = Duration::from_secs(2);

/// The open metadata.
pub(crate) struct Metadata {
    pub(crate) cluster_id: u64,
    /// `None` if the metadata is in the engine.
    pub(crate) etcd: Option<Connections>,
    pub(crate) members: Members,
    /// The certificates for etcd.
    pub(crate) to_etcd: Security,
    /// The background tasks, such as those that maintain etcd. They end when this set is dropped.
    pub(crate) tasks: JoinSet<()>,
}

/// Two clients of etcd.
pub(crate) struct Connections {
    /// The client for the scheduler's own requests, which have a timeout.
    pub(crate) own: EtcdClient<GrpcEtcd>,
    /// The client for forwarded requests, whose timeouts are those of their clients.
    pub(crate) forwarder: Forwarder,
}

impl Metadata {
    /// Waits until the metadata is available.
    pub(crate) async fn open(
        config: &Config,
        environment: &Environment,
        security: &Security,
        supervisor: Option<&Supervisor>,
    ) -> Result<Self, NodeError> {
        let storage = EngineMetadataStore::new(Arc::clone(&environment.engine));
        let owner = storage.owner()?;
        let offered = match (config.cluster_id, owner) {
            (0, Some((id, Backend::Local))) => id,
            (0, _) => (Rng::new(environment.clock.seed()).next_u64() >> 1).max(1),
            (id, _) => id,
        };
        let (urls, backend) = match supervisor {
            Some(supervisor) => (vec![supervisor.url()], Backend::Supervised),
            None if !config.etcd_endpoints.is_empty() => {
                (config.etcd_endpoints.clone(), Backend::External)
            }
            None => return Self::open_local(config, &storage, offered),
        };
        let logger = &environment.logger;
        let to_etcd = Security::of_etcd(
            &config.etcd_security(),
            Arc::clone(&environment.clock),
            logger.clone(),
        )?;
        let connector = to_etcd.connector_to_etcd();
        let connect = |urls: &[String], timeout| Endpoints::new(urls, &connector, timeout);
        let mut tasks = JoinSet::new();
        tasks.spawn(access::warn_of_expiry(to_etcd.clone()));
        if !config.etcd.history.get().is_zero() {
            for url in urls.chunks(1) {
                let member = connect(url, Some(maintenance::TIMEOUT))?;
                tasks.spawn(Maintenance::new(member, &config.etcd, logger.clone()).run());
            }
        }
        let endpoints = connect(&urls, Some(ETCD_TIMEOUT))?;
        let grpc = GrpcEtcd::new(endpoints.clone(), tokio::runtime::Handle::current());
        let (own, cluster_id) = EtcdClient::open(grpc, offered, logger).await?;
        if config.cluster_id != 0 && config.cluster_id != cluster_id {
            let found = format!("cluster {cluster_id}");
            return Err(NodeError::Foreign { found, wanted: format!("cluster {offered}") });
        }
        let members = if backend == Backend::Supervised {
            finish_bootstrap(config, environment, &own, cluster_id, &storage).await?;
            Members::Supervised(endpoints, config.etcd_dir().join(bootstrap::PEERS))
        } else {
            // While plain connections are accepted, every client has all roles anyway.
            if security.is_on() && !config.security.accept_plain {
                access::check(&urls, &to_etcd, security).await?;
            }
            let mut each = Vec::new();
            for url in urls.chunks(1) {
                each.push((url.concat(), connect(url, Some(STATUS_TIMEOUT))?));
            }
            Members::External(each)
        };
        check_owner(&storage, cluster_id, backend)?;
        let forwarder = Forwarder::new(connect(&urls, None)?, config.etcd.quota.as_usize());
        let etcd = Some(Connections { own, forwarder });
        Ok(Metadata { cluster_id, etcd, members, to_etcd, tasks })
    }

    fn open_local(
        config: &Config,
        storage: &EngineMetadataStore,
        cluster_id: u64,
    ) -> Result<Self, NodeError> {
        if storage.owner()?.is_none() && bootstrap::has_log(config) {
            let why = "the data directory contains an etcd; start with the settings that it was created with";
            return Err(Error::invalid(why).into());
        }
        check_owner(storage, cluster_id, Backend::Local)?;
        Ok(Metadata {
            cluster_id,
            etcd: None,
            members: Members::None,
            to_etcd: Security::default(),
            tasks: JoinSet::new(),
        })
    }
}

/// Does what must precede the first election in a supervised etcd. Each step is repeated after a crash.
async fn finish_bootstrap(
    config: &Config,
    environment: &Environment,
    etcd: &EtcdClient<GrpcEtcd>,
    cluster_id: u64,
    storage: &EngineMetadataStore,
) -> Result<(), NodeError> {
    if storage.owner()? == Some((cluster_id, Backend::Local)) {
        let keys = KeySpace::open(Arc::clone(&environment.engine))?
            .range(CLIENT_PREFIX, CLIENT_PREFIX_END);
        let imported = etcd.import(storage.export()?, keys).await;
        imported.map_err(|error| NodeError::Etcd(error.to_string()))?;
        storage.set_owner(cluster_id, Backend::Supervised)?;
        info!(environment.logger, "metadata moved into etcd; other schedulers can join now");
    }
    let forced = config.etcd_dir().join(bootstrap::FORCED);
    if forced.exists() {
        etcd.jump_ahead(environment.clock.wall()).await?;
        std::fs::remove_file(forced)?;
    }
    Ok(())
}

/// Assigns an empty data directory to a cluster, and rejects the directory of another cluster or backend.
fn check_owner(storage: &EngineMetadataStore, id: u64, backend: Backend) -> Result<(), NodeError> {
    let name = |(id, backend): (u64, Backend)| {
        format!("cluster {id}, whose metadata is in {}", backend.name())
    };
    match storage.owner()? {
        None => Ok(storage.set_owner(id, backend)?),
        Some(found) if found == (id, backend) => Ok(()),
        Some(found) => Err(NodeError::Foreign { found: name(found), wanted: name((id, backend)) }),
    }
}
