//! The election of the leading scheduler. The [parent module](super) explains why it is safe.
//!
//! | a scheduler | as a follower | as the leader |
//! |---|---|---|
//! | cannot write | is not elected | is replaced when its lease ends |
//! | reads corrupt metadata | does not campaign | steps down |
//! | is [unfit](::fitness) | lets fitter ones go first | resigns, if another one has been better for a while |
//! | does not know the time of day | lets the others go first | continues by its monotonic clock |

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use proto::tinykvext::Term;
use server_common::LiveSettings;
use slog::{Logger, info, warn};
use util::clock::Instant;
use util::shutdown::Stopping;
use util::worker::Tasks;

use super::registration::Registration;
use super::snapshot::{Changes, Snapshot};
use super::succession::Succession;
use super::{Etcd, EtcdMetadataStore};
use crate::error::{Error, Result};
use crate::metadata::Loaded;
use crate::metadata::writer::{Task, record};
use crate::state::State;
use crate::state::member::MetadataRead;

/// How often a scheduler reads the metadata.
const READ_INTERVAL: Duration = Duration::from_millis(150);

/// After this time, a second read goes to another member. The first may be lost, or only slow.
const HEDGE_DELAY: Duration = Duration::from_secs(2);

/// How much longer a scheduler waits before it campaigns, if it does not know the time of day.
const CLOCKS_WAIT: Duration = Duration::from_secs(2);

/// What a candidate remembers between two reads.
#[derive(Default)]
struct CandidateState {
    /// The last term record, with the time of its first read.
    seen: Option<(Term, Instant)>,
    succession: Succession,
}

/// Campaigns for the leadership as long as the process runs.
pub struct Candidate<E> {
    /// The metadata, which the writer shares.
    pub store: Arc<EtcdMetadataStore<E>>,
    /// The state, which contains the membership.
    pub state: Arc<State>,
    /// The queue of the metadata writer, which starts and ends the work of a leader.
    pub writer: Tasks<Task>,
    /// The settings, to which a follower applies the stored ones.
    pub settings: LiveSettings,
    /// The log.
    pub logger: Logger,
}

impl<E: Etcd> Candidate<E> {
    /// Runs until the process stops, and then resigns.
    pub async fn run(self, stopping: Stopping) {
        let mut registration = Registration::new(&self.store.client, &self.state);
        tokio::select! {
            biased;
            () = stopping.asked() => {}
            () = registration.keep(&self.logger) => {}
            () = self.watch() => {}
        }
        tokio::join!(self.resign("the scheduler stops"), registration.end());
    }

    async fn watch(&self) {
        let etcd = &self.store.client.etcd;
        let mut memory = CandidateState::default();
        loop {
            if let Err(error) = self.step(&mut memory).await {
                warn!(self.logger, "cannot take part in the election"; "error" => %error);
                self.state.prober.links.set_published(BTreeMap::new());
                if matches!(error, Error::MetadataDamaged) {
                    let at = self.state.clock.now();
                    self.state.membership.set_last_read(MetadataRead { at, is_intact: false });
                    etcd.switch_member();
                    self.resign("its metadata is corrupt").await;
                }
                if self.store.term().is_none() {
                    self.state.membership.become_follower(None);
                }
            }
            etcd.pause(READ_INTERVAL).await;
        }
    }

    /// Reads the metadata, and acts on it.
    async fn step(&self, memory: &mut CandidateState) -> Result<()> {
        let CandidateState { seen, succession } = memory;
        let snapshot = self.read().await?;
        let now = self.state.clock.now();
        let membership = &self.state.membership;
        let loaded = snapshot.load()?;
        membership.set_members(snapshot.members.clone());
        membership.set_stores(&loaded.stores);
        membership.set_last_read(MetadataRead { at: now, is_intact: true });
        let reports = snapshot.reports_except(&membership.me().name);
        succession.observe(self.state.prober.fitness(), &reports, now);
        self.state.prober.links.set_published(reports);
        match self.store.term() {
            Some(own) if own != snapshot.term.number => self.resign("it was replaced").await,
            Some(_) if succession.give_way(now) => self.resign("it is unfit").await,
            Some(_) => {}
            None => {
                // Each write of the leader changes the term's record, and restarts the wait. So this needs no clock of another machine.
                seen.take_if(|(term, _)| *term != snapshot.term);
                let (_, since) = seen.get_or_insert_with(|| (snapshot.term.clone(), now));
                let wait = snapshot.lease().saturating_add(self.wait_for_clocks(&loaded));
                let leader = snapshot.term.leader.as_ref().map(|leader| leader.name.as_str());
                let wait = wait.saturating_add(succession.wait(leader));
                membership.become_follower(snapshot.term.leader.clone());
                self.state.accept_tokens(&loaded.tokens);
                self.settings.set_overrides(loaded.settings);
                if now.since(*since) >= wait {
                    self.campaign(snapshot).await?;
                }
            }
        }
        Ok(())
    }

    async fn read(&self) -> Result<Snapshot> {
        let client = &self.store.client;
        let hedge = async {
            client.etcd.pause(HEDGE_DELAY).await;
            client.etcd.switch_member();
            client.snapshot().await
        };
        tokio::select! {
            biased;
            snapshot = client.snapshot() => snapshot,
            Ok(snapshot) = hedge => Ok(snapshot),
        }
    }

    fn wait_for_clocks(&self, loaded: &Loaded) -> Duration {
        match self.state.time_of_day().bounds {
            Some(_) => Duration::ZERO,
            // A new cluster has no time from which it could continue.
            None if loaded.timestamp == 0 => Duration::MAX,
            None => CLOCKS_WAIT,
        }
    }

    async fn campaign(&self, snapshot: Snapshot) -> Result<()> {
        if !self.store.campaign(snapshot).await? {
            return Ok(());
        }
        if let Err(error) = record(&self.writer, Task::BecomeLeader).await {
            self.resign("it cannot begin its term").await;
            return Err(error);
        }
        self.store.serve();
        info!(self.logger, "elected"; "term" => self.store.term());
        Ok(())
    }

    /// Ends the term of this scheduler, if it has one.
    async fn resign(&self, reason: &str) {
        let Some(number) = self.store.term() else { return };
        self.store.step_down();
        info!(self.logger, "stepping down"; "reason" => reason);
        // If the queue is full, the writer ends this term at the beginning of its next one.
        let _ = record(&self.writer, Task::BecomeFollower).await;
        // This only spares the successor the wait for the end of the lease.
        let client = &self.store.client;
        if let Ok(mut snapshot) = client.snapshot().await
            && snapshot.term.number == number
        {
            let _ = client
                .write(&mut snapshot, Term { number, ..Term::default() }, Changes::new())
                .await;
        }
    }
}
