//! Checks and converts the plans of TinySQL.
//!
//! A plan is a chain: a scan, an optional selection, and an optional aggregation, top N or limit.
//! TinySQL sends no other plans. This module rejects all others, and the error names the
//! unsupported part. So the code that executes a plan can rely on it: all columns and arguments
//! exist.

use proto::tipb::{self, ColumnInfo, DagRequest, ExecType, Executor};

use crate::agg::Function;
use crate::datum::Datum;
use crate::error::{Error, Result};
use crate::expr::{Builder, Expr};
use crate::row;
use crate::types::{Kind, Type};

/// The id of the column for the handle of a table without an integer primary key.
const HANDLE_ID: i64 = -1;

/// The maximum width to which a column is padded. No longer column can be declared.
const CHARS_MAX: i32 = 65_535;

/// The maximum number of columns, of expressions in ORDER BY or GROUP BY, of aggregate functions,
/// of their arguments, and of columns in the response. Their values for one batch are in memory at
/// the same time.
const PARTS_MAX: usize = 4096;

/// The maximum width of a BIT column.
const BITS_MAX: i32 = 64;

/// A plan.
#[derive(Debug)]
pub(crate) struct Plan {
    /// The scan.
    pub scan: Scan,
    /// The conditions for a row, in the order of their evaluation.
    pub conditions: Vec<Expr>,
    /// The last step.
    pub last: Last,
}

/// A scan of a table or an index.
#[derive(Debug)]
pub(crate) struct Scan {
    /// Whether it reads a table or an index.
    pub access: Access,
    /// The columns.
    pub columns: Vec<Column>,
    /// Whether it starts with the last row.
    pub is_descending: bool,
}

/// The source of a scan.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Access {
    /// A table.
    Table,
    /// An index.
    Index {
        /// Whether a range for one key contains at most one entry.
        is_unique: bool,
        /// Whether the last column is the handle.
        has_handle: bool,
    },
}

/// A column of a scan.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Column {
    /// The id of the column in rows.
    pub id: i64,
    /// The type.
    pub ty: Type,
    /// Whether the column is the handle, which is in the key and not in the row.
    pub is_handle: bool,
    /// The default for rows without this column, encoded like a value in a row.
    pub default: Option<Vec<u8>>,
}

/// The last step of a plan.
#[derive(Debug)]
pub(crate) enum Last {
    /// Returns the rows in the order of the scan.
    Rows {
        /// The columns of the response, in this order.
        output: Vec<usize>,
        /// The maximum number of rows.
        limit: u64,
    },
    /// Returns the first rows in another order.
    Top {
        /// The columns of the response, in this order.
        output: Vec<usize>,
        /// The expressions of ORDER BY.
        order: Vec<Order>,
        /// The maximum number of rows.
        limit: u64,
    },
    /// Groups the rows, and returns one row for each group.
    Groups {
        /// The expressions of GROUP BY.
        by: Vec<Expr>,
        /// The aggregate functions.
        functions: Vec<Function>,
        /// Whether there is a group even without any rows.
        is_never_empty: bool,
    },
}

/// An expression of ORDER BY.
#[derive(Debug)]
pub(crate) struct Order {
    /// The expression.
    pub expr: Expr,
    /// Whether the largest value comes first.
    pub is_descending: bool,
}

impl Plan {
    /// Builds a plan.
    pub(crate) fn build(request: &DagRequest) -> Result<Self> {
        let (first, rest) =
            request.executors.split_first().ok_or_else(|| Error::invalid("an empty plan"))?;
        let scan = Scan::build(first)?;
        let types: Vec<Type> = scan.columns.iter().map(|column| column.ty).collect();
        let mut builder = Builder::new(&types);
        let (conditions, rest) = match rest.split_first() {
            Some((next, rest)) if kind_of(next)? == ExecType::TypeSelection => {
                let selection = body(next.selection.as_ref(), "selection")?;
                let build = |condition| builder.build(condition);
                (selection.conditions.iter().map(build).collect::<Result<_>>()?, rest)
            }
            Some(_) | None => (Vec::new(), rest),
        };
        let last = match rest {
            [] => Last::Rows { output: output(request, &types)?, limit: u64::MAX },
            [last] => {
                let is_bare = request.executors.len() == 2;
                Last::build(last, request, &types, &mut builder, is_bare)?
            }
            [_, extra, ..] => {
                let extra = kind_of(extra)?.as_str_name();
                return Err(Error::invalid(format!(
                    "{extra} is not allowed at this position of the plan"
                )));
            }
        };
        let plan = Plan { scan, conditions, last };
        plan.check_columns()?;
        Ok(plan)
    }

