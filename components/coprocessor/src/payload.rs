//! Decoding the payload of a request, whose size is limited first.
//!
//! An empty message takes two bytes on the wire and more than a hundred in memory, so a payload of a few
//! MiB could become gigabytes. Therefore this module first walks over the payload, and computes its
//! decoded size. It allocates nothing before that size is known to be within the limit.
//!
//! A [`Shape`] says for a type of message how large it is, and which of its fields contain messages.
//!
//! In `a OR b OR c OR d`, each OR contains those before it. If a payload is too deep for the decoder, this module
//! rewrites such chains to `(a OR b) OR (c OR d)`, which evaluates the same operands in the same order.

use bytes::Bytes;
use prost::encoding::{WireType, decode_key, decode_varint, encode_key, encode_varint};
use proto::tipb;

use crate::error::{Error, Result};
use crate::memory::PlanMemory;

/// How many bytes a decoded payload takes at most.
const DECODED_BYTES_MAX: usize = 64 << 20;

/// How deep messages are nested at most; the decoder has the same limit.
const DEPTH_MAX: usize = 100;

/// The numbers of two fields of an expression.
const CHILDREN: u32 = 3;
const SIG: u32 = 4;

/// Maximum number of operators in a chain of AND or OR.
const CHAIN_MAX: usize = 1 << 16;

/// A type of message.
pub(crate) struct Shape {
    /// The size of one such message in memory.
    bytes: usize,
    /// The fields that contain messages or lists of strings: number and type.
    fields: &'static [(u32, &'static Shape)],
}

impl Shape {
    const fn new<M>(fields: &'static [(u32, &'static Shape)]) -> Self {
        Shape { bytes: size_of::<M>(), fields }
    }
}

/// A plan.
pub(crate) static PLAN: Shape = Shape::new::<tipb::DagRequest>(&[(2, &EXECUTOR)]);
/// A request for statistics.
pub(crate) static ANALYZE: Shape = Shape::new::<tipb::AnalyzeReq>(&[(6, &ANALYZE_COLUMNS)]);

static EXECUTOR: Shape = Shape::new::<tipb::Executor>(&[
    (2, &TABLE_SCAN),
    (3, &INDEX_SCAN),
    (4, &SELECTION),
    (5, &AGGREGATION),
    (6, &TOP_N),
    (8, &AGGREGATION),
]);
static TABLE_SCAN: Shape = Shape::new::<tipb::TableScan>(&[(2, &COLUMN)]);
static INDEX_SCAN: Shape = Shape::new::<tipb::IndexScan>(&[(3, &COLUMN)]);
static SELECTION: Shape = Shape::new::<tipb::Selection>(&[(1, &EXPR), (2, &RPN)]);
static AGGREGATION: Shape =
    Shape::new::<tipb::Aggregation>(&[(1, &EXPR), (2, &EXPR), (4, &RPN), (5, &RPN)]);
static TOP_N: Shape = Shape::new::<tipb::TopN>(&[(1, &BY_ITEM)]);
static BY_ITEM: Shape = Shape::new::<tipb::ByItem>(&[(1, &EXPR), (3, &RPN)]);
static RPN: Shape = Shape::new::<tipb::RpnExpr>(&[(1, &EXPR)]);
static EXPR: Shape = Shape::new::<tipb::Expr>(&[(3, &EXPR)]);
static ANALYZE_COLUMNS: Shape = Shape::new::<tipb::AnalyzeColumnsReq>(&[(4, &COLUMN)]);
static COLUMN: Shape = Shape::new::<tipb::ColumnInfo>(&[(7, &TEXT)]);
static TEXT: Shape = Shape::new::<String>(&[]);

/// Decodes a message of the type `shape`. `error` starts the text of the error if that fails.
pub(crate) fn decode<M: prost::Message + Default>(
    payload: &Bytes,
    shape: &Shape,
    error: &str,
    memory: &mut PlanMemory<'_>,
) -> Result<M> {
    let invalid = |problem: Problem| Error::invalid(format!("{error}: {}", problem.text()));
    let mut payload = payload.clone();
    let mut bytes = decoded_bytes(&payload, shape, 0);
    if bytes == Err(Problem::TooDeep) {
        // Memory for the copies, and for the lists of operands and operators.
        memory.take_plan(16 * payload.len())?;
        payload = balanced(&payload, shape, 0).map_err(invalid)?.into();
        bytes = decoded_bytes(&payload, shape, 0);
    }
    let bytes = bytes.map_err(invalid)?;
    if bytes > DECODED_BYTES_MAX {
        let text = format!("{error}: it takes {bytes} bytes, the limit is {DECODED_BYTES_MAX}");
        return Err(Error::invalid(text));
    }
    memory.take_plan(bytes)?;
    M::decode(payload).map_err(|cause| Error::invalid(format!("{error}: {cause}")))
}

