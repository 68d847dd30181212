//! Time zones: conversion between local (wall-clock) time and instants.
//!
//! All times are milliseconds since 1970-01-01 00:00; a wall time is counted as if it were in UTC. A wall time in a
//! daylight-saving gap is read with the offset before the transition, and an ambiguous one means its first occurrence.
//! These are the rules of Java, and so of Flink.

use crate::features::Feature;
use chrono::{DateTime, Datelike, NaiveDate, Offset, TimeZone};
use chrono_tz::{OffsetName, Tz, TzOffset};

const DAY: i64 = 86_400_000;
const MINUTE: i64 = 60_000;

/// The names that mean UTC.
const UTC: [&str; 9] = ["UTC", "GMT", "Z", "UCT", "ETC/UTC", "ETC/GMT", "ETC/UCT", "ETC/ZULU", "GREENWICH"];

/// A time zone: a fixed offset from UTC, or a named zone with its transitions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ZoneRules {
    /// A fixed offset east of UTC, in milliseconds.
    Fixed(i64),
    Named(Tz),
}

impl ZoneRules {
    /// Parses a zone's name, or an offset such as `GMT+8`, `UTC+05:30` or `-03:00`.
    pub fn parse(name: &str) -> Result<ZoneRules, String> {
        let name = name.trim();
        if UTC.contains(&name.to_ascii_uppercase().as_str()) {
            return Ok(ZoneRules::Fixed(0));
        }

        if Feature::Zones.is_built()
            && let Ok(zone) = name.parse::<Tz>()
        {
            return Ok(ZoneRules::Named(zone));
        }

        let unknown = || {
            if Feature::Zones.is_built() {
                format!("time zone '{name}' is not known; expected a name such as Europe/Berlin, or GMT+01:00")
            } else {
                format!("time zone '{name}': {}", Feature::Zones.missing().message)
            }
        };

        let distance = ["GMT", "UTC", ""].iter().find_map(|prefix| name.strip_prefix(prefix)).ok_or_else(unknown)?;
        let (sign, clock) = match distance.split_at_checked(1) {
            Some(("+", clock)) => (1, clock),
            Some(("-", clock)) => (-1, clock),
            _ => return Err(unknown()),
        };
        let (hours, minutes) = match (clock.split_once(':'), clock.split_at_checked(2)) {
            (Some(parts), _) => parts,
            (None, Some(parts)) if clock.len() == 4 => parts,
            _ => (clock, "0"),
        };
        let number = |text: &str, most: i64| {
            let digits = (1..=2).contains(&text.len()) && text.bytes().all(|b| b.is_ascii_digit());
            text.parse::<i64>().ok().filter(|number| digits && *number <= most)
        };
        match (number(hours, 18), number(minutes, 59)) {
            (Some(hours), Some(minutes)) => Ok(ZoneRules::Fixed(sign * (hours * 60 + minutes) * MINUTE)),
            _ => Err(unknown()),
        }
    }

    pub fn is_utc(self) -> bool {
        self == ZoneRules::Fixed(0)
    }

    /// The zone's offset from UTC at an instant.
    pub fn offset_ms(self, instant: i64) -> i64 {
        match self {
            ZoneRules::Fixed(offset) => offset,
            ZoneRules::Named(_) if !Feature::Zones.is_built() => {
                unreachable!("a build without time zone rules never parses a zone name")
            }
            // Outside the calendar's range, the offset is 0.
            ZoneRules::Named(zone) => {
                rule_at(zone, instant).map_or(0, |rule| i64::from(rule.fix().local_minus_utc()) * 1_000)
            }
        }
    }

    /// The zone's abbreviation at an instant, such as `CEST`. Fixed offsets and many regions have none.
    pub fn abbreviation(self, instant: i64) -> Option<String> {
        match self {
            ZoneRules::Named(zone) if Feature::Zones.is_built() => {
                rule_at(zone, instant)?.abbreviation().map(String::from)
            }
            _ => self.is_utc().then(|| "UTC".into()),
        }
    }

