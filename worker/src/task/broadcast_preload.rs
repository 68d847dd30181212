//! Makes a task read a broadcast table before the stream that is joined with it, so that the first rows' results do not
//! depend on which channel is faster.

use crate::frame::{END_OF_TIME, StreamElement};

/// An unbounded broadcast table counts as loaded when it has sent rows and then none for this long.
const SILENT_MS: i64 = 500;
/// An unbounded broadcast table that has sent no rows counts as loaded after this long.
const EMPTY_MS: i64 = 5_000;
/// A bounded broadcast table is read to its end before the stream that is joined with it, unless it sends nothing for
/// this long: its source may itself be blocked by the unread stream.
const STUCK_MS: i64 = 10_000;

/// Blocks a task's other input channels until the broadcast table is loaded.
pub struct BroadcastPreload {
    /// For each channel, whether it carries the broadcast table and more of its rows may follow.
    reading: Vec<bool>,
    /// Whether the broadcast table is bounded.
    ends: bool,
    since_ms: Option<i64>,
    has_rows: bool,
}

impl BroadcastPreload {
    /// Creates the state. `shared` marks the channels that carry the broadcast table.
    pub fn new(shared: Vec<bool>, ends: bool) -> BroadcastPreload {
        BroadcastPreload { reading: shared, ends, since_ms: None, has_rows: false }
    }

    pub fn is_over(&self) -> bool {
        !self.reading.contains(&true)
    }

    /// Whether the task must not read from this channel yet.
    pub fn holds(&self, channel: usize) -> bool {
        !self.is_over() && !self.reading[channel]
    }

    pub fn record_frame(&mut self, channel: usize, frame: &StreamElement, now_ms: i64) {
        if self.is_over() {
            return;
        }
        match frame {
            StreamElement::Data(_) => (self.since_ms, self.has_rows) = (Some(now_ms), true),
            StreamElement::Watermark(END_OF_TIME) | StreamElement::End => self.reading[channel] = false,
            // The source of a bounded table defers its barrier, so its other subtasks may still have rows.
            StreamElement::Barrier(_) if self.ends => self.reading[channel] = false,
            // Stop waiting for the broadcast table, because a barrier can only be aligned if the other channels are read.
            StreamElement::Barrier(_) => self.reading.fill(false),
            StreamElement::Watermark(_) | StreamElement::Settled(_) | StreamElement::Idle(_) => {}
        }
        if self.is_over() {
            self.reading.fill(false);
        }
    }

    pub fn on_clock(&mut self, now_ms: i64) {
        let silent_ms = now_ms - *self.since_ms.get_or_insert(now_ms);
        let enough_ms = match self.has_rows {
            _ if self.ends => STUCK_MS,
            true => SILENT_MS,
            false => EMPTY_MS,
        };
        if silent_ms >= enough_ms {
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

    #[test]
    fn others_wait_until_the_table_is_read() {
        let mut first = BroadcastPreload::new(vec![false, true, true], true);
        first.on_clock(0);
        assert!(first.holds(0) && !first.holds(1));
        first.record_frame(1, &rows(), 10);
        first.record_frame(1, &StreamElement::Watermark(END_OF_TIME), 20);
        first.on_clock(STUCK_MS);
        assert!(first.holds(0), "the other channel has not ended");
        first.record_frame(2, &StreamElement::End, STUCK_MS);
        assert!(!first.holds(0) && !first.holds(1));
        let mut stuck = BroadcastPreload::new(vec![false, true], true);
        stuck.on_clock(0);
        stuck.on_clock(STUCK_MS);
        assert!(!stuck.holds(0));
    }

    #[test]
    fn unbounded_table_counts_as_loaded_once_it_is_silent() {
        let mut first = BroadcastPreload::new(vec![false, true], false);
        first.on_clock(0);
        first.on_clock(EMPTY_MS - 1);
        assert!(first.holds(0));
        first.record_frame(1, &rows(), EMPTY_MS - 1);
        first.on_clock(EMPTY_MS + 1);
        assert!(first.holds(0), "it has just begun");
        first.on_clock(EMPTY_MS + SILENT_MS);
        assert!(!first.holds(0));
        let mut empty = BroadcastPreload::new(vec![false, true], false);
        empty.on_clock(0);
        empty.on_clock(EMPTY_MS);
        assert!(!empty.holds(0));
    }

    #[test]
    fn a_barrier_is_not_held_up() {
        let mut first = BroadcastPreload::new(vec![false, true], true);
        first.record_frame(
            1,
            &StreamElement::Barrier(CheckpointBarrier { epoch: Epoch(1), completed: Epoch(0), generation: 0 }),
            0,
        );
        assert!(!first.holds(0));
    }
}
