//! Functions that parse times from strings and format times as strings, with or without a pattern.
//!
//! Workers have no session: where the session's time zone matters, the planner adds it as the last argument.

use super::{LiteralArguments, ParsedArgumentCache};
use crate::expr::cast::text::parse_date;
use crate::expr::pattern::{DateTimePattern, ParsedTime, PatternDialect, PatternZone};
use crate::expr::value::{CellReader, ColumnOrConstant, Kernel, build, build_texts, from_longs, longs, nulls};
use crate::time::civil::{self, FractionDigits};
use arrow_array::StringArray;
use arrow_array::types::{Date32Type, Int64Type};
use ef_proto::function::Builtin;
use ef_proto::schema::{DataType, TimestampUnit};
use ef_proto::zone::{WallClock, ZoneRules};

const DEFAULT_PATTERN: &str = "yyyy-MM-dd HH:mm:ss";

/// The pattern argument of a call. A literal is compiled once, and a column whenever its value changes.
struct PatternArgument {
    fixed: Option<DateTimePattern>,
    compile: fn(&str) -> Result<DateTimePattern, String>,
}

impl PatternArgument {
    fn new(function: Builtin, types: &[DataType], literals: &LiteralArguments) -> Result<PatternArgument, String> {
        use PatternDialect::{DateTimeFormatter, SimpleDateFormat};
        let formats = matches!(function, Builtin::DateFormat | Builtin::FromUnixtime);
        let compile: fn(&str) -> _ = match (PatternDialect::of(function, &types[0]), formats) {
            (DateTimeFormatter, true) => |pattern| DateTimePattern::for_formatting(pattern, DateTimeFormatter),
            (DateTimeFormatter, false) => |pattern| DateTimePattern::for_parsing(pattern, DateTimeFormatter),
            (SimpleDateFormat, true) => |pattern| DateTimePattern::for_formatting(pattern, SimpleDateFormat),
            (SimpleDateFormat, false) => |pattern| DateTimePattern::for_parsing(pattern, SimpleDateFormat),
        };
        let literal = if types.len() == 1 { Some(DEFAULT_PATTERN) } else { literals.text(1) };
        Ok(PatternArgument { fixed: literal.map(compile).transpose()?, compile })
    }

    fn of_batch<'a>(&'a self, args: &'a [ColumnOrConstant]) -> RowPatterns<'a> {
        let column = args.get(1).map(ColumnOrConstant::texts);
        RowPatterns { column, cache: ParsedArgumentCache::new(self.fixed.as_ref(), self.compile) }
    }
}

/// The patterns of the rows of one batch.
struct RowPatterns<'a> {
    /// `None` if the call has no pattern argument.
    column: Option<CellReader<&'a StringArray>>,
    cache: ParsedArgumentCache<'a, DateTimePattern>,
}

impl RowPatterns<'_> {
    /// The compiled pattern of a row, or `None` if it is NULL.
    #[inline]
    fn get(&mut self, row: usize) -> Result<Option<&DateTimePattern>, String> {
        if self.cache.fixed.is_some() {
            return Ok(self.cache.fixed);
        }
        self.column.as_ref().and_then(|column| column.get(row)).map(|text| self.cache.of(text)).transpose()
    }
}

