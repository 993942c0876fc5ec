//! Lists a scheduler in etcd while it runs, together with its report for the other schedulers.

use std::time::Duration;

use fitness::Fitness;
use prost::Message as _;
use proto::etcdserverpb::{LeaseGrantRequest, LeaseKeepAliveRequest, LeaseRevokeRequest};
use proto::tinykvext::FitnessReport;
use slog::{Logger, warn};
use tonic::Status;

use super::{Etcd, EtcdClient, MEMBERS, REPORTS, RpcResult, put};
use crate::state::State;

/// The time to live of the keys, in seconds.
const TTL: i64 = 5;

const RENEW_INTERVAL: Duration = Duration::from_millis(500);

/// How often a change of the report is noticed.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// A report has a line with the name of each server that the scheduler does not reach, then a line with this prefix for each
/// server that it does reach, and finally its fitness.
const REACHED: &str = "reached=";
const FITNESS: &str = "fitness=";

fn encode_report(report: &FitnessReport) -> String {
    let mut lines = report.unreached.clone();
    lines.extend(report.reached.iter().map(|name| format!("{REACHED}{name}")));
    lines.push(format!("{FITNESS}{}", report.fitness().as_str_name()));
    lines.join("\n")
}

pub(super) fn decode_report(text: &str) -> FitnessReport {
    let mut report = FitnessReport::default();
    for line in text.lines() {
        if let Some(fitness) = line.strip_prefix(FITNESS) {
            report.set_fitness(Fitness::from_str_name(fitness).unwrap_or_default());
        } else if let Some(name) = line.strip_prefix(REACHED) {
            report.reached.push(name.to_owned());
        } else {
            report.unreached.push(line.to_owned());
        }
    }
    report
}

pub(super) struct Registration<'a, E> {
    client: &'a EtcdClient<E>,
    state: &'a State,
    lease: i64,
}

impl<'a, E: Etcd> Registration<'a, E> {
    pub(super) fn new(client: &'a EtcdClient<E>, state: &'a State) -> Self {
        Registration { client, state, lease: 0 }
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
        let me = self.state.membership.me();
        let key = |prefix| self.client.path(prefix) + &me.name;
        loop {
            let report = self.state.prober.report();
            let member = put(&key(MEMBERS), me.encode_to_vec().into(), self.lease);
            self.client
                .execute(vec![
                    member,
                    put(&key(REPORTS), encode_report(&report).into(), self.lease),
                ])
                .await?;
            while self.state.prober.report() == report {
                self.client.etcd.pause(CHECK_INTERVAL).await;
            }
        }
    }
}
