//! How the times of a column are written, according to the table's options, and the parsing of all notations that the
//! fast paths of the formats do not cover.
//!
//! Numbers count seconds, milliseconds, microseconds or nanoseconds since 1970. Without an option the size of a number
//! determines the unit: for present times the units differ by factors of 1000. A number with two possible units is
//! refused with the name of the option, and so is a date whose day and month could be exchanged. Databases read through
//! Debezium have earlier and later times than devices, and more often need a schema or an option.

use crate::literal;
use crate::time::civil::{self, SECONDS_PER_DAY};
use crate::time::lenient::{self, ParsedDateTime};
use ef_proto::connector::{self, DateOrder, EpochUnit};
use ef_proto::features;
use ef_proto::function::decimal::is_integer;
use ef_proto::schema::{DataType, TimestampUnit};
use std::borrow::Cow;
use std::ops::Range;

/// Seconds from 1970 to the first day of these years.
const YEAR_1: i128 = -62_135_596_800;
const YEAR_1980: i128 = 315_532_800;
const YEAR_2000: i128 = 946_684_800;
const YEAR_2100: i128 = 4_102_444_800;
const YEAR_9999: i128 = 253_370_764_800;
const YEAR_10000: i128 = 253_402_300_800;

/// The ranges of epoch microseconds and nanoseconds, up to the year 2100, that cannot be mistaken for a coarser unit.
const MICROS: Range<i128> = YEAR_10000 * 1_000..YEAR_2100 * 1_000_000;
const NANOS: Range<i128> = YEAR_10000 * 1_000_000..YEAR_2100 * 1_000_000_000;

/// The range of numbers that are ambiguous: epoch seconds in the years 2032 to 2036, or a date and hour such as `2026031407`.
const HOURS: Range<i128> = 1_970_010_100..2_099_123_124;

/// The range of spreadsheet date numbers (days since 1900) for the years 1954 to 2119.
pub(crate) const SHEET_DAYS: Range<i128> = 20_000..80_000;

/// The serial date of 1 January 1970.
const SHEET_EPOCH_DAYS: i64 = 25_569;

/// Converts a spreadsheet's serial date, with a decimal point or comma, to milliseconds. It is rounded to a whole second if
/// that is within the precision of its digits.
fn serial_date_ms(text: &[u8]) -> Option<i64> {
    let plain: Vec<u8> = text.iter().map(|byte| if *byte == b',' { b'.' } else { *byte }).collect();
    let millis = literal::float::<f64>(&plain).filter(|days| (0.0..3e6).contains(days))? * 86_400_000.0;
    let digits = plain.iter().rev().position(|byte| *byte == b'.').unwrap_or(0);
    let second = (millis / 1_000.0 + 0.5) as i64 * 1_000;
    let precision = 43_200_000 / 10_i64.pow(digits.min(9) as u32);
    let millis = (millis + 0.5) as i64;
    Some(if (millis - second).abs() <= precision { second } else { millis })
}

/// Whether the number is in the range of the serial dates that spreadsheets have today.
pub(super) fn is_serial_date(text: &[u8]) -> bool {
    serial_date_ms(text).is_some_and(|ms| SHEET_DAYS.contains(&i128::from(ms / civil::MILLIS_PER_DAY)))
}

/// Why a string is not accepted as a time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TimeRejection {
    /// The text is in no known time notation.
    Form,
    /// A date whose order of day and month is unknown, or contradicts the option.
    Order,
    /// The number could be an epoch time in several units.
    Unit,
}

impl From<lenient::DateParseError> for TimeRejection {
    fn from(doubt: lenient::DateParseError) -> TimeRejection {
        match doubt {
            lenient::DateParseError::Form => TimeRejection::Form,
            lenient::DateParseError::Order => TimeRejection::Order,
        }
    }
}

/// The logical type that a Kafka Connect schema gives a column, which determines how its values are encoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ConnectLogicalType {
    None,
    /// Numbers are days since 1970, even if the column is a timestamp.
    Days,
    /// Numbers are instants, even if the column is a date.
    Instant,
    /// Strings are the base64 of an unscaled integer with this scale.
    Decimal(i16),
    /// Objects contain the base64 of an unscaled integer, and its scale.
    VariableDecimal,
}

