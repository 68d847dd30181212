//! Makes a task read a broadcast table before the stream that is joined with it, so that the first rows' results do not
//! depend on which channel is faster.
//!
//! The stream normally waits in its channels. If that backpressure could reach the table's sources, it waits in a
//! buffer. The buffer is never part of a checkpoint, because those sources take none before their end.
//!
//! There are two halves: [`BroadcastPreload`] runs in the join's task, and [`TableLoad`] in the table's source task.

use crate::error::{Error, Result};
use crate::frame::{END_OF_TIME, StreamElement};
use std::collections::VecDeque;

/// An unbounded broadcast table counts as loaded when it has sent rows and then none for this long.
const SILENT_MS: i64 = 500;
/// An unbounded broadcast table that has sent no rows counts as loaded after this long.
const EMPTY_MS: i64 = 5_000;
/// A bounded broadcast table counts as blocked when it has sent nothing for this long while the buffer is full.
const BLOCKED_MS: i64 = 30_000;
/// The most time that counts between two ticks. A longer gap means that the clock jumped or the process was suspended.
const INTERVAL_MS_MAX: i64 = 1_000;

/// How the join's task detects that it has read the initial rows of a broadcast table.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum TableEnd {
    /// The table is unbounded, and counts as loaded when no rows have arrived for a while.
    #[default]
    Silence,
    /// The table is unbounded, and is read from its beginning. A pause may just mean that its source is disconnected,
    /// so the join waits for the source's first barrier; see [`TableLoad`].
    Barrier,
    /// Like `Barrier`, but the waiting stream may block the table's source and its barrier. So a pause after the first
    /// rows also ends the wait.
    BarrierWithSharedSource,
    /// The table is bounded.
    Bounded,
    /// The table is bounded, but its sources also feed operators that may be waiting for this task.
    BoundedWithSharedSource,
}

/// Decides when the source of an unbounded broadcast table has read the existing rows. It holds its first barrier back
/// until then, because a barrier ends the join's wait.
pub struct TableLoad {
    last_tick_ms: Option<i64>,
    /// The time left until the table counts as loaded in any case, even if it is empty or rows keep arriving.
    remaining_ms: i64,
    /// The time since the last rows, once there were any.
    silent_ms: Option<i64>,
}

impl TableLoad {
    pub fn new(checkpoint_timeout_ms: u64) -> TableLoad {
        TableLoad {
            last_tick_ms: None,
            remaining_ms: EMPTY_MS.min((checkpoint_timeout_ms / 2) as i64),
            silent_ms: None,
        }
    }

    pub fn record_rows(&mut self) {
        self.silent_ms = Some(0);
    }

    /// Time does not count while the source is disconnected or is not polled.
    pub fn skip_elapsed_time(&mut self, now_ms: i64) {
        self.last_tick_ms = Some(now_ms);
    }

    /// Returns whether the table counts as loaded.
    pub fn advance_clock_and_check_loaded(&mut self, now_ms: i64) -> bool {
        let elapsed_ms = take_elapsed_ms(&mut self.last_tick_ms, now_ms);
        self.remaining_ms -= elapsed_ms;
        self.silent_ms = self.silent_ms.map(|silent_ms| silent_ms + elapsed_ms);

        self.remaining_ms <= 0 || self.silent_ms.is_some_and(|silent_ms| silent_ms >= SILENT_MS)
    }
}

/// The time since the previous call, which `last_call_ms` remembers.
fn take_elapsed_ms(last_call_ms: &mut Option<i64>, now_ms: i64) -> i64 {
    let previous_ms = last_call_ms.replace(now_ms).unwrap_or(now_ms);
    (now_ms - previous_ms).clamp(0, INTERVAL_MS_MAX)
}

/// Blocks a task's other input channels until the broadcast table is loaded.
pub struct BroadcastPreload {
    /// For each channel, whether it carries the broadcast table and more of its rows may follow. Empty once the table
    /// is loaded.
    loading_channels: Vec<bool>,
    table_end: TableEnd,
    last_tick_ms: Option<i64>,
    /// The time since the last rows of the table, or since the last buffered frame (stream element).
    silent_ms: i64,
    has_rows: bool,
    /// For each channel, its buffered frames with their numbers in the order of arrival.
    buffered_frames: Vec<VecDeque<(u64, StreamElement)>>,
    next_frame_number: u64,
    /// 0 if the buffer is full or not used, so that the stream waits in its channels.
    free_buffer_bytes: usize,
}

