//! The compiled form of a date and time pattern, and the calendar fields that it refers to.

use super::fixed::FixedLayout;
use crate::time::civil;
use ef_proto::function::Builtin;
use ef_proto::schema::DataType;
use ef_proto::zone::ZoneRules;

/// A compiled Java date and time pattern.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DateTimePattern {
    pub(super) items: Vec<Item>,
    pub(super) dialect: PatternDialect,
    pub(super) has_zone: bool,
    pub(super) layout: Option<FixedLayout>,
}

impl DateTimePattern {
    #[inline]
    pub(super) fn layout(&self) -> Option<&FixedLayout> {
        self.layout.as_ref().filter(|_| ef_proto::features::CLUSTER)
    }

    /// Whether all times within a second are known to be formatted alike.
    #[inline]
    pub fn ignores_fraction(&self) -> bool {
        self.layout().is_some_and(|layout| !layout.has_fraction())
    }

    /// Whether the pattern has an offset or the name of a time zone.
    pub fn has_zone(&self) -> bool {
        self.has_zone
    }
}

/// The Java class whose rules a pattern follows. Flink uses both, and a few letters differ between them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PatternDialect {
    DateTimeFormatter,
    SimpleDateFormat,
}

impl PatternDialect {
    /// The dialect of a function's pattern. `first` is the type of the function's first argument.
    pub fn of(function: Builtin, first: &DataType) -> PatternDialect {
        match function {
            Builtin::ToDate | Builtin::UnixTimestamp | Builtin::FromUnixtime => PatternDialect::SimpleDateFormat,
            Builtin::DateFormat if *first == DataType::String => PatternDialect::SimpleDateFormat,
            _ => PatternDialect::DateTimeFormatter,
        }
    }
}

/// The time zone in which a pattern is formatted or parsed.
#[derive(Clone, Debug)]
pub struct PatternZone {
    /// The zone's name as the user wrote it.
    pub(super) id: String,
    pub rules: ZoneRules,
}

impl PatternZone {
    pub fn parse(id: &str) -> Result<PatternZone, String> {
        Ok(PatternZone { id: id.trim().to_string(), rules: ZoneRules::parse(id)? })
    }
}

/// One element of a compiled pattern.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Item {
    Text(String),
    /// A number with at least this many digits.
    Number(Field, usize),
    /// The last two digits of a year.
    ShortYear(Field),
    /// This many fractional digits of the second.
    Fraction(usize),
    Name(Field, NameLength),
    Offset(OffsetStyle),
    /// An offset such as `GMT+8`, or `GMT+08:00` if `full`.
    GmtOffset {
        full: bool,
    },
    /// An abbreviation such as `CEST`.
    ZoneName,
    /// A region such as `Europe/Berlin`.
    ZoneId,
    /// An item that is padded with leading spaces to this width.
    Padded(usize, Box<Item>),
    /// A section in square brackets, which a parsed string may omit.
    Optional(Vec<Item>),
}

/// The length of a name: `Mar`, `March` or `M`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum NameLength {
    Short,
    Full,
    Narrow,
}

/// The form of a numeric offset from UTC, such as `+02`, `+0200` or `+02:00`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct OffsetStyle {
    /// How many of hours, minutes and seconds are always written.
    pub parts_min: usize,
    /// How many of hours, minutes and seconds are written if they are not zero.
    pub parts_max: usize,
    pub has_colons: bool,
    /// Whether an offset of zero is written as `Z`.
    pub has_z: bool,
}

/// A numeric field of a date or time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Field {
    /// 0 before the year 1, otherwise 1.
    Era,
    /// The year in which 1 BC is 0.
    Year,
    YearOfEra,
    Quarter,
    Month,
    DayOfMonth,
    DayOfYear,
    /// Monday is 1.
    IsoWeekday,
    /// Sunday is 1.
    UsWeekday,
    /// 0 before noon, otherwise 1.
    HalfOfDay,
    Hour0To23,
    Hour1To24,
    Hour0To11,
    Hour1To12,
    Minute,
    Second,
    Nano,
    // The remaining fields are only formatted, never parsed.
    Milli,
    /// The year of the week's Saturday. Weeks begin on Sunday, and the first week contains 1 January.
    WeekYear,
    WeekOfYear,
    WeekOfMonth,
    /// 2 for the second Tuesday of a month.
    WeekdayInMonth,
    MilliOfDay,
    NanoOfDay,
    ModifiedJulianDay,
}

