//! Makes a task read a broadcast table before the stream that is joined with it, so that the first rows' results do not
//! depend on which channel is faster.

use crate::frame::{END_OF_TIME, StreamElement};

/// An unbounded broadcast table counts as loaded when it has sent rows and then none for this long.
const SILENT_MS: i64 = 500;
/// An unbounded broadcast table that has sent no rows counts as loaded after this long.
const EMPTY_MS: i64 = 5_000;
/// The wait for a bounded broadcast table that the unread stream may block ends when the table has sent nothing for this long.
const STUCK_MS: i64 = 10_000;
/// A task is woken more often than this. So a longer interval is a step of the clock, or a suspended process.
const INTERVAL_MS_MAX: i64 = 1_000;

/// How a task knows that it has a broadcast table's first version.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum TableEnd {
    /// The table is unbounded.
    #[default]
    Silence,
    /// The table is bounded.
    End,
    /// The table is bounded, but its sources also feed operators that may be waiting for this task.
    EndOrStuck,
}

/// Blocks a task's other input channels until the broadcast table is loaded.
pub struct BroadcastPreload {
    /// For each channel, whether it carries the broadcast table and more of its rows may follow.
    reading: Vec<bool>,
    end: TableEnd,
    clock_ms: Option<i64>,
    silent_ms: i64,
    has_rows: bool,
    has_given_up: bool,
}

impl BroadcastPreload {
    /// Creates the state. `shared` marks the channels that carry the broadcast table.
    pub fn new(shared: Vec<bool>, end: TableEnd) -> BroadcastPreload {
        BroadcastPreload { reading: shared, end, clock_ms: None, silent_ms: 0, has_rows: false, has_given_up: false }
    }

    pub fn is_over(&self) -> bool {
        !self.reading.contains(&true)
    }

    /// Whether the task stopped waiting for a bounded table before its end.
    pub fn has_given_up(&self) -> bool {
        self.has_given_up
    }

    /// Whether the task must not read from this channel yet.
    pub fn holds(&self, channel: usize) -> bool {
        !self.is_over() && !self.reading[channel]
    }

    pub fn record_frame(&mut self, channel: usize, frame: &StreamElement) {
        if self.is_over() {
            return;
        }
        match frame {
            StreamElement::Data(_) => {
                self.silent_ms = 0;
                self.has_rows = true;
            }
            StreamElement::Watermark(END_OF_TIME) | StreamElement::End => self.reading[channel] = false,
            // The source of a bounded table defers its barrier, so its other subtasks may still have rows.
            StreamElement::Barrier(_) if self.end != TableEnd::Silence => self.reading[channel] = false,
            // Stop waiting for the broadcast table, because a barrier can only be aligned if the other channels are read.
            StreamElement::Barrier(_) => self.reading.fill(false),
            StreamElement::Watermark(_) | StreamElement::Settled(_) | StreamElement::Idle(_) => {}
        }
        if self.is_over() {
            self.reading.fill(false);
        }
    }

    pub fn on_clock(&mut self, now_ms: i64) {
        let previous_ms = self.clock_ms.replace(now_ms).unwrap_or(now_ms);
        self.silent_ms += (now_ms - previous_ms).clamp(0, INTERVAL_MS_MAX);

        let enough_ms = match self.end {
            TableEnd::End => return,
            TableEnd::EndOrStuck => STUCK_MS,
            TableEnd::Silence if self.has_rows => SILENT_MS,
            TableEnd::Silence => EMPTY_MS,
        };
        if self.silent_ms >= enough_ms && !self.is_over() {
            self.has_given_up = self.end == TableEnd::EndOrStuck;
            self.reading.fill(false);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::frame::CheckpointBarrier;
    use arrow_array::RecordBatch;
    use arrow_schema::Schema;
    use ef_proto::ids::Epoch;
    use std::sync::Arc;

    fn rows() -> StreamElement {
        StreamElement::Data(RecordBatch::new_empty(Arc::new(Schema::empty())))
    }

    /// Wakes the task every 100 ms, beginning and ending at the given times.
    fn pass_time(preload: &mut BroadcastPreload, from_ms: i64, to_ms: i64) {
        (from_ms..=to_ms).step_by(100).for_each(|now_ms| preload.on_clock(now_ms));
    }

    #[test]
    fn others_wait_until_a_bounded_table_is_read_however_slow_it_is() {
        let mut preload = BroadcastPreload::new(vec![false, true, true], TableEnd::End);
        assert!(preload.holds(0) && !preload.holds(1));

        preload.record_frame(1, &rows());
        preload.record_frame(1, &StreamElement::Watermark(END_OF_TIME));
        pass_time(&mut preload, 0, 10 * STUCK_MS);
        assert!(preload.holds(0), "the other channel has not ended");

        preload.record_frame(2, &StreamElement::End);
        assert!(!preload.holds(0) && !preload.holds(1));
    }

    #[test]
    fn blocked_table_is_given_up_after_real_time_and_not_after_a_step_of_the_clock() {
        let mut preload = BroadcastPreload::new(vec![false, true], TableEnd::EndOrStuck);
        preload.on_clock(-3_600_000);
        preload.on_clock(0);
        assert!(preload.holds(0));

        pass_time(&mut preload, 0, STUCK_MS);
        assert!(!preload.holds(0));
    }

    #[test]
    fn unbounded_table_counts_as_loaded_once_it_is_silent() {
        let mut first = BroadcastPreload::new(vec![false, true], TableEnd::Silence);
        pass_time(&mut first, 0, EMPTY_MS - 100);
        assert!(first.holds(0));
        first.record_frame(1, &rows());
        first.on_clock(EMPTY_MS + 1);
        assert!(first.holds(0), "it has just begun");
        first.on_clock(EMPTY_MS + SILENT_MS);
        assert!(!first.holds(0));

        let mut empty = BroadcastPreload::new(vec![false, true], TableEnd::Silence);
        pass_time(&mut empty, 0, EMPTY_MS);
        assert!(!empty.holds(0));
    }

    #[test]
    fn a_barrier_is_not_held_up() {
        let mut first = BroadcastPreload::new(vec![false, true], TableEnd::End);
        let barrier = CheckpointBarrier { epoch: Epoch(1), completed: Epoch(0), generation: 0 };
        first.record_frame(1, &StreamElement::Barrier(barrier));
        assert!(!first.holds(0));
    }
}
