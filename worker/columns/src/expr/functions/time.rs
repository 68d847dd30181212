//! Functions of dates, times and timestamps, in UTC. Units are named as in SQL: YEAR to NANOSECOND.

use super::LiteralArguments;
use super::epoch_unit::add_unit_check;
use super::time_strings::{self, has_offset};
use crate::expr::decimal;
use crate::expr::value::{ColumnOrConstant, Kernel, build, from_longs, longs};
use crate::time::civil::{self, MILLIS_PER_DAY, to_seconds_and_nanos};
use arrow_array::types::*;
use arrow_array::{Decimal128Array, Float32Array, Float64Array, IntervalMonthDayNanoArray};
use arrow_buffer::IntervalMonthDayNano;
use ef_proto::features;
use ef_proto::function::Builtin;
use ef_proto::schema::{DataType, TimestampUnit};
use ef_proto::zone::{WallClock, ZoneRules};

const NANOS_PER_SECOND: i64 = 1_000_000_000;
/// 0000-01-01 to 9999-12-31: the range that TO_TIMESTAMP_LTZ supports.
const MILLIS_KNOWN: std::ops::RangeInclusive<i64> = -62_167_219_200_000..=253_402_300_799_999;

/// A unit or field of a date or time, as named in SQL's EXTRACT, FLOOR and CEIL.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum TimePart {
    Millennium,
    Century,
    Decade,
    Year,
    IsoYear,
    Quarter,
    Month,
    Week,
    Day,
    DayOfYear,
    DayOfWeek,
    IsoDayOfWeek,
    Hour,
    Minute,
    Second,
    Millisecond,
    Microsecond,
    Nanosecond,
    Epoch,
    /// Precision to this many fractional digits of a second, from 1 to 9.
    Digits(u8),
}

fn part(name: &str) -> Result<TimePart, String> {
    Ok(match name.to_ascii_uppercase().as_str() {
        "MILLENNIUM" => TimePart::Millennium,
        "CENTURY" => TimePart::Century,
        "DECADE" => TimePart::Decade,
        "YEAR" => TimePart::Year,
        "ISOYEAR" => TimePart::IsoYear,
        "QUARTER" => TimePart::Quarter,
        "MONTH" => TimePart::Month,
        "WEEK" => TimePart::Week,
        "DAY" => TimePart::Day,
        "DOY" => TimePart::DayOfYear,
        "DOW" => TimePart::DayOfWeek,
        "ISODOW" => TimePart::IsoDayOfWeek,
        "HOUR" => TimePart::Hour,
        "MINUTE" => TimePart::Minute,
        "SECOND" => TimePart::Second,
        "MILLISECOND" => TimePart::Millisecond,
        "MICROSECOND" => TimePart::Microsecond,
        "NANOSECOND" => TimePart::Nanosecond,
        "EPOCH" => TimePart::Epoch,
        // The planner generates the unit `SECOND(n)` for casts that reduce the precision, such as to TIMESTAMP(2).
        other if let Some(digits) = other.strip_prefix("SECOND(").and_then(|rest| rest.strip_suffix(')')) => {
            match digits.parse() {
                Ok(digits @ 1..=9) => TimePart::Digits(digits),
                _ => return Err(format!("time unit '{other}' is not known; expected SECOND(1) to SECOND(9)")),
            }
        }
        other => {
            return Err(format!(
                "time unit '{other}' is not known; expected YEAR, QUARTER, MONTH, WEEK, DAY, \
                                     HOUR, MINUTE, SECOND, MILLISECOND, MICROSECOND, NANOSECOND, DOY, DOW, EPOCH…"
            ));
        }
    })
}

