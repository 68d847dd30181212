//! Casts between dates, times and timestamps. Wall-clock timestamps and instants are converted in UTC. Excess precision
//! is truncated; for TIME, which is Flink's TIME(0), to whole seconds.

use super::convert;
use crate::expr::value::{Kernel, of_ticks, ticks};
use crate::time::civil::{self, MILLIS_PER_DAY};
use arrow_array::types::Int64Type;
use ef_proto::schema::{DataType, TimestampUnit};

fn rescale(ticks: i64, from: TimestampUnit, to: TimestampUnit) -> Option<i64> {
    let a = from.per_milli();
    let b = to.per_milli();
    if b >= a { ticks.checked_mul(b / a) } else { Some(ticks.div_euclid(a / b)) }
}

/// Truncates milliseconds of a day to a whole second.
pub(super) const fn whole_second(millis: i64) -> i64 {
    millis - millis % 1000
}

pub(super) fn kernel(from: &DataType, to: &DataType, safe: bool) -> Option<Kernel> {
    use DataType as T;
    match (from, to) {
        (T::Timestamp(a) | T::TimestampLtz(a), T::Timestamp(b) | T::TimestampLtz(b)) => {
            let a = *a;
            let b = *b;
            Some(stepwise(from, to, safe, move |v| rescale(v, a, b)))
        }
        (T::Timestamp(a) | T::TimestampLtz(a), T::Date) => {
            let per_day = civil::ticks_per_day(*a);
            let f = move |v: i64| Some(v.div_euclid(per_day)).filter(|v| i32::try_from(*v).is_ok());
            Some(stepwise(from, to, safe, f))
        }
        (T::Timestamp(a) | T::TimestampLtz(a), T::Time) => {
            let a = *a;
            let f = move |v| Some(whole_second(rescale(v, a, TimestampUnit::Milli)?.rem_euclid(MILLIS_PER_DAY)));
            Some(stepwise(from, to, safe, f))
        }
        (T::Date, T::Timestamp(b) | T::TimestampLtz(b)) => {
            let per_day = civil::ticks_per_day(*b);
            Some(stepwise(from, to, safe, move |v| v.checked_mul(per_day)))
        }
        // A TIME becomes a timestamp on 1970-01-01.
        (T::Time, T::Timestamp(b) | T::TimestampLtz(b)) => {
            let b = *b;
            Some(stepwise(from, to, safe, move |v| rescale(v, TimestampUnit::Milli, b)))
        }
        _ => None,
    }
}

fn stepwise(
    from: &DataType,
    to: &DataType,
    safe: bool,
    f: impl Fn(i64) -> Option<i64> + Send + Sync + 'static,
) -> Kernel {
    let from = from.clone();
    let to = to.clone();
    Box::new(move |args, _| {
        let input = ticks(args[0].array(), &from).ok_or("the cast's input is not a date, time or timestamp column")?;
        let output = convert::<Int64Type, Int64Type>(&input, &to, safe, &f, |v| format!("{v} of {from}"))?;
        of_ticks(output, &to)
    })
}