const MONTHS: [&str; 12] = [
    "January",
    "February",
    "March",
    "April",
    "May",
    "June",
    "July",
    "August",
    "September",
    "October",
    "November",
    "December",
];
const WEEKDAYS: [&str; 7] = ["Monday", "Tuesday", "Wednesday", "Thursday", "Friday", "Saturday", "Sunday"];

impl Field {
    /// The value of the field that has the first name, and the names in order. [`shortened`] cuts a name to `length`.
    pub fn names(self, length: NameLength) -> (i64, &'static [&'static str]) {
        match (self, length) {
            (Field::Era, NameLength::Full) => (0, &["Before Christ", "Anno Domini"]),
            (Field::Era, _) => (0, &["BC", "AD"]),
            (Field::Quarter, NameLength::Full) => (1, &["1st quarter", "2nd quarter", "3rd quarter", "4th quarter"]),
            (Field::Quarter, NameLength::Short) => (1, &["Q1", "Q2", "Q3", "Q4"]),
            (Field::Quarter, NameLength::Narrow) => (1, &["1", "2", "3", "4"]),
            (Field::Month, _) => (1, &MONTHS),
            (Field::HalfOfDay, _) => (0, &["AM", "PM"]),
            _ => (1, &WEEKDAYS),
        }
    }
}

pub(super) fn shortened(name: &str, length: NameLength) -> &str {
    match length {
        NameLength::Full => name,
        NameLength::Short => &name[..name.len().min(3)],
        NameLength::Narrow => &name[..1],
    }
}

/// A local date and time, split into the parts from which all fields are computed.
pub(super) struct CalendarTime {
    days: i64,
    year: i64,
    month: i64,
    day: i64,
    second_of_day: i64,
    pub nanos: u32,
}

impl CalendarTime {
    /// `seconds` counts local time from 1970-01-01 00:00.
    #[inline]
    pub fn new(seconds: i64, nanos: u32) -> CalendarTime {
        let days = seconds.div_euclid(civil::SECONDS_PER_DAY);
        let (year, month, day) = civil::civil_from_days(days);
        let second_of_day = seconds.rem_euclid(civil::SECONDS_PER_DAY);
        CalendarTime { days, year, month: month.into(), day: day.into(), second_of_day, nanos }
    }

    #[inline]
    pub fn get(&self, field: Field) -> i64 {
        let hour = self.second_of_day / 3600;
        let since_sunday = |days: i64| i64::from(civil::iso_weekday(days)) % 7;
        let saturday = || self.days + 6 - since_sunday(self.days);
        let week_year = || civil::civil_from_days(saturday()).0;

        match field {
            Field::Era => (self.year > 0).into(),
            Field::YearOfEra if self.year < 1 => 1 - self.year,
            Field::Year | Field::YearOfEra => self.year,
            Field::Quarter => (self.month - 1) / 3 + 1,
            Field::Month => self.month,
            Field::DayOfMonth => self.day,
            Field::DayOfYear => self.days - civil::days_from_civil(self.year, 1, 1) + 1,
            Field::IsoWeekday => civil::iso_weekday(self.days).into(),
            Field::UsWeekday => since_sunday(self.days) + 1,
            Field::HalfOfDay => hour / 12,
            Field::Hour0To23 => hour,
            Field::Hour1To24 => (hour + 23) % 24 + 1,
            Field::Hour0To11 => hour % 12,
            Field::Hour1To12 => (hour + 11) % 12 + 1,
            Field::Minute => self.second_of_day / 60 % 60,
            Field::Second => self.second_of_day % 60,
            Field::Nano => self.nanos.into(),
            Field::Milli => (self.nanos / 1_000_000).into(),
            Field::WeekYear => week_year(),
            Field::WeekOfYear => (saturday() - civil::days_from_civil(week_year(), 1, 1)) / 7 + 1,
            Field::WeekOfMonth => (self.day - 1 + since_sunday(self.days - self.day + 1)) / 7 + 1,
            Field::WeekdayInMonth => (self.day - 1) / 7 + 1,
            Field::MilliOfDay => self.second_of_day * 1000 + i64::from(self.nanos / 1_000_000),
            Field::NanoOfDay => self.second_of_day * 1_000_000_000 + i64::from(self.nanos),
            Field::ModifiedJulianDay => self.days + 40_587,
        }
    }
}