pub(super) fn kernel(
    function: Builtin,
    types: &[DataType],
    ty: &DataType,
    literals: &LiteralArguments,
) -> Result<Kernel, String> {
    let types = types.to_vec();
    let ty = ty.clone();
    Ok(match function {
        Builtin::ToTimestampLtz if types[0] != DataType::String => {
            let checked_type = features::CLUSTER.then(|| types[0].clone());
            let kernel = to_timestamp_ltz(types, ty, literals)?;
            match checked_type {
                Some(argument_type) => add_unit_check(kernel, argument_type, literals.int(1) == Some(0)),
                None => kernel,
            }
        }
        Builtin::ToTimestampLtz | Builtin::ToTimestamp | Builtin::ToLocalTimestamp => {
            time_strings::to_timestamp(function, &types, ty, literals)?
        }
        Builtin::ToDate => time_strings::to_date(&types, literals)?,
        Builtin::ConvertTz => time_strings::convert_tz(literals)?,
        Builtin::DateFormat | Builtin::FromUnixtime => time_strings::format(function, types, literals)?,
        Builtin::UnixTimestamp if types[0] == DataType::String => time_strings::unix_timestamp(&types, literals)?,
        Builtin::UnixTimestamp => Box::new(move |args, rows| {
            let times = longs(&args[0], &types[0])?;
            build::<Int64Type>(rows, &ty, |row| Ok(times.get(row).map(|t| to_seconds_and_nanos(t, &types[0]).0)))
        }),
        Builtin::Extract => {
            let part = part(literals.text(0).ok_or("the time unit must be a literal")?)?;
            if types[1] == DataType::Interval {
                of_interval(part, IntervalMonthDayNano::ZERO)
                    .ok_or("this time unit cannot be extracted from an interval")?;
                return Ok(Box::new(move |args, rows| {
                    let intervals = args[1].cells::<IntervalMonthDayNanoArray>();
                    build::<Int64Type>(rows, &ty, |row| Ok(intervals.get(row).and_then(|v| of_interval(part, v))))
                }));
            }

            Box::new(move |args, rows| {
                let times = longs(&args[1], &types[1])?;
                build::<Int64Type>(rows, &ty, |row| {
                    Ok(times.get(row).map(|t| extract(part, to_seconds_and_nanos(t, &types[1]))))
                })
            })
        }
        Builtin::FloorTime | Builtin::CeilTime => {
            let part = part(literals.text(0).ok_or("the time unit must be a literal")?)?;
            let up = function == Builtin::CeilTime;
            floor(TimePart::Year, 0, 1).and(floor(part, 0, 1)).ok_or("a time cannot be rounded to this unit")?;
            let zone = literals.text(2).map(ZoneRules::parse).transpose()?;

            Box::new(move |args, rows| {
                let times = longs(&args[1], &types[1])?;
                // The resolution in which the time is rounded, in units per second, and the factor back to the input's
                // unit. For example, a date is rounded in milliseconds and converted back to days.
                let (per_second, back) = match &types[1] {
                    DataType::Date => (1000, MILLIS_PER_DAY),
                    DataType::Timestamp(unit) | DataType::TimestampLtz(unit) => (civil::ticks_per_second(*unit), 1),
                    _ => (1000, 1),
                };
                let beyond = |t: i64| format!("the {ty} value {t} is too close to the limit of its type to be rounded");

                from_longs(rows, &ty, |row| {
                    let Some(t) = times.get(row) else { return Ok(None) };
                    let at = t.checked_mul(back).ok_or_else(|| beyond(t))?;
                    let ahead =
                        zone.map_or(0, |zone| zone.offset_ms(at.div_euclid(per_second / 1000)) * (per_second / 1000));
                    let wall = at.checked_add(ahead).ok_or_else(|| beyond(t))?;
                    let rounded = if up { ceil(part, wall, per_second) } else { floor(part, wall, per_second) };
                    let rounded = rounded.and_then(|wall| wall.checked_sub(ahead));
                    Ok(Some(rounded.ok_or_else(|| beyond(t))?.div_euclid(back)))
                })
            })
        }
        Builtin::ToWall | Builtin::ToInstant => {
            let zone = ZoneRules::parse(literals.text(1).ok_or("the time zone must be a literal")?)?;
            let (DataType::Timestamp(unit) | DataType::TimestampLtz(unit)) = types[0] else {
                return Err("the time zone conversion's result type is not a timestamp".into());
            };

            let to_wall = function == Builtin::ToWall;
            Box::new(move |args, rows| {
                let times = longs(&args[0], &types[0])?;
                let texts = args.get(2).map(ColumnOrConstant::texts);
                let mut clock = WallClock::new(zone);
                let beyond = |t: i64| {
                    format!("the {ty} value {t} is too close to the limit of its type to be converted to another zone")
                };

                from_longs(rows, &ty, |row| {
                    let Some(t) = times.get(row) else { return Ok(None) };
                    let moved = if to_wall {
                        by_millis(t, unit, |instant| clock.wall_ms(instant))
                    } else if texts.as_ref().and_then(|texts| texts.get(row)).is_some_and(has_offset) {
                        Some(t)
                    } else {
                        by_millis(t, unit, |wall| zone.instant_ms(wall))
                    };
                    moved.map(Some).ok_or_else(|| beyond(t))
                })
            })
        }
        Builtin::TimestampDiff => {
            let part = part(literals.text(0).ok_or("the time unit must be a literal")?)?;
            difference(part, (0, 0), (0, 0)).ok_or("the difference of two times cannot be computed in this unit")?;
            Box::new(move |args, rows| {
                let a = longs(&args[1], &types[1])?;
                let b = longs(&args[2], &types[2])?;
                build::<Int32Type>(rows, &ty, |row| {
                    let Some((a, b)) = a.get(row).zip(b.get(row)) else { return Ok(None) };
                    let count =
                        difference(part, to_seconds_and_nanos(a, &types[1]), to_seconds_and_nanos(b, &types[2]))
                            .unwrap_or(0);
                    // Like Java's cast, keep the lowest bits on overflow.
                    Ok(Some(count as i32))
                })
            })
        }
        other => return Err(format!("{} is not a date or time function", other.name())),
    })
}

