//! Decides what becomes of the rows of a child site that was restored from an old disk, and may send some of them again.
//!
//! There are two kinds of evidence: the rows' event time ([`ReplayFilter`]), and their offsets in the site's file or Kafka
//! partition ([`ArrivedPositions`]). Repeats are dropped, and new rows pass. A chunk with a row that neither decides is
//! held: it changes no state, and stays at the site until the user has chosen.

use super::replay::{AHEAD_MS, ReplayFilter, RowVerdict};
use super::source_positions::{ArrivedPositions, SourceRun};
use crate::error::{ErrorContext, Result};
use crate::time::WindowTimeZone;
use arrow_array::{Array, ArrayRef, BooleanArray, RecordBatch};
use arrow_schema::{DataType, TimeUnit};
use arrow_select::filter::filter_record_batch;
use ef_columns::keys::{as_i64, hash_rows};
use ef_proto::connector::{BridgeRowTime, HeldRowsAction};
use serde::{Deserialize, Serialize};

/// Number of row hashes that the sites of a source share, and the least that each gets. Every checkpoint stores them,
/// with about 30 bytes each.
const SHARED_HASHES_MAX: usize = 4096;
const SITE_HASHES_MIN: usize = 8;

/// Number of source partitions whose positions the sites of a source share, and the least that each gets. Every
/// checkpoint stores them, with about 50 bytes each.
const SHARED_PARTITIONS_MAX: usize = 8192;
const SITE_PARTITIONS_MIN: usize = 32;

/// The evidence on the rows that have arrived from one site. Part of the source's checkpoints.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SiteEvidence {
    #[serde(default, rename = "replay", skip_serializing_if = "Option::is_none")]
    times: Option<ReplayFilter>,
    #[serde(default, rename = "arrived", skip_serializing_if = "Option::is_none")]
    positions: Option<ArrivedPositions>,
    /// Whether rows have arrived that `positions` does not cover. None: an earlier release did not record it.
    #[serde(default)]
    has_untraced_rows: Option<bool>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    restore: Option<SiteRestore>,
}

/// The latest restore of a site from which rows had arrived.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
struct SiteRestore {
    /// Distinguishes it from other restores, so that no choice applies to two.
    id: u64,
    /// The times of the earlier rows were recorded.
    has_times: bool,
    /// An unknown position does not prove that a row is new.
    has_untraced_rows: bool,
    /// The user has chosen to count all undecided rows.
    is_counted: bool,
}

impl Default for SiteEvidence {
    fn default() -> SiteEvidence {
        SiteEvidence { times: None, positions: None, has_untraced_rows: Some(false), restore: None }
    }
}

impl SiteEvidence {
    /// Completes what a checkpoint has stored. `has_row_time`: the rows of the job's present SQL have a known event time.
    pub fn reopen(mut self, has_row_time: bool) -> SiteEvidence {
        self.times = self.times.filter(|_| has_row_time);
        if let Some(restore) = &mut self.restore {
            restore.has_times &= has_row_time;
        }
        if self.has_untraced_rows.is_some() {
            return self;
        }

        let positions = self.positions.as_ref();
        let has_untraced_rows = positions.is_none_or(|positions| positions.count_partitions() >= SITE_PARTITIONS_MIN);
        let has_times = self.times.as_ref().is_some_and(|times| times.newest_repeat_ms().is_some());
        let is_replaying = has_times || positions.is_some_and(ArrivedPositions::is_replaying);
        SiteEvidence {
            has_untraced_rows: Some(has_untraced_rows),
            restore: is_replaying.then(|| SiteRestore {
                has_times,
                has_untraced_rows: has_times,
                ..Default::default()
            }),
            ..self
        }
    }

    /// Records that the site was restored. Returns the time that its watermark had passed, if known.
    pub fn expect_replay(&mut self, restore_id: u64) -> Option<i64> {
        self.restore = self.has_rows().then_some(SiteRestore {
            id: restore_id,
            has_times: self.times.is_some(),
            has_untraced_rows: self.has_untraced_rows != Some(false),
            is_counted: false,
        });

        if let Some(positions) = &mut self.positions {
            positions.expect_replay();
        }
        self.times.as_mut().and_then(ReplayFilter::expect_replay)
    }

