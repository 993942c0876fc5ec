//! Removes old versions in all regions.
//!
//! Each of the three steps finishes in all regions or stores before the next step begins. The first step raises the
//! safe point at the scheduler. It never falls there, so two administrators who run `gc` at the same time use the
//! higher one, and a store that starts later gets the safe point from the scheduler. The scheduler does not raise it above
//! the timestamps that backups need. If a store cannot be reached, `gc`
//! stops. Otherwise this store could later serve reads below the safe point, and miss removed versions.

use std::time::Duration;

use bytes::Bytes;
use tinykv_client::Timestamp;

use crate::args::Gc;
use crate::error::CtlError;
use crate::output::{Cell, Output};
use crate::{PROGRESS_EVERY, Progress, Report, Result, Session};

/// Removes the versions that no transaction from the safe point on can read.
pub(crate) async fn collect(
    session: &Session,
    args: &Gc,
    progress: Progress<'_>,
) -> Result<Output> {
    let safe_point = new_safe_point(session, args).await?;
    let admin = session.client.admin();
    let scheduler = session.client.scheduler();
    let wanted = safe_point;
    let safe_point = scheduler.update_gc_safe_point(wanted).await?;
    if safe_point < wanted {
        progress(Report::Notice(format!(
            "a backup needs the versions since {safe_point}, so they are kept; see `hold list`"
        )));
    }
    let stores = scheduler.stores(false).await?;
    for store in &stores {
        let raised = admin.raise_safe_point(store.id, safe_point).await;
        raised.map_err(|error| {
            let hint = "nothing was deleted, as GC needs every store; start this store, or run `store forget` if its \
                        machine is gone for good, and retry";
            CtlError::from(error).hint(hint)
        })?;
    }
    progress(Report::Notice(format!(
        "safe point {safe_point}: known to the scheduler and {} stores",
        stores.len()
    )));

    let mut resolved = Pass::new("old locks resolved");
    while let Some(start) = &resolved.next {
        let region = admin.resolve_locks(start, safe_point).await?;
        resolved.step(region.locks, region.next, progress);
    }
    let mut collected = Pass::new("records removed");
    while let Some(start) = &collected.next {
        let region = admin.collect_garbage(start, safe_point).await?;
        collected.step(region.removed, region.next, progress);
    }
    Ok(Output::Record(vec![
        ("safe_point", Cell::Number(safe_point.get())),
        ("stores", Cell::Number(stores.len() as u64)),
        ("regions", Cell::Number(collected.regions)),
        ("locks", Cell::Number(resolved.found)),
        ("removed", Cell::Number(collected.found)),
    ]))
}

/// One pass over all regions, and its progress.
struct Pass {
    /// What the pass counts.
    what: &'static str,
    regions: u64,
    found: u64,
    /// The first key of the next region, or `None` after the last region.
    next: Option<Bytes>,
}

impl Pass {
    fn new(what: &'static str) -> Pass {
        Pass { what, regions: 0, found: 0, next: Some(Bytes::new()) }
    }

    /// Counts a region in which `found` items were found. `next` is the region's end key, which is empty for the last
    /// region.
    fn step(&mut self, found: u64, next: Bytes, progress: Progress<'_>) {
        self.regions += 1;
        self.found += found;
        if next.is_empty() || self.regions.is_multiple_of(PROGRESS_EVERY) {
            progress(Report::Status(format!(
                "{} regions: {} {}",
                self.regions, self.found, self.what
            )));
        }
        self.next = Some(next).filter(|next| !next.is_empty());
    }
}

/// Returns the new safe point.
async fn new_safe_point(session: &Session, args: &Gc) -> Result<Timestamp> {
    let now = session.client.scheduler().timestamp().await?;
    let Some(wanted) = args.safe_point else { return Ok(before(now, args.keep.get())) };
    let wanted = Timestamp::new(wanted);
    if wanted > now {
        let what = format!("the safe point {wanted} is in the future; it is {now} now");
        return Err(CtlError::usage(what));
    }
    Ok(wanted)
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
    fn the_safe_point_is_this_long_before_the_present() {
        let now = Timestamp::compose(100_000, 7).unwrap();
        assert_eq!(before(now, Duration::from_secs(10)), Timestamp::compose(90_000, 0).unwrap());
        assert_eq!(before(now, Duration::MAX), Timestamp::new(0));
    }
}
