//! Expressions on the columns of a batch.
//!
//! An [`Expr`] is a tree of constants, columns and functions. Each node is evaluated for all
//! required rows of a batch. So the comparison of a column with a constant is a loop over a vector.
//!
//! # Guarantees
//!
//! - The result for a row does not depend on other rows. SQL does not evaluate an argument if the
//!   one before it is NULL or decides the result. So it is evaluated only for the other rows, and a
//!   row never causes an error or a warning that it would not cause alone.
//! - Any expression can be evaluated as any [`Class`]. TinySQL inserts no casts, so `a_double > 1`
//!   compares floats with an integer constant. Values are converted by their meaning: integers to
//!   floats, floats to integers rounded half away from zero, strings to numbers by the rules of
//!   [`number`], and numbers to decimal text.
//!
//! Go TinyKV reinterprets the bits instead, so `a_double > 1` means `a_double > 5e-324`. A
//! [`Session`] can do the same, to compare the results.
//!
//! # What is left out
//!
//! What TinySQL does not push down: times, decimals, JSON, and their functions.

mod arithmetic;
mod build;
mod compare;
mod control;
mod convert;
pub(crate) mod function;
mod logic;
pub(crate) mod number;
mod render;
pub(crate) mod session;
mod string;
pub(crate) mod values;

use std::borrow::Cow;

use crate::column::Batch;
use crate::error::Result;
use crate::types::{Class, Kind, Type};

pub(crate) use build::Builder;
pub(crate) use convert::reals_of;
pub(crate) use function::Function;
pub(crate) use session::Session;
pub(crate) use values::{Evaluated, Strings, Values};

/// An expression.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Expr {
    node: Node,
    ty: Type,
}

/// The kind of an expression.
#[derive(Clone, Debug, PartialEq)]
enum Node {
    Null,
    /// An integer. For an unsigned one, its bits.
    Int(i64),
    Real(f64),
    Text(Vec<u8>),
    /// A binary string, which error messages print as byte values.
    Blob(Vec<u8>),
    /// The index of a column in the scan.
    Column(usize),
    Call(Function, Vec<Expr>),
}

impl Expr {
    /// Creates a reference to a column by its index in the scan.
    pub(crate) fn column(offset: usize, ty: Type) -> Self {
        Expr { node: Node::Column(offset), ty }
    }

    /// Creates an integer constant.
    fn int(value: i64) -> Self {
        Expr { node: Node::Int(value), ty: Type::BIGINT }
    }

    /// Returns the type of its values.
    pub(crate) fn ty(&self) -> &Type {
        &self.ty
    }

    /// Returns the index of the column, if the expression is only a column.
    pub(crate) fn as_column(&self) -> Option<usize> {
        match self.node {
            Node::Column(offset) => Some(offset),
            Node::Null
            | Node::Int(_)
            | Node::Real(_)
            | Node::Text(_)
            | Node::Blob(_)
            | Node::Call(..) => None,
        }
    }

    /// Returns whether the expression is a constant and not NULL.
    pub(crate) fn is_constant(&self) -> bool {
        match self.node {
            Node::Int(_) | Node::Real(_) | Node::Text(_) | Node::Blob(_) => true,
            Node::Null | Node::Column(_) | Node::Call(..) => false,
        }
    }

    /// Passes the index of every column that the expression uses to `visit`.
    pub(crate) fn visit_columns(&self, visit: &mut impl FnMut(usize)) {
        match &self.node {
            Node::Column(offset) => visit(*offset),
            Node::Call(_, arguments) => {
                for argument in arguments {
                    argument.visit_columns(visit);
                }
            }
            Node::Null | Node::Int(_) | Node::Real(_) | Node::Text(_) | Node::Blob(_) => {}
        }
    }

