//! The members of the scheduler cluster, and its leader.
//!
//! A single scheduler is always the leader. Of several schedulers, the one with the lease is the leader.
//!
//! A leader knows when its lease ends. It checks the lease *after* it has computed a response and before it
//! sends the response. A process that was suspended in between (by SIGSTOP, by swapping, or with the whole
//! machine) then finds that its lease has expired, and does not respond.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use parking_lot::RwLock;
use proto::StoreId;
use proto::metapb::{Store, StoreState};
use proto::schedulerpb::Member;
use proto::tinykvext::{MemberState, MemberStatus};
use util::Rng;
use util::clock::Instant;

use crate::config::Config;

/// Returns the URL under which others reach a scheduler that listens on `addr`.
pub(crate) fn advertised_url(config: &Config, addr: SocketAddr) -> String {
    match config.advertise_client_urls.as_str() {
        "" if config.security.is_on() => format!("https://{addr}"),
        "" => format!("http://{addr}"),
        url => url.trim_end_matches('/').to_owned(),
    }
}

/// Returns this scheduler as a member of the cluster.
pub(crate) fn own_member(config: &Config, advertised: String, cluster: u64) -> Member {
    // Each scheduler of a cluster has a different name.
    let mut id = Rng::new(cluster).fork(&config.name);
    Member {
        name: config.name.clone(),
        member_id: (id.next_u64() >> 1).max(1),
        client_urls: vec![advertised],
        ..Member::default()
    }
}

/// The members and their leader.
#[derive(Debug)]
pub struct Membership {
    me: Member,
    state: RwLock<State>,
}

#[derive(Debug, Default)]
struct State {
    /// The schedulers that run.
    members: Vec<Member>,
    etcd_members: Vec<MemberStatus>,
    leader: Option<Member>,
    /// This scheduler's lease.
    lease: Lease,
    /// The addresses of the stores.
    stores: BTreeMap<StoreId, String>,
    last_read: Option<MetadataRead>,
}

/// A read of the metadata in etcd.
#[derive(Clone, Copy, Debug)]
pub struct MetadataRead {
    /// When it ended.
    pub at: Instant,
    /// Whether the checksums matched.
    pub is_intact: bool,
}

/// How long this scheduler is the leader.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Lease {
    /// This scheduler is not the leader.
    #[default]
    None,
    /// Until this time, unless the lease is renewed.
    Until(Instant),
    /// As long as the process runs, because there is no other scheduler.
    Unlimited,
}

impl Membership {
    /// Creates the membership of a follower that does not know the other members yet.
    pub fn new(me: Member) -> Self {
        let state = State { members: vec![me.clone()], ..State::default() };
        Membership { me, state: RwLock::new(state) }
    }

    /// Returns this scheduler.
    pub fn me(&self) -> &Member {
        &self.me
    }

    /// Returns the known members.
    pub fn members(&self) -> Vec<Member> {
        self.state.read().members.clone()
    }

    /// Returns the leader, if it is known.
    pub fn leader(&self, now: Instant) -> Option<Member> {
        let leader = self.state.read().leader.clone();
        leader.filter(|leader| leader.client_urls != self.me.client_urls || self.is_leader(now))
    }

    /// Returns whether this scheduler is the leader at `now`.
    pub fn is_leader(&self, now: Instant) -> bool {
        match self.state.read().lease {
            Lease::None => false,
            Lease::Until(end) => now < end,
            Lease::Unlimited => true,
        }
    }

    /// Makes this scheduler the leader, or renews its lease.
    pub fn become_leader(&self, lease: Lease) {
        let mut state = self.state.write();
        state.lease = lease;
        state.leader = (lease != Lease::None).then(|| self.me.clone());
    }

    /// Makes this scheduler a follower.
    pub fn become_follower(&self, leader: Option<Member>) {
        let mut state = self.state.write();
        state.lease = Lease::None;
        state.leader = leader;
    }

    /// Sets the members.
    pub fn set_members(&self, members: Vec<Member>) {
        self.state.write().members = members;
    }

    /// Returns the addresses of the stores.
    pub fn stores(&self) -> BTreeMap<StoreId, String> {
        self.state.read().stores.clone()
    }

    /// Sets the stores, and skips removed ones.
    pub fn set_stores<'a>(&self, stores: impl IntoIterator<Item = &'a Store>) {
        let members = stores.into_iter().filter(|store| store.state() != StoreState::Tombstone);
        self.state.write().stores =
            members.map(|store| (store.store_id(), store.address.clone())).collect();
    }

    /// Returns the last read of the metadata to which etcd has responded.
    pub fn last_read(&self) -> Option<MetadataRead> {
        self.state.read().last_read
    }

    /// Records a read of the metadata.
    pub fn set_last_read(&self, read: MetadataRead) {
        self.state.write().last_read = Some(read);
    }

    /// Returns whether the other schedulers and the stores have been read from etcd.
    pub fn is_loaded(&self) -> bool {
        let state = self.state.read();
        state.last_read.is_some() && !state.etcd_members.is_empty()
    }

    /// Sets the members of etcd.
    pub fn set_etcd_members(&self, members: Vec<MemberStatus>) {
        self.state.write().etcd_members = members;
    }

    /// Returns the state of all schedulers and members of etcd. A scheduler stays registered only while the member that
    /// it supervises works, so both are up if it runs.
    pub fn statuses(&self) -> Vec<MemberStatus> {
        let state = self.state.read();
        let mut all = state.etcd_members.clone();
        for running in &state.members {
            let etcd_url =
                all.extract_if(.., |it| it.name == running.name).map(|it| it.etcd_url).collect();
            let name = running.name.clone();
            let client_url = running.client_urls.concat();
            all.push(MemberStatus { name, client_url, etcd_url, state: MemberState::Up.into() });
        }
        all.sort_by(|a, b| (&a.name, &a.etcd_url).cmp(&(&b.name, &b.etcd_url)));
        all
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_lease_expires() {
        let me = Member { name: "me".to_owned(), ..Member::default() };
        let membership = Membership::new(me.clone());
        let at = |seconds| Instant::from_start(Duration::from_secs(seconds));
        assert!(!membership.is_leader(at(0)) && membership.leader(at(0)).is_none());
        membership.become_leader(Lease::Until(at(3)));
        assert!(membership.is_leader(at(2)) && !membership.is_leader(at(3)));
        assert_eq!(membership.leader(at(0)), Some(me));
        assert_eq!(membership.leader(at(3)), None);
        membership.become_follower(None);
        assert!(!membership.is_leader(at(0)) && membership.leader(at(0)).is_none());
        membership.become_leader(Lease::Unlimited);
        assert!(membership.is_leader(at(1_000_000)));
    }
}