    pub fn wall_ms(self, instant: i64) -> i64 {
        instant.saturating_add(self.offset_ms(instant))
    }

    pub fn instant_ms(self, wall: i64) -> i64 {
        let before = self.offset_ms(wall.saturating_sub(DAY));
        let after = self.offset_ms(wall.saturating_add(DAY));
        let first = wall.saturating_sub(before);
        let second = wall.saturating_sub(after);
        if before == after || self.offset_ms(first) == before || self.offset_ms(second) != after {
            return first;
        }
        second
    }

    /// Converts a local time to an instant. If daylight saving makes it occur twice, returns the later one.
    pub fn last_instant_ms(self, wall: i64) -> i64 {
        let after = self.offset_ms(wall.saturating_add(DAY));
        let last = wall.saturating_sub(after);
        if self.offset_ms(last) == after { last } else { self.instant_ms(wall) }
    }

    /// The latest local time that will not occur again after this instant. It never decreases: when daylight saving
    /// repeats an hour, it stays constant during the first pass. `i64::MIN` and `i64::MAX` are returned unchanged.
    pub fn passed_ms(self, instant: i64) -> i64 {
        if matches!(instant, i64::MIN | i64::MAX) {
            return instant;
        }

        let next = instant.saturating_add(1);
        let here = self.offset_ms(next);
        let later = self.offset_ms(next.saturating_add(DAY));
        let mut least = next.saturating_add(here);

        if later < here {
            // Binary search for the zone's offset transition, which is in `(before, at]`.
            let mut before = next;
            let mut at = next.saturating_add(DAY);
            while at - before > 1 {
                let middle = before + (at - before) / 2;
                if self.offset_ms(middle) == here { before = middle } else { at = middle }
            }
            least = least.min(at.saturating_add(self.offset_ms(at)));
        }
        least.saturating_sub(1)
    }
}

/// The last year for which `chrono_tz` has daylight-saving transitions.
const LAST_YEAR_OF_RULES: i32 = 2099;

/// The offset and abbreviation of a zone at an instant. A later year follows an earlier one with the same calendar.
fn rule_at(zone: Tz, instant: i64) -> Option<TzOffset> {
    let mut utc = DateTime::from_timestamp(instant.div_euclid(1_000), 0)?.naive_utc();
    if utc.year() > LAST_YEAR_OF_RULES {
        let calendar = |year| NaiveDate::from_yo_opt(year, 1).map(|first| (first.weekday(), first.leap_year()));
        let alike =
            (LAST_YEAR_OF_RULES - 28..=LAST_YEAR_OF_RULES).rfind(|year| calendar(*year) == calendar(utc.year()));
        utc = utc.with_year(alike?)?;
    }
    Some(zone.offset_from_utc_datetime(&utc))
}

/// A converter from instants to local (wall-clock) time in one zone. It is fast for nearby instants, because it looks
/// up the zone's rules only once per day.
#[derive(Clone, Debug)]
pub struct WallClock {
    pub zone: ZoneRules,
    /// The zone's cached offset from UTC, which is valid for the instants in `from..until`.
    offset: i64,
    from: i64,
    until: i64,
}

impl WallClock {
    pub fn new(zone: ZoneRules) -> WallClock {
        WallClock { zone, offset: 0, from: 0, until: 0 }
    }

    #[inline]
    pub fn wall_ms(&mut self, instant: i64) -> i64 {
        if (self.from..self.until).contains(&instant) {
            return instant.saturating_add(self.offset);
        }
        self.look_up(instant)
    }

    fn look_up(&mut self, instant: i64) -> i64 {
        let offset = self.zone.offset_ms(instant);
        let from = instant.saturating_sub(instant.rem_euclid(DAY));
        let until = from.saturating_add(DAY);
        // Cache the zone's UTC offset only for days on which it does not change.
        if self.zone.offset_ms(from) == offset && self.zone.offset_ms(until) == offset {
            (self.offset, self.from, self.until) = (offset, from, until);
        }
        instant.saturating_add(offset)
    }
}

#[cfg(test)]
mod tests;
