//! Window arithmetic: time is cut into slices so that every window consists of whole consecutive slices, and each row
//! belongs to one slice. Times are in milliseconds; windows and slices are `[start, end)`.
//!
//! For example, HOP windows of 10 minutes that start every 4 have slices of 2 minutes, the greatest common divisor.

use ef_proto::plan::{CalendarWindows, WindowGrid, WindowKind};

/// HOP windows of at most this many slides are merged from all their slices.
const OVERLAP_MAX: i64 = 6;

/// Maps times to slices and slices to windows, for TUMBLE, HOP and CUMULATE. A slice is identified by its end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WindowSlicer {
    /// The length in milliseconds of a slice, the unit of time of which windows are composed.
    slice_ms: i64,
    /// The distance between consecutive window ends.
    step: i64,
    /// The window length; for CUMULATE, the maximum length.
    size: i64,
    offset: i64,
    cumulate: bool,
    /// Windows of months have their own arithmetic.
    calendar: Option<CalendarWindows>,
}

impl WindowSlicer {
    /// Returns None for windows that cannot be cut into slices: SESSION windows, and those that an
    /// upstream operator has assigned.
    pub fn from_window(window: &WindowKind) -> Option<WindowSlicer> {
        let WindowGrid { size_ms: size, step_ms: step, offset_ms: offset, cumulates: cumulate } = window.grid()?;
        Some(WindowSlicer { slice_ms: gcd(size, step), step, size, offset, cumulate, calendar: window.calendar() })
    }

    /// Rounds `time` down to `offset` plus a multiple of `unit`.
    fn floor_to_grid(&self, time: i64, unit: i64) -> i64 {
        let since_offset = time.saturating_sub(self.offset);
        since_offset.saturating_sub(since_offset.rem_euclid(unit)).saturating_add(self.offset)
    }

    /// The length of every slice. None for calendar windows.
    pub fn slice_length(&self) -> Option<i64> {
        self.calendar.is_none().then_some(self.slice_ms)
    }

    /// The end of the window slice that contains `time`.
    pub fn slice_end(&self, time: i64) -> i64 {
        if let Some(calendar) = &self.calendar {
            return calendar.slice_end(time);
        }
        self.floor_to_grid(time, self.slice_ms).saturating_add(self.slice_ms)
    }

    /// The start of the window slice that ends at `end`.
    pub fn slice_start(&self, end: i64) -> i64 {
        if let Some(calendar) = &self.calendar {
            return calendar.slice_start(end);
        }
        end.saturating_sub(self.slice_ms)
    }

    /// End of the last window that contains the slice; None when it lies between two windows (slide > size).
    pub fn last_window_end(&self, slice_end: i64) -> Option<i64> {
        if let Some(calendar) = &self.calendar {
            return Some(calendar.last_window_end(slice_end));
        }
        // The last window is the last to start at or before the slice.
        let distance_between_starts = if self.cumulate { self.size } else { self.step };
        let slice_start = slice_end.saturating_sub(self.slice_ms);
        let end = self.floor_to_grid(slice_start, distance_between_starts).saturating_add(self.size);
        (end >= slice_end).then_some(end)
    }

    /// The end of the first window that contains the slice and has not fired (`end - 1 > fired_until`).
    pub fn next_window_end(&self, slice_end: i64, fired_until: i64) -> i64 {
        // `end - 1 > fired_until` is the same as `end >= fired_until + 2`.
        let min_end = slice_end.max(fired_until.saturating_add(2));
        if let Some(calendar) = &self.calendar {
            return calendar.slice_end(min_end - 1);
        }
        // Round up to a window end. One window ends at `offset + size`, and all others a multiple of `step` from it.
        let reference_end = self.offset.saturating_add(self.size);
        let since_previous_end = min_end.saturating_sub(reference_end).rem_euclid(self.step);
        let until_next_end = (self.step - since_previous_end) % self.step;
        min_end.saturating_add(until_next_end)
    }

