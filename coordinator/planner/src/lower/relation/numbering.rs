//! A ROW_NUMBER() whose operator is created only once a later condition, such as `rn <= 3`, gives its limit.

use super::roles::RelationWindowing;
use crate::lower::graph::columns::column_of;
use crate::text::error::SqlSpan;
use ef_proto::expr::{BinaryOp, Expr, ExprKind, LiteralValue};
use ef_proto::plan::{SortColumn, TimeDomain};

/// A ROW_NUMBER() call whose operator has not been created yet, because a later condition such as `rn <= 3` may still limit it.
#[derive(Clone, Debug)]
pub struct PendingRowNumber {
    pub keys: Vec<usize>,
    pub order: Vec<SortColumn>,
    pub retracting: bool,
    pub limit: Option<u64>,
    pub ttl_ms: Option<u64>,
    /// Set if ROW_NUMBER() is ordered by time, ascending: rows can then be numbered without a limit, and the first row
    /// of a key is never retracted.
    pub time: Option<TimeDomain>,
    /// Set if ROW_NUMBER() is ordered by time, descending: among rows with equal times, the last to arrive counts as the newest.
    pub newest: Option<TimeDomain>,
    /// Whether the rows have no sort order: they are numbered as they arrive, and none is retracted.
    pub any: bool,
    /// Set if the PARTITION BY keys include a window: the index of the `window_end` column, and the window definition.
    pub window: Option<(usize, RelationWindowing)>,
    /// The event time column, if ROW_NUMBER() is ordered by it, descending.
    pub latest: Option<usize>,
    /// The SQL position of the call.
    pub span: SqlSpan,
}

impl PendingRowNumber {
    /// If this ROW_NUMBER() keeps only the latest row of each key by event time, returns the time column and the key columns.
    pub fn versions(&self) -> Option<(usize, &[usize])> {
        Some((self.latest.filter(|_| self.limit == Some(1) && !self.retracting)?, &self.keys))
    }

    /// Whether this ROW_NUMBER() still waits for a condition that limits the row numbers.
    pub fn waits(&self) -> bool {
        self.limit.is_none()
    }

    /// Whether the operator for this ROW_NUMBER() is already determined, so that later conditions on the row number
    /// cannot change it.
    pub fn is_certain(&self) -> bool {
        if self.limit.is_some() { self.window.is_some() } else { self.time.is_some() }
    }

    /// Extracts the row limit from a filter condition, in which column `at` is the row number. Returns the remaining condition.
    pub fn restrict(&mut self, predicate: Expr, at: usize) -> Option<Expr> {
        if let ExprKind::Binary { op: BinaryOp::And, left, right } = predicate.kind {
            let left = self.restrict(*left, at);
            let right = self.restrict(*right, at);
            return left.into_iter().chain(right).reduce(Expr::and);
        }
        let Some((limit, is_all)) = bound(&predicate, at) else { return Some(predicate) };
        self.limit = Some(self.limit.map_or(limit, |known| known.min(limit)));
        (!is_all).then_some(predicate)
    }
}

/// The highest ROW_NUMBER() value that satisfies a predicate such as `rn <= 3`, and whether all lower values satisfy it too.
fn bound(predicate: &Expr, at: usize) -> Option<(u64, bool)> {
    let (op, left, right) = match &predicate.kind {
        // DataFusion's optimizer replaces a row number condition that is never true by FALSE or NULL.
        ExprKind::Literal(LiteralValue::Boolean(false) | LiteralValue::Null) => return Some((1, false)),
        ExprKind::Binary { op: BinaryOp::Or, left, right } => {
            return Some((bound(left, at)?.0.max(bound(right, at)?.0), false));
        }
        ExprKind::Binary { op, left, right } => (op, left, right),
        _ => return None,
    };

    let number = |expr: &Expr| match expr.kind {
        ExprKind::Literal(LiteralValue::Int(value)) => Some(value),
        _ => None,
    };

    let (op, value) = match (column_of(left), column_of(right)) {
        (Some(column), _) if column == at => (*op, number(right)?),
        (_, Some(column)) if column == at => {
            let turned = match op {
                BinaryOp::Gt => BinaryOp::Lt,
                BinaryOp::GtEq => BinaryOp::LtEq,
                BinaryOp::Eq => BinaryOp::Eq,
                _ => return None,
            };
            (turned, number(left)?)
        }
        _ => return None,
    };

    let limit = match op {
        BinaryOp::Lt => value - 1,
        BinaryOp::LtEq | BinaryOp::Eq => value,
        _ => return None,
    };

    // Row numbers start at 1, so for a limit below 1 the condition is kept and rejects every row.
    Some((limit.max(1) as u64, limit >= 1 && (op != BinaryOp::Eq || limit == 1)))
}