/// How a column's times and decimals are written in the input. The default, used for METADATA columns and Redis fields,
/// reads numbers as epoch milliseconds.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ValueNotation {
    /// The name of the format, which error messages use as the prefix of option names.
    format: &'static str,
    pub order: Option<DateOrder>,
    unit: Option<EpochUnit>,
    /// Whether the format is `debezium-json`. Numbers in DATE columns then count days, and timestamp units are inferred
    /// more cautiously, because databases hold times far in the past and future.
    debezium: bool,
    pub logical: ConnectLogicalType,
    /// The start of the range of numbers that are certainly epoch milliseconds.
    millis_from: i64,
    /// The length of the range of numbers that are certainly epoch milliseconds.
    millis_count: u64,
}

impl Default for ValueNotation {
    fn default() -> ValueNotation {
        ValueNotation::new("", connector::TimeParseOptions { date_order: None, epoch_unit: Some(EpochUnit::Millis) })
    }
}

impl ValueNotation {
    pub fn new(format: &'static str, options: connector::TimeParseOptions) -> ValueNotation {
        let (millis_from, millis_count) = match options.epoch_unit {
            None => (YEAR_1980 as i64 * 1_000, (YEAR_2100 - YEAR_1980) as u64 * 1_000),
            Some(EpochUnit::Millis) => (i64::MIN, u64::MAX),
            Some(_) => (0, 0),
        };

        ValueNotation {
            format,
            order: options.date_order,
            unit: options.epoch_unit,
            debezium: false,
            logical: ConnectLogicalType::None,
            millis_from,
            millis_count,
        }
    }

    pub fn debezium(options: connector::TimeParseOptions) -> ValueNotation {
        ValueNotation { debezium: true, ..ValueNotation::new("debezium-json", options) }
    }

    /// The notation for values of the Kafka Connect logical type `name`. `scale` applies to decimals.
    pub fn of_connect(self, name: &str, scale: Option<i16>) -> ValueNotation {
        let (unit, logical) = match name {
            "org.apache.kafka.connect.data.Decimal" => {
                return ValueNotation {
                    logical: scale.map_or(ConnectLogicalType::None, ConnectLogicalType::Decimal),
                    ..self
                };
            }
            "io.debezium.data.VariableScaleDecimal" => {
                return ValueNotation { logical: ConnectLogicalType::VariableDecimal, ..self };
            }
            "io.debezium.time.Date" | "org.apache.kafka.connect.data.Date" => (None, ConnectLogicalType::Days),
            "io.debezium.time.Timestamp" | "org.apache.kafka.connect.data.Timestamp" => {
                (Some(EpochUnit::Millis), ConnectLogicalType::Instant)
            }
            "io.debezium.time.MicroTimestamp" => (Some(EpochUnit::Micros), ConnectLogicalType::Instant),
            "io.debezium.time.NanoTimestamp" => (Some(EpochUnit::Nanos), ConnectLogicalType::Instant),
            "io.debezium.time.Time" | "org.apache.kafka.connect.data.Time" => {
                (Some(EpochUnit::Millis), ConnectLogicalType::None)
            }
            "io.debezium.time.MicroTime" => (Some(EpochUnit::Micros), ConnectLogicalType::None),
            "io.debezium.time.NanoTime" => (Some(EpochUnit::Nanos), ConnectLogicalType::None),
            _ => return self,
        };

        let options = connector::TimeParseOptions { date_order: self.order, epoch_unit: unit };
        let spelling = ValueNotation { debezium: self.debezium, logical, ..ValueNotation::new(self.format, options) };
        // A column that counts days must not take the fast path for milliseconds.
        if logical == ConnectLogicalType::Days {
            ValueNotation { millis_from: 0, millis_count: 0, ..spelling }
        } else {
            spelling
        }
    }

