//! The coprocessor: runs the parts of SQL statements that TinySQL pushes down to the stores.
//!
//! A client that needs ten rows of a million should not read all of them. Therefore TinySQL sends
//! the part of its plan that reads one table or index to every region with rows of it. Each region
//! executes this part on its rows and returns the result. TinySQL combines the results.
//!
//! ```text
//!   SELECT g, SUM(a) FROM t WHERE a > 5 GROUP BY g
//!
//!   client    combine the sums of each g                        responses: (sum, g) for each group
//!                     |                  |
//!   region    aggregate: SUM(a) by g     ...                    groups     sums, and a hash table
//!                     |
//!             select: a > 5                                     rows       numbers of the selected rows
//!                     |
//!             scan: the columns a and g                         batches    a vector for each column
//!                     |
//!             storage at the transaction's timestamp            keys and values
//! ```
//!
//! # Modules
//!
//! [`respond`] takes a snapshot of the region and a request, and returns a [`Response`]:
//!
//! | module | what it does |
//! |---|---|
//! | `endpoint` | executes requests, and returns results and errors |
//! | `plan` | checks the plan |
//! | `exec` | executes the plan on batches of rows |
//! | `expr` | evaluates expressions with 48 functions |
//! | `agg` | computes 6 aggregate functions |
//! | `analyze` | collects histograms, samples and sketches |
//! | `payload`, `memory` | limit the memory of a request |
//! | [`row`], [`table`], [`datum`] | encode rows, keys and values like TinySQL |
//!
//! # Guarantees
//!
//! - *A response is complete.* It contains all rows or none. A lock, an error in one row, or a lack
//!   of memory fails the whole request.
//! - *The size of batches has no effect on the result.* Rows, errors and warnings are the same as
//!   if the rows were processed one after the other.
//! - *No request crashes the process.* The crate validates plans, payloads, ranges and rows, and
//!   the error names the invalid part.
//! - *The same data leads to the same response.* The crate uses no clock, no random numbers, and no
//!   order of a hash map. The caller determines when a request is cancelled ([`Cancellation`]).
//!
//! The responses equal those of Go TinyKV byte for byte, except where Go TinyKV is
//! clearly wrong. `docs/internals/coprocessor.md` lists these cases.
//!
//! # What is left out
//!
//! What TinySQL does not push down: joins, projections, sub-queries, times, decimals and JSON,
//! streaming responses, and the columnar encoding of chunks.

mod agg;
mod analyze;
mod column;
pub mod datum;
mod endpoint;
mod error;
mod exec;
mod expr;
mod memory;
mod payload;
mod plan;
pub mod row;
pub mod table;
mod types;

pub use endpoint::{ANALYZE, DAG, Options, Response, respond};
pub use error::{Error, Interrupt, Result};
pub use exec::Cancellation;

#[cfg(test)]
mod tests;