    /// The id of the site's latest restore, if it may repeat rows.
    pub fn restore_id(&self) -> Option<u64> {
        self.restore.map(|restore| restore.id)
    }

    /// The time after which the site's rows are new, if that is known.
    pub fn newest_repeat_ms(&self) -> Option<i64> {
        self.restore.filter(|restore| restore.has_times).and(self.times.as_ref())?.newest_repeat_ms()
    }

    fn has_rows(&self) -> bool {
        self.has_untraced_rows != Some(false) || self.positions.is_some()
    }

    /// Records the positions of a chunk's rows. None: it has none, or they cannot be matched to the rows, for example
    /// because a part of the chunk was skipped.
    fn judge_by_positions(&mut self, chunk: &SiteChunk<'_>) -> Option<PositionVerdicts> {
        let row_count = chunk.batch.num_rows();
        if row_count == 0 {
            return None;
        }
        if chunk.runs.iter().map(|run| run.rows).fold(0, u64::saturating_add) != row_count as u64 {
            self.has_untraced_rows = Some(true);
            return None;
        }

        let arrived = self.positions.get_or_insert_default();
        let capacity = (SHARED_PARTITIONS_MAX / chunk.site_count.max(1)).max(SITE_PARTITIONS_MIN);
        let mut verdicts = PositionVerdicts { rows: Vec::with_capacity(row_count), is_exact: true };
        for run in chunk.runs {
            let is_ambiguous = arrived.is_ambiguous(run);
            verdicts.is_exact &= arrived.can_record_exactly(run, capacity);
            let repeated = arrived.record_run_and_count_repeats(run, capacity);
            let rest = if is_ambiguous { RowVerdict::Undecided } else { RowVerdict::New };
            verdicts.rows.extend((0..run.rows).map(|row| if row < repeated { RowVerdict::Repeat } else { rest }));

            // The run has replaced what was known about its partition.
            if is_ambiguous && let Some(restore) = &mut self.restore {
                restore.has_untraced_rows = true;
            }
        }

        if !verdicts.is_exact {
            self.has_untraced_rows = Some(true);
        }
        Some(verdicts)
    }
}

/// What the source positions of a chunk say about its rows.
struct PositionVerdicts {
    rows: Vec<RowVerdict>,
    /// False: positions were forgotten or do not fit.
    is_exact: bool,
}

/// The decoded rows of a site's chunk, and what is needed to judge them.
pub struct SiteChunk<'a> {
    pub batch: RecordBatch,
    pub runs: &'a [SourceRun],
    /// The site's watermark after these rows.
    pub watermark: Option<i64>,
    /// What the user has chosen for the undecided rows of this chunk.
    pub choice: Option<HeldRowsAction>,
    /// The number of sites that share the source's memory for evidence.
    pub site_count: usize,
    pub now_ms: i64,
}

/// Drops the rows that a child site sends a second time, after it was restored or has lost its disk.
pub struct RepeatedRowDropper {
    /// None: the rows have no known event time.
    time: Option<BridgeRowTime>,
    zone: WindowTimeZone,
    /// The numbers of rows that were dropped since the source started: as repeats, and by the user's choice.
    pub repeated_rows: u64,
    pub discarded_rows: u64,
}

impl RepeatedRowDropper {
    pub fn new(time: Option<&BridgeRowTime>) -> Result<RepeatedRowDropper> {
        let zone = WindowTimeZone::from_name(time.and_then(|time| time.zone.as_deref()))?;
        Ok(RepeatedRowDropper { time: time.cloned(), zone, repeated_rows: 0, discarded_rows: 0 })
    }

