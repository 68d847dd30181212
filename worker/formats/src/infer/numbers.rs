//! Summarizes the numbers of a column, and chooses a type that holds them.

use super::names::{names_id, names_time};
use crate::csv::number::{NormalizedNumber, evidence, respelled};
use crate::literal;
use crate::notation::SHEET_DAYS;
use ef_proto::connector::DecimalMark;
use ef_proto::schema::{DataType, TimestampUnit};
use std::net::Ipv4Addr;
use std::ops::Range;

/// DOUBLE holds all integers up to this one.
const EXACT_INTEGER_MAX: u128 = 1 << 53;
const DECIMAL_DIGITS_MAX: u8 = 38;
/// With a plus sign, an integer of this many digits is a phone number.
const PHONE_DIGITS_MIN: usize = 8;

/// The seconds from 2000 to 2032, whose unit the decoders detect.
const EPOCH_SECONDS: Range<f64> = 946_684_800.0..1_970_000_000.0;
const EPOCH_UNITS: [(&str, f64, TimestampUnit); 4] = [
    ("s", 1.0, TimestampUnit::Milli),
    ("ms", 1e3, TimestampUnit::Milli),
    ("us", 1e6, TimestampUnit::Micro),
    ("ns", 1e9, TimestampUnit::Nano),
];

const AMBIGUOUS_SEPARATOR: &str = "the decimal separator is ambiguous; for numbers, set 'csv.decimal-separator'";

#[derive(Clone, Debug, Default)]
pub(super) struct NumberSummary {
    /// The smallest and the largest number; None before the first.
    pub range: Option<(f64, f64)>,
    largest_integer: u128,
    has_fractions: bool,
    has_leading_zeros: bool,
    pub has_commas: bool,
    has_points: bool,
    pub proves_decimal_comma: bool,
    pub proves_decimal_point: bool,
}

impl NumberSummary {
    /// Returns false if the text is not a number in any notation of CSV.
    pub fn observe_number(&mut self, text: &[u8]) -> bool {
        if !self.observe_plain_number(text) {
            // The decoder would take the dots of `192.168.100.200` for thousands separators.
            if str::from_utf8(text).is_ok_and(|text| text.parse::<Ipv4Addr>().is_ok()) {
                return false;
            }

            let plain = match respelled(text, None) {
                NormalizedNumber::Ambiguous => respelled(text, Some(DecimalMark::Comma)),
                other => other,
            };
            if !matches!(plain, NormalizedNumber::Plain(plain) if self.observe_plain_number(&plain)) {
                return false;
            }
        } else if self.proves_decimal_point || !text.contains(&b'.') {
            return true;
        }

        self.has_commas |= text.contains(&b',');
        self.has_points |= text.contains(&b'.');
        let separator = evidence(text);
        self.proves_decimal_comma |= separator == Some(DecimalMark::Comma);
        self.proves_decimal_point |= separator == Some(DecimalMark::Point);
        true
    }

    /// Returns false if the text is not a number in standard notation.
    pub fn observe_plain_number(&mut self, text: &[u8]) -> bool {
        let Some(value) = literal::float::<f64>(text) else { return false };
        let (least, greatest) = self.range.unwrap_or((value, value));
        self.range = Some((least.min(value), greatest.max(value)));

        let digits = text.strip_prefix(b"-").or(text.strip_prefix(b"+")).unwrap_or(text);
        if digits.iter().all(u8::is_ascii_digit) {
            let append = |sum: u128, digit: &u8| sum.saturating_mul(10).saturating_add(u128::from(digit - b'0'));
            self.largest_integer = self.largest_integer.max(digits.iter().fold(0, append));
            self.has_leading_zeros |= digits.len() > 1 && digits[0] == b'0';
            self.has_leading_zeros |= digits.len() >= PHONE_DIGITS_MIN && text[0] == b'+';
        } else {
            self.has_fractions = true;
        }
        true
    }

    /// Returns the type, or why the column stays STRING.
    pub fn choose_type(&self, name: &str) -> Result<DataType, &'static str> {
        if self.has_leading_zeros {
            return Err("a number would lose the leading zeros or plus sign");
        }

        let epoch = self.find_epoch_unit();
        if let Some((_, precision)) = epoch.filter(|(unit, _)| names_time(name, unit)) {
            return Ok(DataType::TimestampLtz(if self.has_fractions { TimestampUnit::Nano } else { precision }));
        }

        let needs_integer = self.largest_integer > EXACT_INTEGER_MAX;
        match self.largest_integer {
            _ if self.has_fractions && needs_integer => Err("no numeric type holds its fractions and large integers"),
            _ if self.has_fractions && names_id(name) => Err("as numbers, ids such as 1.1 and 1.10 would be equal"),
            _ if self.has_fractions => Ok(DataType::Float64),
            largest if largest >= 10_u128.pow(DECIMAL_DIGITS_MAX.into()) => Err("no numeric type has enough digits"),
            largest if largest > i64::MAX as u128 => Ok(DataType::Decimal { precision: DECIMAL_DIGITS_MAX, scale: 0 }),
            _ if needs_integer || epoch.is_some() || names_id(name) => Ok(DataType::Int64),
            // Readings that happen to be integers may later have fractions.
            _ => Ok(DataType::Float64),
        }
    }

    /// Checks that the numbers can be read with the table's decimal separator. `is_given`: the user has set it.
    pub fn check_separator(&self, separator: Option<DecimalMark>, is_given: bool) -> Result<(), &'static str> {
        let is_readable = match separator {
            None => !self.has_commas && !self.proves_decimal_comma,
            Some(DecimalMark::Point) => !self.proves_decimal_comma,
            // A list such as `1,2` in another column must not turn 1.234 into 1234.
            Some(DecimalMark::Comma) => {
                !self.proves_decimal_point && (is_given || self.proves_decimal_comma || !self.has_points)
            }
        };
        if is_readable { Ok(()) } else { Err(AMBIGUOUS_SEPARATOR) }
    }

    pub fn may_be_serial_dates(&self, name: &str) -> bool {
        let is_day = |number: f64| SHEET_DAYS.contains(&(number as i128));
        names_time(name, "") && self.range.is_some_and(|(least, greatest)| is_day(least) && is_day(greatest))
    }

    fn find_epoch_unit(&self) -> Option<(&'static str, TimestampUnit)> {
        let (least, greatest) = self.range.filter(|_| !self.has_commas && !self.proves_decimal_comma)?;
        let fits = |per_second: f64| [least, greatest].iter().all(|it| EPOCH_SECONDS.contains(&(it / per_second)));
        EPOCH_UNITS.into_iter().find(|(_, per_second, _)| fits(*per_second)).map(|(name, _, unit)| (name, unit))
    }
}
