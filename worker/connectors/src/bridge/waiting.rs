//! Tracks how much of a site's log waits for the parent site, and since when. No I/O.
//!
//! Samples of the log's past are kept in a short list. When the list is full, every second sample is dropped, and each
//! later sample covers twice as many chunks. So the result is exact while the backlog is small, and never too low.

use std::collections::VecDeque;

const SAMPLES_MAX: usize = 1024;

/// The position of a site's log of outgoing rows at one point in time.
#[derive(Clone, Copy, Debug)]
struct BacklogSample {
    at_ms: u64,
    /// The number of the first log record that this sample covers.
    first_record: u64,
    /// The totals that had been written to the log before `first_record`.
    rows_before: u64,
    bytes_before: u64,
}

/// The part of a site's log that waits for the parent site. All zero if no row waits.
#[derive(Default)]
pub struct Backlog {
    pub rows: u64,
    pub bytes: u64,
    /// When the oldest waiting row was written.
    pub since_ms: u64,
}

/// Estimates the rows and bytes in a site's log that wait for the parent site, and the age of the oldest.
#[derive(Debug, Default)]
pub struct BacklogTracker {
    samples: VecDeque<BacklogSample>,
    /// How often the sampling interval was doubled: each sample of the backlog covers 2^`doublings` chunks of the log.
    doublings: u32,
    chunks_in_sample: u64,
    /// The totals written to the log, including what the parent site has acknowledged.
    total_rows: u64,
    total_bytes: u64,
}

impl BacklogTracker {
    /// Records that a chunk was written to the log.
    pub fn record_written_chunk(&mut self, first_record: u64, rows: u64, bytes: u64, at_ms: u64) {
        if self.chunks_in_sample == 0 {
            if self.samples.len() == SAMPLES_MAX {
                self.drop_every_second_sample();
            }
            self.samples.push_back(BacklogSample {
                at_ms,
                first_record,
                rows_before: self.total_rows,
                bytes_before: self.total_bytes,
            });
        }

        let chunks_per_sample: u64 = 1 << self.doublings;
        self.chunks_in_sample = (self.chunks_in_sample + 1) % chunks_per_sample;
        self.total_rows += rows;
        self.total_bytes += bytes;
    }

    fn drop_every_second_sample(&mut self) {
        let mut is_retained = false;
        self.samples.retain(|_| {
            is_retained = !is_retained;
            is_retained
        });
        self.doublings += 1;
    }

    /// Removes the records before `next` from the backlog.
    pub fn release_records_before(&mut self, next: u64) {
        while self.samples.get(1).is_some_and(|second| second.first_record <= next) {
            self.samples.pop_front();
        }

        // The backlog is small again, so return to one sample for each chunk.
        if self.samples.len() == 1 {
            self.doublings = 0;
            self.chunks_in_sample = 0;
        }
    }

    /// Estimates the backlog between log records `released` and `end`.
    pub fn estimate_backlog(&self, released: u64, end: u64) -> Backlog {
        // Find the sample that covers the first record which the parent has not acknowledged.
        let index = self.samples.partition_point(|sample| sample.first_record <= released).saturating_sub(1);

        // Skip samples that hold only watermarks, so that the age is that of the oldest row.
        let released_rows = self.samples.get(index).map_or(0, |sample| sample.rows_before);
        let oldest = self.samples.range(index..).take_while(|sample| sample.rows_before == released_rows).last();

        match oldest {
            Some(oldest) if released < end && self.total_rows > oldest.rows_before => Backlog {
                rows: self.total_rows - oldest.rows_before,
                bytes: self.total_bytes - oldest.bytes_before,
                // 0 would mean that no row waits.
                since_ms: oldest.at_ms.max(1),
            },
            _ => Backlog::default(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn estimate(tracker: &BacklogTracker, released: u64, end: u64) -> (u64, u64, u64) {
        let Backlog { rows, bytes, since_ms } = tracker.estimate_backlog(released, end);
        (rows, bytes, since_ms)
    }

    #[test]
    fn what_waits_is_counted_from_the_oldest_record_that_is_not_released() {
        let mut waiting = BacklogTracker::default();
        assert_eq!(estimate(&waiting, 0, 0), (0, 0, 0));
        for chunk in 0..5 {
            waiting.record_written_chunk(chunk * 10, 10, 100, 1000 + chunk);
        }
        assert_eq!(estimate(&waiting, 0, 50), (50, 500, 1000));
        waiting.release_records_before(25);
        assert_eq!(estimate(&waiting, 25, 50), (30, 300, 1002), "the chunk with record 25 is not released whole");
        waiting.release_records_before(50);
        assert_eq!(estimate(&waiting, 50, 50), (0, 0, 0));
        waiting.record_written_chunk(50, 0, 40, 2000);
        assert_eq!(estimate(&waiting, 50, 51), (0, 0, 0), "a chunk without rows");
        waiting.record_written_chunk(51, 2, 40, 3000);
        assert_eq!(estimate(&waiting, 50, 53), (2, 40, 3000));
    }

    #[test]
    fn list_stays_short_and_its_answer_is_never_too_small() {
        let mut waiting = BacklogTracker::default();
        (0..100_000).for_each(|row| waiting.record_written_chunk(row, 1, 1, row));
        assert!(waiting.samples.len() <= SAMPLES_MAX);
        waiting.release_records_before(60_000);
        let (rows, bytes, since_ms) = estimate(&waiting, 60_000, 100_000);
        assert!((40_000..41_000).contains(&rows) && rows == bytes && since_ms <= 60_000, "{rows} since {since_ms}");
    }
}
