//! Watermark generation for one source subtask. [`SourceEventTime`] takes the source's poll results and returns
//! [`SourceEmission`]s: the rows and watermarks that the task emits. It does no I/O and reads no clock.
//!
//! Each input partition has its own watermark, and [`partition_watermarks`] merges them. If the table declares
//! `WATERMARK FOR`, [`row_time`] computes the rows' times, ignoring those from devices with a wrong clock
//! ([`future_timestamps`]). [`WatermarkPace`] selects one of three rules for advancing the watermark.

mod batch_cuts;
mod batches;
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

use crate::connector::{PartitionTimes, PollResult, Source};
use crate::error::Result;
use crate::frame::END_OF_TIME;
use crate::time::WatermarkChange;
use arrow_array::RecordBatch;
use ef_proto::ids::OperatorId;
use ef_proto::plan::{self, Plan, WatermarkProgress};
use partition_watermarks::PartitionWatermarks;
use recent_rows::{ROWS, RecentRowsWatermark, SEEN_ROWS};
use row_time::{PrescanTimeEvaluator, RowTimeEvaluator};
use settling::SettledTimeTracker;
use std::vec::Drain;
use window_ends::DownstreamWindowEnds;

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

/// Generates one source subtask's watermarks, and orders them with its rows.
pub struct SourceEventTime {
    pace: WatermarkPace,
    /// Computes the rows' event times. None: only the source's own watermarks are used, if it has any.
    times: Option<RowTimeEvaluator>,
    partitions: PartitionWatermarks,
    /// Rows that are late in their own partition, held back until the merged watermark of all partitions makes them late too.
    parked: ParkedLateRows,
    settling: SettledTimeTracker,
    /// Whether the input is bounded.
    is_bounded: bool,
    idle_timeout_ms: Option<u64>,
    /// See [`PartitionTimes::are_senders_idle`].
    are_senders_idle: bool,
    /// See [`PartitionTimes::closes_idle_partitions`].
    closes_idle_partitions: bool,
    /// Whether the source's position includes the watermarks of its partitions.
    stores_watermarks: bool,
    /// Whether downstream tasks were notified that rows will follow. The next fields hold the watermark and the idle
    /// status last sent to them.
    is_announced: bool,
    watermark: i64,
    is_idle: bool,
    /// The time of the newest row, sent as the last watermark before the end. None if no operator needs it.
    newest_ms: Option<i64>,
    steps: Vec<SourceEmission>,
    /// A reused buffer for the rows before which a batch is split, each with the watermark to insert there.
    cuts: Vec<(usize, i64)>,
}

impl SourceEventTime {
    /// Creates the event time state for source operator `id`, whose `reader` is open. `parked` are the held-back late
    /// rows restored from its checkpoint.
    pub fn new(
        (plan, id): (&Plan, OperatorId),
        source: &plan::Source,
        reader: &mut dyn Source,
        parked: ParkedLateRows,
    ) -> Result<SourceEventTime> {
        let ends = DownstreamWindowEnds::below(plan, id);
        let settling = SettledTimeTracker::new(ends.is_in_order());
        let newest_ms = ends.fills().then_some(i64::MIN);
        let watermark = source.watermark.as_ref();
        let is_bounded = reader.bounded();

        let pace = match watermark.map_or(WatermarkProgress::ByRow, |watermark| watermark.progress) {
            WatermarkProgress::LookAhead if is_bounded && ends.needs_all_rows() => {
                let sees_ahead = reader.partition_times().is_some_and(|times| times.sees_ahead());
                WatermarkPace::LookAhead(RecentRowsWatermark::new(if sees_ahead { SEEN_ROWS } else { ROWS }))
            }
            WatermarkProgress::AtEnd if is_bounded => WatermarkPace::AtEnd,
            _ => WatermarkPace::ByRow(ends),
        };

        let times = watermark.map(|watermark| RowTimeEvaluator::compile(watermark, &source.physical)).transpose()?;
        let idle_timeout_ms = watermark.and_then(|watermark| watermark.idle_timeout_ms);
        let times = times.filter(|_| newest_ms.is_some() || !matches!(pace, WatermarkPace::AtEnd));
        Ok(SourceEventTime {
            idle_timeout_ms,
            closes_idle_partitions: reader.partition_times().is_some_and(|times| times.closes_idle_partitions()),
            stores_watermarks: reader.partition_times().is_some_and(|times| !times.closes_idle_partitions()),
            parked,
            settling,
            newest_ms,
            ..SourceEventTime::with(pace, times, is_bounded)
        })
    }