/// TO_TIMESTAMP, and TO_TIMESTAMP_LTZ of a string. Both give NULL for a string that cannot be parsed.
pub(super) fn to_timestamp(
    function: Builtin,
    types: &[DataType],
    ty: DataType,
    literals: &LiteralArguments,
) -> Result<Kernel, String> {
    let (DataType::Timestamp(unit) | DataType::TimestampLtz(unit)) = ty else {
        return Err(format!("the result must be a timestamp, found {ty}"));
    };

    match types {
        [_] => {
            return Ok(Box::new(move |args, rows| {
                let texts = args[0].texts();
                let parse = |text: &str| civil::parse_timestamp(text.trim().as_bytes(), unit);
                from_longs(rows, &ty, |row| Ok(texts.get(row).and_then(parse)))
            }));
        }
        // In `TO_TIMESTAMP_LTZ(NULL, 3)`, the untyped NULL has become a string.
        [_, precision] if *precision != DataType::String => return Ok(Box::new(move |_, rows| Ok(nulls(&ty, rows)))),
        _ => {}
    }

    let patterns = PatternArgument::new(function, types, literals)?;
    let fixed_zone = literals.text(2).map(PatternZone::parse).transpose()?;
    Ok(Box::new(move |args, rows| {
        let (texts, zone_names) = (args[0].texts(), args.get(2).map(ColumnOrConstant::texts));
        let mut zones = ParsedArgumentCache::new(fixed_zone.as_ref(), PatternZone::parse);
        let mut patterns = patterns.of_batch(args);
        let mut parse = |row| {
            let Some(text) = texts.get(row) else { return Ok(None) };
            let Some(pattern) = patterns.get(row)? else { return Ok(None) };
            let zone = match zone_names.as_ref().map(|names| names.get(row)) {
                Some(Some(name)) => Some(zones.of(name)?),
                Some(None) => return Ok(None),
                None => None,
            };
            let Some(time) = pattern.parse(text).or_else(|| plain_timestamp(text)) else { return Ok(None) };

            let seconds = match function {
                Builtin::ToTimestampLtz => time.instant(zone)?,
                // Stored plans convert this result to an instant for TO_TIMESTAMP_LTZ, so it must not drop an offset.
                Builtin::ToTimestamp if pattern.has_zone() && time.instant(None) != Ok(time.seconds) => {
                    return Ok(None);
                }
                _ => time.seconds,
            };
            Ok(civil::ticks_from_seconds(seconds, time.nanos, unit))
        };
        from_longs(rows, &ty, &mut parse as &mut dyn FnMut(usize) -> Result<Option<i64>, String>)
    }))
}

/// Parses `2026-3-14 6:59:07.5` or `2026-3-14`, which TO_TIMESTAMP accepts as a fallback if its pattern does not match.
fn plain_timestamp(text: &str) -> Option<ParsedTime<'static>> {
    let text = text.trim();
    let is_plain = match text.split_once(' ') {
        Some((_, time)) => {
            time.matches(':').count() == 2 && time.bytes().all(|b| b.is_ascii_digit() || matches!(b, b':' | b'.'))
        }
        None => text.bytes().all(|b| b.is_ascii_digit() || b == b'-'),
    };

    let millis = civil::parse_timestamp(text.as_bytes(), TimestampUnit::Milli).filter(|_| is_plain)?;
    let nanos = match text.split_once('.') {
        Some((_, fraction)) => fraction.parse::<u32>().ok()? * 10u32.pow(9 - fraction.len() as u32),
        None => 0,
    };
    Some(ParsedTime::local(millis.div_euclid(1000), nanos))
}

/// TO_DATE. As in Flink, a string with a time zone gives the date in UTC.
pub(super) fn to_date(types: &[DataType], literals: &LiteralArguments) -> Result<Kernel, String> {
    let patterns = PatternArgument::new(Builtin::ToDate, types, literals)?;
    Ok(Box::new(move |args, rows| {
        let texts = args[0].texts();
        if args.len() == 1 {
            return build::<Date32Type>(rows, &DataType::Date, |row| Ok(texts.get(row).and_then(parse_date)));
        }
        let mut patterns = patterns.of_batch(args);
        build::<Date32Type>(rows, &DataType::Date, |row| {
            let Some(text) = texts.get(row) else { return Ok(None) };
            let Some(time) = patterns.get(row)?.and_then(|pattern| pattern.parse(text)) else { return Ok(None) };
            Ok(i32::try_from(time.instant(None)?.div_euclid(civil::SECONDS_PER_DAY)).ok())
        })
    }))
}

/// UNIX_TIMESTAMP of a string.
pub(super) fn unix_timestamp(types: &[DataType], literals: &LiteralArguments) -> Result<Kernel, String> {
    let has_pattern = types.len() > 1 && literals.text(1) != Some("");
    let patterns = PatternArgument::new(Builtin::UnixTimestamp, types, literals)?;
    let zone = literals.text(2).map(PatternZone::parse).transpose()?;
    Ok(Box::new(move |args, rows| {
        let texts = args[0].texts();
        if !has_pattern {
            let rules = zone.as_ref().map_or(ZoneRules::Fixed(0), |zone| zone.rules);
            let seconds = |text| instant_ms(text, rules).map(|millis| millis.div_euclid(1000));
            return build::<Int64Type>(rows, &DataType::Int64, |row| Ok(texts.get(row).and_then(seconds)));
        }
        let mut patterns = patterns.of_batch(args);
        build::<Int64Type>(rows, &DataType::Int64, |row| {
            let Some(text) = texts.get(row) else { return Ok(None) };
            let time = patterns.get(row)?.and_then(|pattern| pattern.parse(text));
            time.map(|time| time.instant(zone.as_ref())).transpose()
        })
    }))
}

