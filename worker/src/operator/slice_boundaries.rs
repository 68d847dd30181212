//! Event time for operators that generate rows to fill gaps in their input: the instants at which they emit, and how
//! far they have come.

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
    pub fn of(window: &WindowKind, zone: Option<&str>) -> Result<Option<SliceBoundaries>> {
        let zone = zone.map_or(Ok(ZoneRules::Fixed(0)), ZoneRules::parse).map_err(Error::invalid)?;
        Ok(WindowSlicer::of(window).map(|slicer| SliceBoundaries { slicer, zone }))
    }

    /// The first boundary after this instant. A daylight saving change is also a boundary, because the times before and
    /// after it may belong to different slices.
    pub fn after(&self, instant: i64) -> i64 {
        let offset = self.zone.offset_ms(instant);
        let end = self.slicer.slice_end(instant.saturating_add(offset)).saturating_sub(offset);
        let mut same = instant;
        let mut changed = end.saturating_sub(1);
        if self.zone.offset_ms(changed) == offset {
            return end;
        }
        while changed - same > 1 {
            let middle = same + (changed - same) / 2;
            if self.zone.offset_ms(middle) == offset { same = middle } else { changed = middle }
        }
        changed
    }

    /// The last boundary at or before this instant.
    pub fn until(&self, instant: i64) -> i64 {
        let offset = self.zone.offset_ms(instant);
        let start = self.slicer.slice_start(self.slicer.slice_end(instant.saturating_add(offset)));
        // The UTC offset may have changed since the slice started.
        let mut border = start.saturating_sub(offset.max(self.zone.offset_ms(start.saturating_sub(offset))));
        while let Some(next) = Some(self.after(border)).filter(|next| (border + 1..=instant).contains(next)) {
            border = next;
        }
        border
    }

    /// The first instant after this one at which local time reaches the end of a slice or jumps over it.
    pub fn shown_after(&self, instant: i64) -> i64 {
        let mut border = instant;
        loop {
            border = self.after(border);
            let slice = |instant: i64| self.slicer.slice_end(self.zone.wall_ms(instant));
            let is_shown = self.slicer.slice_start(slice(border)) == self.zone.wall_ms(border);
            if border == i64::MAX || is_shown || slice(border) > slice(border - 1) {
                return border;
            }
        }
    }
}

/// Builds a timestamp column of type `ty` from milliseconds.
pub fn timestamps(times_ms: impl Iterator<Item = i64>, ty: &Arrow) -> ArrayRef {
    let ticks = |per_milli: i64| times_ms.map(move |time| time.saturating_mul(per_milli));
    match ty {
        Arrow::Timestamp(TimeUnit::Nanosecond, _) => {
            Arc::new(TimestampNanosecondArray::from_iter_values(ticks(1_000_000)).with_data_type(ty.clone()))
        }
        Arrow::Timestamp(TimeUnit::Microsecond, _) => {
            Arc::new(TimestampMicrosecondArray::from_iter_values(ticks(1_000)).with_data_type(ty.clone()))
        }
        _ => Arc::new(TimestampMillisecondArray::from_iter_values(ticks(1)).with_data_type(ty.clone())),
    }
}
