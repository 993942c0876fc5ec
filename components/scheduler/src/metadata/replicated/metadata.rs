//! The scheduler's metadata in etcd, and the lease that its writes renew.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::{PutRequest, RequestOp};
use proto::tinykvext::Term;
use util::clock::Instant;

use super::snapshot::{Changes, Snapshot, changes};
use super::{Etcd, EtcdClient};
use crate::error::{Error, Result};
use crate::metadata::key_space::Pair;
use crate::metadata::records_after;
use crate::metadata::{Loaded, MetadataStore, RECORDS_MAX, Record};
use crate::state::State;
use crate::state::member::Lease;
use crate::time::tso::ms;

/// A lease must last for the write that grants it and for the next one. So it grows to this multiple of their latency.
const WRITES_PER_LEASE: u32 = 3;

/// The limit of that growth, and so of a failover.
const SLOW_LEASE_MAX: Duration = Duration::from_secs(8);

/// Each write forgets only this fraction of the latency, so the lease shrinks to half in about ten seconds. On overloaded
/// machines most writes are still fast, and a lease that followed them would lapse at the next slow one.
const LATENCY_DECAY: u32 = 32;

/// The writes before the first election.
impl<E: Etcd> EtcdClient<E> {
    /// Writes records in their order. Returns `false` if the cluster is bootstrapped, or a scheduler runs.
    pub(crate) async fn create_metadata(&self, records: &[Record]) -> Result<bool> {
        let snapshot = self.snapshot().await?;
        if snapshot.load()?.cluster.is_some() || !snapshot.members.is_empty() {
            return Ok(false);
        }
        self.write_without_leader(snapshot, records.chunks(RECORDS_MAX).map(changes).collect())
            .await?;
        Ok(true)
    }

    /// Copies the records and the keys of clients from a single scheduler. An interrupted copy may be older, so this
    /// overwrites it.
    pub(crate) async fn import(
        &self,
        records: Vec<(String, Bytes)>,
        keys: Vec<Pair>,
    ) -> Result<()> {
        let records: Vec<_> =
            records.into_iter().map(|(name, value)| (name, Some(value))).collect();
        let parts =
            records.chunks(RECORDS_MAX).map(|part| part.iter().cloned().collect()).collect();
        self.write_without_leader(self.snapshot().await?, parts).await?;
        let puts = keys.into_iter().map(|(key, value)| {
            let put = PutRequest { key, value, ..PutRequest::default() };
            RequestOp { request: Some(Request::RequestPut(put)) }
        });
        for part in puts.collect::<Vec<_>>().chunks(RECORDS_MAX) {
            self.execute(part.to_vec()).await?;
        }
        Ok(())
    }

    /// Skips the timestamps and ids that lost members may have issued without this one knowing.
    pub(crate) async fn jump_ahead(&self, wall: Duration) -> Result<()> {
        let snapshot = self.snapshot().await?;
        let loaded = snapshot.load()?;
        let records = records_after(loaded.timestamp, loaded.ids, wall);
        self.write_without_leader(snapshot, vec![changes(&records)]).await
    }

    async fn write_without_leader(
        &self,
        mut snapshot: Snapshot,
        parts: Vec<Changes>,
    ) -> Result<()> {
        let term = Term {
            number: snapshot.term.number + 1,
            lease_ms: snapshot.term.lease_ms,
            ..Term::default()
        };
        for part in parts {
            if !self.write(&mut snapshot, term.clone(), part).await? {
                return Err(Error::Metadata(
                    "another scheduler leads; stop it, and try again".to_owned(),
                ));
            }
        }
        Ok(())
    }
}

/// Metadata in etcd. Only the leader can access it.
pub struct EtcdMetadataStore<E> {
    pub(super) client: EtcdClient<E>,
    state: Arc<State>,
    lease_min: Duration,
    leadership: Mutex<Leadership>,
    /// The metadata as the writer has loaded and changed it. Only that thread locks it.
    written: Mutex<Snapshot>,
}

/// What the election and the metadata writer share.
#[derive(Default)]
struct Leadership {
    /// The metadata at the election, while this scheduler holds that term.
    elected: Option<Snapshot>,
    /// Whether the writer has loaded it.
    is_serving: bool,
    lease_end: Instant,
    /// The highest recent latency of a write.
    latency: Duration,
}

