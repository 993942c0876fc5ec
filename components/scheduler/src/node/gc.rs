//! The task that runs the GC rounds. It reaches the stores as a client of its own cluster.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use proto::Timestamp;
use proto::etcdserverpb::PutRequest;
use proto::etcdserverpb::kv_server::Kv as _;
use rpc::Admin;
use rpc::admin::LockState;
use rpc::locks::sweep::{Step, Sweep};
use slog::{Logger, debug, warn};
use tokio::task::JoinSet;
use tokio::time::sleep;
use tonic::Request;
use util::shutdown::Stopping;
use util::worker::Tasks;

use crate::cluster::gc::UnlockedReplicas;
use crate::metadata::writer::{Task, record};
use crate::service::keys::Etcd;
use crate::state::State;
use crate::time::tso::compose;

/// How often the task checks whether a round is due.
const POLL: Duration = Duration::from_millis(100);

/// The pause after a failure.
const RETRY: Duration = Duration::from_secs(1);

/// The key of etcd's API at which TinySQL reads the safe point, as a decimal number.
const TINYSQL_KEY: &str = "/tidb/store/gcworker/saved_safe_point";

/// All failures are logged and retried in the same way.
type Failure = Box<dyn std::error::Error + Send + Sync>;

/// A round that has begun. It continues after a failure.
struct Round {
    sweep: Sweep,
    unlocked: UnlockedReplicas,
}

/// Runs rounds while this scheduler is the leader.
pub(crate) struct Driver {
    pub(crate) state: Arc<State>,
    pub(crate) writer: Tasks<Task>,
    pub(crate) etcd: Etcd,
    pub(crate) logger: Logger,
}

impl Driver {
    /// Runs until the process is asked to stop.
    pub(crate) async fn run(self, stopping: Stopping) {
        let rounds = async {
            loop {
                sleep(POLL).await;
                let Some(target) = self.due() else { continue };
                self.state.core().cluster.gc.progress.scans = 0;
                let mut round = None;
                while self.state.check_leader().is_ok()
                    && let Err(error) = self.finish(&mut round, target).await
                {
                    warn!(self.logger, "cannot advance the safe point"; "error" => %error);
                    self.state.core().cluster.gc.error = error.to_string();
                    sleep(RETRY).await;
                }
            }
        };
        tokio::select! {
            () = rounds => {}
            () = stopping.asked() => {}
        }
    }

    /// Returns the target of a round that is due. It is zero if the safe point cannot advance.
    fn due(&self) -> Option<Timestamp> {
        self.state.check_leader().ok()?;
        let config = *self.state.gc_config();
        let time = self.state.time_of_day().earliest();
        let physical = self.state.tso().physical(time)?;
        let cluster = &mut self.state.core().cluster;
        cluster.meta?;
        let target = cluster.gc.poll(&config, time.now, physical)?;
        let target = cluster.service_safe_points.limit(target, time.wall_ms / 1000);
        Some(if target > cluster.safe_point { target } else { Timestamp::ZERO })
    }

    /// Asks all stores that send heartbeats for their replicas without locks.
    async fn list_unlocked(&self, admin: &Admin) -> UnlockedReplicas {
        let mut lists = JoinSet::new();
        let now = self.state.clock.now();
        for store in self.state.core().cluster.stores.members() {
            if !store.is_disconnected(now) {
                let admin = admin.clone();
                let id = store.id();
                lists.spawn(async move { (id, Box::pin(admin.list_unlocked(id)).await) });
            }
        }
        let mut unlocked = UnlockedReplicas::default();
        while let Some(list) = lists.join_next().await {
            unlocked.0.extend(list.ok());
        }
        unlocked
    }

    /// Returns the start of the next page, if the region of this key has no locks.
    fn skip(&self, start: &[u8], unlocked: &UnlockedReplicas) -> Option<Bytes> {
        let key = codec::boundary::at(start);
        unlocked.skip(&self.state.core().cluster.regions.at(&key)?.meta)
    }

    /// Begins or continues a round, and publishes its result.
    async fn finish(&self, begun: &mut Option<Round>, target: Timestamp) -> Result<(), Failure> {
        let now = compose(self.state.take_timestamps(1)?);
        let admin = self.state.admin().await?;
        let round = if let Some(round) = begun {
            round
        } else {
            let sweep = Sweep::new(now.min(target));
            let unlocked = if target.is_zero() {
                UnlockedReplicas::default()
            } else {
                self.list_unlocked(&admin).await
            };
            begun.insert(Round { sweep, unlocked })
        };
        Box::pin(self.sweep(&admin, round, now)).await.inspect_err(|_| round.sweep.failed())?;
        let wanted = round.sweep.max_version();
        let before = self.state.core().cluster.safe_point;
        let safe_point = record(&self.writer, |reply| Task::UpdateSafePoint(wanted, reply)).await?;
        self.state.core().cluster.gc.finished(safe_point > before);
        debug!(self.logger, "round finished"; "safe-point" => %safe_point);
        let key = TINYSQL_KEY.into();
        let value = safe_point.get().to_string().into();
        let put = self.etcd.put(Request::new(PutRequest { key, value, ..PutRequest::default() }));
        // Stores reject old reads anyway, so a key space that is full or slow must not stop GC.
        if !matches!(tokio::time::timeout(RETRY, put).await, Ok(Ok(_))) {
            warn!(self.logger, "cannot write the safe point for TinySQL"; "key" => TINYSQL_KEY);
        }
        Ok(())
    }

    /// Resolves the locks of the transactions that have ended or expired at `now`, and stays below all others.
    async fn sweep(&self, admin: &Admin, round: &mut Round, now: Timestamp) -> Result<(), Failure> {
        let Round { sweep, unlocked } = round;
        loop {
            self.state.check_leader()?;
            self.state.core().cluster.gc.progress = sweep.progress();
            match sweep.step() {
                Step::Scan(start) => {
                    let (locks, next) = match self.skip(&start, unlocked) {
                        Some(next) => (Vec::new(), next),
                        None => admin.scan_locks(start, sweep.max_version()).await?,
                    };
                    sweep.scanned(locks, next);
                    tokio::task::coop::consume_budget().await;
                }
                Step::Visit(lock) => {
                    if admin.resolve_lock(&lock, now, false).await? == LockState::Locked {
                        sweep.stay_below(&lock);
                    } else {
                        sweep.resolved(&lock);
                    }
                }
                Step::Finished => return Ok(()),
            }
        }
    }
}
