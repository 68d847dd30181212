//! A compiled expression tree, and the rules for which of its parts are evaluated on which rows.
//!
//! Kernels process whole columns. AND and OR skip their right side if the left side decides every row. If the right
//! side fails, it is retried on the undecided rows only, so that `x <> 0 AND 10 / x > 1` never fails. CASE evaluates a
//! branch for the rows that take it.

use super::logic;
use super::value::{ColumnOrConstant, Kernel};
use crate::error::{Error, ErrorCode, Result};
use arrow_array::cast::AsArray;
use arrow_array::{Array, ArrayRef, BooleanArray, TimestampMillisecondArray};
use arrow_buffer::BooleanBuffer;
use ef_proto::schema::DataType;
use std::sync::Arc;

/// The data on which an expression is evaluated: a batch's columns and row count, the current time and the watermark.
pub(crate) struct EvalInput<'a> {
    pub columns: &'a [ArrayRef],
    pub len: usize,
    pub now_ms: i64,
    pub watermark_ms: Option<i64>,
}

/// A node of a compiled expression tree.
pub(crate) enum ExprNode {
    Column(usize),
    Constant(ArrayRef),
    Now,
    /// CURRENT_WATERMARK, with the time zone of its result type, if any.
    Watermark(Option<Arc<str>>),
    Apply {
        kernel: Kernel,
        args: Vec<ExprNode>,
        text: String,
        /// True if the function is deterministic, so that with constant arguments one call serves all rows.
        pure: bool,
    },
    Logic {
        and: bool,
        left: Box<ExprNode>,
        right: Box<ExprNode>,
        columns: Vec<usize>,
    },
    Case {
        branches: Vec<CaseBranch>,
        otherwise: Box<CaseBranch>,
        ty: DataType,
    },
}

/// One branch of a CASE: a condition (constant TRUE for ELSE) and its result, with the columns that each reads.
pub(crate) struct CaseBranch {
    pub when: ExprNode,
    pub then: ExprNode,
    pub when_columns: Vec<usize>,
    pub then_columns: Vec<usize>,
    /// True if the CASE branch's condition cannot fail on any row. It is then evaluated on the whole batch, which is
    /// cheaper than first filtering the rows that reach this branch.
    pub when_total: bool,
    pub then_total: bool,
}

impl ExprNode {
    pub fn constant(&self) -> Option<&ArrayRef> {
        match self {
            ExprNode::Constant(array) => Some(array),
            _ => None,
        }
    }

    /// Makes error messages refer to the columns of `input` by name.
    pub fn name_columns(&mut self, input: &ef_proto::schema::Schema) {
        match self {
            ExprNode::Apply { args, text, .. } => {
                *text = ef_proto::plan::with_column_names(text, input);
                args.iter_mut().for_each(|arg| arg.name_columns(input));
            }
            ExprNode::Logic { left, right, .. } => [left, right].into_iter().for_each(|side| side.name_columns(input)),
            ExprNode::Case { branches, otherwise, .. } => {
                for branch in branches.iter_mut().chain([&mut **otherwise]) {
                    branch.when.name_columns(input);
                    branch.then.name_columns(input);
                }
            }
            ExprNode::Column(_) | ExprNode::Constant(_) | ExprNode::Now | ExprNode::Watermark(_) => {}
        }
    }

    pub fn evaluate(&self, rows: &EvalInput) -> Result<ColumnOrConstant> {
        match self {
            ExprNode::Column(index) => Ok(ColumnOrConstant::Array(rows.columns[*index].clone())),
            ExprNode::Constant(array) => Ok(ColumnOrConstant::Constant(array.clone())),
            ExprNode::Now => {
                let now = TimestampMillisecondArray::from(vec![rows.now_ms]).with_timezone("UTC");
                Ok(ColumnOrConstant::Constant(Arc::new(now)))
            }
            ExprNode::Watermark(zone) => {
                let time = TimestampMillisecondArray::from(vec![rows.watermark_ms]).with_timezone_opt(zone.clone());
                Ok(ColumnOrConstant::Constant(Arc::new(time)))
            }
            ExprNode::Apply { kernel, args, text, pure } => {
                let args = args.iter().map(|arg| arg.evaluate(rows)).collect::<Result<Vec<_>>>()?;
                let constant = *pure && !args.is_empty() && args.iter().all(ColumnOrConstant::is_constant);
                let len = if constant { 1 } else { rows.len };
                let array = kernel(&args, len).map_err(|e| Error::new(ErrorCode::Invalid, format!("{text}: {e}")))?;
                debug_assert_eq!(array.len(), len, "kernel of {text}");
                Ok(if constant { ColumnOrConstant::Constant(array) } else { ColumnOrConstant::Array(array) })
            }
            ExprNode::Logic { and, left, right, columns } => logical(*and, left, right, columns, rows),
            ExprNode::Case { branches, otherwise, ty } => case(branches, otherwise, ty, rows),
        }
    }
}

