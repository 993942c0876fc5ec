//! The command `locks`: lists the locks of unfinished transactions, and resolves them.

use bytes::Bytes;
use clap::Args;
use proto::kvrpcpb::LockInfo;
use proto::metapb::Region;
use rpc::Cluster as _;
use rpc::admin::LockState;
use rpc::locks::resolve::is_pessimistic;
use rpc::locks::sweep::{Step, Sweep};
use tinykv_client::Timestamp;
use util::units::Period;

use crate::output::{Cell, Output, Table};
use crate::{CtlError, Progress, Report, Result, Session};

/// The maximum number of rows. With `--resolve`, all locks are still resolved.
const ROWS_MAX: usize = 1000;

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
    let mut unavailable = Vec::new();
    let mut now = Timestamp::ZERO;
    // A lock has a future timestamp if it is from 0.2.0, or if its store could not reach the scheduler.
    let mut sweep = Sweep::new(Timestamp::MAX);
    loop {
        let lock = match sweep.step() {
            Step::Scan(start) => {
                is_complete &= scan(session, &mut sweep, start, progress).await?;
                now = session.client.timestamp().await?;
                continue;
            }
            Step::Visit(lock) => lock,
            Step::Finished => break,
        };
        // Each lock gets a row, so each is visited, and exactly once.
        sweep.pass();
        let started_ms = Timestamp::new(lock.lock_version).physical_ms();
        let age = now.physical_ms().checked_sub(started_ms).map(|ms| Period::secs(ms / 1000));
        if age.is_some_and(|age| age.get() < args.older_than.get()) {
            continue;
        }
        let mut state = LockState::Locked;
        if args.resolve {
            // One lock must not keep the others from being resolved.
            match resolve(session, &lock, now, args.force, &mut unavailable).await {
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
    if failures > 0 {
        progress(Report::Notice(format!("{failures} of {count} locks could not be resolved")));
    }
    if count > ROWS_MAX {
        progress(Report::Notice(format!("the table shows {ROWS_MAX} of {count} locks")));
    }
    let table = Table { columns: &["key", "primary", "start", "age", "kind", "state"], rows };
    Ok(if is_complete && failures == 0 { Output::Table(table) } else { Output::Incomplete(table) })
}

/// Resolves a lock. Each region with primary keys that is `unavailable` costs one timeout, and not one for each lock.
async fn resolve(
    session: &Session,
    lock: &LockInfo,
    now: Timestamp,
    force: bool,
    unavailable: &mut Vec<Region>,
) -> Result<LockState> {
    let primary = codec::boundary::at(&lock.primary_lock);
    let needs_primary = !(force && is_pessimistic(lock));
    if needs_primary && let Some(region) = unavailable.iter().find(|it| it.contains(&primary)) {
        let what = format!("region {} with its primary key is unavailable", region.id);
        return Err(CtlError::failed(what));
    }
    let resolved = session.client.admin().resolve_lock(lock, now, force).await;
    if needs_primary && resolved.as_ref().is_err_and(rpc::Error::is_retryable) {
        let found = session.client.scheduler().region(&primary).await?;
        unavailable.extend(found.map(|found| found.region));
    }
    Ok(resolved?)
}

/// Scans a page, and returns whether its region has responded.
async fn scan(
    session: &Session,
    sweep: &mut Sweep,
    start: Bytes,
    progress: Progress<'_>,
) -> Result<bool> {
    match session.client.admin().scan_all_locks(start.clone()).await {
        Ok((locks, next)) => {
            sweep.scanned(locks, next);
            Ok(true)
        }
        // The locks of the other regions matter most while one is down.
        Err(error) if error.is_retryable() => {
            let found = session.client.scheduler().region(&codec::boundary::at(&start)).await?;
            let region = found.ok_or(error)?.region;
            let notice = format!("region {} is unavailable, so its locks are missing", region.id);
            progress(Report::Notice(notice));
            sweep.scanned(Vec::new(), codec::boundary::first_key(&region.end_key).into());
            Ok(false)
        }
        Err(error) => Err(error.into()),
    }
}

fn row(session: &Session, lock: &LockInfo, age: Option<Period>, state: LockState) -> Vec<Cell> {
    let state = match state {
        LockState::Locked => "locked",
        LockState::Committed => "committed",
        LockState::RolledBack => "rolled back",
        LockState::Released => "released",
    };
    let kind = if is_pessimistic(lock) { "pessimistic" } else { "prewrite" };
    vec![
        session.form.cell(&lock.key),
        session.form.cell(&lock.primary_lock),
        Cell::Number(lock.lock_version),
        age.map_or(Cell::Empty, |age| Cell::Text(age.to_string())),
        Cell::Text(kind.to_owned()),
        Cell::Text(state.to_owned()),
    ]
}