impl BroadcastPreload {
    /// Creates the state. `table_channels` marks the channels that carry the broadcast table.
    pub fn new(table_channels: Vec<bool>, end: TableEnd, buffer_bytes: usize) -> BroadcastPreload {
        BroadcastPreload {
            loading_channels: if table_channels.contains(&true) { table_channels } else { Vec::new() },
            table_end: end,
            last_tick_ms: None,
            silent_ms: 0,
            has_rows: false,
            buffered_frames: Vec::new(),
            next_frame_number: 0,
            free_buffer_bytes: if end == TableEnd::BoundedWithSharedSource { buffer_bytes } else { 0 },
        }
    }

    pub fn is_table_loaded(&self) -> bool {
        self.loading_channels.is_empty()
    }

    /// Whether the frames of this channel must not reach the join yet.
    pub fn must_wait_for_table(&self, channel: usize) -> bool {
        !self.is_table_loaded() && !self.loading_channels[channel]
    }

    /// Whether the task must not read from this channel yet.
    pub fn is_channel_blocked(&self, channel: usize) -> bool {
        self.must_wait_for_table(channel) && !self.has_buffer_space()
    }

    fn has_buffer_space(&self) -> bool {
        self.free_buffer_bytes > 0
    }

    pub fn buffer_frame(&mut self, channel: usize, frame: StreamElement) {
        let row_bytes = if let StreamElement::Data(batch) = &frame { batch.get_array_memory_size() } else { 0 };
        self.free_buffer_bytes = self.free_buffer_bytes.saturating_sub(size_of::<StreamElement>() + row_bytes);
        self.silent_ms = 0;

        self.buffered_frames.resize_with(self.loading_channels.len(), VecDeque::new);
        // Drop a buffered idle status that this frame ends. Acting on it later could make rows late.
        self.buffered_frames[channel].pop_back_if(|(_, last)| last.is_outdated([&frame].into_iter()));
        self.buffered_frames[channel].push_back((self.next_frame_number, frame));
        self.next_frame_number += 1;
    }

    /// Once the table is loaded, takes the oldest buffered frame of a channel that is not blocked.
    pub fn take_buffered_frame(&mut self, is_blocked: impl Fn(usize) -> bool) -> Option<(usize, StreamElement)> {
        let channel = (0..self.buffered_frames.len())
            .filter(|channel| {
                !self.buffered_frames[*channel].is_empty() && self.is_table_loaded() && !is_blocked(*channel)
            })
            .min_by_key(|channel| self.buffered_frames[*channel].front().map(|(number, _)| *number))?;
        self.buffered_frames[channel].pop_front().map(|(_, frame)| (channel, frame))
    }

    /// Updates the progress of loading with a frame from one of the table's channels.
    pub fn record_frame(&mut self, channel: usize, frame: &StreamElement) {
        if self.is_table_loaded() {
            return;
        }

        match frame {
            StreamElement::Data(_) => {
                self.silent_ms = 0;
                self.has_rows = true;
            }
            StreamElement::Watermark(END_OF_TIME) | StreamElement::End => self.loading_channels[channel] = false,
            // Only a generator with a rate limit sends a barrier before its end. Its later rows are changes of the
            // table.
            StreamElement::Barrier(_)
                if matches!(self.table_end, TableEnd::Bounded | TableEnd::BoundedWithSharedSource) =>
            {
                self.loading_channels[channel] = false
            }
            // Stop waiting for the broadcast table, because a barrier can only be aligned if the other channels are
            // read.
            StreamElement::Barrier(_) => self.loading_channels.clear(),
            StreamElement::Watermark(_) | StreamElement::Settled(_) | StreamElement::Idle(_) => {}
        }
        if !self.loading_channels.contains(&true) {
            self.loading_channels.clear();
        }
    }

    /// Marks an unbounded table as loaded after enough silence. Fails on a deadlock: the buffer is full, and the
    /// waiting stream blocks the table's sources.
    pub fn on_clock(&mut self, now_ms: i64) -> Result<()> {
        if self.is_table_loaded() {
            return Ok(());
        }

        self.silent_ms += take_elapsed_ms(&mut self.last_tick_ms, now_ms);

        if self.is_silent_long_enough() {
            self.loading_channels.clear();
        }

        let is_buffer_full = self.table_end == TableEnd::BoundedWithSharedSource && !self.has_buffer_space();
        if is_buffer_full && self.silent_ms >= BLOCKED_MS {
            return Err(Error::invalid(
                "the rows that wait for the end of the broadcast table exceed the join's share of worker.memory, and \
                 the table shares a source with them or with another query; declare that source a second time for the \
                 broadcast table alone (CREATE TABLE … LIKE), or give the worker more memory",
            ));
        }
        Ok(())
    }

