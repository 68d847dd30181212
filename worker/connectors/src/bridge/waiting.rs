//! Tracks how much of a site's log waits for the parent site, and since when. No I/O.
//!
//! Samples of the log's past are kept in a short list. When the list is full, every second sample is dropped, and each
//! later sample covers twice as many chunks. So the result is exact while the backlog is small, and never too low.

use std::collections::VecDeque;

const MOMENTS: usize = 1024;

/// The position of a site's log of outgoing rows at one point in time.
#[derive(Clone, Copy, Debug)]
struct BacklogSample {
    at_ms: u64,
    /// The number of the first log record that this sample covers.
    first: u64,
    /// Rows written to the log before this sample's first record; likewise for `bytes`.
    rows: u64,
    bytes: u64,
}

/// Estimates the rows and bytes in a site's log that wait for the parent site, and the age of the oldest.
#[derive(Debug, Default)]
pub struct BacklogTracker {
    moments: VecDeque<BacklogSample>,
    /// How often the sampling interval was doubled: each sample of the backlog covers 2^`doubled` chunks of the log.
    doubled: u32,
    chunks: u64,
    rows: u64,
    bytes: u64,
}

impl BacklogTracker {
    /// Records that a chunk was written to the log.
    pub fn written(&mut self, first: u64, rows: u64, bytes: u64, at_ms: u64) {
        if self.chunks == 0 {
            if self.moments.len() == MOMENTS {
                let mut keeps = false;
                self.moments.retain(|_| {
                    keeps = !keeps;
                    keeps
                });
                self.doubled += 1;
            }
            self.moments.push_back(BacklogSample { at_ms, first, rows: self.rows, bytes: self.bytes });
        }

        self.chunks = (self.chunks + 1) % (1 << self.doubled);
        (self.rows, self.bytes) = (self.rows + rows, self.bytes + bytes);
    }

    /// Removes the records before `next` from the backlog.
    pub fn released(&mut self, next: u64) {
        while self.moments.get(1).is_some_and(|second| second.first <= next) {
            self.moments.pop_front();
        }
        if self.moments.len() == 1 {
            (self.doubled, self.chunks) = (0, 0);
        }
    }

    /// The backlog between log records `released` and `end`: its rows, its bytes, and the time of its oldest row.
    pub fn since(&self, released: u64, end: u64) -> (u64, u64, u64) {
        let at = self.moments.partition_point(|moment| moment.first <= released).saturating_sub(1);
        // Skips chunks without rows.
        let rows = self.moments.get(at).map_or(0, |moment| moment.rows);
        let oldest = self.moments.range(at..).take_while(|moment| moment.rows == rows).last();
        match oldest.filter(|_| released < end) {
            Some(oldest) if self.rows > oldest.rows => {
                (self.rows - oldest.rows, self.bytes - oldest.bytes, oldest.at_ms.max(1))
            }
            _ => (0, 0, 0),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_waits_is_counted_from_the_oldest_record_that_is_not_released() {
        let mut waiting = BacklogTracker::default();
        assert_eq!(waiting.since(0, 0), (0, 0, 0));
        for chunk in 0..5 {
            waiting.written(chunk * 10, 10, 100, 1000 + chunk);
        }
        assert_eq!(waiting.since(0, 50), (50, 500, 1000));
        waiting.released(25);
        assert_eq!(waiting.since(25, 50), (30, 300, 1002), "the chunk with record 25 is not released whole");
        waiting.released(50);
        assert_eq!(waiting.since(50, 50), (0, 0, 0));
        waiting.written(50, 0, 40, 2000);
        assert_eq!(waiting.since(50, 51), (0, 0, 0), "a chunk without rows");
        waiting.written(51, 2, 40, 3000);
        assert_eq!(waiting.since(50, 53), (2, 40, 3000));
    }

    #[test]
    fn list_stays_short_and_its_answer_is_never_too_small() {
        let mut waiting = BacklogTracker::default();
        (0..100_000).for_each(|row| waiting.written(row, 1, 1, row));
        assert!(waiting.moments.len() <= MOMENTS);
        waiting.released(60_000);
        let (rows, bytes, since_ms) = waiting.since(60_000, 100_000);
        assert!((40_000..41_000).contains(&rows) && rows == bytes && since_ms <= 60_000, "{rows} since {since_ms}");
    }
}
