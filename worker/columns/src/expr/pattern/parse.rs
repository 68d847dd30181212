//! Reads a date and time as a compiled pattern describes it: first the fields, then the time that they denote.
//!
//! It accepts more than Java does where the meaning is clear: names in any case, and any form of a time zone for any
//! zone letter. A date or time that does not exist never rolls over into another one.

use super::items::{CalendarTime, DateTimePattern, Field, Item, NameLength, PatternDialect, PatternZone, shortened};
use crate::time::civil;
use ef_proto::features::Feature;
use ef_proto::zone::ZoneRules;

/// Abbreviations of time zones that have one common meaning, with their minutes east of UTC.
const ABBREVIATIONS: [(&str, i16); 28] = [
    ("HST", -600),
    ("AKST", -540),
    ("AKDT", -480),
    ("PST", -480),
    ("PDT", -420),
    ("MST", -420),
    ("MDT", -360),
    ("CST", -360),
    ("CDT", -300),
    ("EST", -300),
    ("EDT", -240),
    ("WET", 0),
    ("WEST", 60),
    ("CET", 60),
    ("CEST", 120),
    ("EET", 120),
    ("EEST", 180),
    ("MSK", 180),
    ("HKT", 480),
    ("AWST", 480),
    ("JST", 540),
    ("KST", 540),
    ("ACST", 570),
    ("ACDT", 630),
    ("AEST", 600),
    ("AEDT", 660),
    ("NZST", 720),
    ("NZDT", 780),
];

/// A parsed local time, with the time zone that the string names, if any.
#[derive(Clone, Copy, Debug)]
pub struct ParsedTime<'a> {
    /// Local time since 1970-01-01 00:00.
    pub seconds: i64,
    pub nanos: u32,
    /// Seconds east of UTC.
    offset: Option<i64>,
    /// A region or an abbreviation. It is only looked up if the instant is needed and the string has no offset.
    zone: Option<&'a str>,
    dialect: PatternDialect,
}

impl ParsedTime<'_> {
    /// A local time without a time zone.
    pub fn local(seconds: i64, nanos: u32) -> Self {
        ParsedTime { seconds, nanos, offset: None, zone: None, dialect: PatternDialect::DateTimeFormatter }
    }

    /// Seconds since the epoch. `default` applies if the string has no time zone; `None` means UTC. Fails if the string
    /// names a time zone that is not known.
    pub fn instant(&self, default: Option<&PatternZone>) -> Result<i64, String> {
        let local = self.seconds.saturating_mul(1000);
        let default = default.map(|zone| zone.rules);
        let rules = match (self.offset, self.zone, default) {
            (Some(offset), ..) => return Ok(self.seconds - offset),
            (None, Some(name), _) => named_zone(name, local, default)?,
            (None, None, Some(rules)) => rules,
            (None, None, None) => return Ok(self.seconds),
        };

        // The two Java classes choose different occurrences of a local time that is repeated when the clocks go back.
        let instant = match self.dialect {
            PatternDialect::DateTimeFormatter => rules.instant_ms(local),
            PatternDialect::SimpleDateFormat => rules.last_instant_ms(local),
        };
        Ok(instant.div_euclid(1000))
    }
}

/// Looks up a region or an abbreviation. The default zone's own abbreviations come first: `CST` in China is not `CST` in the US.
fn named_zone(name: &str, local: i64, default: Option<ZoneRules>) -> Result<ZoneRules, String> {
    let own = |rules: ZoneRules| {
        let is_named = |at: &i64| rules.abbreviation(*at).is_some_and(|own| own.eq_ignore_ascii_case(name));
        [rules.instant_ms(local), rules.last_instant_ms(local)].into_iter().find(is_named).map(|at| rules.offset_ms(at))
    };
    let common = || ABBREVIATIONS.iter().find(|(known, _)| known.eq_ignore_ascii_case(name));
    match default.and_then(own).or_else(|| common().map(|(_, minutes)| i64::from(*minutes) * 60_000)) {
        Some(offset) => Ok(ZoneRules::Fixed(offset)),
        None => ZoneRules::parse(name),
    }
}

/// The number of fields that can be parsed.
const FIELDS: usize = Field::Nano as usize + 1;

/// The unread part of a string, and the fields that have been read from it.
#[derive(Clone)]
struct Reader<'a> {
    rest: &'a str,
    values: [Option<i32>; FIELDS],
    offset: Option<i64>,
    zone: Option<&'a str>,
    /// Whether the rules of SimpleDateFormat apply, which checks less than DateTimeFormatter.
    is_lenient: bool,
}