/// Applies `f`, a conversion between local time and instants in milliseconds, to ticks of `unit`. Sub-millisecond
/// digits are kept.
fn by_millis(ticks: i64, unit: TimestampUnit, f: impl FnOnce(i64) -> i64) -> Option<i64> {
    let per_milli = unit.per_milli();
    let millis = ticks.div_euclid(per_milli);
    ticks.checked_add(f(millis).checked_sub(millis)?.checked_mul(per_milli)?)
}

/// Implements TO_TIMESTAMP_LTZ. As in Flink, fractions of a millisecond are truncated towards zero, and times outside
/// the years 0000 to 9999 are NULL.
fn to_timestamp_ltz(types: Vec<DataType>, ty: DataType, literals: &LiteralArguments) -> Result<Kernel, String> {
    let factor = match (types.len(), literals.int(1)) {
        (1, _) | (_, Some(3)) => 1i64,
        (_, Some(0)) => 1000,
        _ => return Err("the precision must be the literal 0 (seconds) or 3 (milliseconds)".into()),
    };
    let known = |millis: &i64| MILLIS_KNOWN.contains(millis);

    // Filter out NaN, which must give NULL, because the cast to i64 would turn it into 0.
    let float = move |v: f64| (!v.is_nan()).then_some((v * factor as f64) as i64).filter(known);
    Ok(Box::new(move |args, rows| match &types[0] {
        DataType::Float64 => {
            let values = args[0].cells::<Float64Array>();
            build::<TimestampMillisecondType>(rows, &ty, |row| Ok(values.get(row).and_then(float)))
        }
        DataType::Float32 => {
            let values = args[0].cells::<Float32Array>();
            build::<TimestampMillisecondType>(rows, &ty, |row| Ok(values.get(row).and_then(|v| float(v as f64))))
        }
        DataType::Decimal { scale, .. } => {
            let values = args[0].cells::<Decimal128Array>();
            let power = decimal::POWERS[(*scale).clamp(0, 38) as usize];
            build::<TimestampMillisecondType>(rows, &ty, |row| {
                let millis = values.get(row).and_then(|v| i64::try_from(v.checked_mul(factor as i128)? / power).ok());
                Ok(millis.filter(known))
            })
        }
        // Most event times are epoch milliseconds, which need no copy.
        DataType::Int64
            if factor == 1
                && args[0].array().len() == rows
                && args[0].primitive::<Int64Type>().values().iter().all(known) =>
        {
            crate::expr::value::of_ticks(args[0].primitive::<Int64Type>().clone(), &ty)
        }
        integer => {
            let values = longs(&args[0], integer)?;
            build::<TimestampMillisecondType>(rows, &ty, |row| {
                Ok(values.get(row).and_then(|v| v.checked_mul(factor)).filter(known))
            })
        }
    }))
}