    /// Returns for each column of the scan whether the plan uses it.
    pub(crate) fn used_columns(&self) -> Vec<bool> {
        let mut used = vec![false; self.scan.columns.len()];
        let mut visit = |offset: usize| used[offset] = true;
        for condition in &self.conditions {
            condition.visit_columns(&mut visit);
        }
        match &self.last {
            Last::Rows { output, .. } => output.iter().copied().for_each(visit),
            Last::Top { output, order, .. } => {
                for item in order {
                    item.expr.visit_columns(&mut visit);
                }
                output.iter().copied().for_each(visit);
            }
            Last::Groups { by, functions, .. } => {
                for expr in by {
                    expr.visit_columns(&mut visit);
                }
                for function in functions {
                    function.visit_columns(&mut visit);
                }
            }
        }
        used
    }

    /// A scan without columns can only count rows, and a handle must be an integer.
    fn check_columns(&self) -> Result<()> {
        let is_number = |column: &Column| column.ty.kind == Kind::Int;
        if !self.scan.columns.iter().filter(|column| column.is_handle).all(is_number) {
            return Err(Error::invalid("a non-integer handle"));
        }
        let has_columns = !self.scan.columns.is_empty();
        let counts = matches!(self.last, Last::Groups { .. }) && self.scan.access == Access::Table;
        if has_columns || counts { Ok(()) } else { Err(Error::invalid("a scan without columns")) }
    }
}

impl Scan {
    fn build(executor: &Executor) -> Result<Self> {
        match kind_of(executor)? {
            ExecType::TypeTableScan => {
                let scan = body(executor.tbl_scan.as_ref(), "table scan")?;
                let columns = table_columns(&scan.columns)?;
                Ok(Scan { access: Access::Table, columns, is_descending: scan.desc })
            }
            ExecType::TypeIndexScan => {
                let scan = body(executor.idx_scan.as_ref(), "index scan")?;
                check_count(scan.columns.len(), "columns")?;
                let is_handle = |info: &ColumnInfo| info.pk_handle || info.column_id == HANDLE_ID;
                let has_handle = scan.columns.last().is_some_and(is_handle);
                let access = Access::Index { is_unique: scan.unique(), has_handle };
                let mut columns: Vec<Column> =
                    scan.columns.iter().map(Column::without_default).collect::<Result<_>>()?;
                if let Some(last) = columns.last_mut() {
                    last.is_handle = has_handle;
                }
                Ok(Scan { access, columns, is_descending: scan.desc })
            }
            kind @ (ExecType::TypeSelection
            | ExecType::TypeAggregation
            | ExecType::TypeTopN
            | ExecType::TypeLimit
            | ExecType::TypeStreamAgg) => {
                Err(Error::invalid(format!("a plan starts with {}", kind.as_str_name())))
            }
        }
    }
}

/// Returns the columns of a table with their defaults. If several are marked as the handle, the
/// last one is.
pub(crate) fn table_columns(infos: &[ColumnInfo]) -> Result<Vec<Column>> {
    check_count(infos.len(), "columns")?;
    let handle = infos.iter().rev().find(|info| info.pk_handle).map(|info| info.column_id);
    let column = |info: &ColumnInfo| {
        let default = info.default_val.as_deref().filter(|bytes| !bytes.is_empty());
        let default = match default {
            Some(mut bytes) => row::encode_default(Datum::decode(&mut bytes)?.as_ref()),
            None => None,
        };
        let is_handle = handle == Some(info.column_id) || info.column_id == HANDLE_ID;
        Ok(Column { is_handle, default, ..Column::without_default(info)? })
    };
    infos.iter().map(column).collect()
}

