//! Event time for operators that generate rows to fill gaps in their input: the instants at which they emit, and how
//! far they have come.

use super::window_aggregate::slicer::WindowSlicer;
use crate::error::{Error, Result};
use crate::frame::END_OF_TIME;
use crate::time::IdleEventTime;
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

/// How far an operator has emitted rows in event time, and the time of its newest input row.
pub struct EventTimeProgress {
    /// The operator has emitted all rows up to this time.
    pub sent_ms: i64,
    /// The time of the newest row in the whole input, up to which gaps are filled when the input ends. Sources send it
    /// as their last watermark, because the row itself may go to another subtask.
    pub newest_ms: i64,
    pub watermark: i64,
    pub pause: IdleEventTime,
}

/// The format version of the operator's checkpoint blob (its non-keyed state).
const VERSION: u8 = 1;

impl EventTimeProgress {
    pub fn new() -> EventTimeProgress {
        EventTimeProgress {
            sent_ms: i64::MIN,
            newest_ms: i64::MIN,
            watermark: i64::MIN,
            pause: IdleEventTime::default(),
        }
    }

    pub fn advance(&mut self, watermark: i64) {
        self.pause.end();
        self.watermark = self.watermark.max(watermark);
        if watermark != END_OF_TIME {
            self.newest_ms = self.newest_ms.max(watermark + 1);
        }
    }

    pub fn blob(&self) -> Vec<u8> {
        let times = [self.sent_ms, self.newest_ms, self.watermark];
        [VERSION].into_iter().chain(times.into_iter().flat_map(i64::to_le_bytes)).collect()
    }

    /// Restores the progress from the checkpoint state of all old subtasks. None if any of it has an unknown format.
    pub fn restore(&mut self, blobs: &[Vec<u8>]) -> Option<()> {
        for blob in blobs {
            let ([sent, newest, watermark], []) = blob.strip_prefix(&[VERSION])?.as_chunks() else { return None };
            // Take the maximum, so that no subtask re-emits a row that an old subtask has emitted.
            self.sent_ms = self.sent_ms.max(i64::from_le_bytes(*sent));
            self.newest_ms = self.newest_ms.max(i64::from_le_bytes(*newest));
            self.watermark = self.watermark.max(i64::from_le_bytes(*watermark));
        }
        Some(())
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

/// A gap in a key's readings counts as a jump of event time if it exceeds both limits: a duration, and a number of windows.
const JUMP_MS: i64 = 5 * 365 * 86_400_000;
const JUMP_STEPS: i64 = 5_000;

/// Recognises jumps of event time by years, as when a clock that started in 1970 is set. No value is carried across them.
pub struct TimeJumps {
    /// The longest gap that is filled.
    gap_ms: i64,
    /// The time up to which the input is known to be complete. The operator may not have reached it yet.
    known_ms: i64,
    /// Number of values that were not carried across a jump.
    pub count: u64,
}

impl TimeJumps {
    /// `step_ms`: the distance between generated rows. None: all gaps are filled.
    pub fn new(step_ms: Option<i64>) -> TimeJumps {
        let gap_ms = step_ms.map_or(i64::MAX, |step_ms| step_ms.saturating_mul(JUMP_STEPS).max(JUMP_MS));
        TimeJumps { gap_ms, known_ms: i64::MIN, count: 0 }
    }

    /// Records that the input is complete up to this time.
    pub fn approach(&mut self, time_ms: i64) {
        if time_ms != END_OF_TIME {
            self.known_ms = self.known_ms.max(time_ms);
        }
    }

    /// Whether event time jumps after `from_ms`, for a key whose next reading is at `next_ms`.
    pub fn is_jump(&self, from_ms: i64, next_ms: i64) -> bool {
        next_ms.min(self.known_ms).saturating_sub(from_ms) > self.gap_ms
    }
}
