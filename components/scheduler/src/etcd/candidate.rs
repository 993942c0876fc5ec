//! The election of the leading scheduler, with a lease and a key in etcd.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use prost::Message;
use proto::etcdserverpb::{
    LeaseGrantRequest, LeaseKeepAliveRequest, LeaseRevokeRequest, TxnRequest,
};
use proto::schedulerpb::Member;
use slog::{Logger, info, warn};
use tonic::Status;
use util::clock::Instant;
use util::shutdown::Stopping;
use util::worker::Tasks;

use super::{Etcd, EtcdClient, MEMBERS, RpcResult, created_at, first_range, get, put};
use crate::member::Lease;
use crate::metadata::TOKENS;
use crate::metadata_writer::{Done, Task};
use crate::service::ask;
use crate::state::State;

/// How often a follower checks for a leader, and a leader checks its key. Also the pause after a session that
/// failed.
const CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// Campaigns for the leadership as long as the process runs.
pub struct Candidate<E> {
    /// The client of etcd.
    pub client: EtcdClient<E>,
    /// The state, which contains the membership.
    pub state: Arc<State>,
    /// The queue of the metadata writer, which starts and ends the work of a leader.
    pub writer: Tasks<Task>,
    /// The create revision of the leader key. The metadata can be written while it is set.
    pub guard: Arc<AtomicI64>,
    /// The time to live of the lease.
    pub ttl: Duration,
    /// The log.
    pub logger: Logger,
}

/// Returns how long a lease lasts for which etcd granted this number of seconds. etcd grants only whole
/// seconds.
fn granted(seconds: i64, wanted: Duration) -> Duration {
    wanted.min(Duration::from_secs(u64::try_from(seconds).unwrap_or(0)))
}

/// A lease, and the time until which it is valid.
#[derive(Clone, Copy)]
struct Session {
    lease: i64,
    /// The time before the last renewal was sent.
    renewed: Instant,
    ends: Instant,
    is_leader: bool,
}

impl<E: Etcd> Candidate<E> {
    /// Runs one session after the other.
    pub async fn run(self, stopping: Stopping) {
        let etcd = &self.client.etcd;
        while !stopping.is_asked() {
            let mut lease = 0;
            let result = tokio::select! {
                result = self.run_session(&mut lease) => result,
                () = stopping.asked() => Ok(()),
            };
            self.step_down().await;
            // Only now may another scheduler become the leader. The revocation spares it the wait until the
            // lease expires.
            let _ = etcd.revoke(LeaseRevokeRequest { id: lease }).await;
            if let Err(error) = result {
                warn!(self.logger, "etcd session ended"; "error" => %error);
                let pause = etcd.pause(CHECK_INTERVAL);
                tokio::select! { () = pause => {}, () = stopping.asked() => {} }
            }
        }
    }

    fn now(&self) -> Instant {
        self.state.clock.now()
    }

    /// Runs a session: requests a lease, and keeps it until an error ends the session.
    async fn run_session(&self, lease: &mut i64) -> RpcResult<()> {
        let sent = self.now();
        let ttl = i64::try_from(self.ttl.as_millis().div_ceil(1000)).unwrap_or(i64::MAX);
        let grant = self.client.etcd.grant(LeaseGrantRequest { ttl, id: 0 }).await?;
        *lease = grant.id;
        let ends = sent + granted(grant.ttl, self.ttl);
        let session =
            Mutex::new(Session { lease: grant.id, renewed: sent, ends, is_leader: false });
        // On a busy machine, a renewal behind the other requests would come too late.
        tokio::select! {
            biased;
            ended = self.keep_lease(&session) => ended,
            ended = self.run_election(&session) => ended,
        }
    }

    async fn keep_lease(&self, session: &Mutex<Session>) -> RpcResult<()> {
        loop {
            let now = self.now();
            let Session { renewed, ends, .. } = *session.lock();
            if now >= ends {
                return Err(Status::unavailable("the lease could not be renewed in time"));
            }
            if now.since(renewed) >= self.ttl / 4 {
                // The next iteration tries again, as long as the lease is valid.
                match self.renew(session).await {
                    Ok(()) => {}
                    Err(error) if error.code() == tonic::Code::NotFound => return Err(error),
                    Err(error) => warn!(self.logger, "cannot renew the lease"; "error" => %error),
                }
            }
            self.client.etcd.pause(self.ttl / 12).await;
        }
    }