fn logical(
    and: bool,
    left: &ExprNode,
    right: &ExprNode,
    columns: &[usize],
    rows: &EvalInput,
) -> Result<ColumnOrConstant> {
    let left = left.evaluate(rows)?.to_array(rows.len);
    let left = left.as_boolean();
    let decided = logic::known_as(left, !and);
    let open = rows.len - decided.count_set_bits();
    if open == 0 {
        return Ok(ColumnOrConstant::Array(Arc::new(left.clone())));
    }

    let right = match right.evaluate(rows) {
        Ok(value) => value.to_array(rows.len),
        Err(error) if open == rows.len => return Err(error),
        Err(_) => {
            let value = subset(right, columns, &!&decided, rows)?;
            scatter(value.as_boolean(), &!&decided)
        }
    };
    Ok(ColumnOrConstant::Array(Arc::new(logic::combine(and, left, right.as_boolean()))))
}

/// Evaluates the expression node only on the rows that the bitmap `chosen` selects.
fn subset(node: &ExprNode, columns: &[usize], chosen: &BooleanBuffer, rows: &EvalInput) -> Result<ArrayRef> {
    let len = chosen.count_set_bits();
    if len == rows.len {
        return Ok(node.evaluate(rows)?.to_array(len));
    }

    let filter = BooleanArray::new(chosen.clone(), None);
    let mut narrowed = rows.columns.to_vec();
    for index in columns {
        narrowed[*index] = arrow_select::filter::filter(&narrowed[*index], &filter).map_err(|e| {
            Error::new(
                ErrorCode::Internal,
                format!("cannot select the rows of a branch of a conditional expression: {e}"),
            )
        })?;
    }

    let rows = EvalInput { columns: &narrowed, len, now_ms: rows.now_ms, watermark_ms: rows.watermark_ms };
    Ok(node.evaluate(&rows)?.to_array(len))
}

/// Scatters the values of the chosen rows back to their positions. All other rows are false.
fn scatter(values: &BooleanArray, chosen: &BooleanBuffer) -> ArrayRef {
    let mut next = 0;
    let spread: BooleanArray = (0..chosen.len())
        .map(|row| {
            if !chosen.value(row) {
                return Some(false);
            }
            next += 1;
            values.is_valid(next - 1).then(|| values.value(next - 1))
        })
        .collect();
    Arc::new(spread)
}

fn case(branches: &[CaseBranch], otherwise: &CaseBranch, ty: &DataType, rows: &EvalInput) -> Result<ColumnOrConstant> {
    let mut open = BooleanBuffer::new_set(rows.len);
    // For each result row: which branch's result array holds its value, and at which position.
    let mut places = vec![(0usize, 0usize); rows.len];
    let mut parts: Vec<ArrayRef> = Vec::new();

    for branch in branches.iter().chain([otherwise]) {
        if open.count_set_bits() == 0 {
            break;
        }

        let when = if branch.when_total {
            branch.when.evaluate(rows)?.to_array(rows.len)
        } else {
            subset(&branch.when, &branch.when_columns, &open, rows)?
        };
        let when = when.as_boolean();

        let taken = if when.len() == rows.len {
            &open & &logic::known_as(when, true)
        } else {
            let mut next = 0;
            BooleanBuffer::collect_bool(rows.len, |row| {
                if !open.value(row) {
                    return false;
                }
                next += 1;
                when.is_valid(next - 1) && when.value(next - 1)
            })
        };

        let count = taken.count_set_bits();
        if count == 0 {
            continue;
        }

        let then = match branch.then.constant() {
            Some(constant) => ColumnOrConstant::Constant(constant.clone()),
            None if branch.then_total => branch.then.evaluate(rows)?,
            None => ColumnOrConstant::Array(subset(&branch.then, &branch.then_columns, &taken, rows)?),
        };
        if count == rows.len {
            return Ok(ColumnOrConstant::Array(then.to_array(count)));
        }

        for (next, row) in taken.set_indices().enumerate() {
            let at = if branch.then_total { row } else { next };
            places[row] = (parts.len(), if then.is_constant() { 0 } else { at });
        }

        parts.push(then.array().clone());
        open = &open & &!&taken;
    }

    if rows.len == 0 {
        return Ok(ColumnOrConstant::Array(super::value::nulls(ty, 0)));
    }

    let parts: Vec<&dyn Array> = parts.iter().map(|part| part.as_ref()).collect();
    crate::select::interleave(&parts, &places)
        .map(ColumnOrConstant::Array)
        .map_err(|e| Error::new(ErrorCode::Internal, format!("cannot merge the branches of a CASE of type {ty}: {e}")))
}
