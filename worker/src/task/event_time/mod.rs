//! Watermark generation for one source subtask. [`SourceEventTime`] takes the source's poll results and returns
//! [`SourceEmission`]s: the rows and watermarks that the task emits. It does no I/O and reads no clock.
//!
//! Each input partition has its own watermark, and [`partition_watermarks`] merges them. If the table declares
//! `WATERMARK FOR`, [`row_time`] computes the rows' times, ignoring those from devices with a wrong clock
//! ([`future_timestamps`]). [`WatermarkPace`] selects one of three rules for advancing the watermark.
//!
//! A source is *settled* when it has no more rows for now, and *idle* when downstream tasks need not wait for its
//! watermark. *Parked* rows are late rows that it holds back for a while ([`parked`]). A *site* is an edge deployment;
//! a source at its parent site receives the rows that it sends.

mod batch_cuts;
mod batches;
mod checkpoint;
mod future_timestamps;
mod parked;
mod partition_watermarks;
mod recent_rows;
mod row_time;
mod settling;
#[cfg(test)]
mod task_tests;
#[cfg(test)]
mod tests;
mod window_ends;

pub use parked::ParkedLateRows;
pub use window_ends::calls_current_watermark;

use crate::connector::{PartitionTimes, PollResult, Source};
use crate::error::Result;
use crate::frame::END_OF_TIME;
use crate::task::NO_WATERMARK;
use crate::time::WatermarkChange;
use arrow_array::RecordBatch;
use batch_cuts::WatermarkCut;
use ef_proto::ids::OperatorId;
use ef_proto::plan::{self, Plan, WatermarkProgress};
use partition_watermarks::PartitionWatermarks;
use recent_rows::{RECENT_ROWS, RECENT_ROWS_AFTER_PRESCAN, RecentRowsWatermark};
use row_time::{PrescanTimeEvaluator, RowTimeEvaluator};
use settling::SettledTimeTracker;
use std::vec::Drain;
use window_ends::DownstreamWindowEnds;

/// The time of the newest row before any row has been read.
const NO_ROW_YET: i64 = i64::MIN;

/// An element that a source task emits: rows, a watermark or a status change.
#[derive(Debug, PartialEq)]
pub enum SourceEmission {
    /// Announces that rows will follow, so that downstream tasks wait for this source's watermark.
    Announce,
    Rows(RecordBatch),
    Watermark(i64),
    /// Event time has settled at this watermark: the source has nothing more to read for now. See
    /// [`crate::frame::StreamElement::Settled`].
    Settled(i64),
    /// The source is idle; see [`crate::frame::StreamElement::Idle`].
    Idle(Option<u64>),
}

/// The rule by which a source's watermark advances.
pub enum WatermarkPace {
    /// The watermark advances after every row. It is sent within a batch only where a downstream window can end.
    ByRow(DownstreamWindowEnds),
    /// For a bounded input: the watermark trails the recent rows and never passes older rows that the source knows are
    /// still to come.
    LookAhead(RecentRowsWatermark),
    /// The watermark advances only at the end of the input.
    AtEnd,
}

impl WatermarkPace {
    fn choose_for_source(
        progress: WatermarkProgress,
        window_ends: DownstreamWindowEnds,
        reader: &mut dyn Source,
    ) -> WatermarkPace {
        if !reader.is_bounded() {
            return WatermarkPace::ByRow(window_ends);
        }

        match progress {
            WatermarkProgress::LookAhead if window_ends.needs_all_rows() => {
                let is_fully_prescanned = reader.partition_times().is_some_and(|times| times.prescans_whole_input());
                let recent_rows = if is_fully_prescanned { RECENT_ROWS_AFTER_PRESCAN } else { RECENT_ROWS };
                WatermarkPace::LookAhead(RecentRowsWatermark::new(recent_rows))
            }
            WatermarkProgress::AtEnd => WatermarkPace::AtEnd,
            _ => WatermarkPace::ByRow(window_ends),
        }
    }
}