    /// Converts an integer timestamp to epoch milliseconds; None if its unit is uncertain. The common case, a number
    /// that is already in milliseconds, is checked first.
    #[inline(always)]
    pub fn millis(&self, number: i64) -> Option<i64> {
        if (number.wrapping_sub(self.millis_from) as u64) < self.millis_count {
            return Some(number);
        }
        let wide = number as i128;
        let seconds = (YEAR_2000..YEAR_2100).contains(&wide) && !HOURS.contains(&wide);
        (seconds && self.unit.is_none() && !self.debezium).then(|| number * 1_000)
    }

    /// Parses a number, or a timestamp in a notation that the standard parser rejects, into the time since 1970 in `unit`.
    #[cold]
    #[inline(never)]
    pub fn timestamp(&self, text: &[u8], unit: TimestampUnit) -> Result<i64, TimeRejection> {
        let (seconds, nanos) = self.instant(text)?;
        civil::ticks_from_seconds(seconds, nanos, unit).ok_or(TimeRejection::Form)
    }

    /// Days since 1970. If the text also has a time, it must be midnight.
    #[cold]
    #[inline(never)]
    pub fn date(&self, text: &[u8]) -> Result<i32, TimeRejection> {
        if self.debezium
            && self.logical != ConnectLogicalType::Instant
            && let Some(days) = literal::integer(text)
        {
            return days.try_into().map_err(|_| TimeRejection::Form);
        }
        // `20260314` is a date here, not a number.
        let eight = self.unit.is_none() && text.len() == 8 && is_calendar(text);
        let (seconds, nanos) = if eight { self.moment(text)? } else { self.instant(text)? };
        let days = i32::try_from(seconds.div_euclid(SECONDS_PER_DAY)).map_err(|_| TimeRejection::Form)?;
        if seconds.rem_euclid(SECONDS_PER_DAY) == 0 && nanos == 0 { Ok(days) } else { Err(TimeRejection::Form) }
    }

    /// Milliseconds since midnight.
    #[cold]
    #[inline(never)]
    pub fn time(&self, text: &[u8]) -> Result<i32, TimeRejection> {
        if let Some(millis) = serial_date_ms(text).filter(|_| self.unit == Some(EpochUnit::SpreadsheetDays)) {
            return if millis < civil::MILLIS_PER_DAY { Ok(millis as i32) } else { Err(TimeRejection::Form) };
        }
        if let Some(number) = literal::integer(text).filter(|_| self.unit.is_some() || self.debezium) {
            return self.time_of_number(number);
        }

        match lenient::parse(text, self.order)? {
            ParsedDateTime { days: None, clock: Some((second, nanos)), offset: None | Some(0) }
                if second < SECONDS_PER_DAY as u32 =>
            {
                Ok((second * 1000 + nanos / 1_000_000) as i32)
            }
            _ => Err(TimeRejection::Form),
        }
    }

    /// Converts a number of units since midnight to milliseconds.
    fn time_of_number(&self, number: i64) -> Result<i32, TimeRejection> {
        let day = civil::MILLIS_PER_DAY;
        let unit = match self.unit {
            Some(unit) => unit,
            None if number == 0 => EpochUnit::Millis,
            // A number too large to be a time of day in one unit is read in the next finer unit.
            None if (day..day * 1_000).contains(&number) => EpochUnit::Micros,
            None if (day * 1_000..day * 1_000_000).contains(&number) => EpochUnit::Nanos,
            None => return Err(TimeRejection::Unit),
        };

        let millis = match unit {
            EpochUnit::Seconds => number.checked_mul(1_000).ok_or(TimeRejection::Form)?,
            EpochUnit::Millis => number,
            EpochUnit::Micros => number.div_euclid(1_000),
            EpochUnit::Nanos => number.div_euclid(1_000_000),
            EpochUnit::SpreadsheetDays => number.saturating_mul(day),
        };
        if (0..day).contains(&millis) { Ok(millis as i32) } else { Err(TimeRejection::Form) }
    }