    /// Registers this scheduler, and campaigns or checks its leadership.
    async fn run_election(&self, session: &Mutex<Session>) -> RpcResult<()> {
        let lease = session.lock().lease;
        let me = self.state.membership.me();
        let value = Bytes::from(me.encode_to_vec());
        let register = put(&self.client.member_key(&me.name), value.clone(), lease);
        self.client.execute(vec![register]).await?;
        loop {
            let is_leader = session.lock().is_leader;
            if is_leader {
                self.check_key().await?;
            } else {
                self.campaign(session, &value).await?;
            }
            if let Ok(members) = self.client.read_all(MEMBERS).await {
                self.state.membership.set_members(members);
            }
            // A leader has the tokens in its core.
            if self.state.security.is_on()
                && !is_leader
                && let Ok(tokens) = self.client.read_all(TOKENS).await
            {
                self.state.accept_tokens(&tokens);
            }
            self.client.etcd.pause(CHECK_INTERVAL.min(self.ttl / 6)).await;
        }
    }

    async fn renew(&self, session: &Mutex<Session>) -> RpcResult<()> {
        let sent = self.now();
        let request = LeaseKeepAliveRequest { id: session.lock().lease };
        let response = self.client.etcd.renew(request).await?;
        if response.ttl <= 0 {
            return Err(Status::not_found("the lease has expired"));
        }
        let mut session = session.lock();
        session.renewed = sent;
        session.ends = sent + granted(response.ttl, self.ttl);
        if session.is_leader {
            self.state.membership.become_leader(Lease::Until(session.ends));
        }
        Ok(())
    }

    /// Creates the leader key, unless it exists. If it exists, the scheduler that it names is the leader.
    async fn campaign(&self, session: &Mutex<Session>, me: &Bytes) -> RpcResult<()> {
        let lease = session.lock().lease;
        let name = self.client.leader_key();
        let term = self.client.term_key();
        let compare = vec![created_at(&name, 0), created_at(&term, 0)];
        let success = [&name, &term].map(|key| put(key, me.clone(), lease)).into();
        let request = TxnRequest { compare, success, failure: vec![get(&name)] };
        let response = self.client.etcd.txn(request).await?;
        if !response.succeeded {
            let value = first_range(&response).first();
            let leader = value.and_then(|kv| Member::decode(kv.value.clone()).ok());
            self.state.membership.become_follower(leader);
            return Ok(());
        }
        let created = response.header.map_or(0, |header| header.revision);
        self.guard.store(created, Ordering::SeqCst);
        let started = ask(&self.writer, Task::BecomeLeader).await.map(|Done(done)| done);
        match started {
            Some(Ok(())) => {}
            Some(Err(error)) => return Err(Status::unavailable(error.to_string())),
            None => return Err(Status::unavailable("the metadata writer is busy")),
        }
        let mut session = session.lock();
        session.is_leader = true;
        self.state.membership.become_leader(Lease::Until(session.ends));
        info!(self.logger, "elected"; "revision" => created);
        Ok(())
    }

    /// Checks that the leader key is still ours. If an administrator has deleted it, another scheduler can
    /// become the leader, although our lease is valid.
    async fn check_key(&self) -> RpcResult<()> {
        let request = get(&self.client.leader_key());
        // Without a response, the lease limits how long this scheduler remains the leader.
        let Ok(response) = self.client.execute(vec![request]).await else { return Ok(()) };
        let created = first_range(&response).first().map(|kv| kv.create_revision);
        if created == Some(self.guard.load(Ordering::SeqCst)) {
            return Ok(());
        }
        Err(Status::aborted("the leader key has been deleted"))
    }

    async fn step_down(&self) {
        self.state.membership.become_follower(None);
        if self.guard.swap(0, Ordering::SeqCst) != 0 {
            info!(self.logger, "stepping down");
        }
        // If the metadata writer rejects the task, the process is stopping.
        let _ = ask(&self.writer, Task::BecomeFollower).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lease_is_not_counted_for_longer_than_it_was_granted() {
        let [second, wanted] = [1000, 1900].map(Duration::from_millis);
        assert_eq!(granted(1, wanted), second);
        assert_eq!(granted(2, wanted), wanted);
        assert_eq!(granted(-1, wanted), Duration::ZERO);
    }
}