impl DateTimePattern {
    /// Parses a string. Parts that the pattern lacks default to 1970-01-01 00:00:00. Returns `None` if the string does
    /// not match or is not a valid time. SimpleDateFormat ignores what follows the match.
    pub fn parse<'a>(&self, text: &'a str) -> Option<ParsedTime<'a>> {
        if let Some((seconds, nanos)) = self.layout().and_then(|layout| layout.parse(text.as_bytes())) {
            return Some(ParsedTime { seconds, nanos, offset: None, zone: None, dialect: self.dialect });
        }
        let is_lenient = self.dialect == PatternDialect::SimpleDateFormat;
        let mut reader = Reader { rest: text, values: [None; FIELDS], offset: None, zone: None, is_lenient };
        reader.items(&self.items)?;
        if !is_lenient && !reader.rest.is_empty() {
            return None;
        }
        let seconds = reader.seconds()?;
        let nanos = reader.get(Field::Nano).unwrap_or(0) as u32;
        Some(ParsedTime { seconds, nanos, offset: reader.offset, zone: reader.zone, dialect: self.dialect })
    }
}

/// The number of digits that the pattern gives a numeric item.
fn width_of(item: &Item) -> Option<usize> {
    match item {
        Item::Number(_, width) | Item::Fraction(width) => Some(*width),
        Item::ShortYear(_) => Some(2),
        _ => None,
    }
}

impl<'a> Reader<'a> {
    fn get(&self, field: Field) -> Option<i64> {
        self.values[field as usize].map(i64::from)
    }

    /// Stores a field. `None` if the string has given the field another value before.
    fn set(&mut self, field: Field, value: i64) -> Option<()> {
        let value = i32::try_from(value).ok()?;
        let earlier = self.values.get_mut(field as usize)?.replace(value);
        (self.is_lenient || earlier.is_none_or(|earlier| earlier == value)).then_some(())
    }

    /// Skips `prefix` if the rest starts with it, in any case.
    fn skip(&mut self, prefix: &str) -> bool {
        let found = self.rest.get(..prefix.len()).is_some_and(|start| start.eq_ignore_ascii_case(prefix));
        if found {
            self.rest = &self.rest[prefix.len()..];
        }
        found
    }

    /// Reads `least` to `most` digits, but never more than 18.
    #[inline]
    fn digits(&mut self, least: usize, most: usize) -> Option<i64> {
        let mut value = 0;
        let mut count = 0;
        for digit in self.rest.bytes().take(most.min(18)).take_while(u8::is_ascii_digit) {
            (value, count) = (value * 10 + i64::from(digit - b'0'), count + 1);
        }
        self.rest = &self.rest[count..];
        (count >= least.max(1)).then_some(value)
    }

    fn items(&mut self, items: &[Item]) -> Option<()> {
        for (i, item) in items.iter().enumerate() {
            let next = &items[i + 1..];
            match item {
                Item::Text(text) => self.rest = self.rest.strip_prefix(text.as_str())?,
                Item::Number(field, width) => self.number(*field, *width, next)?,
                Item::ShortYear(field) if self.is_lenient => self.number(*field, 2, next)?,
                Item::ShortYear(field) => self.digits(2, 2).and_then(|year| self.set(*field, 2000 + year))?,
                Item::Fraction(count) => {
                    let is_free = self.is_lenient && next.first().and_then(width_of).is_none();
                    let before = self.rest.len();
                    let value = if is_free { self.digits(1, 9) } else { self.digits(*count, *count) }?;
                    self.set(Field::Nano, value * 10i64.pow(9 - (before - self.rest.len()) as u32))?;
                }
                Item::Name(field, length) => {
                    if self.is_lenient {
                        self.name(*field, NameLength::Full).or_else(|| self.name(*field, NameLength::Short))?
                    } else {
                        self.name(*field, *length)?
                    }
                }
                Item::Offset(style) => {
                    // Read only the style's own parts if more of them could be confused with the next item.
                    let is_confusable = |next: &Item| match next {
                        Item::Text(text) => text.starts_with(|c: char| c == ':' || c.is_ascii_digit()),
                        other => width_of(other).is_some(),
                    };
                    self.time_zone(if next.first().is_some_and(is_confusable) { style.parts_max } else { 3 })?;
                }
                Item::GmtOffset { .. } | Item::ZoneName | Item::ZoneId => self.time_zone(3)?,
                Item::Padded(_, item) => {
                    self.rest = self.rest.trim_start_matches(' ');
                    self.items(std::slice::from_ref(item))?;
                }
                Item::Optional(section) => self.optional(section),
            }
        }
        Some(())
    }