    /// Start of the window that ends at `end`.
    pub fn window_start(&self, end: i64) -> i64 {
        if let Some(calendar) = &self.calendar {
            return calendar.window_start(end);
        }
        if self.cumulate { self.floor_to_grid(end - 1, self.size) } else { end - self.size }
    }

    /// Chooses the time that divides a window's slices into older ones, which later windows drop one by one, and newer
    /// ones, which are kept as a running total. It is the start rounded up to the window size, so consecutive HOP
    /// windows share it and reuse each other's merges. Windows that overlap little are cheaper to merge from their
    /// start.
    pub fn choose_merge_pivot(&self, window_start: i64) -> i64 {
        if self.cumulate || self.calendar.is_some() || self.size / self.step <= OVERLAP_MAX {
            return window_start;
        }
        self.floor_to_grid(window_start.saturating_sub(1), self.size).saturating_add(self.size)
    }
}

fn gcd(a: i64, b: i64) -> i64 {
    if b == 0 { a } else { gcd(b, a % b) }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Naively computes the windows that contain `time`.
    fn windows_of(window: &WindowKind, time: i64) -> Vec<(i64, i64)> {
        let mut all = Vec::new();
        match *window {
            WindowKind::Tumble { size_ms, offset_ms } => {
                all.extend((-200..200).map(|k| (k * size_ms + offset_ms, (k + 1) * size_ms + offset_ms)));
            }
            WindowKind::Hop { size_ms, slide_ms, offset_ms } => {
                all.extend((-500..500).map(|k| (k * slide_ms + offset_ms, k * slide_ms + offset_ms + size_ms)));
            }
            WindowKind::Cumulate { max_ms, step_ms, offset_ms } => {
                for k in -200..200 {
                    let start = k * max_ms + offset_ms;
                    all.extend((1..=max_ms / step_ms).map(|i| (start, start + i * step_ms)));
                }
            }
            _ => {}
        }
        all.retain(|(start, end)| (*start..*end).contains(&time));
        all.sort_by_key(|(_, end)| *end);
        all
    }

    #[test]
    fn slices_at_the_ends_of_time_saturate() {
        let slicer = WindowSlicer::from_window(&WindowKind::Hop { size_ms: 10, slide_ms: 5, offset_ms: 0 }).unwrap();
        let (first, last) = (slicer.slice_end(i64::MIN), slicer.slice_end(i64::MAX));
        assert_eq!((slicer.slice_start(first), last), (i64::MIN, i64::MAX));
        assert_eq!(slicer.next_window_end(last, i64::MAX), i64::MAX);
    }

    #[test]
    fn slices_reach_exactly_the_windows_of_their_rows() {
        let windows = [
            WindowKind::Tumble { size_ms: 10, offset_ms: 3 },
            WindowKind::Hop { size_ms: 12, slide_ms: 5, offset_ms: 0 },
            WindowKind::Hop { size_ms: 10, slide_ms: 5, offset_ms: -2 },
            WindowKind::Hop { size_ms: 4, slide_ms: 10, offset_ms: 1 },
            WindowKind::Cumulate { max_ms: 20, step_ms: 5, offset_ms: 7 },
        ];
        for window in windows {
            let slicer = WindowSlicer::from_window(&window).unwrap();
            for time in -100..100 {
                let expected = windows_of(&window, time);
                let slice = slicer.slice_end(time);
                assert!(slicer.slice_start(slice) <= time && time < slice);
                let mut found = Vec::new();
                if let Some(last) = slicer.last_window_end(slice) {
                    let mut end = slicer.next_window_end(slice, i64::MIN);
                    while end <= last {
                        found.push((slicer.window_start(end), end));
                        end = slicer.next_window_end(slice, end - 1);
                    }
                }
                assert_eq!(found, expected, "{window:?} at {time}");
            }
        }
    }
}