/// Generates one source subtask's watermarks, and orders them with its rows.
pub struct SourceEventTime {
    pace: WatermarkPace,
    /// Computes the rows' event times. None: only the source's own watermarks are used, if it has any.
    time_evaluator: Option<RowTimeEvaluator>,
    partitions: PartitionWatermarks,
    /// Rows that are late in their own partition, held back until the merged watermark of all partitions makes them
    /// late too.
    parked: ParkedLateRows,
    settling: SettledTimeTracker,
    /// Whether the input is bounded.
    is_bounded: bool,
    idle_timeout_ms: Option<u64>,
    /// Whether the source is idle because all the sites that send it rows have passed their own idle timeout.
    are_senders_idle: bool,
    /// Whether the connector closes a partition that is merely idle, and may reopen it without its watermark.
    closes_idle_partitions: bool,
    /// Whether the source's position includes the watermarks of its partitions.
    source_stores_watermarks: bool,
    /// False while a bounded source has yet to notify downstream tasks that rows will follow.
    is_announced: bool,
    /// The watermark and the idle status that were last sent downstream.
    sent_watermark: i64,
    is_idle: bool,
    /// The time of the newest row. It is sent as the last watermark before the end, so that operators that fill gaps in
    /// time know where to stop. None if there is no such operator.
    newest_row_ms: Option<i64>,
    /// The output of the current call, which each `on_…` method drains and returns.
    emissions: Vec<SourceEmission>,
    /// A reused buffer for the rows before which a batch is split, each with the watermark to insert there.
    cuts: Vec<WatermarkCut>,
}

impl SourceEventTime {
    /// Creates the event time state for source operator `id`, whose `reader` is open. `parked` are the held-back late
    /// rows restored from its checkpoint.
    pub fn new(
        plan: &Plan,
        id: OperatorId,
        source: &plan::Source,
        reader: &mut dyn Source,
        parked: ParkedLateRows,
    ) -> Result<SourceEventTime> {
        let window_ends = DownstreamWindowEnds::from_plan(plan, id);
        let settling = SettledTimeTracker::new(window_ends.has_time_ordered_operator());
        let newest_ms = window_ends.has_gap_filling_operator().then_some(NO_ROW_YET);
        let watermark = source.watermark.as_ref();
        let is_bounded = reader.is_bounded();

        let progress = watermark.map_or(WatermarkProgress::ByRow, |watermark| watermark.progress);
        let pace = WatermarkPace::choose_for_source(progress, window_ends, reader);

        let mut evaluator =
            watermark.map(|watermark| RowTimeEvaluator::compile(watermark, &source.physical)).transpose()?;
        if newest_ms.is_none() && matches!(pace, WatermarkPace::AtEnd) {
            // Nothing reads the rows' times.
            evaluator = None;
        }

        Ok(SourceEventTime {
            idle_timeout_ms: watermark.and_then(|watermark| watermark.idle_timeout_ms),
            closes_idle_partitions: reader.partition_times().is_some_and(|times| times.closes_idle_partitions()),
            source_stores_watermarks: reader.partition_times().is_some_and(|times| !times.closes_idle_partitions()),
            parked,
            settling,
            newest_row_ms: newest_ms,
            ..SourceEventTime::with_pace(pace, evaluator, is_bounded)
        })
    }

    fn with_pace(pace: WatermarkPace, evaluator: Option<RowTimeEvaluator>, is_bounded: bool) -> SourceEventTime {
        SourceEventTime {
            time_evaluator: evaluator,
            pace,
            partitions: PartitionWatermarks::default(),
            parked: ParkedLateRows::default(),
            settling: SettledTimeTracker::default(),
            is_bounded,
            idle_timeout_ms: None,
            are_senders_idle: false,
            closes_idle_partitions: false,
            source_stores_watermarks: false,
            is_announced: !is_bounded,
            sent_watermark: NO_WATERMARK,
            is_idle: false,
            newest_row_ms: None,
            emissions: Vec::new(),
            cuts: Vec::new(),
        }
    }

    /// The watermark of each partition.
    pub fn partition_watermarks(&self) -> &[i64] {
        self.partitions.watermarks()
    }

    /// How many rows had a time too far ahead to move the watermark, and the first such time in milliseconds.
    pub fn future_row_count_and_first_time(&self) -> (u64, Option<i64>) {
        self.time_evaluator.as_ref().map_or((0, None), RowTimeEvaluator::future_row_count_and_first_time)
    }

    /// Whether the source must pre-scan its input before the first poll.
    pub fn needs_prescan(&self) -> bool {
        matches!(self.pace, WatermarkPace::LookAhead(_))
    }