fn extract(part: TimePart, (seconds, nanos): (i64, u32)) -> i64 {
    let days = seconds.div_euclid(civil::SECONDS_PER_DAY);
    let of_day = seconds.rem_euclid(civil::SECONDS_PER_DAY);
    // Computed lazily, because time-of-day parts do not need the date.
    let civil = || civil::civil_from_days(days);
    let year = || civil().0;

    match part {
        // Centuries and millennia are counted from the year 1, so the year 1000 still belongs to the first millennium.
        TimePart::Millennium => (year() + 999).div_euclid(1000),
        TimePart::Century => (year() + 99).div_euclid(100),
        TimePart::Decade => year().div_euclid(10),
        TimePart::Year => year(),
        TimePart::IsoYear => civil::iso_week(days).0,
        TimePart::Quarter => (civil().1 as i64 - 1) / 3 + 1,
        TimePart::Month => civil().1 as i64,
        TimePart::Week => civil::iso_week(days).1 as i64,
        TimePart::Day => civil().2 as i64,
        TimePart::DayOfYear => days - civil::days_from_civil(year(), 1, 1) + 1,
        // Sunday is 1.
        TimePart::DayOfWeek => civil::iso_weekday(days) as i64 % 7 + 1,
        TimePart::IsoDayOfWeek => civil::iso_weekday(days) as i64,
        TimePart::Hour => of_day / 3600,
        TimePart::Minute => of_day / 60 % 60,
        TimePart::Second => of_day % 60,
        // MILLISECOND is only the fraction of the second, without the whole seconds.
        TimePart::Millisecond => i64::from(nanos) / 1_000_000,
        TimePart::Microsecond => i64::from(nanos) / 1000,
        TimePart::Nanosecond => i64::from(nanos),
        TimePart::Epoch => seconds,
        TimePart::Digits(digits) => i64::from(nanos) / 10i64.pow(9 - u32::from(digits)),
    }
}

/// Extracts a signed part of an interval. Hours exclude whole days.
fn of_interval(part: TimePart, interval: IntervalMonthDayNano) -> Option<i64> {
    let months = i64::from(interval.months);
    let millis = i64::from(interval.days) * MILLIS_PER_DAY + interval.nanoseconds / 1_000_000;
    Some(match part {
        TimePart::Year => months / 12,
        TimePart::Quarter => months % 12 / 3 + 1,
        TimePart::Month => months % 12,
        TimePart::Day => millis / MILLIS_PER_DAY,
        TimePart::Hour => millis / 3_600_000 % 24,
        TimePart::Minute => millis / 60_000 % 60,
        TimePart::Second => millis / 1000 % 60,
        TimePart::Millisecond => millis % 1000,
        _ => return None,
    })
}

/// Rounds the timestamp `ticks` down to the start of a period such as an hour or month. `None` if the part is not a
/// period of time, or on overflow. Weeks
/// begin on Sunday.
fn floor(part: TimePart, ticks: i64, per_second: i64) -> Option<i64> {
    let per_day = per_second * civil::SECONDS_PER_DAY;
    let days = ticks.div_euclid(per_day);
    let civil = || civil::civil_from_days(days);
    let year = || civil().0;
    let day = |days: i64| days.checked_mul(per_day);
    let step = |ticks_per_step: i64| ticks.div_euclid(ticks_per_step.max(1)).checked_mul(ticks_per_step.max(1));

    match part {
        TimePart::Millennium => day(civil::days_from_civil((year() - 1).div_euclid(1000) * 1000 + 1, 1, 1)),
        TimePart::Century => day(civil::days_from_civil((year() - 1).div_euclid(100) * 100 + 1, 1, 1)),
        TimePart::Decade => day(civil::days_from_civil(year().div_euclid(10) * 10, 1, 1)),
        TimePart::Year => day(civil::days_from_civil(year(), 1, 1)),
        TimePart::Quarter => day(civil::days_from_civil(year(), (civil().1 - 1) / 3 * 3 + 1, 1)),
        TimePart::Month => day(civil::days_from_civil(year(), civil().1, 1)),
        TimePart::Week => day(days - (days + 4).rem_euclid(7)),
        TimePart::Day => day(days),
        TimePart::Hour => step(3600 * per_second),
        TimePart::Minute => step(60 * per_second),
        TimePart::Second => step(per_second),
        TimePart::Millisecond => step(per_second / 1000),
        TimePart::Microsecond => step(per_second / 1_000_000),
        TimePart::Nanosecond => Some(ticks),
        TimePart::Digits(digits) => step(per_second / 10i64.pow(digits.into())),
        TimePart::IsoYear | TimePart::DayOfYear | TimePart::DayOfWeek | TimePart::IsoDayOfWeek | TimePart::Epoch => {
            None
        }
    }
}