/// Why a payload cannot be decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Problem {
    Malformed,
    TooDeep,
}

impl Problem {
    fn text(self) -> &'static str {
        match self {
            Problem::Malformed => "the payload is malformed",
            Problem::TooDeep => {
                "the expression is nested too deeply; use fewer levels of functions"
            }
        }
    }
}

/// Returns the decoded size of a message, including all nested messages.
fn decoded_bytes(rest: &[u8], shape: &Shape, depth: usize) -> Result<usize, Problem> {
    if depth > DEPTH_MAX {
        return Err(Problem::TooDeep);
    }
    let mut bytes = shape.bytes;
    let mut rest = rest;
    while !rest.is_empty() {
        let (content, inner) = next_field(&mut rest, shape).ok_or(Problem::Malformed)?;
        if let Some(inner) = inner {
            bytes += decoded_bytes(content, inner, depth + 1)?;
        }
    }
    Ok(bytes)
}

/// Returns a message in which all chains of AND and OR are balanced trees.
fn balanced(message: &[u8], shape: &Shape, depth: usize) -> Result<Vec<u8>, Problem> {
    if depth > DEPTH_MAX {
        return Err(Problem::TooDeep);
    }
    if std::ptr::eq(shape, &raw const EXPR)
        && let Some(root) = Connective::parse(message)
    {
        let mut operators = Vec::new();
        let mut operands = Vec::new();
        let mut open = vec![message];
        while let Some(expr) = open.pop() {
            match Connective::parse(expr).filter(|inner| inner.sig == root.sig) {
                Some(_) if operators.len() == CHAIN_MAX => return Err(Problem::TooDeep),
                Some(Connective { children: [left, right], other_fields, .. }) => {
                    operators.push(other_fields);
                    open.extend([right, left]);
                }
                None => operands.push(expr),
            }
        }
        return tree(&operators, &operands, depth);
    }
    let mut rest = message;
    let mut out = Vec::new();
    while !rest.is_empty() {
        let mut field = rest;
        match next_field(&mut rest, shape).ok_or(Problem::Malformed)? {
            (content, Some(inner)) => {
                let (number, _) = decode_key(&mut field).map_err(|_| Problem::Malformed)?;
                put_message(&mut out, number, &balanced(content, inner, depth + 1)?);
            }
            (_, None) => out.extend_from_slice(&field[..field.len() - rest.len()]),
        }
    }
    Ok(out)
}

/// Builds a balanced tree from n operators and n + 1 operands.
fn tree(operators: &[Vec<u8>], operands: &[&[u8]], depth: usize) -> Result<Vec<u8>, Problem> {
    let Some(root) = operators.first() else { return balanced(operands[0], &EXPR, depth) };
    let mut out = root.clone();
    let half = operands.len() / 2;
    put_message(&mut out, CHILDREN, &tree(&operators[1..half], &operands[..half], depth + 1)?);
    put_message(&mut out, CHILDREN, &tree(&operators[half..], &operands[half..], depth + 1)?);
    Ok(out)
}

fn put_message(out: &mut Vec<u8>, number: u32, message: &[u8]) {
    encode_key(number, WireType::LengthDelimited, out);
    encode_varint(message.len() as u64, out);
    out.extend_from_slice(message);
}

/// An encoded AND or OR.
struct Connective<'a> {
    sig: i32,
    children: [&'a [u8]; 2],
    other_fields: Vec<u8>,
}

impl<'a> Connective<'a> {
    fn parse(mut rest: &'a [u8]) -> Option<Self> {
        let mut sig = 0;
        let mut children = Vec::new();
        let mut other_fields = Vec::new();
        while !rest.is_empty() && children.len() <= 2 {
            let mut field = rest;
            if let (child, Some(_)) = next_field(&mut rest, &EXPR)? {
                children.push(child);
                continue;
            }
            other_fields.extend_from_slice(&field[..field.len() - rest.len()]);
            if decode_key(&mut field).ok()? == (SIG, WireType::Varint) {
                sig = i32::try_from(decode_varint(&mut field).ok()?).ok()?;
            }
        }
        let sigs = [tipb::ScalarFuncSig::LogicalAnd, tipb::ScalarFuncSig::LogicalOr].map(i32::from);
        let children = children.try_into().ok()?;
        sigs.contains(&sig).then_some(Connective { sig, children, other_fields })
    }
}