    /// Seconds since 1970, and nanoseconds.
    fn instant(&self, text: &[u8]) -> Result<(i64, u32), TimeRejection> {
        if self.logical == ConnectLogicalType::Days
            && let Some(days) = literal::integer(text)
        {
            return Ok((days.checked_mul(SECONDS_PER_DAY).ok_or(TimeRejection::Form)?, 0));
        }

        if self.unit == Some(EpochUnit::SpreadsheetDays) {
            let millis = serial_date_ms(text).map(|ms| ms - SHEET_EPOCH_DAYS * civil::MILLIS_PER_DAY);
            return millis.map_or_else(
                || self.moment(text),
                |ms| Ok((ms.div_euclid(1_000), ms.rem_euclid(1_000) as u32 * 1_000_000)),
            );
        }

        let Some(scaled) = literal::decimal(text, 38, 9) else { return self.moment(text) };
        let unit = match self.unit {
            Some(unit) => unit,
            // `20260314070000` is a date and time here; as milliseconds it would be in the year 2612.
            None if text.len() == 14 && is_calendar(text) => return self.moment(text),
            None if self.debezium => unit_of_column(scaled).ok_or(TimeRejection::Unit)?,
            None => unit_of(scaled, text).ok_or(TimeRejection::Unit)?,
        };

        let per_second = match unit {
            EpochUnit::Seconds => 1,
            EpochUnit::Millis => 1_000,
            EpochUnit::Micros => 1_000_000,
            EpochUnit::Nanos | EpochUnit::SpreadsheetDays => 1_000_000_000,
        };

        let nanos = scaled.div_euclid(per_second);
        let seconds = i64::try_from(nanos.div_euclid(1_000_000_000)).map_err(|_| TimeRejection::Form)?;
        Ok((seconds, nanos.rem_euclid(1_000_000_000) as u32))
    }

    fn moment(&self, text: &[u8]) -> Result<(i64, u32), TimeRejection> {
        let ParsedDateTime { days, clock, offset } = lenient::parse(text, self.order)?;
        let (second, nanos) = clock.unwrap_or_default();
        let days = days.ok_or(TimeRejection::Form)?;
        Ok((days * SECONDS_PER_DAY + second as i64 - offset.unwrap_or(0), nanos))
    }

    /// Whether a rejected text would be a valid time if the option for the date order or the epoch unit were set.
    pub fn is_open(ty: &DataType, text: &[u8]) -> bool {
        let doubt = ValueNotation::new("", connector::TimeParseOptions::default()).doubt(ty, text);
        matches!(doubt, Some(TimeRejection::Order | TimeRejection::Unit))
    }

    fn doubt(&self, ty: &DataType, text: &[u8]) -> Option<TimeRejection> {
        let text = text.trim_ascii();
        match ty {
            DataType::Timestamp(unit) | DataType::TimestampLtz(unit) => self.timestamp(text, *unit).err(),
            DataType::Date => self.date(text).err(),
            DataType::Time => self.time(text).err(),
            _ => None,
        }
    }

    /// Describes the values that a column accepts, for the error about a rejected `text`. Names an option that would help.
    #[cold]
    #[inline(never)]
    pub fn expected(&self, ty: &DataType, text: &[u8]) -> Cow<'static, str> {
        let format = self.format;
        let doubt = self.doubt(ty, text).filter(|_| !format.is_empty());
        match (doubt, self.order) {
            _ if self.debezium
                && self.logical == ConnectLogicalType::None
                && matches!(ty, DataType::Decimal { .. }) =>
            {
                "a decimal number (base64 needs 'debezium-json.schema-include' = 'true', or Debezium's \
                 'decimal.handling.mode' = 'string')"
                    .into()
            }
            (Some(TimeRejection::Unit), _) if self.debezium => {
                "a number whose unit is given by the message's schema ('debezium-json.schema-include' = \
                 'true') or by 'debezium-json.epoch-unit' = 'ms', 'us' or 'ns': the unit depends on \
                 Debezium's 'time.precision.mode'"
                    .into()
            }
            (Some(TimeRejection::Order), None) => format!(
                "a date whose order of day and month is set by '{format}.date-order' = 'day-first' or \
                 'month-first'"
            )
            .into(),
            (Some(TimeRejection::Order), Some(order)) => {
                let first = if order == DateOrder::DayFirst { "day" } else { "month" };
                format!("a date with its {first} first, as '{format}.date-order' specifies").into()
            }
            (Some(TimeRejection::Unit), _) => {
                let or = other_than_number(text.trim_ascii());
                format!("a number whose unit is set by '{format}.epoch-unit' = 's', 'ms', 'us' or 'ns'{or}").into()
            }
            _ if features::CLUSTER && is_integer(ty) && has_fraction(text) => {
                format!("{} (for fractions, declare the column as DOUBLE or DECIMAL)", literal::expected(ty)).into()
            }
            _ => literal::expected(ty).into(),
        }
    }
}

