//! Groups the rows of a batch by slice, so that each slice's accumulators are updated once per batch. A slice is one of
//! the consecutive time spans of which windows are composed.
//!
//! With slices of 10 ms, the times `[12, 3, 15]` give the spans `0..10` and `10..20`, `rows = [1, 0, 2]` and `ends =
//! [1, 3]`.

use super::slice_state::TimeSpan;
use super::slicer::WindowSlicer;

/// The slice index of a row without a slice, because its time is NULL.
const NO_SLICE: u32 = u32::MAX;

/// Slice arithmetic cannot overflow for times of a smaller magnitude.
const SAFE_TIME_LIMIT: u64 = 1 << 60;

/// The slices of a batch, and the rows of each. Its buffers are reused.
#[derive(Default)]
pub struct BatchSlices {
    /// The slices in time order. Some may have no rows.
    spans: Vec<TimeSpan>,
    /// The index of each row's slice.
    slice_by_row: Vec<u32>,
    /// The rows, ordered by slice and then by arrival.
    pub rows: Vec<u32>,
    /// Where each slice ends in `rows`.
    ends: Vec<u32>,
}

impl BatchSlices {
    /// Groups rows whose slices are given, one for each row.
    pub fn group_rows_by_span(&mut self, row_spans: &[Option<TimeSpan>]) {
        // Neighboring rows mostly have the same slice, so each run of them is looked up once.
        let runs = row_spans.chunk_by(|a, b| a == b);

        self.spans.clear();
        for span in runs.clone().filter_map(|run| run[0]) {
            if let Err(index) = self.spans.binary_search(&span) {
                self.spans.insert(index, span);
            }
        }

        self.slice_by_row.clear();
        for run in runs {
            let index = run[0].and_then(|span| self.spans.binary_search(&span).ok());
            self.slice_by_row.resize(self.slice_by_row.len() + run.len(), index.map_or(NO_SLICE, |index| index as u32));
        }
        self.sort_rows_by_slice();
    }

    /// Groups a batch whose rows all have the same slice.
    pub fn assign_all_rows(&mut self, span: TimeSpan, row_count: usize) {
        self.spans.clear();
        self.spans.push(span);
        self.slice_by_row.clear();
        self.slice_by_row.resize(row_count, 0);
        self.sort_rows_by_slice();
    }

    /// The fast path: finds each row's slice by one division, at the same speed for rows in any order. Returns false,
    /// and does nothing, if the slices differ in length or the times are far apart.
    pub fn try_group_rows_by_time(&mut self, times: &[i64], slicer: &WindowSlicer) -> bool {
        let Some(Ok(slice_length)) = slicer.slice_length().map(u32::try_from) else { return false };
        let (min_time, max_time) =
            times.iter().fold((i64::MAX, i64::MIN), |(min, max), time| (min.min(*time), max.max(*time)));
        if min_time.unsigned_abs() >= SAFE_TIME_LIMIT || max_time.unsigned_abs() >= SAFE_TIME_LIMIT {
            return false;
        }

        let first_start = slicer.slice_start(slicer.slice_end(min_time));
        let Ok(time_range) = u32::try_from(max_time.saturating_sub(first_start)) else { return false };
        let last_index = time_range / slice_length;
        // Every slice in the time range is listed, even an empty one. That does not pay with more slices than rows.
        if first_start > min_time || last_index as usize > times.len() {
            return false;
        }

        self.spans.clear();
        self.spans.extend((0..=i64::from(last_index)).map(|index| {
            let start = first_start + index * i64::from(slice_length);
            TimeSpan { start, end: start + i64::from(slice_length) }
        }));

        self.slice_by_row.clear();
        if last_index == 0 {
            self.slice_by_row.resize(times.len(), 0);
        } else {
            self.slice_by_row.extend(times.iter().map(|time| (time - first_start) as u32 / slice_length));
        }

        self.sort_rows_by_slice();
        true
    }

    /// A counting sort of the rows by slice.
    fn sort_rows_by_slice(&mut self) {
        let BatchSlices { spans, slice_by_row, rows, ends } = self;
        rows.clear();
        ends.clear();
        // Usually all rows are in the same slice, and there is nothing to sort.
        if spans.len() == 1 && !slice_by_row.contains(&NO_SLICE) {
            rows.extend(0..slice_by_row.len() as u32);
            ends.push(rows.len() as u32);
            return;
        }

        // Count the rows of each slice. `NO_SLICE` is out of bounds, so those rows are skipped.
        ends.resize(spans.len(), 0);
        let counts = ends.as_mut_slice();
        for slice in slice_by_row.iter() {
            if let Some(count) = counts.get_mut(*slice as usize) {
                *count += 1;
            }
        }

        // Replace each count by the slice's start. Placing its rows then moves that to its end.
        let next_positions = counts;
        let mut total = 0;
        for position in next_positions.iter_mut() {
            let count = std::mem::replace(position, total);
            total += count;
        }

        rows.resize(total as usize, 0);
        for (slice, row) in slice_by_row.iter().zip(0..) {
            if let Some(position) = next_positions.get_mut(*slice as usize) {
                rows[*position as usize] = row;
                *position += 1;
            }
        }
    }

    /// The slices that have rows, each with its part of [`BatchSlices::rows`].
    pub fn iter(&self) -> impl Iterator<Item = (TimeSpan, std::ops::Range<usize>)> {
        let mut start = 0;
        self.spans.iter().zip(&self.ends).filter_map(move |(span, end)| {
            let rows = start..*end as usize;
            start = rows.end;
            if rows.is_empty() { None } else { Some((*span, rows)) }
        })
    }
}
