//! The last step of a plan: collects the selected rows as they are, as a top N, or in groups.

use super::chunks::Chunks;
use super::groups::Groups;
use super::top::Top;
use crate::agg::{Arguments, Function, State};
use crate::column::Batch;
use crate::error::{Error, Result};
use crate::expr::{Evaluated, Expr, Session};
use crate::memory::PlanMemory;
use crate::plan::{Last, Order, Plan};

/// The maximum size of a function's state for one group, without strings.
const STATE_BYTES: usize = 48;

/// The last step of a plan.
pub(super) struct Sink<'p> {
    output: Output<'p>,
    kind: Kind<'p>,
    chunks: Chunks,
}

enum Kind<'p> {
    Rows { left: usize },
    Top { order: &'p [Order], top: Top },
    Groups(Aggregation<'p>),
}

/// The columns of the response in order, and whether their integers are unsigned.
struct Output<'p> {
    columns: &'p [usize],
    unsigned: Vec<bool>,
}

struct Aggregation<'p> {
    by: &'p [Expr],
    functions: &'p [Function],
    states: Vec<State>,
    groups: Groups,
    is_never_empty: bool,
    /// The key of a row's group, and the groups of a batch's rows. They are kept to reuse the
    /// memory.
    key: Vec<u8>,
    numbers: Vec<usize>,
}

/// The result of adding a batch.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    /// All rows were added.
    Done,
    /// No row was added. The caller must add them one after the other.
    RowByRow,
}

impl<'p> Sink<'p> {
    pub(super) fn new(plan: &'p Plan) -> Self {
        let none: &[usize] = &[];
        let (columns, kind) = match &plan.last {
            Last::Rows { output, limit } => {
                let left = usize::try_from(*limit).unwrap_or(usize::MAX);
                (&output[..], Kind::Rows { left })
            }
            Last::Top { output, order, limit } => {
                let descending = order.iter().map(|item| item.is_descending).collect();
                (&output[..], Kind::Top { order, top: Top::new(descending, *limit) })
            }
            Last::Groups { by, functions, is_never_empty } => {
                let states = functions.iter().map(State::of).collect();
                let groups = Groups::new(functions.len() * STATE_BYTES);
                let is_never_empty = *is_never_empty;
                let key = Vec::new();
                let numbers = Vec::new();
                let aggregation =
                    Aggregation { by, functions, states, groups, is_never_empty, key, numbers };
                (none, Kind::Groups(aggregation))
            }
        };
        let is_unsigned = |column: &usize| plan.scan.columns[*column].ty.reads_unsigned();
        let output = Output { columns, unsigned: columns.iter().map(is_unsigned).collect() };
        Sink { output, kind, chunks: Chunks::default() }
    }

    /// Returns how many more rows can change the result, or `None`.
    pub(super) fn wanted(&self) -> Option<usize> {
        match &self.kind {
            Kind::Rows { left: 0 } => None,
            Kind::Rows { left } => Some(*left),
            Kind::Top { top, .. } if top.is_none() => None,
            Kind::Top { .. } | Kind::Groups(_) => Some(usize::MAX),
        }
    }

    /// Adds all rows of a batch. It adds none if the order of errors or warnings could be wrong.
    pub(super) fn push(
        &mut self,
        batch: &Batch,
        rows: &[usize],
        session: &mut Session,
        memory: &mut PlanMemory<'_>,
    ) -> Result<Outcome> {
        self.consume(batch, rows, session, memory, false)
    }

    /// Adds a single row.
    pub(super) fn push_row(
        &mut self,
        batch: &Batch,
        row: usize,
        session: &mut Session,
        memory: &mut PlanMemory<'_>,
    ) -> Result<()> {
        let outcome = self.consume(batch, &[row], session, memory, true)?;
        assert_eq!(outcome, Outcome::Done, "a single row never needs row-by-row evaluation");
        Ok(())
    }

    fn consume(
        &mut self,
        batch: &Batch,
        rows: &[usize],
        session: &mut Session,
        memory: &mut PlanMemory<'_>,
        is_single: bool,
    ) -> Result<Outcome> {
        let Sink { output, kind, chunks } = self;
        let quiet = session.warnings().len();
        match kind {
            Kind::Rows { left } => {
                for &row in rows.iter().take(*left) {
                    chunks.push(memory, |out, memory| output.write(batch, row, out, memory))?;
                }
                *left -= rows.len().min(*left);
            }
            Kind::Top { order, top } => {
                let mut bytes = 0;
                let evaluate = |item: &'p Order| {
                    let value = item.expr.evaluate(batch, rows, session)?;
                    value.reserve(&mut bytes, memory)?;
                    Ok(value)
                };
                let keys: Result<Vec<Evaluated<'_>>> = order.iter().map(evaluate).collect();
                let Some(keys) = settle(keys, quiet, session, is_single)? else {
                    return Ok(Outcome::RowByRow);
                };
                for &row in rows {
                    top.push(&keys, row, memory, |out, memory| {
                        output.write(batch, row, out, memory)
                    })?;
                }
            }
            Kind::Groups(aggregation) => {
                let evaluated = aggregation.evaluate(batch, rows, session, memory);
                let Some((by, arguments)) = settle(evaluated, quiet, session, is_single)? else {
                    return Ok(Outcome::RowByRow);
                };
                aggregation.update(&by, &arguments, rows, memory)?;
            }
        }
        Ok(Outcome::Done)
    }

    /// Returns the rows of the response.
    pub(super) fn finish(mut self, memory: &mut PlanMemory<'_>) -> Result<Chunks> {
        match self.kind {
            Kind::Rows { .. } => {}
            Kind::Top { top, .. } => {
                for row in top.into_rows() {
                    self.chunks.push(memory, |out, _| {
                        out.extend_from_slice(&row);
                        Ok(())
                    })?;
                }
            }
            Kind::Groups(aggregation) => aggregation.respond(&mut self.chunks, memory)?,
        }
        Ok(self.chunks)
    }
}

