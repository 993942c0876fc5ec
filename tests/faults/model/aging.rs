//! The steps that merge regions and delete ranges, and clients that die before GC removes their records.

use std::time::Duration;

use bytes::Bytes;
use proto::kvrpcpb::{CommitRequest, Context, Mutation, Op, PrewriteRequest};
use proto::tinykvpb::tiny_kv_client::TinyKvClient;
use rpc::Cluster as _;
use tonic::transport::{Channel, Endpoint};

use crate::backups::{Fault, Form};
use crate::ctl::{Attempt, until, until_within};
use crate::fixture::{Fixture, now};
use crate::history::History;
use crate::model::{Key, NAMES};
use crate::regions::members;
use crate::stores::State;

/// The time limit for stores to become fit again. One that was unfit counts as slow for up to 72 seconds after its last
/// failed probe, and starting two clusters may have kept the machine busy enough for that.
const RECOVERY_TIMEOUT: Duration = Duration::from_mins(5);

impl Fixture<'_> {
    pub(crate) async fn age(&mut self) {
        let mut names = NAMES;
        self.rng.shuffle(&mut names);
        let start = names[0].min(names[1]);
        let end = names[0].max(names[1]);
        match self.rng.below(8) {
            0 => self.delete_range("raw", start, end).await,
            1 => {
                self.abandon(start, names[2]).await;
                self.delete_range("txn", start, end).await;
            }
            2 => self.collect_primary(start, names[2]).await,
            3 => self.split().await,
            _ => self.merge(end).await,
        }
    }

    /// Merges the region of a key into its left neighbour.
    async fn merge(&mut self, name: &str) {
        let source = self.region_of(&Key::Txn(name.into()));
        let running = self.stores_in(State::Running);
        let Some(pair) = self.regions.windows(2).find(|pair| pair[1] == source) else { return };
        // The scheduler's operator would wait for a missing member.
        if pair.iter().flat_map(members).all(|store| running.contains(&store)) {
            let differ = !pair[0].is_on_same_stores_as(&source);
            self.merged.push(source.id);
            self.change("merge", &source.id.to_string()).await;
            let is_gone = self.regions.iter().all(|region| region.id != source.id);
            self.history.count("merge: the stores differ", differ && is_gone);
            self.compare().await;
        }
    }

    async fn delete_range(&mut self, kind: &str, start: &str, end: &str) {
        let line = format!("{kind} delete-range {start} {end} --yes");
        until("the delete of a range", async || {
            Ok(self.ctl(&line).finish().await.ok_or("failed")?)
        })
        .await;
        let key = if kind == "raw" { Key::Raw } else { Key::Txn };
        for name in NAMES.into_iter().filter(|name| (start..end).contains(name)) {
            self.model.erase(&key(name.into()));
        }
        if kind != "raw" {
            self.before_range_delete = self.timestamps.last().copied().unwrap_or(0);
        }
        self.history.count("delete-range", true);
        self.compare().await;
    }

    /// Runs GC while the commit record of a lock's primary key is garbage.
    async fn collect_primary(&mut self, primary: &'static str, secondary: &'static str) {
        self.abandon(primary, secondary).await;
        self.write_keys(vec![Key::Txn(primary.into())]).await;
        self.collect_garbage().await;
    }

    /// Commits the primary key of a transaction, and leaves the other key locked.
    async fn abandon(&mut self, primary: &'static str, secondary: &'static str) {
        let start_version = now(&self.main).await;
        let value = format!("v{}", self.timestamps.len());
        for name in [primary, secondary] {
            until("a prewrite", async || {
                let (mut store, context) = self.leader_of(name).await?;
                let put =
                    Mutation { op: Op::Put.into(), key: name.into(), value: value.clone().into() };
                let mutations = vec![put];
                let primary_lock = primary.into();
                let request = PrewriteRequest {
                    context,
                    mutations,
                    primary_lock,
                    start_version,
                    lock_ttl: 60_000,
                };
                succeeded(&store.kv_prewrite(request).await?.into_inner())
            })
            .await;
        }
        let commit_version = now(&self.main).await;
        until("a commit", async || {
            let (mut store, context) = self.leader_of(primary).await?;
            let keys = vec![Bytes::from(primary)];
            let request = CommitRequest { context, start_version, keys, commit_version };
            succeeded(&store.kv_commit(request).await?.into_inner())
        })
        .await;
        self.history
            .note(&format!("committed at {commit_version}: {primary}; locked: {secondary}"));
        self.history.count("a client dies after its commit point", true);
        let write = |name: &str| (Key::Txn(name.into()), Some(value.clone()));
        self.record(commit_version, [primary, secondary].map(write));
    }

    async fn leader_of(&self, name: &str) -> Attempt<(TinyKvClient<Channel>, Option<Context>)> {
        let scheduler = self.main.client.scheduler();
        let found =
            scheduler.region(&Key::Txn(name.into()).position()).await?.ok_or("no region")?;
        let leader = found.leader.ok_or("no leader")?;
        let stores = scheduler.stores(false).await?;
        let store = stores.iter().find(|store| store.id == leader.store_id).ok_or("no store")?;
        let channel = Endpoint::try_from(format!("http://{}", store.address))?.connect().await?;
        let region_id = found.region.id;
        let region_epoch = found.region.region_epoch;
        let context = Context { region_id, region_epoch, peer: Some(leader), ..Context::default() };
        Ok((TinyKvClient::new(channel), Some(context)))
    }
}

/// The response to a write contains nothing but errors.
fn succeeded<T: Default + PartialEq + std::fmt::Debug>(response: &T) -> Attempt<()> {
    if *response == T::default() { Ok(()) } else { Err(format!("{response:?}").into()) }
}

/// Fixed steps, so that these cases run regardless of the seed.
#[test]
fn gc_range_deletes_and_merges_preserve_keys_and_backups() {
    let _turn = crate::TURN.lock();
    let history = History::new();
    crate::execute(&history, fixed_steps(&history)).unwrap_or_else(|report| panic!("\n{report}"));
}

async fn fixed_steps(history: &History) {
    let mut fixture = Box::pin(Fixture::start(0, history)).await;
    fixture.change("split", "g").await;
    fixture.collect_primary("b", "h").await;
    fixture.backup(Form::Nightly, Fault::None).await;
    fixture.abandon("h", "a").await;
    fixture.delete_range("txn", "h", "i").await;
    let regions = fixture.regions.len();
    // The scheduler rightly rejects a merge for a while after a busy machine has held up a store.
    until_within(RECOVERY_TIMEOUT, "fit stores", async || {
        let stores = fixture.main.client.scheduler().store_statuses().await?;
        let slow = stores.into_iter().filter_map(|it| it.stats).find(|stats| stats.is_slow);
        slow.map_or(Ok(()), |stats| Err(format!("store {} is slow", stats.store_id).into()))
    })
    .await;
    fixture.merge("h").await;
    assert_eq!(fixture.regions.len(), regions - 1);
    fixture.backup(Form::Nightly, Fault::None).await;
}