    /// Evaluates the expression in the class of its type.
    pub(crate) fn evaluate<'a>(
        &'a self,
        batch: &'a Batch,
        rows: &[usize],
        session: &mut Session,
    ) -> Result<Evaluated<'a>> {
        if self.node == Node::Null {
            return Ok(Evaluated::Null);
        }
        Ok(match self.ty.class() {
            None => Evaluated::Null,
            Some(Class::Int) if self.has_no_sign() => {
                Evaluated::Uint(self.ints(batch, rows, session)?)
            }
            Some(Class::Int) => Evaluated::Int(self.ints(batch, rows, session)?),
            Some(Class::Real) => Evaluated::Real(self.reals(batch, rows, session)?),
            // Only arguments of functions are padded.
            Some(Class::Bytes) if let Some(offset) = self.as_column() => {
                Evaluated::Bytes(Strings::Borrowed(batch.columns[offset].texts()))
            }
            Some(Class::Bytes) => Evaluated::Bytes(self.strings(batch, rows, session)?),
        })
    }

    /// Returns whether its integers are unsigned. A YEAR column is always signed.
    fn has_no_sign(&self) -> bool {
        match self.node {
            Node::Column(_) => self.ty.reads_unsigned(),
            Node::Null
            | Node::Int(_)
            | Node::Real(_)
            | Node::Text(_)
            | Node::Blob(_)
            | Node::Call(..) => self.ty.is_unsigned,
        }
    }

    /// Returns the rows for which the expression is true: it is not NULL and not zero. A string is
    /// converted to a number, and a float is rounded.
    pub(crate) fn select<'r>(
        &self,
        batch: &Batch,
        rows: &'r [usize],
        session: &mut Session,
    ) -> Result<Cow<'r, [usize]>> {
        let truth = match self.evaluate(batch, rows, session)? {
            Evaluated::Null => return Ok(Cow::Owned(Vec::new())),
            Evaluated::Int(values) | Evaluated::Uint(values) => values,
            Evaluated::Real(values) => {
                let holds =
                    |value: Option<f64>| Ok(value.map(|value| i64::from(value.round() != 0.0)));
                values::map(batch.rows, rows, &values, holds)?
            }
            Evaluated::Bytes(strings) => convert::ints_of(&strings, batch.rows, rows, session)?,
        };
        Ok(values::keep(rows, |row| truth.get(row).is_some_and(|value| value != 0)))
    }

    /// Evaluates the expression as integers. For unsigned ones, it returns their bits.
    fn ints<'a>(
        &'a self,
        batch: &'a Batch,
        rows: &[usize],
        session: &mut Session,
    ) -> Result<Values<'a, i64>> {
        match &self.node {
            Node::Null => Ok(Values::Same(None)),
            Node::Int(value) => Ok(Values::Same(Some(*value))),
            Node::Column(offset) if self.own_class() == Class::Int => {
                Ok(Values::Borrowed(batch.columns[*offset].ints()))
            }
            Node::Call(function, arguments) if self.own_class() == Class::Int => {
                call_ints(*function, arguments, batch, rows, session)
            }
            Node::Real(_) | Node::Text(_) | Node::Blob(_) | Node::Column(_) | Node::Call(..) => {
                self.convert_to_ints(self.own_class(), batch, rows, session)
            }
        }
    }

    /// Evaluates the expression as a condition: only zero is false. So 0.4 is true, although it is zero as an integer.
    fn truths<'a>(
        &'a self,
        batch: &'a Batch,
        rows: &[usize],
        session: &mut Session,
    ) -> Result<Values<'a, i64>> {
        if self.own_class() == Class::Int {
            return self.ints(batch, rows, session);
        }
        let values = self.reals(batch, rows, session)?;
        let is_true = |value: Option<f64>| Ok(value.map(|value| i64::from(value != 0.0)));
        values::map(batch.rows, rows, &values, is_true)
    }

    /// Evaluates the expression as floats.
    fn reals<'a>(
        &'a self,
        batch: &'a Batch,
        rows: &[usize],
        session: &mut Session,
    ) -> Result<Values<'a, f64>> {
        match &self.node {
            Node::Null => Ok(Values::Same(None)),
            Node::Real(value) => Ok(Values::Same(Some(*value))),
            Node::Column(offset) if self.own_class() == Class::Real => {
                Ok(Values::Borrowed(batch.columns[*offset].reals()))
            }
            Node::Call(function, arguments) if self.own_class() == Class::Real => {
                call_reals(*function, arguments, batch, rows, session)
            }
            Node::Int(_) | Node::Text(_) | Node::Blob(_) | Node::Column(_) | Node::Call(..) => {
                self.convert_to_reals(self.own_class(), batch, rows, session)
            }
        }
    }

    /// Evaluates the expression as strings.
    fn strings<'a>(
        &'a self,
        batch: &'a Batch,
        rows: &[usize],
        session: &mut Session,
    ) -> Result<Strings<'a>> {
        match &self.node {
            Node::Null => Ok(Strings::Same(None)),
            Node::Text(bytes) | Node::Blob(bytes) => Ok(Strings::Same(Some(Cow::Borrowed(bytes)))),
            Node::Column(offset) if self.own_class() == Class::Bytes => {
                let strings = Strings::Borrowed(batch.columns[*offset].texts());
                let is_padded = self.ty.kind == Kind::Char && session.pads_chars();
                Ok(if is_padded { string::padded(&strings, self.ty.width, rows) } else { strings })
            }
            Node::Call(function, arguments) if self.own_class() == Class::Bytes => {
                call_strings(*function, arguments, batch, rows, session)
            }
            Node::Int(_) | Node::Real(_) | Node::Column(_) | Node::Call(..) => {
                self.convert_to_strings(self.own_class(), batch, rows, session)
            }
        }
    }

    /// Returns the class of its values before a conversion. NULL has any class.
    fn own_class(&self) -> Class {
        match &self.node {
            Node::Null | Node::Int(_) => Class::Int,
            Node::Real(_) => Class::Real,
            Node::Text(_) | Node::Blob(_) => Class::Bytes,
            // A column without values consists of integers that are NULL.
            Node::Column(_) => self.ty.class().unwrap_or(Class::Int),
            Node::Call(function, _) => function.class(),
        }
    }
}

