//! Aggregate functions, which return partial results.
//!
//! A region contains only some rows of a group, so its results are partial, and TinySQL combines
//! them. For example, the partial result of an average is a count and a sum. DISTINCT is not
//! supported; TinySQL uses GROUP BY instead.
//!
//! A [`Function`] says what to compute, and a [`State`] contains the results for all groups so far.
//! There are two steps for each batch, because only the first one can be retried: first the
//! arguments are evaluated for all rows, and then the states are updated row by row.
//!
//! | function | rows | partial result |
//! |---|---|---|
//! | COUNT | rows in which no argument is NULL | a signed integer |
//! | SUM | rows with a value | a signed integer or a float; NULL without such rows |
//! | AVG | rows with a value | a count, and then a sum |
//! | MAX, MIN | rows with a value | the first of the equal values; NULL without such rows |
//! | FIRST | the first row | its value, which may be NULL |

mod count;
mod extremum;
mod first;
mod sum;

use std::cmp::Ordering;

use proto::tipb::{self, ExprType};

use crate::column::Batch;
use crate::error::{Error, Result};
use crate::expr::{self, Builder, Evaluated, Expr, Session};
use crate::memory::PlanMemory;
use crate::types::Class;

use count::Count;
use extremum::Extremum;
use first::First;
use sum::Sum;

/// An aggregate function.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Function {
    name: Name,
    arguments: Vec<Expr>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Name {
    Count,
    Sum,
    Avg,
    Min,
    Max,
    First,
}

/// The evaluated arguments of a function.
pub(crate) type Arguments<'a> = Vec<Evaluated<'a>>;

/// The row that caused an error, and the error.
pub(crate) type Failure = (usize, Error);

impl Function {
    /// Builds a function.
    pub(crate) fn build(expr: &tipb::Expr, builder: &mut Builder<'_>) -> Result<Self> {
        let name = match ExprType::try_from(expr.tp) {
            Ok(ExprType::Count) => Name::Count,
            Ok(ExprType::Sum) => Name::Sum,
            Ok(ExprType::Avg) => Name::Avg,
            Ok(ExprType::Min) => Name::Min,
            Ok(ExprType::Max) => Name::Max,
            Ok(ExprType::First) => Name::First,
            Ok(other) => return Err(Error::UnknownAggregate(other.as_str_name().to_owned())),
            Err(_) => return Err(Error::UnknownAggregate(expr.tp.to_string())),
        };
        let arguments: Vec<Expr> =
            expr.children.iter().map(|child| builder.build(child)).collect::<Result<_>>()?;
        match name {
            Name::Count => {}
            Name::First if arguments.len() != 1 => {
                return Err(Error::WrongArguments);
            }
            Name::Sum | Name::Avg | Name::Min | Name::Max | Name::First => {
                if arguments.is_empty() {
                    return Err(Error::invalid("an aggregate function without an argument"));
                }
            }
        }
        Ok(Function { name, arguments })
    }

    /// Passes the index of every column that the function uses to `visit`.
    pub(crate) fn visit_columns(&self, visit: &mut impl FnMut(usize)) {
        for argument in &self.arguments {
            argument.visit_columns(visit);
        }
    }

    /// Returns whether the function counts a single column or a constant.
    pub(crate) fn is_plain_count(&self) -> bool {
        let is_plain = |argument: &Expr| argument.is_constant() || argument.as_column().is_some();
        self.name == Name::Count && matches!(&self.arguments[..], [argument] if is_plain(argument))
    }

    /// Evaluates the arguments, and passes each to `keep`. SUM and AVG convert strings to numbers.
    pub(crate) fn evaluate<'a>(
        &'a self,
        batch: &'a Batch,
        rows: &[usize],
        session: &mut Session,
        keep: &mut impl FnMut(Evaluated<'a>) -> Result<Evaluated<'a>>,
    ) -> Result<Arguments<'a>> {
        let evaluate = |argument: &'a Expr| {
            let value = argument.evaluate(batch, rows, session)?;
            keep(match (self.name, value) {
                (Name::Sum | Name::Avg, Evaluated::Bytes(strings)) => {
                    Evaluated::Real(expr::reals_of(&strings, batch.rows, rows, session)?)
                }
                (_, value) => value,
            })
        };
        self.arguments.iter().map(evaluate).collect()
    }
}

/// The results of a function for all groups so far.
#[derive(Debug)]
pub(crate) enum State {
    /// The state of COUNT.
    Count(Count),
    /// The state of SUM.
    Sum(Sum),
    /// The state of AVG.
    Avg(Count, Sum),
    /// The state of MIN or MAX.
    Extremum(Extremum),
    /// The state of FIRST.
    First(First),
}

impl State {
    /// Creates the state without any groups.
    pub(crate) fn of(function: &Function) -> Self {
        let class = || function.arguments[0].ty().class();
        match function.name {
            Name::Count => State::Count(Count::default()),
            Name::Sum => State::Sum(Sum::of_class(class())),
            Name::Avg => State::Avg(Count::default(), Sum::of_class(class())),
            Name::Min => State::Extremum(Extremum::new(Ordering::Less)),
            Name::Max => State::Extremum(Extremum::new(Ordering::Greater)),
            Name::First => State::First(First::default()),
        }
    }

    /// Adds a group.
    pub(crate) fn add_group(&mut self) {
        match self {
            State::Count(count) => count.add_group(),
            State::Sum(sum) => sum.add_group(),
            State::Avg(count, sum) => {
                count.add_group();
                sum.add_group();
            }
            State::Extremum(extremum) => extremum.add_group(),
            State::First(first) => first.add_group(),
        }
    }

    /// Adds rows to their groups.
    pub(crate) fn update(
        &mut self,
        arguments: &[Evaluated<'_>],
        rows: &[usize],
        groups: &[usize],
        memory: &mut PlanMemory<'_>,
    ) -> std::result::Result<(), Failure> {
        let pairs = || rows.iter().copied().zip(groups.iter().copied());
        match self {
            State::Count(count) => {
                count.update(arguments, pairs());
                Ok(())
            }
            State::Sum(sum) => sum.update(&arguments[0], pairs()),
            State::Avg(count, sum) => {
                count.update(&arguments[..1], pairs());
                sum.update(&arguments[0], pairs())
            }
            State::Extremum(extremum) => extremum.update(&arguments[0], pairs(), memory),
            State::First(first) => first.update(&arguments[0], pairs(), memory),
        }
    }

    /// Appends the partial result of a group.
    pub(crate) fn write(&self, group: usize, out: &mut Vec<u8>) {
        match self {
            State::Count(count) => count.get(group).encode_value(out),
            State::Sum(sum) => sum.get(group).encode_value(out),
            State::Avg(count, sum) => {
                count.get(group).encode_value(out);
                sum.get(group).encode_value(out);
            }
            State::Extremum(extremum) => extremum.get(group).encode_value(out),
            State::First(first) => first.get(group).encode_value(out),
        }
    }
}

/// Returns whether values of this class have an integer as their sum.
fn adds_integers(class: Option<Class>) -> bool {
    class == Some(Class::Int)
}