/// Returns the result of an evaluation only if no row failed or caused a warning.
fn settle<T>(
    evaluated: Result<T>,
    quiet: usize,
    session: &Session,
    is_single: bool,
) -> Result<Option<T>> {
    if is_single {
        return evaluated.map(Some);
    }
    Ok(evaluated.ok().filter(|_| session.warnings().len() == quiet))
}

impl Output<'_> {
    fn write(
        &self,
        batch: &Batch,
        row: usize,
        out: &mut Vec<u8>,
        memory: &mut PlanMemory<'_>,
    ) -> Result<()> {
        let start = out.len();
        for (&column, &is_unsigned) in self.columns.iter().zip(&self.unsigned) {
            batch.columns[column].at(row, is_unsigned).encode_value(out);
            memory.reserve(out.len() - start)?;
        }
        Ok(())
    }
}

impl<'p> Aggregation<'p> {
    /// Evaluates the expressions of GROUP BY, and the arguments of each function.
    fn evaluate<'b>(
        &self,
        batch: &'b Batch,
        rows: &[usize],
        session: &mut Session,
        memory: &mut PlanMemory<'_>,
    ) -> Result<(Vec<Evaluated<'b>>, Vec<Arguments<'b>>)>
    where
        'p: 'b,
    {
        let mut bytes = 0;
        let mut keep = |value: Evaluated<'b>| -> Result<Evaluated<'b>> {
            value.reserve(&mut bytes, memory)?;
            Ok(value)
        };
        let by = self.by.iter().map(|expr| keep(expr.evaluate(batch, rows, session)?));
        let by = by.collect::<Result<_>>()?;
        let functions = self.functions.iter();
        let arguments =
            functions.map(|function| function.evaluate(batch, rows, session, &mut keep));
        Ok((by, arguments.collect::<Result<_>>()?))
    }

    fn update(
        &mut self,
        by: &[Evaluated<'_>],
        arguments: &[Arguments<'_>],
        rows: &[usize],
        memory: &mut PlanMemory<'_>,
    ) -> Result<()> {
        self.number_groups(by, rows, memory)?;
        let mut first_failure: Option<(usize, Error)> = None;
        for (state, arguments) in self.states.iter_mut().zip(arguments) {
            if let Err((row, error)) = state.update(arguments, rows, &self.numbers, memory)
                && first_failure.as_ref().is_none_or(|(first, _)| row < *first)
            {
                first_failure = Some((row, error));
            }
        }
        first_failure.map_or(Ok(()), |(_, error)| Err(error))
    }

    /// Determines the group of each row.
    fn number_groups(
        &mut self,
        by: &[Evaluated<'_>],
        rows: &[usize],
        memory: &mut PlanMemory<'_>,
    ) -> Result<()> {
        let mut known = self.groups.len();
        self.numbers.clear();
        if by.is_empty() && known == 1 {
            self.numbers.resize(rows.len(), 0);
            return Ok(());
        }
        for &row in rows {
            self.key.clear();
            for value in by {
                value.at(row).encode_value(&mut self.key);
                memory.reserve(self.key.len())?;
            }
            let group = self.groups.number_of(&self.key, memory)?;
            if self.groups.len() > known {
                known += 1;
                self.states.iter_mut().for_each(State::add_group);
            }
            self.numbers.push(group);
        }
        Ok(())
    }

    fn respond(mut self, chunks: &mut Chunks, memory: &mut PlanMemory<'_>) -> Result<()> {
        if self.is_never_empty && self.groups.len() == 0 {
            self.groups.number_of(&[], memory)?;
            self.states.iter_mut().for_each(State::add_group);
        }
        for group in 0..self.groups.len() {
            chunks.push(memory, |out, _| {
                for state in &self.states {
                    state.write(group, out);
                }
                out.extend_from_slice(self.groups.key(group));
                Ok(())
            })?;
        }
        Ok(())
    }
}