/// Evaluates a function that returns integers.
fn call_ints<'a>(
    function: Function,
    arguments: &'a [Expr],
    batch: &'a Batch,
    rows: &[usize],
    session: &mut Session,
) -> Result<Values<'a, i64>> {
    let call = Call { arguments, batch, rows };
    match function {
        Function::Compare(comparison, class) => call.compare(comparison, class, session),
        Function::In(class) => call.is_in(class, session),
        Function::Plus(_) => call.plus_ints(session),
        Function::Minus(_) => call.minus_ints(session),
        Function::Multiply(_) => call.multiply_ints(session),
        Function::MultiplyUnsigned => call.multiply_unsigned(session),
        Function::Negate(_) => call.negate_ints(session),
        Function::And => call.and(session),
        Function::Or => call.or(session),
        Function::Not(class) => call.not(class, session),
        Function::IsNull(class) => call.is_null(class, session),
        Function::IfNull(_) => call.if_null_ints(session),
        Function::If(_) => call.if_ints(session),
        Function::Length => call.length(session),
        Function::Strcmp => call.strcmp(session),
        Function::Divide | Function::GetVar | Function::SetVar => {
            panic!("{function:?} does not return integers")
        }
    }
}

/// Evaluates a function that returns floats.
fn call_reals<'a>(
    function: Function,
    arguments: &'a [Expr],
    batch: &'a Batch,
    rows: &[usize],
    session: &mut Session,
) -> Result<Values<'a, f64>> {
    let call = Call { arguments, batch, rows };
    match function {
        Function::Plus(_) => call.plus_reals(session),
        Function::Minus(_) => call.minus_reals(session),
        Function::Multiply(_) => call.multiply_reals(session),
        Function::Divide => call.divide(session),
        Function::Negate(_) => call.negate_reals(session),
        Function::IfNull(_) => call.if_null_reals(session),
        Function::If(_) => call.if_reals(session),
        Function::Compare(..)
        | Function::MultiplyUnsigned
        | Function::And
        | Function::Or
        | Function::Not(_)
        | Function::IsNull(_)
        | Function::In(_)
        | Function::Length
        | Function::Strcmp
        | Function::GetVar
        | Function::SetVar => panic!("{function:?} does not return floats"),
    }
}

/// Evaluates a function that returns strings.
fn call_strings<'a>(
    function: Function,
    arguments: &'a [Expr],
    batch: &'a Batch,
    rows: &[usize],
    session: &mut Session,
) -> Result<Strings<'a>> {
    let call = Call { arguments, batch, rows };
    match function {
        Function::IfNull(_) => call.if_null_strings(session),
        Function::If(_) => call.if_strings(session),
        Function::GetVar => Ok(Strings::Same(None)),
        Function::SetVar => call.set_variable(session),
        Function::Compare(..)
        | Function::Plus(_)
        | Function::Minus(_)
        | Function::Multiply(_)
        | Function::MultiplyUnsigned
        | Function::Divide
        | Function::And
        | Function::Or
        | Function::Negate(_)
        | Function::Not(_)
        | Function::IsNull(_)
        | Function::In(_)
        | Function::Length
        | Function::Strcmp => panic!("{function:?} does not return strings"),
    }
}

/// The arguments of a function, and the rows to evaluate.
#[derive(Clone, Copy)]
struct Call<'a, 'r> {
    arguments: &'a [Expr],
    batch: &'a Batch,
    rows: &'r [usize],
}

impl<'a> Call<'a, '_> {
    /// Returns the number of rows in the batch.
    fn len(&self) -> usize {
        self.batch.rows
    }

    fn ints(
        &self,
        argument: usize,
        rows: &[usize],
        session: &mut Session,
    ) -> Result<Values<'a, i64>> {
        self.arguments[argument].ints(self.batch, rows, session)
    }

    fn truths(
        &self,
        argument: usize,
        rows: &[usize],
        session: &mut Session,
    ) -> Result<Values<'a, i64>> {
        self.arguments[argument].truths(self.batch, rows, session)
    }

    fn reals(
        &self,
        argument: usize,
        rows: &[usize],
        session: &mut Session,
    ) -> Result<Values<'a, f64>> {
        self.arguments[argument].reals(self.batch, rows, session)
    }

    fn strings(
        &self,
        argument: usize,
        rows: &[usize],
        session: &mut Session,
    ) -> Result<Strings<'a>> {
        self.arguments[argument].strings(self.batch, rows, session)
    }

    /// Returns whether the integers of an argument are unsigned.
    fn is_unsigned(&self, argument: usize) -> bool {
        self.arguments[argument].ty.is_unsigned
    }
}