/// Rounds the timestamp `ticks` up to the start of a period such as an hour or month.
fn ceil(part: TimePart, ticks: i64, per_second: i64) -> Option<i64> {
    let start = floor(part, ticks, per_second)?;
    if start == ticks {
        return Some(ticks);
    }

    let per_day = per_second * civil::SECONDS_PER_DAY;
    let months = |n: i64| civil::add_months(start.div_euclid(per_day), n)?.checked_mul(per_day);
    match part {
        TimePart::Millennium => months(12_000),
        TimePart::Century => months(1200),
        TimePart::Decade => months(120),
        TimePart::Year => months(12),
        TimePart::Quarter => months(3),
        TimePart::Month => months(1),
        TimePart::Week => start.checked_add(7 * per_day),
        TimePart::Day => start.checked_add(per_day),
        TimePart::Hour => start.checked_add(3600 * per_second),
        TimePart::Minute => start.checked_add(60 * per_second),
        TimePart::Second => start.checked_add(per_second),
        TimePart::Millisecond => start.checked_add((per_second / 1000).max(1)),
        TimePart::Digits(digits) => start.checked_add((per_second / 10i64.pow(digits.into())).max(1)),
        _ => start.checked_add((per_second / 1_000_000).max(1)),
    }
}

/// The number of complete time units (such as days or months) from the time `a` to the time `b`, truncated towards zero.
fn difference(part: TimePart, a: (i64, u32), b: (i64, u32)) -> Option<i128> {
    // As in Flink, the units from SECOND up ignore fractions of a millisecond in both times.
    let is_fine = matches!(part, TimePart::Nanosecond | TimePart::Microsecond | TimePart::Millisecond);
    let [a, b] = [a, b].map(|(seconds, nanos)| (seconds, if is_fine { nanos } else { nanos - nanos % 1_000_000 }));
    let nanos = |(seconds, nanos): (i64, u32)| seconds as i128 * NANOS_PER_SECOND as i128 + nanos as i128;
    let between = nanos(b) - nanos(a);
    let second = NANOS_PER_SECOND as i128;

    Some(match part {
        TimePart::Nanosecond => between,
        TimePart::Microsecond => between / 1000,
        TimePart::Millisecond => between / 1_000_000,
        TimePart::Second => between / second,
        TimePart::Minute => between / (60 * second),
        TimePart::Hour => between / (3600 * second),
        TimePart::Day => between / (86_400 * second),
        TimePart::Week => between / (7 * 86_400 * second),
        TimePart::Month => months_between(a, b),
        TimePart::Quarter => months_between(a, b) / 3,
        TimePart::Year => months_between(a, b) / 12,
        TimePart::Decade => months_between(a, b) / 120,
        TimePart::Century => months_between(a, b) / 1200,
        _ => return None,
    })
}

/// Whole months between two times. As in Flink, the span from the last day of a month to the last day of a shorter
/// month counts as complete.
fn months_between(a: (i64, u32), b: (i64, u32)) -> i128 {
    if b < a {
        return -months_between(b, a);
    }

    let split = |(seconds, nanos): (i64, u32)| {
        let days = seconds.div_euclid(civil::SECONDS_PER_DAY);
        let (year, month, day) = civil::civil_from_days(days);
        (year * 12 + month as i64, days, day, (seconds.rem_euclid(civil::SECONDS_PER_DAY), nanos))
    };
    let (from, _, from_day, from_time) = split(a);
    let (to, to_days, to_day, to_time) = split(b);
    let is_last = civil::civil_from_days(to_days + 1).2 == 1;
    let day = if is_last { from_day.min(to_day) } else { from_day };
    (to - from - ((to_day, to_time) < (day, from_time)) as i64) as i128
}
