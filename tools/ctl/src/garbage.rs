//! Asks the scheduler for a round of garbage collection, and shows its progress.
//!
//! The scheduler and the stores do the work, and continue if the command is interrupted.

use std::collections::BTreeSet;
use std::time::Duration;

use proto::tinykvext::{GcStats, GcStatusResponse};
use rpc::Cluster as _;
use rpc::SchedulerClient;
use tinykv_client::Timestamp;
use util::units::Period;

use crate::args::Gc;
use crate::error::CtlError;
use crate::output::{Cell, Output};
use crate::{Progress, Report, Result, Session};

/// How often the command asks for the progress.
const POLL: Duration = Duration::from_millis(100);

/// Progress is reported after this many polls.
const POLLS_PER_LINE: u64 = 30;

/// Starts a GC round, and waits until the running stores have completed it.
pub(crate) async fn collect(
    session: &Session,
    args: &Gc,
    progress: Progress<'_>,
) -> Result<Output> {
    let scheduler = session.client.scheduler();
    let first = scheduler.gc_status().await?;
    let now = scheduler.timestamp().await?;
    let keep = args.keep.map_or(Duration::from_millis(first.life_time_ms), Period::get);
    let wanted = session.optional_timestamp(args.safe_point).await?.unwrap_or(before(now, keep));
    if wanted > now {
        let what = format!("the safe point {wanted} is in the future; it is {now} now");
        return Err(CtlError::usage(what));
    }
    scheduler.update_gc_safe_point(wanted).await?;
    let round = watch(scheduler, progress, |status| {
        let is_busy = status.is_running && status.error.is_empty();
        is_busy.then(|| format!("{} regions: {} old locks resolved", status.scans, status.locks))
    });
    let GcStatusResponse { safe_point, held_by, locks, error, .. } = round.await?;
    if !error.is_empty() {
        let hint = "the scheduler keeps trying; it needs a leader in every region, see `status`";
        return Err(CtlError::failed(error).hint(hint));
    }
    let is_held = safe_point < wanted.get() && !held_by.is_empty();
    let reason = if is_held { format!(", kept there by {held_by}") } else { String::new() };
    progress(Report::Notice(format!("safe point {safe_point}{reason}")));

    // A later round may give a store new work before the others are done.
    let mut done = BTreeSet::new();
    let last = watch(scheduler, progress, |status| {
        let is_done =
            |store: &&GcStats| store.safe_point >= safe_point && store.regions_pending == 0;
        done.extend(status.stores.iter().filter(is_done).map(|store| store.store_id));
        let is_busy = status.stores.iter().any(|store| !done.contains(&store.store_id));
        is_busy.then(|| format!("{} records removed", removed(&first, status)))
    });
    let last = last.await?;
    Ok(Output::Record(vec![
        ("safe_point", Cell::Number(safe_point)),
        ("stores", Cell::Number(last.stores.len() as u64)),
        ("regions", Cell::Number(last.stores.iter().map(|store| store.regions).sum())),
        ("locks", Cell::Number(locks)),
        ("removed", Cell::Number(removed(&first, &last))),
    ]))
}

/// Polls the GC status until `describe` returns `None`, and returns that status.
async fn watch(
    scheduler: &SchedulerClient,
    progress: Progress<'_>,
    mut describe: impl FnMut(&GcStatusResponse) -> Option<String>,
) -> Result<GcStatusResponse> {
    let mut polls = 0_u64;
    loop {
        let status = scheduler.gc_status().await?;
        let Some(line) = describe(&status) else { return Ok(status) };
        polls += 1;
        if polls.is_multiple_of(POLLS_PER_LINE) {
            progress(Report::Status(line));
        }
        tokio::time::sleep(POLL).await;
    }
}

/// Returns how many records the stores have removed between two status responses.
fn removed(first: &GcStatusResponse, last: &GcStatusResponse) -> u64 {
    let since = |store: &GcStats| {
        let old = first.stores.iter().find(|old| old.store_id == store.store_id);
        store.removed.saturating_sub(old.map_or(0, |old| old.removed))
    };
    last.stores.iter().map(since).sum()
}

fn before(now: Timestamp, keep: Duration) -> Timestamp {
    let keep = u64::try_from(keep.as_millis()).unwrap_or(u64::MAX);
    let moment = i64::try_from(now.physical_ms().saturating_sub(keep)).unwrap_or(i64::MAX);
    Timestamp::compose(moment, 0).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn safe_point_is_now_minus_keep() {
        let now = Timestamp::compose(100_000, 7).unwrap();
        assert_eq!(before(now, Duration::from_secs(10)), Timestamp::compose(90_000, 0).unwrap());
        assert_eq!(before(now, Duration::MAX), Timestamp::new(0));
    }
}
