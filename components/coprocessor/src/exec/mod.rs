//! Executes plans.
//!
//! ```text
//!   Ranges ----> Source ----> conditions ----> Sink ----> Response
//!   keys and     batches      selected         rows,      chunks of
//!   values       of rows      rows             top N, or  64 rows
//!                                              groups
//! ```
//!
//! Execution is vectorized: a batch passes all executors before the next one is read, and each
//! executor loops over its columns.
//!
//! # The size of batches has no effect
//!
//! The result must not depend on the size of batches. Three cases need care:
//!
//! - *An error after the last required row.* With LIMIT 1, a lock on the second row must not be
//!   reported. Therefore the source returns the rows before an error first, and the error is
//!   returned only if more rows are required.
//! - *The first of two errors.* If two expressions fail on different rows of a batch, the error of
//!   the earlier row must be returned, and not the one that was evaluated first.
//! - *The order of warnings*, for the same reason.
//!
//! For the last two cases, the evaluation of a batch changes nothing but the warnings until it is
//! complete. If it fails or causes warnings, these are dropped, and the batch is evaluated again,
//! one row after the other. This is slow, but it is limited: a request ends with its first error,
//! and keeps a limited number of warnings.
//!
//! # What is left out
//!
//! Streaming responses. A request gets one response or none. [`PlanMemory`] limits its size, and
//! [`Cancellation`] its time.

pub(crate) mod chunks;
mod decode;
mod groups;
mod ranges;
mod sink;
pub(crate) mod source;
mod top;
mod trail;

use std::borrow::Cow;

use crate::column::Batch;
use crate::error::Result;
use crate::expr::{Expr, Session};
use crate::memory::PlanMemory;
use crate::plan::Plan;

use chunks::Chunks;
use sink::{Outcome, Sink};
use source::{Filled, Source};

pub use ranges::Cancellation;
pub(crate) use ranges::{Ranges, ReadContext};
pub(crate) use trail::Trail;

/// The number of rows in the first batch, if the number of required rows is unknown. Each batch has
/// twice as many as the one before.
const ROWS_MIN: usize = 32;

/// The maximum number of rows in a batch. Its columns should fit into the CPU cache.
pub(crate) const ROWS_MAX: usize = 1024;

/// Executes a plan on ranges, and returns its rows.
pub(crate) fn run(
    plan: &Plan,
    ranges: Ranges<'_>,
    session: &mut Session,
    memory: &mut PlanMemory<'_>,
) -> Result<Chunks> {
    let mut source = Source::new(&plan.scan, &plan.used_columns(), ranges);
    let mut sink = Sink::new(plan);
    let mut rows = ROWS_MIN;
    while let Some(wanted) = sink.wanted() {
        // Without conditions, the number of required rows is known.
        let wanted = if plan.conditions.is_empty() { wanted } else { usize::MAX };
        let filled = source.fill(wanted.min(rows))?;
        rows = (rows * 2).min(ROWS_MAX);
        push(plan, source.batch(), &mut sink, session, memory)?;
        match filled {
            Filled::More => {}
            Filled::End => break,
            Filled::Failed(error) => {
                if sink.wanted().is_some() {
                    return Err(error);
                }
            }
        }
    }
    sink.finish(memory)
}

/// Passes a batch through the executors after the scan.
fn push(
    plan: &Plan,
    batch: &Batch,
    sink: &mut Sink<'_>,
    session: &mut Session,
    memory: &mut PlanMemory<'_>,
) -> Result<()> {
    static NUMBERS: [usize; ROWS_MAX] = numbers();
    let all = &NUMBERS[..batch.rows];
    let quiet = session.warnings().len();
    let selected = select(&plan.conditions, batch, all, session);
    if let Ok(rows) = &selected
        && session.warnings().len() == quiet
        && let Outcome::Done = sink.push(batch, rows, session, memory)?
    {
        return Ok(());
    }
    session.truncate_warnings(quiet);
    for row in all {
        if sink.wanted().is_none() {
            break;
        }
        let one = select(&plan.conditions, batch, std::slice::from_ref(row), session)?;
        if !one.is_empty() {
            sink.push_row(batch, *row, session, memory)?;
        }
    }
    Ok(())
}

const fn numbers() -> [usize; ROWS_MAX] {
    let mut numbers = [0; ROWS_MAX];
    let mut number = 0;
    while number < ROWS_MAX {
        numbers[number] = number;
        number += 1;
    }
    numbers
}

/// Returns the rows that meet all conditions. A condition is evaluated only for rows that meet the
/// earlier ones.
fn select<'r>(
    conditions: &[Expr],
    batch: &Batch,
    rows: &'r [usize],
    session: &mut Session,
) -> Result<Cow<'r, [usize]>> {
    let mut rows = Cow::Borrowed(rows);
    for condition in conditions {
        rows = match rows {
            Cow::Borrowed(rows) => condition.select(batch, rows, session)?,
            Cow::Owned(rows) => Cow::Owned(condition.select(batch, &rows, session)?.into_owned()),
        };
    }
    Ok(rows)
}
