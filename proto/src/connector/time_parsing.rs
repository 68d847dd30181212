//! Options for times whose text is ambiguous: `'<format>.date-order'`, `'<format>.epoch-unit'`.

use serde::{Deserialize, Serialize};

/// Options for parsing ambiguous dates and times. A field is `None` if its option is not set.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct TimeParseOptions {
    pub date_order: Option<DateOrder>,
    pub epoch_unit: Option<EpochUnit>,
}

/// Whether the day or the month comes first in `01/02/2026`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum DateOrder {
    DayFirst,
    MonthFirst,
}

/// The unit of numeric timestamps, counted from 1970.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum EpochUnit {
    Seconds,
    Millis,
    Micros,
    Nanos,
    /// The serial dates of spreadsheets: days since 30 December 1899.
    SpreadsheetDays,
}