/// Parses a timestamp string into an instant. Without an offset, it is a local time of `zone`; the later one if it is ambiguous.
fn instant_ms(text: &str, zone: ZoneRules) -> Option<i64> {
    let millis = civil::parse_timestamp(text.trim().as_bytes(), TimestampUnit::Milli)?;
    Some(if zone.is_utc() || has_offset(text) { millis } else { zone.last_instant_ms(millis) })
}

/// Whether a timestamp string has `Z` or an offset after the time.
pub(super) fn has_offset(text: &str) -> bool {
    let time = text.trim().split_once([' ', 'T', 't']).map_or("", |(_, time)| time);
    time.contains(['Z', 'z', '+', '-'])
}

pub(super) fn convert_tz(literals: &LiteralArguments) -> Result<Kernel, String> {
    let fixed = |i| literals.text(i).map(ZoneRules::parse).transpose();
    let from = fixed(1)?;
    let to = fixed(2)?;
    Ok(Box::new(move |args, rows| {
        let texts = args[0].texts();
        let froms = args[1].texts();
        let tos = args[2].texts();
        build_texts(rows, |row, out| {
            let (Some(text), Some(from_name), Some(to_name)) = (texts.get(row), froms.get(row), tos.get(row)) else {
                return Ok(false);
            };
            let from = from.map_or_else(|| ZoneRules::parse(from_name), Ok)?;
            let to = to.map_or_else(|| ZoneRules::parse(to_name), Ok)?;
            let Some(instant) = instant_ms(text, from) else { return Ok(false) };
            civil::write_timestamp(out, to.wall_ms(instant), TimestampUnit::Milli, b' ', FractionDigits::Digits(0));
            Ok(true)
        })
    }))
}

/// DATE_FORMAT and FROM_UNIXTIME. With a zone, an instant is converted to it, and any other time is a local time of it.
pub(super) fn format(function: Builtin, types: Vec<DataType>, literals: &LiteralArguments) -> Result<Kernel, String> {
    let patterns = PatternArgument::new(function, &types, literals)?;
    let zone = match types.len() {
        3 => Some(PatternZone::parse(literals.text(2).ok_or("the zone must be a literal")?)?),
        _ => None,
    };
    let is_instant = function == Builtin::FromUnixtime || matches!(types[0], DataType::TimestampLtz(_));
    let has_one_pattern = types.len() < 2 || literals.text(1).is_some();

    Ok(Box::new(move |args, rows| {
        let texts = (types[0] == DataType::String).then(|| args[0].texts());
        let times = if texts.is_none() { Some(longs(&args[0], &types[0])?) } else { None };
        let time_of = |row| match (&texts, &times) {
            (Some(texts), _) => civil::parse_timestamp(texts.get(row)?.trim().as_bytes(), TimestampUnit::Milli)
                .map(|millis| civil::split_ticks(millis, TimestampUnit::Milli)),
            (_, Some(seconds)) if function == Builtin::FromUnixtime => Some((seconds.get(row)?, 0)),
            (_, times) => Some(civil::to_seconds_and_nanos(times.as_ref()?.get(row)?, &types[0])),
        };

        let mut patterns = patterns.of_batch(args);
        let mut zone = zone.as_ref().map(|zone| (zone, WallClock::new(zone.rules)));
        // The rows of a fast stream mostly have the same second as their predecessors, whose string is then copied.
        let mut last_second = None;
        let mut last_output = 0..0;

        build_texts(rows, |row, out| {
            let Some((seconds, nanos)) = time_of(row) else { return Ok(false) };
            if last_second == Some(seconds) {
                out.extend_from_within(last_output.clone());
                return Ok(true);
            }

            let start = out.len();
            let Some(pattern) = patterns.get(row)? else { return Ok(false) };
            let millis = seconds.saturating_mul(1000);
            match &mut zone {
                None => pattern.format(seconds, nanos, out),
                Some((zone, clock)) if is_instant => {
                    let offset = (clock.wall_ms(millis) - millis) / 1000;
                    pattern.format_local((seconds.saturating_add(offset), nanos), offset, zone, out);
                }
                Some((zone, _)) => {
                    let offset = (millis - zone.rules.instant_ms(millis)) / 1000;
                    pattern.format_local((seconds, nanos), offset, zone, out);
                }
            }

            if has_one_pattern && pattern.ignores_fraction() {
                last_second = Some(seconds);
                last_output = start..out.len();
            }
            Ok(true)
        })
    }))
}