    /// Reads an optional section if it matches. The string may have the section's brackets too: earlier releases read
    /// them as text.
    fn optional(&mut self, section: &[Item]) {
        let mut attempt = self.clone();
        let quotes_bracket = matches!(section.first(), Some(Item::Text(text)) if text.starts_with('['));
        let has_brackets = !quotes_bracket && attempt.skip("[");
        if attempt.items(section).is_some() && (!has_brackets || attempt.skip("]")) {
            *self = attempt;
        }
    }

    fn number(&mut self, field: Field, width: usize, next: &[Item]) -> Option<()> {
        let is_year = matches!(field, Field::Year | Field::YearOfEra);
        let is_adjacent = next.first().and_then(width_of).is_some();
        let mut sign = None;
        if self.is_lenient {
            self.rest = self.rest.trim_start_matches([' ', '\t']);
        } else if is_year && let Some((first @ ("+" | "-"), rest)) = self.rest.split_at_checked(1) {
            (sign, self.rest) = (Some(first), rest);
        }

        let (least, most) = match width {
            // In `Hmm`, the hour has the digits that the fixed-width numbers after it leave.
            1 if is_adjacent && next.iter().map_while(width_of).all(|width| width > 1) => {
                let run = self.rest.bytes().take_while(u8::is_ascii_digit).count();
                (1, run.saturating_sub(next.iter().map_while(width_of).sum()))
            }
            _ if is_adjacent => (width, width),
            _ if self.is_lenient => (1, usize::MAX),
            1 => (1, usize::MAX),
            _ if sign.is_some() || matches!(field, Field::Nano | Field::DayOfYear) => (width, usize::MAX),
            3 if is_year => (3, usize::MAX),
            _ => (width, width),
        };

        let before = self.rest.len();
        let value = self.digits(least, most)?;
        let value = match sign {
            Some("-") => -value,
            // Java's century of two-digit years moves with the clock. Here it is fixed, so that a replay gives the same rows.
            _ if self.is_lenient && is_year && width <= 2 && before - self.rest.len() == 2 => 1950 + (value + 50) % 100,
            _ => value,
        };
        self.set(field, value)
    }

    fn name(&mut self, field: Field, length: NameLength) -> Option<()> {
        let (first, names) = field.names(length);
        let index = names.iter().position(|name| self.skip(shortened(name, length)))?;
        self.set(field, first + index as i64)
    }

    /// Reads `Z`, `+02`, `+0200`, `+02:00`, `GMT`, `GMT+2`, `CEST` or `Europe/Berlin`. An offset has at most `parts_max`
    /// of hours, minutes and seconds.
    fn time_zone(&mut self, parts_max: usize) -> Option<()> {
        let run = |is_part: fn(&u8) -> bool| &self.rest[..self.rest.bytes().take_while(is_part).count()];
        let word = run(u8::is_ascii_alphabetic);
        let is_utc = ["Z", "UT", "UTC", "GMT"].iter().any(|name| name.eq_ignore_ascii_case(word));
        if !word.is_empty() && !is_utc {
            // Look for the longest region first, because the pattern may continue with one of its characters.
            let path = run(|byte| byte.is_ascii_alphanumeric() || b"/_+-".contains(byte));
            let mut regions = (word.len() + 2..=path.len().min(40)).rev().map(|end| &path[..end]);
            let name = match self.rest[word.len()..].starts_with('/') {
                true if Feature::Zones.is_built() => regions.find(|name| ZoneRules::parse(name).is_ok()),
                true => Some(path),
                false => None,
            };
            let is_abbreviation = || (3..=5).contains(&word.len()) && word.bytes().all(|b| b.is_ascii_uppercase());
            let name = name.or_else(|| (is_abbreviation() || named_zone(word, 0, None).is_ok()).then_some(word))?;
            (self.zone, self.rest) = (Some(name), &self.rest[name.len()..]);
            return Some(());
        }

        self.rest = &self.rest[word.len()..];
        let sign = match self.rest.as_bytes() {
            _ if word.len() == 1 => 0,
            [b'+', b'0'..=b'9', ..] => 1,
            [b'-', b'0'..=b'9', ..] => -1,
            _ if is_utc => 0,
            _ => return None,
        };

        self.offset = Some(if sign == 0 { 0 } else { sign * self.offset_seconds(is_utc, parts_max)? });
        Some(())
    }