impl Leadership {
    fn term(&self) -> Option<u64> {
        self.elected.as_ref().map(|snapshot| snapshot.term.number)
    }
}

impl<E: Etcd> EtcdMetadataStore<E> {
    /// Creates a handle for the metadata of the client's cluster. A lease lasts at least `lease_min`.
    pub fn new(client: EtcdClient<E>, state: Arc<State>, lease_min: Duration) -> Self {
        EtcdMetadataStore {
            client,
            state,
            lease_min,
            leadership: Mutex::default(),
            written: Mutex::default(),
        }
    }

    fn lease(&self) -> Duration {
        let for_slow_writes =
            (self.leadership.lock().latency * WRITES_PER_LEASE).min(SLOW_LEASE_MAX);
        // The record has whole milliseconds.
        Duration::from_millis(ms(for_slow_writes.max(self.lease_min)))
    }

    /// Writes as the leader of a term, and measures the latency.
    async fn write(
        &self,
        snapshot: &mut Snapshot,
        number: u64,
        lease: Duration,
        changes: Changes,
    ) -> Result<bool> {
        let leader = Some(self.state.membership.me().clone());
        let term = Term { number, leader, lease_ms: ms(lease), ..Term::default() };
        let sent = self.state.clock.now();
        let is_written = self.client.write(snapshot, term, changes).await?;
        let took = self.state.clock.now().since(sent);
        let latency = &mut self.leadership.lock().latency;
        let remembered = latency.saturating_sub(*latency / LATENCY_DECAY);
        *latency = took.min(SLOW_LEASE_MAX / 2).max(remembered);
        Ok(is_written)
    }

    /// Returns the term that this scheduler holds. Its lease may have lapsed.
    pub(super) fn term(&self) -> Option<u64> {
        self.leadership.lock().term()
    }

    /// Begins the next term, unless the metadata has changed since the snapshot. Its lease must be over.
    pub(super) async fn campaign(&self, mut snapshot: Snapshot) -> Result<bool> {
        let number = snapshot.term.number + 1;
        let is_elected = self.write(&mut snapshot, number, self.lease(), Changes::new()).await?;
        self.leadership.lock().elected = is_elected.then_some(snapshot);
        Ok(is_elected)
    }

    /// Lets the lease take effect, after the metadata writer has begun the term.
    pub(super) fn serve(&self) {
        let mut leadership = self.leadership.lock();
        leadership.is_serving = true;
        self.state.membership.become_leader(Lease::Until(leadership.lease_end));
    }

    /// Ends the lease, and rejects further writes.
    pub(super) fn step_down(&self) {
        let mut leadership = self.leadership.lock();
        *leadership = Leadership { latency: leadership.latency, ..Leadership::default() };
        self.state.membership.become_follower(None);
    }

    /// Changes the end of the lease. Fails if this scheduler no longer holds the term.
    fn change_lease(&self, term: u64, change: impl FnOnce(Instant) -> Instant) -> Result<()> {
        let mut leadership = self.leadership.lock();
        if leadership.term() != Some(term) {
            return Err(Error::NotLeader);
        }
        leadership.lease_end = change(leadership.lease_end);
        if leadership.is_serving {
            self.state.membership.become_leader(Lease::Until(leadership.lease_end));
        }
        Ok(())
    }
}

impl<E: Etcd> MetadataStore for EtcdMetadataStore<E> {
    fn load(&self) -> Result<Loaded> {
        let mut written = self.written.lock();
        *written = self.leadership.lock().elected.clone().ok_or(Error::NotLeader)?;
        written.load()
    }

    fn save(&self, records: &[Record]) -> Result<()> {
        let mut written = self.written.lock();
        let term = written.term.number;
        // The comparison fails in the same term if an earlier write with an unknown outcome has arrived.
        while written.term.number == term {
            let lease = self.lease();
            let end = self.state.clock.now() + lease;
            // Followers may see this lease, which may be a shorter one, even if no response arrives.
            self.change_lease(term, |old| old.min(end))?;
            if self.client.etcd.wait(self.write(&mut written, term, lease, changes(records)))? {
                return self.change_lease(term, |_| end);
            }
        }
        // The new term may be this scheduler's, but the writer has not loaded it.
        *written = Snapshot::default();
        Err(Error::NotLeader)
    }
}
