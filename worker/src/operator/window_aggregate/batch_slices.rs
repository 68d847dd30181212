//! Groups the rows of a batch by their window slice.

use super::pane::SliceSpan;
use super::slicer::WindowSlicer;

/// The number of a row without a slice, because its time is NULL.
const NO_SLICE: u32 = u32::MAX;

/// The slices of a batch, and the rows of each. Its buffers are reused.
#[derive(Default)]
pub struct BatchSlices {
    /// The slices in time order. Some may have no rows.
    spans: Vec<SliceSpan>,
    /// The index of each row's slice.
    numbers: Vec<u32>,
    /// The rows, ordered by slice and then by arrival.
    pub rows: Vec<u32>,
    /// Where each slice ends in `rows`.
    ends: Vec<u32>,
}

impl BatchSlices {
    /// Groups rows with any slices.
    pub fn of_spans(&mut self, spans: &[Option<SliceSpan>]) {
        self.spans.clear();
        let runs = || spans.chunk_by(|a, b| a == b);
        for span in runs().filter_map(|run| run[0]) {
            if let Err(at) = self.spans.binary_search(&span) {
                self.spans.insert(at, span);
            }
        }

        self.numbers.clear();
        for run in runs() {
            let number = run[0].and_then(|span| self.spans.binary_search(&span).ok());
            self.numbers.resize(self.numbers.len() + run.len(), number.map_or(NO_SLICE, |number| number as u32));
        }
        self.sort();
    }

    /// Groups rows by their times, without a branch that depends on their order. Returns false, and does nothing, if the
    /// slices differ in length or the times are far apart.
    pub fn of_close_times(&mut self, times: &[i64], slicer: &WindowSlicer) -> bool {
        let (least, most) =
            times.iter().fold((i64::MAX, i64::MIN), |(least, most), time| (least.min(*time), most.max(*time)));
        let is_ordinary = |time: i64| time.unsigned_abs() < 1 << 60;
        let length = slicer.slice_length().and_then(|length| u32::try_from(length).ok());
        let Some(length) = length.filter(|_| is_ordinary(least) && is_ordinary(most)) else { return false };
        let start = slicer.slice_start(slicer.slice_end(least));
        let last = u32::try_from(most.saturating_sub(start)).ok().map(|range| range / length);
        let Some(last) = last.filter(|last| start <= least && *last as usize <= times.len()) else { return false };
        let span = |number: i64| (start + (number + 1) * i64::from(length), start + number * i64::from(length));
        self.spans.clear();
        self.spans.extend((0..=i64::from(last)).map(span));
        self.numbers.clear();
        match last {
            0 => self.numbers.resize(times.len(), 0),
            _ => self.numbers.extend(times.iter().map(|time| (time - start) as u32 / length)),
        }

        self.sort();
        true
    }

    /// A counting sort of the rows by slice.
    fn sort(&mut self) {
        let BatchSlices { spans, numbers, rows, ends } = self;
        rows.clear();
        ends.clear();
        if spans.len() == 1 && !numbers.contains(&NO_SLICE) {
            rows.extend(0..numbers.len() as u32);
            return ends.push(rows.len() as u32);
        }

        ends.resize(spans.len(), 0);
        let ends = ends.as_mut_slice();
        let mut total = 0;
        numbers.iter().for_each(|number| ends.get_mut(*number as usize).into_iter().for_each(|count| *count += 1));
        ends.iter_mut().for_each(|end| total += std::mem::replace(end, total));
        rows.resize(total as usize, 0);
        for (number, row) in numbers.iter().zip(0..) {
            if let Some(end) = ends.get_mut(*number as usize) {
                rows[*end as usize] = row;
                *end += 1;
            }
        }
    }

    /// The slices that have rows, each with its part of [`BatchSlices::rows`].
    pub fn iter(&self) -> impl Iterator<Item = (SliceSpan, std::ops::Range<usize>)> {
        let ranges =
            self.ends.iter().scan(0, |start, end| Some(std::mem::replace(start, *end as usize)..*end as usize));
        self.spans.iter().copied().zip(ranges).filter(|(_, rows)| !rows.is_empty())
    }
}