    /// Reads an offset, starting at its sign, and returns its magnitude. After `GMT`, the hours may have one digit.
    fn offset_seconds(&mut self, is_after_gmt: bool, parts_max: usize) -> Option<i64> {
        self.rest = &self.rest[1..];
        let mut seconds = self.digits(if is_after_gmt { 1 } else { 2 }, 2)? * 3600;
        let separator = if self.rest.starts_with(':') { ":" } else { "" };
        for unit in [60, 1].into_iter().take(parts_max - 1) {
            match self.rest.strip_prefix(separator) {
                Some(rest) if rest.starts_with(|c: char| c.is_ascii_digit()) => self.rest = rest,
                _ => break,
            }
            seconds += unit * self.digits(2, 2).filter(|part| *part < 60)?;
        }
        (seconds <= 18 * 3600).then_some(seconds)
    }

    /// The local time that the fields denote, in seconds since 1970-01-01 00:00.
    fn seconds(&self) -> Option<i64> {
        let year = match (self.get(Field::Year), self.get(Field::YearOfEra)) {
            (_, Some(..1)) if !self.is_lenient => return None,
            (None, Some(year)) if self.get(Field::Era) == Some(0) => Some(1 - year),
            (year, of_era) => year.or(of_era),
        };
        let first_of_quarter = || self.get(Field::Quarter).map(|quarter| quarter * 3 - 2);
        let month = self.get(Field::Month);
        let day = self.get(Field::DayOfMonth);
        let has_year = year.is_some();
        let year = year.unwrap_or(1970);

        let (days, is_whole_date) = match self.get(Field::DayOfYear).filter(|_| month.is_none() || day.is_none()) {
            Some(n) if n < 1 || n > 365 + i64::from(civil::is_leap(year)) => return None,
            Some(n) => (civil::days_from_civil(year, 1, 1) + n - 1, has_year),
            None => {
                let number = |value: Option<i64>| u32::try_from(value.unwrap_or(1)).ok();
                let days = civil::checked_date(year, number(month.or_else(first_of_quarter))?, number(day)?)?;
                (days, has_year && month.is_some() && day.is_some())
            }
        };

        let minute = self.get(Field::Minute).unwrap_or(0);
        let second = self.get(Field::Second).unwrap_or(0);
        let hour = self.hour()?;
        let nanos = self.get(Field::Nano).unwrap_or(0);
        let is_end_of_day = (hour, minute, second, nanos) == (24, 0, 0, 0);
        if (hour > 23 && !is_end_of_day) || minute > 59 || second > 59 || nanos > 999_999_999 {
            return None;
        }

        let midnight = days * civil::SECONDS_PER_DAY;
        if is_whole_date && !self.is_lenient && !self.agrees_with(midnight) {
            return None;
        }
        Some(midnight + hour * 3600 + minute * 60 + second)
    }

    /// Whether the redundant fields, such as the weekday, are those of the day that starts at `midnight`.
    fn agrees_with(&self, midnight: i64) -> bool {
        let agrees = |field| self.get(field).is_none_or(|value| value == CalendarTime::new(midnight, 0).get(field));
        let date_fields: &[Field] = match self.get(Field::DayOfYear) {
            Some(_) => &[Field::DayOfYear, Field::Month, Field::DayOfMonth],
            None => &[],
        };
        [Field::Quarter, Field::IsoWeekday, Field::UsWeekday].iter().chain(date_fields).copied().all(agrees)
    }

    fn hour(&self) -> Option<i64> {
        let half = self.get(Field::HalfOfDay);
        let of_day = match self.get(Field::Hour1To24) {
            Some(24) => Some(0),
            Some(0) if !self.is_lenient => return None,
            hour => self.get(Field::Hour0To23).or(hour),
        };
        if let Some(hour) = of_day {
            return (self.is_lenient || half.is_none_or(|half| half == hour / 12)).then_some(hour);
        }

        let of_half = match self.get(Field::Hour1To12) {
            Some(12) => 0,
            hour => hour.or(self.get(Field::Hour0To11)).unwrap_or(0),
        };

        // SimpleDateFormat reads `hh:mm` of 13:05 as 13:05.
        (of_half < 12 || self.is_lenient).then_some(of_half + 12 * half.unwrap_or(0))
    }
}
