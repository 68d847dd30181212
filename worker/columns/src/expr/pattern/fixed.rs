//! The fast path for patterns such as `dd.MM.yyyy HH:mm:ss`, in which every field has a fixed position.
//!
//! It handles ordinary times only, and leaves all others to `parse` and `format`, which define the results.

use super::items::{Field, Item};
use crate::time::civil;
use std::ops::Range;

/// A pattern that consists of literal text and of numbers of fixed width.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct FixedLayout {
    /// The pattern's literal text, with `0` for each digit.
    template: Vec<u8>,
    /// For each byte of the template, 9 if it is a digit and 0 otherwise.
    ranges: Vec<u8>,
    /// The digits of the year, month, day, hour, minute, second and fraction. Empty for a field that the pattern lacks.
    fields: [Range<usize>; 7],
}

impl FixedLayout {
    pub fn of(items: &[Item]) -> Option<FixedLayout> {
        let mut layout = FixedLayout { template: Vec::new(), ranges: Vec::new(), fields: Default::default() };
        for item in items {
            let start = layout.template.len();
            let (field, width) = match item {
                // A digit after a number could be read as part of it.
                Item::Text(text) if text.starts_with(|first: char| !first.is_ascii_digit()) => {
                    layout.template.extend_from_slice(text.as_bytes());
                    layout.ranges.resize(layout.template.len(), 0);
                    continue;
                }
                Item::Number(Field::Year | Field::YearOfEra, 4) => (0, 4),
                Item::Number(Field::Month, 2) => (1, 2),
                Item::Number(Field::DayOfMonth, 2) => (2, 2),
                Item::Number(Field::Hour0To23, 2) => (3, 2),
                Item::Number(Field::Minute, 2) => (4, 2),
                Item::Number(Field::Second, 2) => (5, 2),
                Item::Fraction(count @ 1..=9) => (6, *count),
                _ => return None,
            };

            if !std::mem::replace(&mut layout.fields[field], start..start + width).is_empty() {
                return None;
            }

            layout.template.resize(start + width, b'0');
            layout.ranges.resize(start + width, 9);
        }
        Some(layout)
    }

    /// The local time in seconds since 1970-01-01 00:00, and its nanoseconds.
    #[inline]
    pub fn parse(&self, text: &[u8]) -> Option<(i64, u32)> {
        let bytes = text.iter().zip(&self.template).zip(&self.ranges);
        let fits = bytes.fold(true, |fits, ((byte, expected), range)| fits & (byte ^ expected <= *range));
        if !fits || text.len() != self.template.len() {
            return None;
        }

        let read = |field: usize, default: u32| match text[self.fields[field].clone()] {
            [] => default,
            [tens, ones] => u32::from(tens - b'0') * 10 + u32::from(ones - b'0'),
            ref digits => digits.iter().fold(0, |value, digit| value * 10 + u32::from(digit - b'0')),
        };
        let year = read(0, 1970);
        let hour = read(3, 0);
        let minute = read(4, 0);
        let second = read(5, 0);
        let days = civil::checked_date(year.into(), read(1, 1), read(2, 1))?;
        let seconds = days * civil::SECONDS_PER_DAY + i64::from(hour * 3600 + minute * 60 + second);
        (year > 0 && hour < 24 && minute < 60 && second < 60).then(|| (seconds, read(6, 0) * self.fraction_nanos()))
    }

    /// Appends a local time. Returns false, and appends nothing, for a year outside 1 to 9999.
    #[inline]
    pub fn format(&self, seconds: i64, nanos: u32, out: &mut Vec<u8>) -> bool {
        if !(-62_135_596_800..253_402_300_800).contains(&seconds) {
            return false;
        }

        let (year, month, day) = civil::civil_from_days(seconds.div_euclid(civil::SECONDS_PER_DAY));
        let of_day = seconds.rem_euclid(civil::SECONDS_PER_DAY) as u32;
        let start = out.len();
        out.extend_from_slice(&self.template);

        let mut write = |field: usize, mut value: u32| match &mut out[start..][self.fields[field].clone()] {
            [tens, ones] => (*tens, *ones) = (b'0' + (value / 10) as u8, b'0' + (value % 10) as u8),
            digits => {
                digits.iter_mut().rev().for_each(|digit| (*digit, value) = (b'0' + (value % 10) as u8, value / 10))
            }
        };

        for (field, value) in
            [year as u32, month, day, of_day / 3600, of_day / 60 % 60, of_day % 60].into_iter().enumerate()
        {
            write(field, value);
        }

        if self.has_fraction() {
            write(6, nanos / self.fraction_nanos());
        }
        true
    }

    pub fn has_fraction(&self) -> bool {
        !self.fields[6].is_empty()
    }

    /// The nanoseconds that the last digit of the fraction counts.
    fn fraction_nanos(&self) -> u32 {
        const NANOS: [u32; 10] = [1, 100_000_000, 10_000_000, 1_000_000, 100_000, 10_000, 1_000, 100, 10, 1];
        NANOS[self.fields[6].len()]
    }
}

#[cfg(test)]
mod tests {
    use crate::expr::pattern::{DateTimePattern, PatternDialect};
    use rand::rngs::SmallRng;
    use rand::{RngExt, SeedableRng};

    #[test]
    fn fixed_layouts_give_the_results_of_the_general_code() {
        let mut rng = SmallRng::seed_from_u64(1);
        let patterns =
            ["dd.MM.yyyy HH:mm:ss", "yyyyMMddHHmmssSSS", "yyyy-MM-dd'T'HH:mm:ss.SS", "HH:mm", "MM/dd", "yyyy年MM月"];
        let mut compared = 0;
        for dialect in [PatternDialect::DateTimeFormatter, PatternDialect::SimpleDateFormat] {
            for source in patterns {
                let writer = DateTimePattern::for_formatting(source, dialect).expect(source);
                let reader = DateTimePattern::for_parsing(source, dialect).expect(source);
                let general = |pattern: &DateTimePattern| DateTimePattern { layout: None, ..pattern.clone() };
                let (general_writer, general_reader) = (general(&writer), general(&reader));
                for _ in 0..3_000 {
                    let seconds = rng.random_range(-70_000_000_000..260_000_000_000);
                    let nanos = rng.random_range(0..1_000_000_000);
                    let (mut text, mut expected) = (b"x".to_vec(), b"x".to_vec());
                    writer.format(seconds, nanos, &mut text);
                    general_writer.format(seconds, nanos, &mut expected);
                    assert_eq!(text, expected, "{source} of {seconds}");
                    for _ in 0..rng.random_range(0..3) {
                        let at = rng.random_range(1..text.len());
                        text[at] = b"00012469 :-"[rng.random_range(0..11)];
                    }
                    let text = String::from_utf8_lossy(&text[1..]);
                    let parse = |pattern: &DateTimePattern| pattern.parse(&text).map(|time| (time.seconds, time.nanos));
                    assert_eq!(parse(&reader), parse(&general_reader), "{source} of {text}");
                    compared +=
                        usize::from(reader.layout.as_ref().is_some_and(|it| it.parse(text.as_bytes()).is_some()));
                }
            }
        }
        assert!(compared > 10_000, "{compared}");
    }
}
