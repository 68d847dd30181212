//! What an operator and its task exchange about time, besides watermarks. Times are in milliseconds since the epoch.

use ef_proto::rpc::LateRow;

/// An operator's position in event time, and its need for the clock. The default is that of an operator that emits its
/// results at once.
#[derive(Clone, Copy, Debug)]
pub struct TimeStatus {
    /// For an operator that generates rows to fill gaps in time: the next watermark at which it does so. The task
    /// advances a large watermark jump in such steps, so that downstream operators need not buffer all generated rows
    /// at once.
    pub next_watermark_step: Option<i64>,
    /// The earliest time at which `on_input_caught_up` has anything to do, or a window fires.
    pub oldest_buffered_ms: Option<i64>,
    /// The end of the last window that can have no further result. It may be after the watermark, because windows also
    /// close by the clock while the input is idle.
    pub windows_closed_until_ms: Option<i64>,
    pub newest_result: NewestResult,
    /// Output rows can be this much older than the input's watermark. The task lowers the forwarded watermark by it.
    pub watermark_delay_ms: u64,
    /// The highest watermark that the task may forward, because results with this time may still follow.
    pub watermark_limit: i64,
    /// A watermark for the checkpoint to store beside the operator's state; see [`RestoredTime::watermark`].
    pub watermark_to_store: Option<i64>,
    /// Whether the task must call `on_clock`, for another reason than the expiry of the operator's `keyed_state`.
    pub needs_clock_ticks: bool,
    /// Whether results are due at exact processing times. Other operators get fewer ticks while their input is silent.
    pub has_processing_timers: bool,
    /// Whether rows wait for an external system. `on_clock` must emit their results when they arrive.
    pub has_pending_results: bool,
    pub untimely: UntimelyRowCounts,
}

impl Default for TimeStatus {
    fn default() -> TimeStatus {
        TimeStatus {
            next_watermark_step: None,
            oldest_buffered_ms: None,
            windows_closed_until_ms: None,
            newest_result: NewestResult::AtLeastInput(i64::MIN),
            watermark_delay_ms: 0,
            watermark_limit: i64::MAX,
            watermark_to_store: None,
            needs_clock_ticks: false,
            has_processing_timers: false,
            has_pending_results: false,
            untimely: UntimelyRowCounts::default(),
        }
    }
}

/// The event time that an operator's output has reached at the end of its input.
#[derive(Clone, Copy, Debug)]
pub enum NewestResult {
    /// The later of this time and that of the newest input row.
    AtLeastInput(i64),
    /// This time, whatever the input's. None: there was no result.
    At(Option<i64>),
}

impl NewestResult {
    pub fn compute_time_ms(self, newest_input_ms: i64) -> Option<i64> {
        match self {
            NewestResult::AtLeastInput(time_ms) => Some(time_ms.max(newest_input_ms)),
            NewestResult::At(time_ms) => time_ms,
        }
    }
}

/// The times from which an operator continues.
#[derive(Clone, Copy, Debug)]
pub struct RestoredTime {
    /// The lowest [`TimeStatus::watermark_to_store`] of the checkpointed subtasks, or the highest for `SET_EVENT_TIME`
    /// and process table functions.
    pub watermark: Option<i64>,
    /// The worker's clock, if the operator's time is read from it. If that was ahead at the checkpoint, the operator
    /// goes back to the present, so that new rows are not late.
    pub clock_ms: Option<i64>,
}

/// Counters of rows that were late or had a NULL time. Like the input and output row counts, they are not restored from
/// a checkpoint.
#[derive(Clone, Copy, Debug, Default)]
pub struct UntimelyRowCounts {
    /// Number of rows that were too late for all their windows.
    pub late_rows: u64,
    /// The first late row.
    pub first_late: Option<LateRow>,
    /// Number of rows without a window because their time was NULL.
    pub null_time_rows: u64,
}

impl UntimelyRowCounts {
    /// Counts late rows, whose window had already ended at watermark `event_time_ms`.
    pub fn count_late(&mut self, rows: u64, window_end_ms: i64, event_time_ms: i64) {
        self.late_rows += rows;
        self.first_late.get_or_insert(LateRow { window_end_ms, event_time_ms });
    }
}
