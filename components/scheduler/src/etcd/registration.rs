//! Lists a scheduler in etcd while it runs, together with the schedulers that it does not reach.

use std::time::Duration;

use prost::Message as _;
use proto::etcdserverpb::{LeaseGrantRequest, LeaseKeepAliveRequest, LeaseRevokeRequest};
use slog::{Logger, warn};
use tonic::Status;

use super::{Etcd, EtcdClient, MEMBERS, RpcResult, UNREACHABLE, put};
use crate::member::Membership;

/// The time to live of the keys, in seconds.
const TTL: i64 = 5;

const RENEW_INTERVAL: Duration = Duration::from_millis(500);

/// How often a change of the unreachable schedulers is noticed.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

pub(super) struct Registration<'a, E> {
    client: &'a EtcdClient<E>,
    membership: &'a Membership,
    lease: i64,
}

impl<'a, E: Etcd> Registration<'a, E> {
    pub(super) fn new(client: &'a EtcdClient<E>, membership: &'a Membership) -> Self {
        Registration { client, membership, lease: 0 }
    }

    /// Runs until the future is dropped.
    pub(super) async fn keep(&mut self, logger: &Logger) {
        loop {
            if let Err(error) = self.run_session().await {
                warn!(logger, "cannot stay registered in etcd"; "error" => %error);
            }
            self.client.etcd.pause(RENEW_INTERVAL).await;
        }
    }

    /// Removes the keys. If that fails, they expire.
    pub(super) async fn end(self) {
        let _ = self.client.etcd.revoke(LeaseRevokeRequest { id: self.lease }).await;
    }

    async fn run_session(&mut self) -> RpcResult<()> {
        self.lease = self.client.etcd.grant(LeaseGrantRequest { ttl: TTL, id: 0 }).await?.id;
        // A renewal behind a slow write would come too late.
        tokio::select! {
            biased;
            ended = self.renew() => ended,
            ended = self.publish() => ended,
        }
    }

    async fn renew(&self) -> RpcResult<()> {
        while self.client.etcd.renew(LeaseKeepAliveRequest { id: self.lease }).await?.ttl > 0 {
            self.client.etcd.pause(RENEW_INTERVAL).await;
        }
        Err(Status::not_found("the lease has expired"))
    }

    async fn publish(&self) -> RpcResult<()> {
        let me = self.membership.me();
        let key = |prefix| self.client.path(prefix) + &me.name;
        loop {
            let unreachable = self.membership.unreachable();
            let lines = Vec::from_iter(unreachable.clone()).join("\n");
            let member = put(&key(MEMBERS), me.encode_to_vec().into(), self.lease);
            self.client
                .execute(vec![member, put(&key(UNREACHABLE), lines.into(), self.lease)])
                .await?;
            while self.membership.unreachable() == unreachable {
                self.client.etcd.pause(CHECK_INTERVAL).await;
            }
        }
    }
}