    /// Lets the source pre-scan part of its input. Returns true when the scan is complete.
    pub fn continue_prescan(&mut self, source: &mut dyn Source, now_ms: i64) -> Result<bool> {
        match (&mut self.time_evaluator, source.partition_times()) {
            (Some(evaluator), Some(source)) => source.continue_prescan(&mut PrescanTimeEvaluator { evaluator, now_ms }),
            _ => Ok(true),
        }
    }

    /// Called before the first poll. If the first watermark may take long, announces to downstream tasks now that rows
    /// will follow.
    pub fn on_start(&mut self) -> Drain<'_, SourceEmission> {
        if !matches!(self.pace, WatermarkPace::ByRow(_)) {
            self.announce_rows_once();
        }
        self.emissions.drain(..)
    }

    /// Handles one poll result. For a batch, `rows` are its rows with all table columns computed.
    pub fn on_poll_result(
        &mut self,
        polled: &PollResult,
        rows: Option<RecordBatch>,
        source: Option<&dyn PartitionTimes>,
        now_ms: i64,
    ) -> Result<Drain<'_, SourceEmission>> {
        if !matches!(polled, PollResult::End) {
            self.announce_rows_once();
        }

        let change = match polled {
            PollResult::Opened(partition) => {
                self.open_partition(*partition, source);
                return Ok(self.emissions.drain(..));
            }
            PollResult::Batch(batch) => {
                let partition = batch.lane;
                self.partitions.record_activity(partition);
                self.settling.record_activity();
                match rows {
                    Some(rows) => {
                        self.emit_batch_and_advance_watermark(partition, &batch.batch, rows, source, now_ms)?
                    }
                    None => WatermarkChange::None,
                }
            }
            PollResult::Watermark(partition, watermark) => self.partitions.advance_watermark(*partition, *watermark),
            // One partition is idle.
            PollResult::Quiet(partition) => self.partitions.mark_partition_idle(*partition),
            PollResult::Closed(partition) => self.close_partition(*partition),
            PollResult::Idle => self.partitions.mark_source_idle_if_inactive(),
            // The source is catching up on old rows, and the job's other inputs must not wait for it.
            PollResult::Apart => self.partitions.mark_source_idle(),
            PollResult::Wait(_) | PollResult::End => return Ok(self.emissions.drain(..)),
        };

        self.are_senders_idle =
            matches!(change, WatermarkChange::Idle(_)) && source.is_some_and(PartitionTimes::are_senders_idle);
        self.on_merged_watermark_change(change);
        Ok(self.emissions.drain(..))
    }

    /// Records that the source had nothing to read for `ms`.
    pub fn add_time_without_input(&mut self, ms: u64) {
        self.partitions.add_time_without_input(ms);
    }

    /// Handles a poll that found nothing to read.
    pub fn on_empty_poll(&mut self, now_ms: i64) -> Drain<'_, SourceEmission> {
        if let WatermarkPace::LookAhead(recent_rows) = &mut self.pace {
            let change = recent_rows.expire_old_batches(now_ms);
            self.emit_watermark_change(change);
        }
        if self.closes_idle_partitions && !self.is_idle {
            let change = self.partitions.advance_to_greatest_if_all_idle();
            self.on_merged_watermark_change(change);
        }

        self.emit_settled_if_due();
        if let Some(timeout_ms) = self.idle_timeout_ms {
            self.apply_idle_timeout(timeout_ms);
        }
        self.emissions.drain(..)
    }

    fn apply_idle_timeout(&mut self, timeout_ms: u64) {
        loop {
            match self.partitions.apply_idle_timeout(timeout_ms) {
                WatermarkChange::None => break,
                change => self.on_merged_watermark_change(change),
            }
        }
    }

    /// The idle timeout, unless it has already made the source idle.
    pub fn pending_idle_timeout_ms(&self) -> Option<u64> {
        if self.is_idle { None } else { self.idle_timeout_ms }
    }

    /// Must be called every few milliseconds.
    pub fn on_clock(&mut self, now_ms: i64) -> Drain<'_, SourceEmission> {
        // A source that always has rows never sees an empty poll, so a stalled watermark also counts as settled.
        if !self.is_bounded && self.settling.track_watermark_and_check_stalled(self.sent_watermark, now_ms) {
            self.emit_settled_if_due();
        }
        self.emissions.drain(..)
    }

    /// Handles the end of input: advances to the end of time, so that all windows fire.
    pub fn on_end_of_input(&mut self) -> Drain<'_, SourceEmission> {
        self.release_parked_rows(END_OF_TIME);

        // Operators that fill gaps, here or at the parent site, take the last finite watermark as the newest row's
        // time.
        if let Some(newest_ms) = self.newest_row_ms {
            let last_watermark = newest_ms.max(self.partitions.greatest_watermark().unwrap_or(NO_WATERMARK));
            if last_watermark > self.sent_watermark {
                self.emit_watermark(last_watermark);
            }
        }

        self.emit_watermark(END_OF_TIME);
        self.emissions.drain(..)
    }

    fn announce_rows_once(&mut self) {
        if !self.is_announced {
            self.is_announced = true;
            self.announce_active();
        }
    }

    fn announce_active(&mut self) {
        self.is_idle = false;
        self.emissions.push(SourceEmission::Announce);
    }

    fn open_partition(&mut self, partition: usize, source: Option<&dyn PartitionTimes>) {
        let initial_watermark = source.and_then(|source| match self.pace {
            WatermarkPace::ByRow(_) => source.restored_watermark(partition),
            WatermarkPace::LookAhead(_) => source.oldest_unread_time_ms(partition),
            WatermarkPace::AtEnd => None,
        });
        if matches!(self.pace, WatermarkPace::ByRow(_)) {
            self.restore_newest_time(initial_watermark);
        }

        match initial_watermark {
            Some(watermark) => self.partitions.open_partition_at(partition, watermark),
            None => self.partitions.open_partition(partition),
        }
    }

    fn close_partition(&mut self, partition: usize) -> WatermarkChange {
        // A partition that was closed for being idle may be reopened, and then has lost its watermark.
        if self.closes_idle_partitions && self.partitions.greatest_watermark().is_some() {
            self.partitions.has_forgotten_watermarks = true;
        }
        self.partitions.close_partition(partition)
    }

    /// Handles a possible change of the merged partition watermark.
    fn on_merged_watermark_change(&mut self, change: WatermarkChange) {
        let change = match &mut self.pace {
            WatermarkPace::ByRow(_) => change,
            WatermarkPace::LookAhead(recent_rows) => recent_rows.limit_to_oldest_recent_row(change),
            WatermarkPace::AtEnd => WatermarkChange::None,
        };
        if let WatermarkChange::Advanced(watermark) | WatermarkChange::Idle(Some(watermark)) = change {
            self.release_parked_rows(watermark);
        }
        self.emit_watermark_change(change);
    }

    /// Emits the held-back rows that are late at `watermark`. Each is preceded by the watermark that makes it late.
    fn release_parked_rows(&mut self, watermark: i64) {
        while let Some((awaited_watermark, rows)) = self.parked.pop_due_rows(watermark) {
            if awaited_watermark > self.sent_watermark {
                self.emit_watermark(awaited_watermark);
            }
            self.emissions.push(SourceEmission::Rows(rows));
        }
    }

    fn emit_watermark_change(&mut self, change: WatermarkChange) {
        match change {
            WatermarkChange::None => {}
            WatermarkChange::Advanced(NO_WATERMARK) => self.announce_active(),
            WatermarkChange::Advanced(watermark) => self.emit_watermark(watermark),
            WatermarkChange::Idle(last_watermark) => {
                if let Some(watermark) = last_watermark {
                    self.emit_watermark(watermark);
                }

                self.emit_idle();
            }
        }
    }

    fn emit_idle(&mut self) {
        self.is_idle = true;
        // With a duration, event time downstream continues by the clock. That needs an idle timeout: this
        // source's own, or that of its senders.
        let silent_ms = if self.idle_timeout_ms.is_some() {
            Some(self.partitions.waited_ms_since_last_rows())
        } else if self.are_senders_idle {
            Some(0)
        } else {
            None
        };
        self.emissions.push(SourceEmission::Idle(silent_ms));
    }

    fn emit_watermark(&mut self, watermark: i64) {
        self.settling.record_activity();
        self.sent_watermark = watermark;
        self.is_idle = false;
        self.emissions.push(SourceEmission::Watermark(watermark));
    }

    /// Reports downstream that the source has nothing more to read for now, unless that is already known. An idle
    /// source does not report it, because any message would make downstream tasks wait for this source again.
    fn emit_settled_if_due(&mut self) {
        if !self.is_idle && self.settling.claim_settled_report(self.sent_watermark) {
            self.emissions.push(SourceEmission::Settled(self.sent_watermark));
        }
    }
}