/// Returns the content of the next field, and the type of the message in it, if it contains one. Returns `None` if the
/// field is malformed.
fn next_field<'a>(
    rest: &mut &'a [u8],
    shape: &Shape,
) -> Option<(&'a [u8], Option<&'static Shape>)> {
    let (field, wire_type) = decode_key(rest).ok()?;
    let len = match wire_type {
        WireType::Varint => {
            decode_varint(rest).ok()?;
            0
        }
        WireType::SixtyFourBit => 8,
        WireType::ThirtyTwoBit => 4,
        WireType::LengthDelimited => usize::try_from(decode_varint(rest).ok()?).ok()?,
        WireType::StartGroup | WireType::EndGroup => return None,
    };
    let (content, behind) = rest.split_at_checked(len)?;
    *rest = behind;
    let inner = shape.fields.iter().find(|(number, _)| *number == field);
    let inner = inner.filter(|_| wire_type == WireType::LengthDelimited);
    Some((content, inner.map(|(_, inner)| *inner)))
}

#[cfg(test)]
mod tests {
    use prost::Message as _;
    use storage::Unlimited;

    use super::*;

    #[test]
    fn decoded_size_includes_nested_messages() {
        let exprs = |count: usize| vec![tipb::Expr::default(); count];
        let rpn = |count: usize| vec![tipb::RpnExpr { exprs: exprs(1) }; count];
        let columns = |count: usize| {
            let elems = vec![String::new(); 2];
            vec![tipb::ColumnInfo { elems, ..Default::default() }; count]
        };
        let nested = tipb::Expr { children: exprs(3), ..Default::default() };
        let item = tipb::ByItem { expr: Some(nested), rpn_expr: None, desc: false };
        let aggregation = tipb::Aggregation {
            group_by: exprs(1),
            agg_func: exprs(2),
            rpn_group_by: rpn(3),
            rpn_agg_func: rpn(4),
            ..Default::default()
        };
        let executor = tipb::Executor {
            tbl_scan: Some(tipb::TableScan { columns: columns(5), ..Default::default() }),
            idx_scan: Some(tipb::IndexScan { columns: columns(6), ..Default::default() }),
            selection: Some(tipb::Selection { conditions: exprs(7), rpn_conditions: rpn(8) }),
            aggregation: Some(aggregation.clone()),
            top_n: Some(tipb::TopN { order_by: vec![item], limit: 0 }),
            stream_agg: Some(aggregation),
            ..Default::default()
        };
        let plan = tipb::DagRequest { executors: vec![executor], ..Default::default() };
        let exprs = 2 * (1 + 2 + 3 + 4) + 7 + 8 + 4;
        let least = exprs * size_of::<tipb::Expr>()
            + 11 * (size_of::<tipb::ColumnInfo>() + 2 * size_of::<String>());
        let bytes = decoded_bytes(&plan.encode_to_vec(), &PLAN, 0).unwrap();
        assert!((least..least * 3 / 2).contains(&bytes), "{bytes} for at least {least}");

        let request = tipb::AnalyzeColumnsReq { columns_info: columns(9), ..Default::default() };
        let request = tipb::AnalyzeReq { col_req: Some(request), ..Default::default() };
        let bytes = decoded_bytes(&request.encode_to_vec(), &ANALYZE, 0).unwrap();
        assert!(bytes > 9 * (size_of::<tipb::ColumnInfo>() + 2 * size_of::<String>()), "{bytes}");
    }

    #[test]
    fn a_payload_that_is_nested_too_deeply_is_rejected() {
        // Written from the innermost message outwards, hence backwards.
        let mut deep = Vec::new();
        for _ in 0..1_000_000 {
            let mut head = Vec::new();
            encode_key(3, WireType::LengthDelimited, &mut head);
            encode_varint(deep.len() as u64, &mut head);
            deep.extend(head.iter().rev());
        }
        deep.reverse();
        assert_eq!(decoded_bytes(&deep, &EXPR, 0), Err(Problem::TooDeep));
        let mut nested = tipb::Expr::default();
        for _ in 0..=DEPTH_MAX {
            nested = tipb::Expr { children: vec![nested], ..Default::default() };
        }
        let nested = Bytes::from(nested.encode_to_vec());
        let mut memory = PlanMemory::new(usize::MAX, &Unlimited);
        let rejected = decode::<tipb::Expr>(&nested, &EXPR, "no plan", &mut memory).unwrap_err();
        assert!(rejected.to_string().contains("nested too deeply"), "{rejected}");
    }
}
