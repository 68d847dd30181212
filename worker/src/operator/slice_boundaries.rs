//! Computes the instants at which `RESAMPLE` and time-series aggregates emit rows: the boundaries between slices, the
//! consecutive time spans of which windows are composed.
//!
//! Slices are measured in local time, but event time is an instant (UTC milliseconds). Daylight saving makes them
//! differ: if clocks jump from 02:00 to 03:00, a slice that should end at 02:30 ends at the jump.

mod jumps;
mod progress;

pub use jumps::TimeJumps;
pub use progress::EventTimeProgress;

use super::window_aggregate::slicer::WindowSlicer;
use crate::error::{Error, Result};
use arrow_array::{ArrayRef, TimestampMicrosecondArray, TimestampMillisecondArray, TimestampNanosecondArray};
use arrow_schema::{DataType as Arrow, TimeUnit};
use ef_proto::plan::WindowKind;
use ef_proto::zone::ZoneRules;
use std::sync::Arc;

/// Computes the instants at which window slices end, in a time zone.
pub struct SliceBoundaries {
    slicer: WindowSlicer,
    zone: ZoneRules,
}

impl SliceBoundaries {
    /// Returns None if the window type has no slices.
    pub fn from_window(window: &WindowKind, zone: Option<&str>) -> Result<Option<SliceBoundaries>> {
        let zone = zone.map_or(Ok(ZoneRules::Fixed(0)), ZoneRules::parse).map_err(Error::invalid)?;
        Ok(WindowSlicer::from_window(window).map(|slicer| SliceBoundaries { slicer, zone }))
    }

    /// The first boundary after this instant. A daylight saving change is also a boundary, because the times before and
    /// after it may belong to different slices.
    pub fn next_boundary_after(&self, instant: i64) -> i64 {
        let offset = self.zone.offset_ms(instant);
        let slice_end = self.slicer.slice_end(instant.saturating_add(offset)).saturating_sub(offset);
        let last_instant = slice_end.saturating_sub(1);
        if self.zone.offset_ms(last_instant) == offset {
            return slice_end;
        }

        // The UTC offset changes within the slice. Find that instant by bisection.
        let mut before_change = instant;
        let mut after_change = last_instant;
        while after_change - before_change > 1 {
            let middle = before_change + (after_change - before_change) / 2;
            if self.zone.offset_ms(middle) == offset {
                before_change = middle;
            } else {
                after_change = middle;
            }
        }
        after_change
    }

    /// The last boundary at or before this instant.
    pub fn last_boundary_at_or_before(&self, instant: i64) -> i64 {
        let offset = self.zone.offset_ms(instant);
        let local_start = self.slicer.slice_start(self.slicer.slice_end(instant.saturating_add(offset)));

        // The UTC offset may have changed since the slice started, so begin with the earlier candidate.
        let offset_at_start = self.zone.offset_ms(local_start.saturating_sub(offset));
        let mut boundary = local_start.saturating_sub(offset.max(offset_at_start));
        loop {
            let next = self.next_boundary_after(boundary);
            // Stop when the next boundary is after the instant, or does not advance because the time has saturated.
            if !(boundary + 1..=instant).contains(&next) {
                return boundary;
            }
            boundary = next;
        }
    }

    /// The first instant after this one at which local time reaches the end of a slice or jumps over it.
    pub fn next_local_slice_end_after(&self, instant: i64) -> i64 {
        let mut boundary = instant;
        loop {
            boundary = self.next_boundary_after(boundary);
            let local_time = self.zone.wall_ms(boundary);
            let slice_end = self.slicer.slice_end(local_time);
            if boundary == i64::MAX || self.slicer.slice_start(slice_end) == local_time {
                return boundary;
            }

            // The UTC offset changed here. That counts only if local time jumped into a later slice.
            let previous_slice_end = self.slicer.slice_end(self.zone.wall_ms(boundary - 1));
            if slice_end > previous_slice_end {
                return boundary;
            }
        }
    }
}

/// Builds a timestamp column of type `ty` from milliseconds.
pub fn build_timestamp_column(times_ms: impl Iterator<Item = i64>, ty: &Arrow) -> ArrayRef {
    let scale_times = |units_per_ms: i64| times_ms.map(move |time| time.saturating_mul(units_per_ms));
    match ty {
        Arrow::Timestamp(TimeUnit::Nanosecond, _) => {
            Arc::new(TimestampNanosecondArray::from_iter_values(scale_times(1_000_000)).with_data_type(ty.clone()))
        }
        Arrow::Timestamp(TimeUnit::Microsecond, _) => {
            Arc::new(TimestampMicrosecondArray::from_iter_values(scale_times(1_000)).with_data_type(ty.clone()))
        }
        _ => Arc::new(TimestampMillisecondArray::from_iter_values(scale_times(1)).with_data_type(ty.clone())),
    }
}
