//! Keeps a member of etcd from filling up.
//!
//! etcd keeps every old revision until somebody compacts it, and keeps the freed pages until somebody defragments the
//! member. At its quota it raises the alarm `NOSPACE`, and rejects all puts and leases until somebody clears the alarm.
//!
//! Every scheduler does this work, from before its first request, because no scheduler can lead while etcd is full.

use std::time::Duration;

use proto::etcdserverpb::alarm_request::AlarmAction;
use proto::etcdserverpb::kv_client::KvClient;
use proto::etcdserverpb::maintenance_client::MaintenanceClient;
use proto::etcdserverpb::{
    AlarmRequest, AlarmType, CompactionRequest, DefragmentRequest, StatusRequest,
};
use slog::{Logger, info, warn};
use tonic::Code;

use super::RpcResult;
use crate::config;
use crate::metadata::replicated::endpoints::Endpoints;

const INTERVAL: Duration = Duration::from_secs(1);

/// The timeout of each request. A defragmentation copies the whole database.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(30);

/// The maintenance of one member.
pub(crate) struct Maintenance {
    member: Endpoints,
    history: Duration,
    quota: i64,
    /// A past revision, which is compacted when it is older than `history`.
    revision: i64,
    age: Duration,
    /// The fewest bytes in use since the last compaction.
    smallest: i64,
    logger: Logger,
}

impl Maintenance {
    pub(crate) fn new(member: Endpoints, config: &config::Etcd, logger: Logger) -> Self {
        let history = config.history.get();
        let quota = i64::try_from(config.quota.get()).unwrap_or(i64::MAX);
        Maintenance {
            member,
            history,
            quota,
            revision: 0,
            age: Duration::ZERO,
            smallest: 0,
            logger,
        }
    }

    /// Runs until the future is dropped.
    pub(crate) async fn run(mut self) {
        loop {
            if let Err(error) = self.step().await {
                warn!(self.logger, "cannot maintain etcd"; "error" => error.message());
            }
            tokio::time::sleep(INTERVAL).await;
            self.age += INTERVAL;
        }
    }

    async fn step(&mut self) -> RpcResult<()> {
        let mut member = MaintenanceClient::new(self.member.clone());
        // The election reports a member that is down.
        let Ok(status) = member.status(StatusRequest {}).await else { return Ok(()) };
        let status = status.into_inner();
        if status.is_learner || status.leader == 0 {
            return Ok(());
        }
        let current = status.header.map_or(0, |header| header.revision);
        let in_use = status.db_size_in_use;
        let is_full = status.errors.iter().any(|error| error.contains("NOSPACE"));
        if self.revision == 0 {
            self.revision = current;
        }
        self.smallest = self.smallest.min(in_use);
        // Clients decide how fast the history grows, so its age alone would not bound it.
        let is_large = in_use - self.smallest > self.quota / 2;
        if is_full || is_large || self.age >= self.history {
            self.compact(if is_full || is_large { current } else { self.revision }).await?;
            self.revision = current;
            self.age = Duration::ZERO;
            self.smallest = in_use;
        }
        if is_full || status.db_size - in_use > in_use.max(self.quota) {
            member.defragment(DefragmentRequest {}).await?;
            info!(self.logger, "etcd defragmented"; "bytes" => status.db_size);
        }
        if is_full {
            self.clear_alarms().await?;
        }
        Ok(())
    }

    async fn compact(&self, revision: i64) -> RpcResult<()> {
        let request = CompactionRequest { revision, physical: true };
        match KvClient::new(self.member.clone()).compact(request).await {
            // The revision is out of range if another scheduler was faster.
            Err(error) if error.code() != Code::OutOfRange => Err(error),
            Ok(_) | Err(_) => Ok(()),
        }
    }

    /// Also clears the alarms of other members, which may be down. A member that is still full raises its alarm again.
    async fn clear_alarms(&self) -> RpcResult<()> {
        let mut member = MaintenanceClient::new(self.member.clone());
        let alarms = member.alarm(AlarmRequest::default()).await?.into_inner().alarms;
        for raised in alarms.iter().filter(|raised| raised.alarm() == AlarmType::Nospace) {
            let action = AlarmAction::Deactivate.into();
            let request = AlarmRequest { action, member_id: raised.member_id, alarm: raised.alarm };
            member.alarm(request).await?;
            warn!(self.logger, "etcd was full; its alarm is cleared");
        }
        Ok(())
    }
}