    fn is_silent_long_enough(&self) -> bool {
        match self.table_end {
            TableEnd::Silence | TableEnd::BarrierWithSharedSource if self.has_rows => self.silent_ms >= SILENT_MS,
            TableEnd::Silence => self.silent_ms >= EMPTY_MS,
            // These wait for a barrier or for the table's end, however long that takes.
            TableEnd::Barrier
            | TableEnd::BarrierWithSharedSource
            | TableEnd::Bounded
            | TableEnd::BoundedWithSharedSource => false,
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
        (from_ms..=to_ms).step_by(100).for_each(|now_ms| preload.on_clock(now_ms).unwrap());
    }

    #[test]
    fn others_wait_until_a_bounded_table_is_read_however_slow_it_is() {
        let mut preload = BroadcastPreload::new(vec![false, true, true], TableEnd::Bounded, 1);
        assert!(preload.is_channel_blocked(0) && !preload.is_channel_blocked(1));

        preload.record_frame(1, &rows());
        preload.record_frame(1, &StreamElement::Watermark(END_OF_TIME));
        pass_time(&mut preload, 0, 10 * BLOCKED_MS);
        assert!(preload.is_channel_blocked(0), "the other channel has not ended");

        preload.record_frame(2, &StreamElement::End);
        assert!(!preload.is_channel_blocked(0) && !preload.is_channel_blocked(1));
    }

    #[test]
    fn blocked_table_fails_after_real_time_and_not_after_a_step_of_the_clock() {
        let mut preload = BroadcastPreload::new(vec![false, true], TableEnd::BoundedWithSharedSource, 1);
        pass_time(&mut preload, 0, 2 * BLOCKED_MS);
        assert!(!preload.is_channel_blocked(0), "the buffer has space");

        preload.buffer_frame(0, rows());
        preload.on_clock(-3_600_000).unwrap();
        pass_time(&mut preload, 0, BLOCKED_MS - INTERVAL_MS_MAX - 100);
        assert!(preload.is_channel_blocked(0));
        assert!(preload.on_clock(BLOCKED_MS).unwrap_err().message.contains("a second time"));
    }

    #[test]
    fn unbounded_table_counts_as_loaded_once_it_is_silent() {
        let mut first = BroadcastPreload::new(vec![false, true], TableEnd::Silence, 1);
        pass_time(&mut first, 0, EMPTY_MS - 100);
        assert!(first.is_channel_blocked(0));
        first.record_frame(1, &rows());
        first.on_clock(EMPTY_MS + 1).unwrap();
        assert!(first.is_channel_blocked(0), "it has just begun");
        first.on_clock(EMPTY_MS + SILENT_MS).unwrap();
        assert!(!first.is_channel_blocked(0));

        let mut empty = BroadcastPreload::new(vec![false, true], TableEnd::Silence, 1);
        pass_time(&mut empty, 0, EMPTY_MS);
        assert!(!empty.is_channel_blocked(0));
    }

    #[test]
    fn pause_after_the_first_rows_ends_the_wait_only_if_the_stream_may_block_the_barrier() {
        for (end, is_loaded) in [(TableEnd::Barrier, false), (TableEnd::BarrierWithSharedSource, true)] {
            let mut preload = BroadcastPreload::new(vec![false, true], end, 1);
            pass_time(&mut preload, 0, 2 * EMPTY_MS);
            assert!(preload.is_channel_blocked(0), "{end:?}");

            preload.record_frame(1, &rows());
            pass_time(&mut preload, 2 * EMPTY_MS, 4 * EMPTY_MS);
            assert_eq!(preload.is_table_loaded(), is_loaded, "{end:?}");

            let barrier = CheckpointBarrier { epoch: Epoch(1), completed: Epoch(0), generation: 0 };
            preload.record_frame(1, &StreamElement::Barrier(barrier));
            assert!(preload.is_table_loaded(), "{end:?}");
        }
    }

    #[test]
    fn a_barrier_is_not_held_up() {
        let mut first = BroadcastPreload::new(vec![false, true], TableEnd::Bounded, 1);
        let barrier = CheckpointBarrier { epoch: Epoch(1), completed: Epoch(0), generation: 0 };
        first.record_frame(1, &StreamElement::Barrier(barrier));
        assert!(!first.is_channel_blocked(0));
    }
}