    /// Returns the rows that count. None: the chunk must be held, and `evidence` is unchanged.
    pub fn select_rows(&mut self, evidence: &mut SiteEvidence, chunk: SiteChunk<'_>) -> Result<Option<RecordBatch>> {
        let before = evidence.restore.is_some().then(|| evidence.clone());
        let mut widened = Vec::new();
        let times = self.time.as_ref().map(|time| RowTimes::new(time, &chunk.batch, &mut widened));
        let verdicts = judge_rows(evidence, &chunk, times.as_ref())?;

        let count = |wanted: RowVerdict| verdicts.iter().filter(|verdict| **verdict == wanted).count() as u64;
        let undecided_rows = count(RowVerdict::Undecided);
        let counts_undecided = evidence.restore.as_mut().is_none_or(|restore| {
            restore.is_counted |= chunk.choice == Some(HeldRowsAction::Count);
            restore.is_counted
        });
        if let Some(before) = before.filter(|_| undecided_rows > 0 && !counts_undecided && chunk.choice.is_none()) {
            *evidence = before;
            return Ok(None);
        }

        let is_counted = |verdict: &RowVerdict| {
            *verdict == RowVerdict::New || (*verdict == RowVerdict::Undecided && counts_undecided)
        };
        let is_new: Vec<bool> = verdicts.iter().map(is_counted).collect();
        if let (Some(filter), Some(times)) = (&mut evidence.times, &times) {
            let passed_ms = self.find_passed_time_ms(chunk.watermark, chunk.now_ms);
            record_arrived_rows(filter, &chunk, times, &is_new, passed_ms)?;
        }

        self.repeated_rows += count(RowVerdict::Repeat);
        self.discarded_rows += if counts_undecided { 0 } else { undecided_rows };
        if !is_new.contains(&false) {
            return Ok(Some(chunk.batch.clone()));
        }
        filter_record_batch(&chunk.batch, &BooleanArray::from(is_new))
            .map(Some)
            .internal(|| "cannot drop a site's repeated rows".into())
    }

    /// The local time that the watermark has passed.
    fn find_passed_time_ms(&self, watermark: Option<i64>, now_ms: i64) -> Option<i64> {
        let watermark = watermark?;

        // A watermark from a clock that is far ahead would make future windows count as closed.
        if watermark > now_ms.saturating_add(AHEAD_MS) {
            return None;
        }

        // Rows at the watermark itself may still come, so only the time before it has passed.
        Some(self.zone.watermark_to_local(watermark.saturating_sub(1)))
    }
}

/// Returns the verdict on each row of a chunk, and records its positions.
fn judge_rows(
    evidence: &mut SiteEvidence,
    chunk: &SiteChunk<'_>,
    times: Option<&RowTimes<'_>>,
) -> Result<Vec<RowVerdict>> {
    let row_count = chunk.batch.num_rows();
    if times.is_some() && evidence.times.is_none() {
        evidence.times = Some(if evidence.has_rows() { ReplayFilter::default() } else { ReplayFilter::for_new_site() });
    }

    let by_position = evidence.judge_by_positions(chunk);
    let mut positioned_after_ms = None;
    if let Some(filter) = &mut evidence.times {
        match &by_position {
            Some(verdicts) if verdicts.is_exact => positioned_after_ms = Some(filter.begin_positions()),
            _ if row_count > 0 => filter.end_positions(),
            _ => {}
        }
    }

    let Some(restore) = evidence.restore else { return Ok(vec![RowVerdict::New; row_count]) };
    let mut verdicts = match (&mut evidence.times, times) {
        (Some(filter), Some(times)) if restore.has_times => judge_by_time(filter, &chunk.batch, times)?,
        _ => vec![RowVerdict::Undecided; row_count],
    };

    let is_traced = |row: usize| {
        let time_ms = times.and_then(|times| times.time_ms(row));
        !restore.has_untraced_rows || positioned_after_ms.is_some_and(|after_ms| time_ms > Some(after_ms))
    };
    for (row, position) in by_position.into_iter().flat_map(|verdicts| verdicts.rows).enumerate() {
        verdicts[row] = match (position, verdicts[row]) {
            (RowVerdict::New, _) if is_traced(row) => RowVerdict::New,
            // The file may have other rows at these offsets now, or the time may come from the site's clock.
            (RowVerdict::Repeat, RowVerdict::New) => RowVerdict::Undecided,
            (RowVerdict::Repeat, _) => RowVerdict::Repeat,
            (RowVerdict::New | RowVerdict::Undecided, by_time) => by_time,
        };
    }
    Ok(verdicts)
}

