//! Pending row numbers: rows are numbered once a condition bounds the numbers.

use super::roles::Windowing;
use crate::planner::lower::graph::columns::column_of;
use crate::planner::text::error::Span;
use ef_proto::expr::{BinaryOp, Expr, ExprKind, Scalar};
use ef_proto::plan::{Order, Time};

/// Row numbers without an operator yet.
#[derive(Clone, Debug)]
pub struct Numbering {
    pub keys: Vec<usize>,
    pub order: Vec<Order>,
    pub retracting: bool,
    pub limit: Option<u64>,
    pub ttl_ms: Option<u64>,
    /// The order is that of time, ascending: rows can be numbered without a bound, and the first one is final.
    pub time: Option<Time>,
    /// The order is that of time, descending: of equal rows the last one is the newest.
    pub newest: Option<Time>,
    /// There is no order: rows are numbered as they arrive, and none is retracted.
    pub any: bool,
    /// The keys have a window: its end.
    pub window: Option<(usize, Windowing)>,
    /// The rows are numbered from the last one by event time, which is this column.
    pub latest: Option<usize>,
    /// The place of the call.
    pub span: Span,
}

impl Numbering {
    /// If the first row is the last one by event time: the columns of the time and of the key.
    pub fn versions(&self) -> Option<(usize, &[usize])> {
        Some((self.latest.filter(|_| self.limit == Some(1) && !self.retracting)?, &self.keys))
    }

    /// Whether the numbers are still unbounded.
    pub fn waits(&self) -> bool {
        self.limit.is_none()
    }

    /// Whether later conditions can no longer change the operator.
    pub fn is_certain(&self) -> bool {
        if self.limit.is_some() { self.window.is_some() } else { self.time.is_some() }
    }

    /// Takes the bound out of a condition over the base, in which column `at` is the number. Returns the remaining
    /// condition.
    pub fn restrict(&mut self, predicate: Expr, at: usize) -> Option<Expr> {
        if let ExprKind::Binary { op: BinaryOp::And, left, right } = predicate.kind {
            let (left, right) = (self.restrict(*left, at), self.restrict(*right, at));
            return left.into_iter().chain(right).reduce(Expr::and);
        }
        let Some((limit, is_all)) = bound(&predicate, at) else { return Some(predicate) };
        self.limit = Some(self.limit.map_or(limit, |known| known.min(limit)));
        (!is_all).then_some(predicate)
    }
}

/// The highest number that passes, and whether all lower ones do.
fn bound(predicate: &Expr, at: usize) -> Option<(u64, bool)> {
    let (op, left, right) = match &predicate.kind {
        // A condition that is never true, as the optimizer writes it: it has taken the bound's place.
        ExprKind::Literal(Scalar::Boolean(false) | Scalar::Null) => return Some((1, false)),
        ExprKind::Binary { op: BinaryOp::Or, left, right } => {
            return Some((bound(left, at)?.0.max(bound(right, at)?.0), false));
        }
        ExprKind::Binary { op, left, right } => (op, left, right),
        _ => return None,
    };
    let number = |expr: &Expr| match expr.kind {
        ExprKind::Literal(Scalar::Int(value)) => Some(value),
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
    // No row has the number 0: the condition stays and rejects every row.
    Some((limit.max(1) as u64, limit >= 1 && (op != BinaryOp::Eq || limit == 1)))
}
