//! Tracks which columns are time attributes or window bounds.

use ef_proto::plan::WindowKind;

/// Whether a column is a time attribute, a window bound, or a plain column.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ColumnTimeRole {
    #[default]
    Plain,
    /// The event time column, on which the source's watermark is defined.
    Rowtime,
    Start,
    End,
    /// `window_time`: the time attribute of rows with windows.
    WindowTime,
}

impl ColumnTimeRole {
    pub const fn is_time(self) -> bool {
        matches!(self, ColumnTimeRole::Rowtime | ColumnTimeRole::WindowTime)
    }
}

/// The definition of the windows to which a relation's rows are assigned, as in its `window_start` and `window_end` columns.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RelationWindowing {
    /// The definition of the window TVF.
    pub window: WindowKind,
    pub processing: bool,
    /// The time zone of the windows. None: UTC, or the time column has no zone.
    pub zone: Option<String>,
}

/// Whether the plan node that is being lowered may be a window TVF over a changelog.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub enum UpdatingWindow {
    #[default]
    Refused,
    /// The node feeds a GROUP BY, through projections and filters only.
    Accepted,
    /// It was such a TVF.
    Found,
}
