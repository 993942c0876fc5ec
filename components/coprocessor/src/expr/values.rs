//! The values of an expression for the rows of a batch.
//!
//! Only the values of the requested rows are valid. A constant has the same value for all rows, a
//! column is a reference, and other expressions have their own values.

use std::borrow::Cow;

use crate::column::{Cells, Texts};
use crate::datum::DatumRef;
use crate::error::Result;
use crate::memory::PlanMemory;

/// Numbers for each row.
#[derive(Debug)]
pub(crate) enum Values<'a, T> {
    /// The same value for all rows.
    Same(Option<T>),
    /// A reference to a column.
    Borrowed(&'a Cells<T>),
    /// Computed values.
    Own(Cells<T>),
}

impl<T: Copy + Default> Values<'_, T> {
    /// Returns the value of a row.
    #[inline]
    pub(crate) fn get(&self, row: usize) -> Option<T> {
        match self {
            Values::Same(value) => *value,
            Values::Borrowed(cells) => cells.get(row),
            Values::Own(cells) => cells.get(row),
        }
    }

    /// Returns the rows that are not NULL.
    pub(crate) fn present<'r>(&self, rows: &'r [usize]) -> Cow<'r, [usize]> {
        keep(rows, |row| self.get(row).is_some())
    }
}

/// Strings for each row.
#[derive(Debug)]
pub(crate) enum Strings<'a> {
    /// The same value for all rows.
    Same(Option<Cow<'a, [u8]>>),
    /// A reference to a column.
    Borrowed(&'a Texts),
    /// Computed values.
    Own(Texts),
}

impl Strings<'_> {
    /// Returns the string of a row.
    #[inline]
    pub(crate) fn get(&self, row: usize) -> Option<&[u8]> {
        match self {
            Strings::Same(value) => value.as_deref(),
            Strings::Borrowed(texts) => texts.get(row),
            Strings::Own(texts) => texts.get(row),
        }
    }

    /// Returns the rows that are not NULL.
    pub(crate) fn present<'r>(&self, rows: &'r [usize]) -> Cow<'r, [usize]> {
        keep(rows, |row| self.get(row).is_some())
    }
}

/// The values of an expression of any class.
#[derive(Debug)]
pub(crate) enum Evaluated<'a> {
    /// NULL for all rows.
    Null,
    /// Signed integers.
    Int(Values<'a, i64>),
    /// The bits of unsigned integers.
    Uint(Values<'a, i64>),
    /// Floats.
    Real(Values<'a, f64>),
    /// Strings.
    Bytes(Strings<'a>),
}

impl Evaluated<'_> {
    /// Makes sure that there is memory for these values, in addition to other values of the same
    /// batch, whose size is in `bytes`.
    pub(crate) fn reserve(&self, bytes: &mut usize, memory: &mut PlanMemory<'_>) -> Result<()> {
        *bytes += match self {
            Evaluated::Int(Values::Own(cells)) | Evaluated::Uint(Values::Own(cells)) => {
                cells.size_bytes()
            }
            Evaluated::Real(Values::Own(cells)) => cells.size_bytes(),
            Evaluated::Bytes(Strings::Own(texts)) => texts.size_bytes(),
            // A column belongs to the batch, and a constant to the plan.
            Evaluated::Null
            | Evaluated::Int(Values::Same(_) | Values::Borrowed(_))
            | Evaluated::Uint(Values::Same(_) | Values::Borrowed(_))
            | Evaluated::Real(Values::Same(_) | Values::Borrowed(_))
            | Evaluated::Bytes(Strings::Same(_) | Strings::Borrowed(_)) => 0,
        };
        memory.reserve(*bytes)
    }

    /// Returns the value of a row.
    #[inline]
    pub(crate) fn at(&self, row: usize) -> DatumRef<'_> {
        match self {
            Evaluated::Null => DatumRef::Null,
            Evaluated::Int(values) => values.get(row).map_or(DatumRef::Null, DatumRef::Int),
            Evaluated::Uint(values) => values
                .get(row)
                .map_or(DatumRef::Null, |value| DatumRef::Uint(value.cast_unsigned())),
            Evaluated::Real(values) => values.get(row).map_or(DatumRef::Null, DatumRef::Real),
            Evaluated::Bytes(strings) => strings.get(row).map_or(DatumRef::Null, DatumRef::Bytes),
        }
    }
}

/// Returns the rows for which `holds` returns true. If it does for all rows, which is the usual
/// case, the result is a reference.
pub(crate) fn keep(rows: &[usize], holds: impl Fn(usize) -> bool) -> Cow<'_, [usize]> {
    match rows.iter().position(|row| !holds(*row)) {
        None => Cow::Borrowed(rows),
        Some(first) => {
            let mut kept = rows[..first].to_vec();
            kept.extend(rows[first + 1..].iter().copied().filter(|row| holds(*row)));
            Cow::Owned(kept)
        }
    }
}

/// Computes a value for each row from one argument. For a constant it calls `compute` only once, so
/// `compute` must not have side effects.
pub(crate) fn map<A: Copy + Default, B: Copy + Default>(
    len: usize,
    rows: &[usize],
    argument: &Values<'_, A>,
    mut compute: impl FnMut(Option<A>) -> Result<Option<B>>,
) -> Result<Values<'static, B>> {
    if let Values::Same(value) = argument {
        // For no rows nothing is computed, because it could fail.
        return Ok(Values::Same(if rows.is_empty() { None } else { compute(*value)? }));
    }
    let mut out = Cells::nulls(len);
    for &row in rows {
        out.set(row, compute(argument.get(row))?);
    }
    Ok(Values::Own(out))
}

/// Computes a value for each row from two arguments. If one of them is NULL, the result is NULL.
pub(crate) fn zip<A: Copy + Default, B: Copy + Default, C: Copy + Default>(
    len: usize,
    rows: &[usize],
    (left, right): (&Values<'_, A>, &Values<'_, B>),
    mut compute: impl FnMut(A, B) -> Result<Option<C>>,
) -> Result<Values<'static, C>> {
    let mut out = Cells::nulls(len);
    // A column and a constant are the usual case, so their types are checked once and not for each
    // row.
    match (left, right) {
        (Values::Borrowed(cells), Values::Same(Some(constant))) => {
            for &row in rows {
                if let Some(value) = cells.get(row) {
                    out.set(row, compute(value, *constant)?);
                }
            }
        }
        (left, right) => {
            for &row in rows {
                if let (Some(left), Some(right)) = (left.get(row), right.get(row)) {
                    out.set(row, compute(left, right)?);
                }
            }
        }
    }
    Ok(Values::Own(out))
}
