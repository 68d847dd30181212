//! Derives the time bounds of an interval join from its condition.
//!
//! For `l.ts BETWEEN r.ts - INTERVAL '5' SECOND AND r.ts`, the difference `l.ts - r.ts` is from −5000 to 0 ms.

use ef_proto::expr::{BinaryOp, Expr, ExprKind, LiteralValue};
use ef_proto::plan::JoinInterval;
use ef_proto::schema::DataType;

const NANOS_PER_MS: i128 = 1_000_000;
const NANOS_PER_DAY: i128 = 86_400_000 * NANOS_PER_MS;

/// The bounds that an interval join's condition puts on the left row's time minus the right row's time, in ns.
struct TimeDifferenceBounds {
    left_column: usize,
    right_column: usize,
    min_ns: Option<i128>,
    max_ns: Option<i128>,
}

/// The range of the left row's time minus the right row's time that the join conditions allow. The right side's columns
/// begin at index `left_width`.
pub fn derive_join_interval(conditions: &[Expr], time_columns: &[usize], left_width: usize) -> Option<JoinInterval> {
    let mut all_bounds = Vec::new();
    for condition in conditions {
        collect_time_bounds(condition, time_columns, left_width, &mut all_bounds);
    }

    // Use the first pair of time columns that has both a lower and an upper bound.
    let (bounds, min_ns, max_ns) =
        all_bounds.iter().find_map(|bounds| Some((bounds, bounds.min_ns?, bounds.max_ns?)))?;
    if min_ns > max_ns {
        return None;
    }

    // Event time has millisecond precision, so round the bounds outwards.
    let min_ms = min_ns.div_euclid(NANOS_PER_MS);
    let max_ms = (max_ns + NANOS_PER_MS - 1).div_euclid(NANOS_PER_MS);
    Some(JoinInterval {
        left_time: bounds.left_column,
        right_time: bounds.right_column - left_width,
        least_ms: i64::try_from(min_ms).ok()?,
        most_ms: i64::try_from(max_ms).ok()?,
        awaits_horizon: false,
    })
}

/// Keeps in `all_bounds` the tightest bounds for each pair of time columns.
fn collect_time_bounds(
    condition: &Expr,
    time_columns: &[usize],
    left_width: usize,
    all_bounds: &mut Vec<TimeDifferenceBounds>,
) {
    if let ExprKind::Binary { op: BinaryOp::And, left, right } = &condition.kind {
        collect_time_bounds(left, time_columns, left_width, all_bounds);
        collect_time_bounds(right, time_columns, left_width, all_bounds);
        return;
    }

    let Some(new) = parse_time_comparison(condition, time_columns, left_width) else { return };
    match all_bounds.iter_mut().find(|old| old.left_column == new.left_column && old.right_column == new.right_column) {
        Some(old) => {
            old.min_ns = [old.min_ns, new.min_ns].into_iter().flatten().max();
            old.max_ns = [old.max_ns, new.max_ns].into_iter().flatten().min();
        }
        None => all_bounds.push(new),
    }
}

/// None unless the condition compares a time column of one side with one of the other.
fn parse_time_comparison(condition: &Expr, time_columns: &[usize], left_width: usize) -> Option<TimeDifferenceBounds> {
    let ExprKind::Binary { op, left, right } = &condition.kind else { return None };
    let (first, first_offset_ns) = as_column_with_offset_ns(left)?;
    let (second, second_offset_ns) = as_column_with_offset_ns(right)?;
    if !time_columns.contains(&first) || !time_columns.contains(&second) {
        return None;
    }

    // `first + a <= second + b` means that `first - second` is at most `b - a`.
    let difference_ns = second_offset_ns - first_offset_ns;
    let (min_ns, max_ns) = match op {
        BinaryOp::Lt | BinaryOp::LtEq => (None, Some(difference_ns)),
        BinaryOp::Gt | BinaryOp::GtEq => (Some(difference_ns), None),
        BinaryOp::Eq => (Some(difference_ns), Some(difference_ns)),
        _ => return None,
    };

    if first < left_width && second >= left_width {
        Some(TimeDifferenceBounds { left_column: first, right_column: second, min_ns, max_ns })
    } else if second < left_width && first >= left_width {
        Some(TimeDifferenceBounds {
            left_column: second,
            right_column: first,
            min_ns: max_ns.map(|ns| -ns),
            max_ns: min_ns.map(|ns| -ns),
        })
    } else {
        None
    }
}

/// Matches `column ± interval`, and returns the column and the offset in ns.
fn as_column_with_offset_ns(expr: &Expr) -> Option<(usize, i128)> {
    match &expr.kind {
        ExprKind::Column(column) => Some((*column, 0)),
        // Look through a cast that only changes the precision.
        ExprKind::Cast { input, .. } => {
            let from = &input.ty;
            let to = &expr.ty;
            let changes_only_precision = matches!(
                (from, to),
                (DataType::Timestamp(_), DataType::Timestamp(_))
                    | (DataType::TimestampLtz(_), DataType::TimestampLtz(_))
            );
            if changes_only_precision { as_column_with_offset_ns(input) } else { None }
        }
        ExprKind::Binary { op: op @ (BinaryOp::Add | BinaryOp::Sub), left, right } => {
            let (time, interval_ns) = match (interval_literal_ns(left), interval_literal_ns(right)) {
                (None, Some(interval_ns)) => (left, interval_ns),
                (Some(interval_ns), None) if *op == BinaryOp::Add => (right, interval_ns),
                _ => return None,
            };
            let (column, offset_ns) = as_column_with_offset_ns(time)?;
            Some((column, if *op == BinaryOp::Add { offset_ns + interval_ns } else { offset_ns - interval_ns }))
        }
        _ => None,
    }
}

fn interval_literal_ns(expr: &Expr) -> Option<i128> {
    match expr.kind {
        ExprKind::Literal(LiteralValue::Interval { months: 0, days, nanos }) => {
            Some(i128::from(days) * NANOS_PER_DAY + i128::from(nanos))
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
            let found = derive_join_interval(&conditions, &[1, 4], 3).expect("bounded on both sides");
            assert_eq!((found.left_time, found.right_time), (1, 1));
            assert_eq!((found.least_ms, found.most_ms), (-45_000, 20_000));
        }
        let equal = derive_join_interval(&[compared(BinaryOp::Eq, right, shifted_by(1, -3600))], &[1, 4], 3)
            .expect("one moment");
        assert_eq!((equal.least_ms, equal.most_ms), (3_600_000, 3_600_000));
    }

    #[test]
    fn one_bound_or_columns_without_event_time_make_no_interval() {
        let after = compared(BinaryOp::GtEq, Expr::column(1, TIME), Expr::column(4, TIME));
        assert_eq!(derive_join_interval(std::slice::from_ref(&after), &[1, 4], 3), None);
        let before = compared(BinaryOp::Lt, Expr::column(1, TIME), shifted_by(4, 30));
        assert!(derive_join_interval(&[after.clone(), before.clone()], &[1, 4], 3).is_some());
        assert_eq!(derive_join_interval(&[after, before], &[1], 3), None);
    }
}
