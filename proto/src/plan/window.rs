//! Window definitions and their time attributes.

use super::CalendarWindows;
use super::explain::{duration, name};
use super::validate::{ValidationResult, column};
use crate::schema::{DataType, Schema, TimestampUnit};
use crate::zone::ZoneRules;
use serde::{Deserialize, Serialize};
use std::fmt;

/// How rows are assigned to windows. Durations and bounds are in milliseconds; windows are `[start, end)` and aligned
/// to the Unix epoch plus `offset_ms`.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum WindowKind {
    Tumble {
        size_ms: i64,
        offset_ms: i64,
    },
    Hop {
        size_ms: i64,
        slide_ms: i64,
        offset_ms: i64,
    },
    Cumulate {
        max_ms: i64,
        step_ms: i64,
        offset_ms: i64,
    },
    /// Session windows: each key's window ends `gap_ms` after its last row.
    Session {
        gap_ms: i64,
    },
    /// The rows already carry their window's bounds from an upstream operator, in columns of type Timestamp(ms) or
    /// TimestampLtz(ms).
    Attached {
        start: usize,
        end: usize,
    },
    Calendar(CalendarWindows),
}

/// Whether an operator uses event time or processing time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TimeDomain {
    /// Event time: this column (Timestamp or TimestampLtz of any unit). Rows with NULL there are counted as
    /// dropped (`null_time_rows`) and go to no window.
    Event { column: usize },
    /// Processing time: the subtask's clock when the row arrives.
    Processing,
}

/// The size and step of windows that are the same for all rows (TUMBLE, HOP, CUMULATE): one ends every `step_ms`, and
/// is `size_ms` long.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WindowGrid {
    pub size_ms: i64,
    pub step_ms: i64,
    pub offset_ms: i64,
    /// Cumulating windows, which share their start and grow by one step each, up to `size_ms`.
    pub cumulates: bool,
}

impl WindowKind {
    /// The step and size of aligned windows, which are the same for all rows. `None` if the windows differ per row or per key.
    /// For calendar windows, these are upper bounds.
    pub const fn grid(&self) -> Option<WindowGrid> {
        let (size_ms, step_ms, offset_ms, cumulates) = match *self {
            WindowKind::Tumble { size_ms, offset_ms } => (size_ms, size_ms, offset_ms, false),
            WindowKind::Hop { size_ms, slide_ms, offset_ms } => (size_ms, slide_ms, offset_ms, false),
            WindowKind::Cumulate { max_ms, step_ms, offset_ms } => (max_ms, step_ms, offset_ms, true),
            WindowKind::Calendar(calendar) => return Some(calendar.bounds()),
            WindowKind::Session { .. } | WindowKind::Attached { .. } => return None,
        };
        Some(WindowGrid { size_ms, step_ms, offset_ms, cumulates })
    }

    pub const fn calendar(&self) -> Option<CalendarWindows> {
        if let WindowKind::Calendar(calendar) = self { Some(*calendar) } else { None }
    }

    /// The SQL window function's name, its durations in argument order, and the offset.
    fn to_sql(&self) -> (&'static str, Vec<i64>, i64) {
        match *self {
            WindowKind::Tumble { size_ms, offset_ms } => ("TUMBLE", vec![size_ms], offset_ms),
            WindowKind::Hop { size_ms, slide_ms, offset_ms } => ("HOP", vec![slide_ms, size_ms], offset_ms),
            WindowKind::Cumulate { max_ms, step_ms, offset_ms } => ("CUMULATE", vec![step_ms, max_ms], offset_ms),
            WindowKind::Session { gap_ms } => ("SESSION", vec![gap_ms], 0),
            WindowKind::Attached { .. } => ("window", vec![], 0),
            WindowKind::Calendar(calendar) => (calendar.name(), vec![], 0),
        }
    }

