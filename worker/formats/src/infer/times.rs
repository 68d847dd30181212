//! Summarizes the dates and times of a column, and chooses a type that holds them.

use super::names::names_time;
use crate::time::civil::SECONDS_PER_DAY;
use crate::time::lenient::{self, ParsedDateTime};
use ef_proto::connector::DateOrder;
use ef_proto::schema::{DataType, TimestampUnit};

#[derive(Clone, Debug, Default)]
pub(super) struct TimeSummary {
    has_dates: bool,
    has_times_of_day: bool,
    has_local_timestamps: bool,
    has_instants: bool,
    /// Whether a date is as short as `3/2/17`, which may also be an address or a version.
    has_short_dates: bool,
    precision: u8,
    /// Whether a date can only be read if the order of day and month is set.
    pub needs_order: bool,
    pub proves_day_first: bool,
    pub proves_month_first: bool,
}

impl TimeSummary {
    pub fn has_values(&self) -> bool {
        self.has_dates || self.has_times_of_day || self.has_local_timestamps || self.has_instants
    }

    /// Returns false if the text is neither a date nor a time.
    pub fn observe_time(&mut self, text: &[u8]) -> bool {
        let Some(time) = self.parse_in_any_order(text) else { return false };
        let (second, nanos) = time.clock.unwrap_or_default();
        let precision = if nanos % 1_000 > 0 {
            9
        } else if nanos % 1_000_000 > 0 {
            6
        } else {
            3
        };
        self.precision = self.precision.max(precision);

        match time {
            ParsedDateTime { days: None, offset: None, .. }
                if precision == 3 && i64::from(second) < SECONDS_PER_DAY =>
            {
                self.has_times_of_day = true;
            }
            ParsedDateTime { days: None, .. } => return false,
            ParsedDateTime { clock: None, .. } => {
                self.has_dates = true;
                self.has_short_dates |= !text.windows(3).any(|part| part.iter().all(u8::is_ascii_alphanumeric));
            }
            ParsedDateTime { offset: None, .. } => self.has_local_timestamps = true,
            ParsedDateTime { offset: Some(_), .. } => self.has_instants = true,
        }
        true
    }

    /// Returns the type, or why the column stays STRING.
    pub fn choose_type(&self, name: &str) -> Result<DataType, &'static str> {
        let unit = TimestampUnit::of_precision(self.precision);
        let has_local_values = self.has_dates || self.has_local_timestamps;

        if self.has_short_dates && !names_time(name, "") {
            Err("these may be dates with two-digit years")
        } else if self.has_times_of_day && (has_local_values || self.has_instants) {
            Err("only some of the times have a date")
        } else if self.has_instants && has_local_values {
            Err("only some of the times have a time zone")
        } else if self.has_instants {
            Ok(DataType::TimestampLtz(unit))
        } else if self.has_local_timestamps {
            Ok(DataType::Timestamp(unit))
        } else {
            Ok(if self.has_dates { DataType::Date } else { DataType::Time })
        }
    }

    pub fn is_readable_in(&self, order: Option<DateOrder>) -> bool {
        match order {
            None => !self.needs_order,
            Some(DateOrder::DayFirst) => !self.proves_month_first,
            Some(DateOrder::MonthFirst) => !self.proves_day_first,
        }
    }

    fn parse_in_any_order(&mut self, text: &[u8]) -> Option<ParsedDateTime> {
        let unambiguous = lenient::parse(text, None).ok();
        let starts_with_year = text.iter().take(4).all(u8::is_ascii_digit);
        if starts_with_year {
            return unambiguous;
        }

        let day_first = lenient::parse(text, Some(DateOrder::DayFirst)).ok();
        let month_first = lenient::parse(text, Some(DateOrder::MonthFirst)).ok();
        let time = day_first.or(month_first)?;

        self.proves_day_first |= month_first.is_none();
        self.proves_month_first |= day_first.is_none();
        self.needs_order |= unambiguous.is_none() || day_first.is_none() || month_first.is_none();
        Some(time)
    }
}