    fn with(pace: WatermarkPace, times: Option<RowTimeEvaluator>, is_bounded: bool) -> SourceEventTime {
        SourceEventTime {
            times,
            pace,
            partitions: PartitionWatermarks::default(),
            parked: ParkedLateRows::default(),
            settling: SettledTimeTracker::default(),
            is_bounded,
            idle_timeout_ms: None,
            are_senders_idle: false,
            closes_idle_partitions: false,
            stores_watermarks: false,
            is_announced: !is_bounded,
            watermark: i64::MIN,
            is_idle: false,
            newest_ms: None,
            steps: Vec::new(),
            cuts: Vec::new(),
        }
    }

    /// The watermark of each partition.
    pub fn watermarks(&self) -> &[i64] {
        self.partitions.watermarks()
    }

    /// The greatest watermark of any partition, also from before a restart. None if a checkpoint need not store it.
    pub fn greatest_watermark(&self) -> Option<i64> {
        // A restarted source may end without opening a partition, and the watermarks of a bounded one trail its rows.
        let newest_ms = self.newest_ms.filter(|ms| *ms > i64::MIN && (self.stores_watermarks || self.is_bounded));
        let of_newest_row = newest_ms.zip(self.times.as_ref()).map(|(ms, times)| ms.saturating_sub(times.delay_ms()));

        self.partitions.greatest().filter(|_| !self.stores_watermarks).max(of_newest_row)
    }

    /// Restores the value of [`SourceEventTime::greatest_watermark`].
    pub fn restore_watermark(&mut self, watermark: Option<i64>) {
        self.partitions.restore_greatest(watermark.filter(|_| !self.stores_watermarks));
        self.restore_newest_time(watermark);
    }

    /// Records that partitions had watermarks before a restart, also if these are not restored.
    pub fn record_restart(&mut self) {
        self.partitions.has_forgotten_watermarks = true;
    }

    /// Derives the time of the newest row from a restored watermark, because the input may end without another row.
    pub fn restore_newest_time(&mut self, watermark: Option<i64>) {
        let watermark = watermark.filter(|watermark| !matches!(*watermark, i64::MIN | END_OF_TIME));
        if let Some(newest_ms) = &mut self.newest_ms
            && let Some(watermark) = watermark
            && let Some(times) = &self.times
        {
            *newest_ms = watermark.saturating_add(times.delay_ms()).max(*newest_ms);
        }
    }

    /// Returns the checkpoint blob: the source's position plus the rows that have not been emitted yet.
    pub fn position(&self, source: Vec<u8>) -> Result<Vec<u8>> {
        self.parked.with(source)
    }

    /// How many rows had a time too far ahead to move the watermark, and the first such time in milliseconds.
    pub fn ahead_rows(&self) -> (u64, Option<i64>) {
        self.times.as_ref().map_or((0, None), RowTimeEvaluator::ahead_rows)
    }

    /// Whether the source must pre-scan its input before the first poll.
    pub fn looks_ahead(&self) -> bool {
        matches!(self.pace, WatermarkPace::LookAhead(_))
    }

    /// Lets the source pre-scan part of its input. Returns true when the scan is complete.
    pub fn look_ahead(&mut self, source: &mut dyn Source, now_ms: i64) -> Result<bool> {
        match (&mut self.times, source.partition_times()) {
            (Some(time), Some(source)) => source.look_ahead(&mut PrescanTimeEvaluator { time, now_ms }),
            _ => Ok(true),
        }
    }