fn has_fraction(text: &[u8]) -> bool {
    String::from_utf8_lossy(text).trim().parse::<f64>().is_ok_and(|number| number.fract().abs() > 0.0)
}

/// A hint for the error about a rejected number that is more likely a date.
fn other_than_number(text: &[u8]) -> &'static str {
    if is_serial_date(text) {
        ", or 'spreadsheet': this looks like a spreadsheet's serial number for a date"
    } else if digits_of_day(text) {
        ", or a date with separators between its parts, as in 2026-03-14 07:00"
    } else {
        ""
    }
}

/// Infers the unit of an epoch time if no option sets it. `scaled` is the number times 10^9. Milliseconds are
/// preferred, including small numbers (test data) and the year 9999 ("never"); other units are chosen only where
/// milliseconds are implausible.
fn unit_of(scaled: i128, text: &[u8]) -> Option<EpochUnit> {
    let number = scaled / 1_000_000_000;
    let fraction = scaled % 1_000_000_000;
    if digits_of_day(text) {
        // Numbers like `20260314`, `2026031407` and `202603140700` are more likely dates than epoch times.
        return None;
    }

    Some(match number {
        // A small number with a fraction is not taken as an epoch time: it is a spreadsheet's date, or comes from a
        // clock that was never set.
        _ if number.abs() < YEAR_1980 && fraction != 0 => return None,
        _ if number.abs() < YEAR_1980 => EpochUnit::Millis,
        YEAR_2000..YEAR_2100 => EpochUnit::Seconds,
        _ if number.abs() < YEAR_2100 => return None,
        _ if (YEAR_1 * 1_000..YEAR_2100 * 1_000).contains(&number) => EpochUnit::Millis,
        _ if (YEAR_9999 * 1_000..YEAR_10000 * 1_000).contains(&number) => EpochUnit::Millis,
        // Infer microseconds only within this range: smaller numbers could be either microseconds of the 1970s or milliseconds.
        _ if MICROS.contains(&number) => EpochUnit::Micros,
        _ if NANOS.contains(&number) => EpochUnit::Nanos,
        _ => return None,
    })
}

/// Infers the unit of an epoch time from a database, where times far in the past or future (birthdays, "never") are as
/// common as present ones. None if two units are possible.
fn unit_of_column(scaled: i128) -> Option<EpochUnit> {
    const YEAR_1971: i128 = 31_536_000;
    Some(match scaled / 1_000_000_000 {
        0 => EpochUnit::Millis,
        number if (YEAR_1971 * 1_000..YEAR_2100 * 1_000).contains(&number) => EpochUnit::Millis,
        number if MICROS.contains(&number) => EpochUnit::Micros,
        number if NANOS.contains(&number) => EpochUnit::Nanos,
        _ => return None,
    })
}

/// Whether the digits can be a date, perhaps with hour and minute. Digits that end in `0000` are taken for a round
/// number instead.
fn digits_of_day(text: &[u8]) -> bool {
    match text.len() {
        8 | 12 => !text.ends_with(b"0000") && is_calendar(text),
        10 => text[8..] < b"24"[..] && text[9].is_ascii_digit() && is_calendar(&text[..8]),
        _ => false,
    }
}

/// Whether the digits are a date from 1971 to 2099, perhaps with a time.
fn is_calendar(text: &[u8]) -> bool {
    let days = lenient::parse(text, None).ok().and_then(|moment| moment.days);
    text.iter().all(u8::is_ascii_digit) && days.is_some_and(|days| (365..47_482).contains(&days))
}

#[cfg(test)]
mod tests;