fn judge_by_time(filter: &mut ReplayFilter, batch: &RecordBatch, times: &RowTimes<'_>) -> Result<Vec<RowVerdict>> {
    // A site that has caught up needs no hashes.
    if times.column.null_count() == 0 && Some(times.find_oldest_ms()) > filter.newest_repeat_ms() {
        return Ok(vec![RowVerdict::New; batch.num_rows()]);
    }

    let mut hashes = Vec::new();
    hash_rows(batch.columns(), &mut hashes)?;
    let judge = |row: usize| filter.judge_row(times.time_ms(row), hashes[row] as u32, times.are_windows);
    Ok((0..batch.num_rows()).map(judge).collect())
}

/// Advances the filter to `passed_ms`, and gives it the hashes of the new rows that are later.
fn record_arrived_rows(
    filter: &mut ReplayFilter,
    chunk: &SiteChunk<'_>,
    times: &RowTimes<'_>,
    is_new: &[bool],
    passed_ms: Option<i64>,
) -> Result<()> {
    filter.record_times(times.find_oldest_ms(), times.column.null_count() > 0);
    let arrived_until_ms = filter.advance_watermark(passed_ms);

    // Rows are nearly in time order, so only the last ones of a batch need hashes.
    let is_ahead = |row: &usize| is_new[*row] && times.time_ms(*row) > arrived_until_ms;
    let Some(first) = (0..is_new.len()).find(is_ahead) else { return Ok(()) };
    let mut hashes = Vec::new();
    hash_rows(chunk.batch.slice(first, is_new.len() - first).columns(), &mut hashes)?;
    let rows_ahead = (first..is_new.len())
        .filter(is_ahead)
        .filter_map(|row| Some((times.time_ms(row)?, hashes[row - first] as u32)));

    filter.remember_rows(rows_ahead, (SHARED_HASHES_MAX / chunk.site_count.max(1)).max(SITE_HASHES_MIN));
    Ok(())
}

/// The event times of a batch's rows.
struct RowTimes<'a> {
    column: &'a ArrayRef,
    ticks: &'a [i64],
    ticks_per_ms: i64,
    offset_ms: i64,
    are_windows: bool,
}

impl<'a> RowTimes<'a> {
    fn new(time: &BridgeRowTime, batch: &'a RecordBatch, widened: &'a mut Vec<i64>) -> RowTimes<'a> {
        let column = batch.column(time.column);
        let ticks_per_ms = match column.data_type() {
            DataType::Timestamp(TimeUnit::Microsecond, _) => 1_000,
            DataType::Timestamp(TimeUnit::Nanosecond, _) => 1_000_000,
            _ => 1,
        };
        let ticks = as_i64(column, widened);
        RowTimes { column, ticks, ticks_per_ms, offset_ms: time.offset_ms, are_windows: time.is_window_bound() }
    }

    #[inline]
    fn time_ms(&self, row: usize) -> Option<i64> {
        self.column.is_valid(row).then(|| self.convert_to_ms(self.ticks[row]))
    }

    /// A time that no row is older than.
    fn find_oldest_ms(&self) -> i64 {
        self.ticks.iter().min().map_or(i64::MAX, |ticks| self.convert_to_ms(*ticks))
    }

    #[inline]
    fn convert_to_ms(&self, ticks: i64) -> i64 {
        ticks.div_euclid(self.ticks_per_ms).saturating_add(self.offset_ms)
    }
}

#[cfg(test)]
mod tests;