    /// Called before the first poll. If the first watermark may take long, announces to downstream tasks now that rows
    /// will follow.
    pub fn start(&mut self) -> Drain<'_, SourceEmission> {
        if !matches!(self.pace, WatermarkPace::ByRow(_)) {
            self.announce();
        }
        self.steps.drain(..)
    }

    /// Handles one poll result. For a batch, `rows` are its rows with all table columns computed.
    pub fn next(
        &mut self,
        polled: &PollResult,
        rows: Option<RecordBatch>,
        source: Option<&dyn PartitionTimes>,
        now_ms: i64,
    ) -> Result<Drain<'_, SourceEmission>> {
        if !matches!(polled, PollResult::End) {
            self.announce();
        }

        let change = match polled {
            PollResult::Opened(lane) => {
                self.open(*lane, source);
                return Ok(self.steps.drain(..));
            }
            PollResult::Batch(batch) => {
                self.partitions.active(batch.lane);
                self.settling.stir();
                match rows {
                    Some(rows) => self.batch(batch.lane, &batch.batch, rows, source, now_ms)?,
                    None => WatermarkChange::None,
                }
            }
            PollResult::Watermark(lane, watermark) => self.partitions.advance(*lane, *watermark),
            PollResult::Quiet(lane) => self.partitions.quieten(*lane),
            PollResult::Closed(lane) => {
                self.partitions.has_forgotten_watermarks |=
                    self.closes_idle_partitions && self.partitions.greatest().is_some();
                self.partitions.close(*lane)
            }
            PollResult::Idle => self.partitions.rest(),
            PollResult::Active => self.partitions.resume(),
            PollResult::Apart => self.partitions.stand_apart(),
            PollResult::Wait(_) | PollResult::End => return Ok(self.steps.drain(..)),
        };

        self.are_senders_idle =
            matches!(change, WatermarkChange::Idle(_)) && source.is_some_and(PartitionTimes::are_senders_idle);
        self.merged(change);
        Ok(self.steps.drain(..))
    }

    /// Records that the source had nothing to read for `ms`.
    pub fn dry(&mut self, ms: u64) {
        self.partitions.dry(ms);
    }

    /// Handles a poll that found nothing to read.
    pub fn wait(&mut self, now_ms: i64) -> Drain<'_, SourceEmission> {
        if let WatermarkPace::LookAhead(recent) = &mut self.pace {
            let change = recent.waited(now_ms);
            self.send(change);
        }
        if self.closes_idle_partitions && !self.is_idle {
            let change = self.partitions.catch_up();
            self.merged(change);
        }

        self.settle();
        if let Some(timeout_ms) = self.idle_timeout_ms {
            loop {
                match self.partitions.quiet(timeout_ms) {
                    WatermarkChange::None => break,
                    change => self.merged(change),
                }
            }
        }
        self.steps.drain(..)
    }

    /// Must be called every few milliseconds.
    pub fn on_clock(&mut self, now_ms: i64) -> Drain<'_, SourceEmission> {
        if !self.is_bounded && self.settling.is_overdue(self.watermark, now_ms) {
            self.settle();
        }
        self.steps.drain(..)
    }

    /// Handles the end of input: advances to the end of time, so that all windows fire.
    pub fn end(&mut self) -> Drain<'_, SourceEmission> {
        self.release(END_OF_TIME);

        // The last watermark of a site is the time of its newest row.
        let newest_ms = self.newest_ms.and(self.newest_ms.max(self.partitions.greatest()));
        if let Some(newest_ms) = newest_ms.filter(|newest_ms| *newest_ms > self.watermark) {
            self.advance(newest_ms);
        }
        self.advance(END_OF_TIME);
        self.steps.drain(..)
    }

    fn announce(&mut self) {
        if !std::mem::replace(&mut self.is_announced, true) {
            self.count_again();
        }
    }

    fn count_again(&mut self) {
        self.is_idle = false;
        self.steps.push(SourceEmission::Announce);
    }

    fn open(&mut self, lane: usize, source: Option<&dyn PartitionTimes>) {
        let reached = source.and_then(|source| match self.pace {
            WatermarkPace::ByRow(_) => source.restored_watermark(lane),
            WatermarkPace::LookAhead(_) => source.least_ahead(lane),
            WatermarkPace::AtEnd => None,
        });
        self.restore_newest_time(reached.filter(|_| matches!(self.pace, WatermarkPace::ByRow(_))));

        match reached {
            Some(watermark) => self.partitions.open_at(lane, watermark),
            None => self.partitions.open(lane),
        }
    }

    /// Handles a possible change of the merged partition watermark.
    fn merged(&mut self, change: WatermarkChange) {
        let change = match &mut self.pace {
            WatermarkPace::ByRow(_) => change,
            WatermarkPace::LookAhead(recent) => recent.allow(change),
            WatermarkPace::AtEnd => WatermarkChange::None,
        };
        if let WatermarkChange::Advanced(watermark) | WatermarkChange::Idle(Some(watermark)) = change {
            self.release(watermark);
        }
        self.send(change);
    }

    /// Emits the held-back rows that are late at `watermark`. Each is preceded by the watermark that makes it late.
    fn release(&mut self, watermark: i64) {
        while let Some((reached, rows)) = self.parked.next(watermark) {
            if reached > self.watermark {
                self.advance(reached);
            }
            self.steps.push(SourceEmission::Rows(rows));
        }
    }

    fn send(&mut self, change: WatermarkChange) {
        match change {
            WatermarkChange::None => {}
            WatermarkChange::Advanced(i64::MIN) => self.count_again(),
            WatermarkChange::Advanced(watermark) => self.advance(watermark),
            WatermarkChange::Idle(reached) => {
                if let Some(watermark) = reached {
                    self.advance(watermark);
                }
                self.is_idle = true;
                let silent_ms =
                    self.idle_timeout_ms.map(|_| self.partitions.silent_ms()).or(self.are_senders_idle.then_some(0));
                self.steps.push(SourceEmission::Idle(silent_ms));
            }
        }
    }

    fn advance(&mut self, watermark: i64) {
        self.settling.stir();
        (self.watermark, self.is_idle) = (watermark, false);
        self.steps.push(SourceEmission::Watermark(watermark));
    }

    /// Reports downstream that the source has nothing more to read for now, unless that is already known. An idle
    /// source does not report it, because any message would make downstream tasks wait for this source again.
    fn settle(&mut self) {
        if !self.is_idle && self.settling.is_due(self.watermark) {
            self.steps.push(SourceEmission::Settled(self.watermark));
        }
    }
}
