//! Tracks which columns are time attributes or window bounds, and what a consumer accepts from its input.

use ef_proto::plan::WindowKind;

/// Whether a column is a time attribute, a window bound, or a plain column.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ColumnTimeRole {
    #[default]
    Plain,
    /// The event time column, on which the source's watermark is defined.
    Rowtime,
    /// `window_start`.
    Start,
    /// `window_end`.
    End,
    /// `window_time`: the time attribute of rows with windows.
    WindowTime,
}

/// The roles of the columns that a window adds to its rows: `window_start`, `window_end` and `window_time`.
pub const WINDOW_ROLES: [ColumnTimeRole; 3] = [ColumnTimeRole::Start, ColumnTimeRole::End, ColumnTimeRole::WindowTime];

impl ColumnTimeRole {
    pub const fn is_time_attribute(self) -> bool {
        matches!(self, ColumnTimeRole::Rowtime | ColumnTimeRole::WindowTime)
    }

    pub fn is_window_column(self) -> bool {
        WINDOW_ROLES.contains(&self)
    }
}

/// The definition of the windows to which a relation's rows are assigned, as in its `window_start` and `window_end`
/// columns.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RelationWindowing {
    /// The definition of the window TVF.
    pub window: WindowKind,
    pub is_processing_time: bool,
    /// The time zone of the windows. None: UTC, or the time column has no zone.
    pub zone: Option<String>,
}

/// A window TVF may read a changelog only directly under a GROUP BY. The GROUP BY grants that permission while it
/// lowers its input, and the TVF reports whether it has used it.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub enum UpdatingWindow {
    /// A window TVF over a changelog is an error here.
    #[default]
    Refused,
    /// The node feeds a GROUP BY, through projections and filters only.
    Accepted,
    /// The GROUP BY's input has turned out to be a window TVF over a changelog.
    Found,
}

/// When a bounded query emits only its final answer. Each case includes those before it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum FinalAnswer {
    /// For subqueries, and for targets that need event time.
    #[default]
    Never,
    /// If it has an ORDER BY that no stream can follow.
    IfSorted,
    /// If it updates rows, because its target takes only insertions.
    IfUpdating,
    /// If it has any ORDER BY.
    Requested,
}
