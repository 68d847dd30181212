//! A ROW_NUMBER() whose operator is created only once a later condition, such as `rn <= 3`, gives its limit.

use super::roles::RelationWindowing;
use crate::lower::graph::columns::as_column_index;
use crate::text::error::SqlSpan;
use ef_proto::expr::{BinaryOp, Expr, ExprKind, LiteralValue};
use ef_proto::plan::{SortColumn, TimeDomain};

/// A ROW_NUMBER() call whose operator has not been created yet, because a later condition such as `rn <= 3` may still
/// limit it.
#[derive(Clone, Debug)]
pub struct PendingRowNumber {
    pub keys: Vec<usize>,
    pub order: Vec<SortColumn>,
    pub retracting: bool,
    pub limit: Option<u64>,
    pub ttl_ms: Option<u64>,
    /// Set if ROW_NUMBER() is ordered by time, ascending: rows can then be numbered without a limit, and the first row
    /// of a key is never retracted.
    pub ascending_time: Option<TimeDomain>,
    /// Set if ROW_NUMBER() is ordered by time, descending: among rows with equal times, the last to arrive counts as
    /// the newest.
    pub descending_time: Option<TimeDomain>,
    /// Whether the rows have no sort order: they are numbered as they arrive, and none is retracted.
    pub is_unordered: bool,
    /// Set if the PARTITION BY keys include a window: the index of the `window_end` column, and the window definition.
    pub window: Option<(usize, RelationWindowing)>,
    /// The event time column, if ROW_NUMBER() is ordered by it, descending.
    pub descending_time_column: Option<usize>,
    /// The SQL position of the call.
    pub span: SqlSpan,
}

impl PendingRowNumber {
    /// If this ROW_NUMBER() keeps only the latest row of each key by event time, returns the time column and the key
    /// columns.
    pub fn latest_row_time_and_keys(&self) -> Option<(usize, &[usize])> {
        if self.limit != Some(1) || self.retracting {
            return None;
        }
        Some((self.descending_time_column?, &self.keys))
    }

    /// Whether this ROW_NUMBER() still waits for a condition that limits the row numbers.
    pub fn is_waiting_for_limit(&self) -> bool {
        self.limit.is_none()
    }

    /// Whether the operator for this ROW_NUMBER() is already determined, so that later conditions on the row number
    /// cannot change it.
    pub fn is_operator_determined(&self) -> bool {
        // Either a window Top-N, or an OVER window that numbers all rows in time order.
        if self.limit.is_some() { self.window.is_some() } else { self.ascending_time.is_some() }
    }

    /// Extracts the row limit from a filter condition. Returns the remaining condition.
    pub fn extract_limit(&mut self, predicate: Expr, row_number_column: usize) -> Option<Expr> {
        if let ExprKind::Binary { op: BinaryOp::And, left, right } = predicate.kind {
            let left = self.extract_limit(*left, row_number_column);
            let right = self.extract_limit(*right, row_number_column);
            return left.into_iter().chain(right).reduce(Expr::and);
        }

        let Some(RowLimit { limit, replaces_predicate }) = find_row_limit(&predicate, row_number_column) else {
            return Some(predicate);
        };
        self.limit = Some(self.limit.map_or(limit, |previous| previous.min(limit)));
        if replaces_predicate { None } else { Some(predicate) }
    }
}

/// What a predicate such as `rn <= 3` implies for the row number.
struct RowLimit {
    /// The highest row number that satisfies the predicate.
    limit: u64,
    /// Whether all lower row numbers satisfy it too.
    replaces_predicate: bool,
}

fn find_row_limit(predicate: &Expr, row_number_column: usize) -> Option<RowLimit> {
    let (op, left, right) = match &predicate.kind {
        // DataFusion's optimizer replaces a row number condition that is never true by FALSE or NULL.
        ExprKind::Literal(LiteralValue::Boolean(false) | LiteralValue::Null) => {
            return Some(RowLimit { limit: 1, replaces_predicate: false });
        }
        ExprKind::Binary { op: BinaryOp::Or, left, right } => {
            let left = find_row_limit(left, row_number_column)?;
            let right = find_row_limit(right, row_number_column)?;
            return Some(RowLimit { limit: left.limit.max(right.limit), replaces_predicate: false });
        }
        ExprKind::Binary { op, left, right } => (*op, left, right),
        _ => return None,
    };

    let is_number_left = as_column_index(left) == Some(row_number_column);
    let is_number_right = as_column_index(right) == Some(row_number_column);
    let limit = match op {
        BinaryOp::Lt if is_number_left => as_integer_literal(right)?.saturating_sub(1),
        BinaryOp::LtEq | BinaryOp::Eq if is_number_left => as_integer_literal(right)?,
        BinaryOp::Gt if is_number_right => as_integer_literal(left)?.saturating_sub(1),
        BinaryOp::GtEq | BinaryOp::Eq if is_number_right => as_integer_literal(left)?,
        _ => return None,
    };

    // `rn = 3` needs the top 3, but must still filter out the first two. Row numbers start at 1, so for a limit below 1
    // the condition is kept too, and rejects every row.
    let replaces_predicate = limit >= 1 && (op != BinaryOp::Eq || limit == 1);
    Some(RowLimit { limit: limit.max(1) as u64, replaces_predicate })
}

fn as_integer_literal(expr: &Expr) -> Option<i64> {
    match expr.kind {
        ExprKind::Literal(LiteralValue::Int(value)) => Some(value),
        _ => None,
    }
}