impl Column {
    fn without_default(info: &ColumnInfo) -> Result<Self> {
        let ty = Type::of_column(info);
        if ty.kind == Kind::Bit && !(1..=BITS_MAX).contains(&ty.width) {
            return Err(Error::invalid(format!("a column of {} bits", ty.width)));
        }
        if ty.kind == Kind::Char && ty.width > CHARS_MAX {
            return Err(Error::invalid(format!("a column of {} characters", ty.width)));
        }
        Ok(Column { id: info.column_id, ty, is_handle: false, default: None })
    }
}

impl Last {
    fn build(
        executor: &Executor,
        request: &DagRequest,
        types: &[Type],
        builder: &mut Builder<'_>,
        is_bare: bool,
    ) -> Result<Self> {
        let kind = kind_of(executor)?;
        match kind {
            ExecType::TypeLimit => {
                let limit = body(executor.limit.as_ref(), "limit")?.limit;
                Ok(Last::Rows { output: output(request, types)?, limit })
            }
            ExecType::TypeTopN => {
                let top = body(executor.top_n.as_ref(), "top N")?;
                check_count(top.order_by.len(), "values to order by")?;
                let item = |item: &tipb::ByItem| {
                    let expr = builder.build(body(item.expr.as_ref(), "order")?)?;
                    Ok(Order { expr, is_descending: item.desc })
                };
                let order = top.order_by.iter().map(item).collect::<Result<_>>()?;
                Ok(Last::Top { output: output(request, types)?, order, limit: top.limit })
            }
            ExecType::TypeAggregation => {
                let aggregation = body(executor.aggregation.as_ref(), "aggregation")?;
                Last::groups(aggregation, builder, |_| false)
            }
            ExecType::TypeStreamAgg => {
                // Go TinyKV reads the aggregation from the field of the other kind.
                let either = executor.aggregation.as_ref().or(executor.stream_agg.as_ref());
                let aggregation = body(either, "stream aggregation")?;
                let has_no_groups = aggregation.group_by.is_empty();
                Last::groups(aggregation, builder, |functions| {
                    let is_count = matches!(functions, [one] if one.is_plain_count());
                    is_bare && has_no_groups && is_count
                })
            }
            ExecType::TypeTableScan | ExecType::TypeIndexScan | ExecType::TypeSelection => {
                Err(Error::invalid(format!(
                    "{} is not allowed at this position of the plan",
                    kind.as_str_name()
                )))
            }
        }
    }

    fn groups(
        aggregation: &tipb::Aggregation,
        builder: &mut Builder<'_>,
        is_never_empty: impl FnOnce(&[Function]) -> bool,
    ) -> Result<Self> {
        check_count(aggregation.group_by.len(), "values to group by")?;
        check_count(aggregation.agg_func.len(), "functions")?;
        let arguments = aggregation.agg_func.iter().map(|function| function.children.len()).sum();
        check_count(arguments, "arguments of functions")?;
        let by = aggregation.group_by.iter().map(|expr| builder.build(expr));
        let by = by.collect::<Result<_>>()?;
        let functions = aggregation.agg_func.iter().map(|expr| Function::build(expr, builder));
        let functions = functions.collect::<Result<Vec<_>>>()?;
        let is_never_empty = is_never_empty(&functions);
        Ok(Last::Groups { by, functions, is_never_empty })
    }
}

fn kind_of(executor: &Executor) -> Result<ExecType> {
    ExecType::try_from(executor.tp)
        .map_err(|_| Error::invalid(format!("there is no executor {}", executor.tp)))
}

/// Returns a part of a message, or an error if it is missing.
fn body<'a, T>(body: Option<&'a T>, what: &str) -> Result<&'a T> {
    body.ok_or_else(|| Error::invalid(format!("the {what} is missing")))
}

fn check_count(count: usize, what: &str) -> Result<()> {
    if count > PARTS_MAX {
        return Err(Error::invalid(format!("{count} {what}, which is more than {PARTS_MAX}")));
    }
    Ok(())
}

fn output(request: &DagRequest, types: &[Type]) -> Result<Vec<usize>> {
    check_count(request.output_offsets.len(), "output columns")?;
    let offset = |offset: &u32| {
        let column = *offset as usize;
        if column < types.len() {
            Ok(column)
        } else {
            Err(Error::invalid(format!("there is no output column {offset}")))
        }
    };
    request.output_offsets.iter().map(offset).collect()
}
