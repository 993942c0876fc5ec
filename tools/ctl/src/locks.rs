//! The command `locks`: lists the locks of unfinished transactions, and resolves them.

use bytes::Bytes;
use clap::Args;
use proto::kvrpcpb::{LockInfo, LockType};
use rpc::Cluster as _;
use tinykv_client::Timestamp;
use util::units::Period;

use crate::output::{Cell, Output, Table};
use crate::{CtlError, Progress, Report, Result, Session};

/// The maximum number of rows. With `--resolve`, all locks are still resolved.
const ROWS_MAX: usize = 1000;

/// A store rejects timestamps that are further ahead of the scheduler.
const AHEAD_MAX_MS: u64 = 1000;

/// The state of a lock that stays.
const LOCKED: &str = "locked";

/// The arguments of `locks`.
#[derive(Clone, Debug, PartialEq, Eq, Args)]
pub struct Locks {
    /// Skip the locks of transactions that have started more recently.
    #[arg(long, value_name = "PERIOD", default_value = "10s")]
    pub older_than: Period,
    /// Finish the transactions that are committed, and roll back those that have expired.
    #[arg(long)]
    pub resolve: bool,
    /// Also roll back live transactions, and release their pessimistic locks.
    #[arg(long, requires = "resolve")]
    pub force: bool,
}

/// Lists or resolves the old locks of all regions.
pub(crate) async fn run(session: &Session, args: &Locks, progress: Progress<'_>) -> Result<Output> {
    let mut rows = Vec::new();
    let mut count = 0;
    let mut failures = 0;
    let mut is_complete = true;
    let mut start = Bytes::new();
    loop {
        // A lock has a future timestamp if it is from 0.2.0, or if its store could not reach the scheduler.
        let (locks, next) = match session.client.admin().scan_all_locks(start.clone()).await {
            Ok(page) => page,
            // The locks of the other regions matter most while one is down.
            Err(error) if error.is_retryable() => {
                let found = session.client.scheduler().region(&codec::boundary::at(&start)).await?;
                let region = found.ok_or(error)?.region;
                progress(Report::Notice(format!(
                    "region {} is unavailable, so its locks are missing",
                    region.id
                )));
                is_complete = false;
                (Vec::new(), codec::boundary::first_key(&region.end_key).into())
            }
            Err(error) => return Err(error.into()),
        };
        let now = session.client.timestamp().await?;
        for lock in locks {
            let started_ms = Timestamp::new(lock.lock_version).physical_ms();
            let age = now.physical_ms().checked_sub(started_ms).map(|ms| Period::secs(ms / 1000));
            if age.is_some_and(|age| age.get() < args.older_than.get()) {
                continue;
            }
            let mut state = LOCKED;
            if args.resolve {
                // One lock must not keep the others from being resolved.
                match resolve(session, &lock, now, args.force).await {
                    Ok(resolved) => state = resolved,
                    Err(error) => {
                        let key = session.form.write(&lock.key);
                        progress(Report::Notice(format!("the lock on {key} remains: {error}")));
                        failures += 1;
                    }
                }
            }
            count += 1;
            if count <= ROWS_MAX {
                rows.push(row(session, &lock, age, state));
            }
        }
        if next.is_empty() {
            break;
        }
        start = next;
    }
    if failures > 0 {
        return Err(CtlError::failed(format!("{failures} of {count} locks could not be resolved")));
    }
    if args.resolve && !is_complete {
        return Err(CtlError::failed("the locks of unavailable regions could not be resolved"));
    }
    if count > ROWS_MAX {
        progress(Report::Notice(format!("the table shows {ROWS_MAX} of {count} locks")));
    }
    Ok(Output::Table(Table { columns: &["key", "primary", "start", "age", "kind", "state"], rows }))
}

fn row(session: &Session, lock: &LockInfo, age: Option<Period>, state: &str) -> Vec<Cell> {
    let kind = if lock.lock_type() == LockType::Pessimistic { "pessimistic" } else { "prewrite" };
    vec![
        Cell::Key(session.form.write(&lock.key)),
        Cell::Key(session.form.write(&lock.primary_lock)),
        Cell::Number(lock.lock_version),
        age.map_or(Cell::Empty, |age| Cell::Text(age.to_string())),
        Cell::Text(kind.to_owned()),
        Cell::Text(state.to_owned()),
    ]
}

/// Resolves a lock if its transaction is decided, and returns its state.
async fn resolve(
    session: &Session,
    lock: &LockInfo,
    now: Timestamp,
    force: bool,
) -> Result<&'static str> {
    let admin = session.client.admin();
    if lock.lock_type() == LockType::Pessimistic {
        return Ok(if admin.release_lock(lock, force).await? { "released" } else { LOCKED });
    }
    let start_ts = lock.lock_version;
    // A store rejects a status check or a commit at a future timestamp. No reader has seen such a commit yet.
    let (is_alive, commit_ts) = if is_future(start_ts, now) {
        (!force, 0)
    } else {
        let current_ts = if force { u64::MAX } else { now.get() };
        let status =
            admin.check_txn_status(lock.primary_lock.clone(), start_ts, current_ts).await?;
        // The transaction may have committed after `now`.
        if is_future(status.commit_version, session.client.timestamp().await?) {
            (!force, 0)
        } else {
            (status.lock_ttl > 0, status.commit_version)
        }
    };
    if is_alive {
        return Ok(LOCKED);
    }
    admin.resolve_lock(lock.key.clone(), start_ts, commit_ts).await?;
    Ok(if commit_ts == 0 { "rolled back" } else { "committed" })
}

fn is_future(ts: u64, now: Timestamp) -> bool {
    Timestamp::new(ts).physical_ms() > now.physical_ms() + AHEAD_MAX_MS
}