    /// The name of the SQL window function.
    pub fn name(&self) -> &'static str {
        self.to_sql().0
    }

    pub(super) fn check(&self, input: &Schema) -> ValidationResult {
        if let WindowKind::Attached { start, end } = self {
            return check_bounds(input, (*start, *end));
        }
        if let Some(calendar) = self.calendar() {
            return calendar.check();
        }

        let (name, lengths, _) = self.to_sql();
        let part = lengths[0];
        let whole = lengths[lengths.len() - 1];
        if part > 0 && whole > 0 && whole % part == 0 {
            Ok(())
        } else {
            Err(format!("{name}: the size of {whole} ms is not a positive multiple of the step of {part} ms"))
        }
    }

    /// Formats the window for EXPLAIN. `zone` is the time zone that it is aligned to.
    pub(super) fn text(&self, input: &Schema, zone: Option<&str>) -> String {
        let window = match self {
            WindowKind::Attached { start, end } => format!("[{}, {}]", name(input, *start), name(input, *end)),
            other => other.to_string(),
        };
        format!("window={window}{}", zone.map_or_else(String::new, |zone| format!(" in {zone}")))
    }
}

impl TimeDomain {
    /// Checks the time column, and returns whether it is a TIMESTAMP_LTZ. `None` for processing time.
    pub(super) fn check(self, input: &Schema) -> Result<Option<bool>, String> {
        let TimeDomain::Event { column: index } = self else { return Ok(None) };
        match column(input, index, "time")? {
            DataType::Timestamp(_) => Ok(Some(false)),
            DataType::TimestampLtz(_) => Ok(Some(true)),
            other => Err(format!("the time column {index} is {other}, not a timestamp")),
        }
    }

    pub(super) fn text(self, input: &Schema) -> String {
        match self {
            TimeDomain::Event { column } => format!("time={}", name(input, column)),
            TimeDomain::Processing => "time=PROCTIME()".into(),
        }
    }

    pub(super) fn identity(self) -> String {
        match self {
            TimeDomain::Event { column } => format!("event {column}"),
            TimeDomain::Processing => "processing".into(),
        }
    }

    pub(super) fn column(self) -> Option<usize> {
        match self {
            TimeDomain::Event { column } => Some(column),
            TimeDomain::Processing => None,
        }
    }
}

/// Checks the columns that hold the start and the end of a row's window.
pub(super) fn check_bounds(input: &Schema, (start, end): (usize, usize)) -> ValidationResult {
    for (index, what) in [(start, "window start"), (end, "window end")] {
        match column(input, index, what)? {
            DataType::Timestamp(TimestampUnit::Milli) | DataType::TimestampLtz(TimestampUnit::Milli) => {}
            other => return Err(format!("{what}: column {index} is {other}, not a timestamp of milliseconds")),
        }
    }
    Ok(())
}

pub(super) fn check_zone(zone: Option<&str>, ltz: bool) -> ValidationResult {
    match zone {
        Some(zone) if !ltz => {
            Err(format!("the windows are in time zone {zone}, but the time column is not TIMESTAMP_LTZ"))
        }
        Some(zone) => ZoneRules::parse(zone).map(drop),
        None => Ok(()),
    }
}

/// The time zone's contribution to the string that an operator id is hashed from, because windows in different zones
/// cannot share state. Empty for UTC, so that older ids stay the same.
pub fn zone_identity(zone: Option<&str>) -> String {
    zone.filter(|zone| *zone != "UTC").map_or_else(String::new, |zone| format!(" in {zone}"))
}

/// The types of window_start, window_end and window_time. `ltz`: the time column is TIMESTAMP_LTZ. `local`: the windows
/// are aligned to a time zone.
pub fn bound_types(ltz: bool, local: bool) -> [DataType; 3] {
    let of = |ltz| {
        if ltz { DataType::TimestampLtz(TimestampUnit::Milli) } else { DataType::Timestamp(TimestampUnit::Milli) }
    };
    [of(ltz && !local), of(ltz && !local), of(ltz)]
}

/// `TUMBLE(10 s)`, `HOP(2 s, 10 s)` (slide, size, as SQL orders them), `CUMULATE(1 min, 1 h)`, `SESSION(10 s)`.
impl fmt::Display for WindowKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let WindowKind::Attached { start, end } = self {
            return write!(f, "ATTACHED(${start}, ${end})");
        }
        if let Some(calendar) = self.calendar() {
            return calendar.fmt(f);
        }
        let (name, lengths, offset_ms) = self.to_sql();
        let lengths = lengths.into_iter().map(duration).collect::<Vec<_>>().join(", ");
        match offset_ms {
            0 => write!(f, "{name}({lengths})"),
            ms => write!(f, "{name}({lengths}, offset {})", duration(ms)),
        }
    }
}
