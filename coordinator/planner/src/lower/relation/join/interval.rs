//! Derives the time bounds of an interval join from its condition.

use ef_proto::expr::{BinaryOp, Expr, ExprKind, LiteralValue};
use ef_proto::plan::JoinInterval;
use ef_proto::schema::DataType;

const NANOS: i128 = 1_000_000;
const DAY_NANOS: i128 = 86_400_000 * NANOS;

/// The bounds that an interval join's condition puts on the left row's time minus the right row's time, in ns.
#[derive(Default)]
struct TimeDifferenceBounds {
    least: Option<i128>,
    most: Option<i128>,
}

/// The range of the left row's time minus the right row's time that the join conditions allow. `times` lists the event
/// time columns; the right side's columns begin at index `width`.
pub fn interval(conditions: &[Expr], times: &[usize], width: usize) -> Option<JoinInterval> {
    let mut all: Vec<((usize, usize), TimeDifferenceBounds)> = Vec::new();
    conditions.iter().for_each(|condition| read(condition, times, width, &mut all));
    let found = all.into_iter().find_map(|(columns, bounds)| Some((columns, bounds.least?, bounds.most?)));
    let ((left, right), least, most) = found.filter(|(_, least, most)| least <= most)?;

    // Event time has millisecond precision, so round the bounds outwards.
    let least_ms = least.div_euclid(NANOS);
    let most_ms = -(-most).div_euclid(NANOS);
    Some(JoinInterval {
        left_time: left,
        right_time: right - width,
        least_ms: i64::try_from(least_ms).ok()?,
        most_ms: i64::try_from(most_ms).ok()?,
        awaits_horizon: false,
    })
}

fn read(condition: &Expr, times: &[usize], width: usize, into: &mut Vec<((usize, usize), TimeDifferenceBounds)>) {
    let ExprKind::Binary { op, left, right } = &condition.kind else { return };
    if *op == BinaryOp::And {
        read(left, times, width, into);
        read(right, times, width, into);
        return;
    }

    let time = |expr| shifted(expr).filter(|(column, _)| times.contains(column));
    let (Some((a, a_ns)), Some((b, b_ns))) = (time(left), time(right)) else { return };
    // Turn the comparison into a bound on the time difference: a + a_ns ≤ b + b_ns means that a - b is at most b_ns - a_ns.
    let (below, above) = match op {
        BinaryOp::Lt | BinaryOp::LtEq => (true, false),
        BinaryOp::Gt | BinaryOp::GtEq => (false, true),
        BinaryOp::Eq => (true, true),
        _ => return,
    };

    let (columns, most, least) = match (a < width, b < width) {
        (true, false) => ((a, b), below.then_some(b_ns - a_ns), above.then_some(b_ns - a_ns)),
        (false, true) => ((b, a), above.then_some(a_ns - b_ns), below.then_some(a_ns - b_ns)),
        _ => return,
    };
    let at = into.iter().position(|(known, _)| *known == columns).unwrap_or_else(|| {
        into.push((columns, TimeDifferenceBounds::default()));
        into.len() - 1
    });
    let bounds = &mut into[at].1;
    bounds.least = bounds.least.max(least);
    bounds.most = bounds.most.into_iter().chain(most).min();
}

/// Matches `column ± interval`, and returns the column and the offset in ns.
fn shifted(expr: &Expr) -> Option<(usize, i128)> {
    match &expr.kind {
        ExprKind::Column(column) => Some((*column, 0)),
        // Look through a cast that only changes the precision.
        ExprKind::Cast { input, .. } => {
            let from = &input.ty;
            let to = &expr.ty;
            let same = matches!(
                (from, to),
                (DataType::Timestamp(_), DataType::Timestamp(_))
                    | (DataType::TimestampLtz(_), DataType::TimestampLtz(_))
            );
            if same { shifted(input) } else { None }
        }
        ExprKind::Binary { op: op @ (BinaryOp::Add | BinaryOp::Sub), left, right } => {
            let (time, by) = match (nanos(left), nanos(right)) {
                (None, Some(by)) => (left, by),
                (Some(by), None) if *op == BinaryOp::Add => (right, by),
                _ => return None,
            };
            let (column, before) = shifted(time)?;
            Some((column, if *op == BinaryOp::Add { before + by } else { before - by }))
        }
        _ => None,
    }
}

fn nanos(expr: &Expr) -> Option<i128> {
    match expr.kind {
        ExprKind::Literal(LiteralValue::Interval { months: 0, days, nanos }) => {
            Some(i128::from(days) * DAY_NANOS + i128::from(nanos))
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ef_proto::schema::TimestampUnit;

    const TIME: DataType = DataType::Timestamp(TimestampUnit::Milli);

    fn shifted_by(column: usize, seconds: i64) -> Expr {
        let by = LiteralValue::Interval { months: 0, days: 0, nanos: seconds * 1_000_000_000 };
        Expr::binary(BinaryOp::Add, Expr::column(column, TIME), Expr::literal(by, DataType::Interval), TIME)
    }

    fn compared(op: BinaryOp, left: Expr, right: Expr) -> Expr {
        Expr::binary(op, left, right, DataType::Boolean)
    }

    #[test]
    fn the_closest_bounds_count_from_either_side() {
        let (left, right) = (Expr::column(1, TIME), Expr::column(4, TIME));
        let conditions = [
            compared(BinaryOp::GtEq, left.clone(), shifted_by(4, -60)),
            compared(BinaryOp::Lt, left.clone(), shifted_by(4, 30)),
            // The condition `right > left - 20 s` bounds the time difference `left - right` to less than 20 s.
            compared(BinaryOp::Gt, right.clone(), shifted_by(1, -20)),
            // The condition `right + 5 s <= left + 50 s` bounds the time difference `left - right` to at least -45 s.
            compared(BinaryOp::LtEq, shifted_by(4, 5), shifted_by(1, 50)),
        ];
        let all = conditions.iter().cloned().reduce(|a, b| compared(BinaryOp::And, a, b)).expect("there are some");
        for conditions in [conditions.to_vec(), vec![all]] {
            let found = interval(&conditions, &[1, 4], 3).expect("bounded on both sides");
            assert_eq!((found.left_time, found.right_time), (1, 1));
            assert_eq!((found.least_ms, found.most_ms), (-45_000, 20_000));
        }
        let equal = interval(&[compared(BinaryOp::Eq, right, shifted_by(1, -3600))], &[1, 4], 3).expect("one moment");
        assert_eq!((equal.least_ms, equal.most_ms), (3_600_000, 3_600_000));
    }

    #[test]
    fn one_bound_or_columns_without_event_time_make_no_interval() {
        let after = compared(BinaryOp::GtEq, Expr::column(1, TIME), Expr::column(4, TIME));
        assert_eq!(interval(std::slice::from_ref(&after), &[1, 4], 3), None);
        let before = compared(BinaryOp::Lt, Expr::column(1, TIME), shifted_by(4, 30));
        assert!(interval(&[after.clone(), before.clone()], &[1, 4], 3).is_some());
        assert_eq!(interval(&[after, before], &[1], 3), None);
    }
}
