//! Drops the rows that a child site sends a second time after it was restored from an old disk.
//!
//! Rows with event time are checked against a [`ReplayFilter`], which knows the time up to which all rows have arrived,
//! and the hashes of later ones. Rows may also come in runs: consecutive rows that are labelled with their offsets in the
//! site's file or Kafka partition. A row with both is dropped only if its offset does not prove that it is new.

use super::replay::{AHEAD_MS, ReplayFilter};
use super::source_positions::{ArrivedPositions, SourceRun};
use crate::error::{ErrorContext, Result};
use crate::time::WindowTimeZone;
use arrow_array::{Array, ArrayRef, BooleanArray, RecordBatch};
use arrow_schema::{DataType, TimeUnit};
use arrow_select::filter::filter_record_batch;
use ef_columns::keys::{as_i64, hash_rows};
use ef_proto::connector::BridgeRowTime;

/// Number of row hashes that the sites of a source share, and the least that each gets. Every checkpoint stores them,
/// with about 30 bytes each.
const SHARED_HASHES_MAX: usize = 4096;
const SITE_HASHES_MIN: usize = 8;

/// Number of source partitions whose positions the sites of a source share, and the least that each gets. Every
/// checkpoint stores them, with about 50 bytes each.
const SHARED_PARTITIONS_MAX: usize = 8192;
const SITE_PARTITIONS_MIN: usize = 32;

/// What the source positions of a chunk say about its rows.
pub struct PositionVerdict {
    pub is_new: Vec<bool>,
    /// False: positions were forgotten or do not fit, so that rows which have arrived may count as new.
    is_certain: bool,
}

/// Records the positions of a chunk's rows. None: the runs cannot be matched to the rows, for example because a part of
/// the chunk was skipped.
pub fn judge_by_positions(
    arrived: &mut ArrivedPositions,
    runs: &[SourceRun],
    row_count: usize,
    site_count: usize,
) -> Option<PositionVerdict> {
    if runs.iter().map(|run| run.rows).fold(0, u64::saturating_add) != row_count as u64 {
        return None;
    }

    let capacity = (SHARED_PARTITIONS_MAX / site_count.max(1)).max(SITE_PARTITIONS_MIN);
    let mut verdict = PositionVerdict { is_new: Vec::with_capacity(row_count), is_certain: true };
    for run in runs {
        verdict.is_certain &= arrived.can_record_exactly(run, capacity);
        let repeated = arrived.record_run_and_count_repeats(run, capacity);
        verdict.is_new.extend((0..run.rows).map(|row| row >= repeated));
    }
    Some(verdict)
}

pub fn keep_new_rows(batch: RecordBatch, is_new: Vec<bool>) -> Result<RecordBatch> {
    if !is_new.contains(&false) {
        return Ok(batch);
    }
    filter_record_batch(&batch, &BooleanArray::from(is_new)).internal(|| "cannot drop a site's repeated rows".into())
}

/// Drops the rows that a child site sends a second time, after it was restored or has lost its disk.
pub struct RepeatedRowDropper {
    time: BridgeRowTime,
    zone: WindowTimeZone,
    /// Number of rows dropped since the source started.
    pub dropped: u64,
}

impl RepeatedRowDropper {
    pub fn new(time: &BridgeRowTime) -> Result<RepeatedRowDropper> {
        Ok(RepeatedRowDropper {
            time: time.clone(),
            zone: WindowTimeZone::from_name(time.zone.as_deref())?,
            dropped: 0,
        })
    }

    /// Returns the rows that have not arrived before. `watermark`: the site's, after these rows.
    pub fn drop_repeated_rows(
        &mut self,
        filter: &mut ReplayFilter,
        batch: RecordBatch,
        positions: Option<PositionVerdict>,
        watermark: Option<i64>,
        site_count: usize,
        now_ms: i64,
    ) -> Result<RecordBatch> {
        let column = batch.column(self.time.column);
        let ticks_per_ms = match column.data_type() {
            DataType::Timestamp(TimeUnit::Microsecond, _) => 1_000,
            DataType::Timestamp(TimeUnit::Nanosecond, _) => 1_000_000,
            _ => 1,
        };
        let mut widened = Vec::new();
        let ticks = as_i64(column, &mut widened);
        let times = RowTimes { column, ticks, ticks_per_ms, offset_ms: self.time.offset_ms };

        let mut is_new = mark_new_rows(filter, &batch, &times)?;
        match positions.filter(|positions| positions.is_certain) {
            Some(positions) => {
                let positioned_after_ms = filter.begin_positions();
                for (row, is_new) in is_new.iter_mut().enumerate() {
                    *is_new |= positions.is_new[row] && times.time_ms(row) > Some(positioned_after_ms);
                }
            }
            None if batch.num_rows() > 0 => filter.end_positions(),
            None => {}
        }

        let passed_ms = self.find_passed_time_ms(watermark, now_ms);
        self.record_arrived_rows(filter, &batch, &times, &is_new, passed_ms, site_count)?;

        self.dropped += is_new.iter().filter(|is_new| !**is_new).count() as u64;
        keep_new_rows(batch, is_new)
    }

    /// The local time up to which the watermark shows that all rows have arrived.
    fn find_passed_time_ms(&self, watermark: Option<i64>, now_ms: i64) -> Option<i64> {
        let watermark = watermark?;

        // A watermark from a clock that is far ahead would make future rows count as arrived.
        if watermark > now_ms.saturating_add(AHEAD_MS) {
            return None;
        }

        // Rows at the watermark itself may still come, so only the time before it has passed.
        Some(self.zone.watermark_to_local(watermark.saturating_sub(1)))
    }

    /// Advances the filter to `passed_ms`, and gives it the hashes of the new rows that are later.
    fn record_arrived_rows(
        &self,
        filter: &mut ReplayFilter,
        batch: &RecordBatch,
        times: &RowTimes<'_>,
        is_new: &[bool],
        passed_ms: Option<i64>,
        site_count: usize,
    ) -> Result<()> {
        let arrived_until_ms = filter.advance_watermark(passed_ms);

        // Rows are nearly in time order, so only the last ones of a batch need hashes.
        let is_ahead = |row: &usize| is_new[*row] && times.time_ms(*row) > arrived_until_ms;
        let Some(first) = (0..is_new.len()).find(is_ahead) else { return Ok(()) };
        let mut hashes = Vec::new();
        hash_rows(batch.slice(first, is_new.len() - first).columns(), &mut hashes)?;
        let rows_ahead = (first..is_new.len())
            .filter(is_ahead)
            .filter_map(|row| Some((times.time_ms(row)?, hashes[row - first] as u32)));

        // A partial aggregate may come again with other values, so only its time identifies it.
        let are_partial_aggregates = self.time.slice_ms.is_some();
        let capacity =
            if are_partial_aggregates { 0 } else { (SHARED_HASHES_MAX / site_count.max(1)).max(SITE_HASHES_MIN) };
        let max_lead_ms = AHEAD_MS.max(self.time.slice_ms.unwrap_or(0));
        let max_plausible_ms = passed_ms.map(|passed_ms| passed_ms.saturating_add(max_lead_ms));
        filter.remember_rows(rows_ahead, capacity, max_plausible_ms);
        Ok(())
    }
}

/// Returns for each row whether it arrives for the first time. A row without a time always counts as new.
fn mark_new_rows(filter: &mut ReplayFilter, batch: &RecordBatch, times: &RowTimes<'_>) -> Result<Vec<bool>> {
    let mut is_new = vec![true; batch.num_rows()];
    if !filter.is_replaying() {
        return Ok(is_new);
    }

    let mut hashes = Vec::new();
    hash_rows(batch.columns(), &mut hashes)?;
    for (row, is_new) in is_new.iter_mut().enumerate() {
        if let Some(time_ms) = times.time_ms(row) {
            *is_new = !filter.check_and_consume_repeat(time_ms, hashes[row] as u32);
        }
    }
    Ok(is_new)
}

/// The event times of a batch's rows.
struct RowTimes<'a> {
    column: &'a ArrayRef,
    ticks: &'a [i64],
    ticks_per_ms: i64,
    offset_ms: i64,
}

impl RowTimes<'_> {
    #[inline]
    fn time_ms(&self, row: usize) -> Option<i64> {
        self.column.is_valid(row).then(|| self.ticks[row].div_euclid(self.ticks_per_ms).saturating_add(self.offset_ms))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::SourceSpan;
    use crate::bridge::source_positions::SourceRunRecorder;
    use arrow_array::cast::AsArray;
    use arrow_array::types::Int64Type;
    use arrow_array::{ArrayRef, Int64Array};
    use std::sync::Arc;

    /// Sends rows of a time and a value, and returns the values that are not dropped.
    fn send(filter: &mut ReplayFilter, slice_ms: Option<i64>, rows: &[(i64, i64)], watermark: i64) -> Vec<i64> {
        send_with_positions(filter, slice_ms, rows, watermark, None)
    }

    fn send_with_positions(
        filter: &mut ReplayFilter,
        slice_ms: Option<i64>,
        rows: &[(i64, i64)],
        watermark: i64,
        positions: Option<PositionVerdict>,
    ) -> Vec<i64> {
        let times: ArrayRef = Arc::new(Int64Array::from_iter_values(rows.iter().map(|row| row.0)));
        let values: ArrayRef = Arc::new(Int64Array::from_iter_values(rows.iter().map(|row| row.1)));
        let batch = RecordBatch::try_from_iter([("t", times), ("v", values)]).expect("two columns");
        let time = BridgeRowTime { column: 0, offset_ms: 0, zone: None, slice_ms };
        let mut dropper = RepeatedRowDropper::new(&time).expect("UTC");
        let kept = dropper.drop_repeated_rows(filter, batch, positions, Some(watermark), 1, 0).expect("integers");
        *filter = serde_json::from_slice(&serde_json::to_vec(filter).expect("encodes")).expect("decodes");
        kept.column(1).as_primitive::<Int64Type>().values().to_vec()
    }

    #[test]
    fn only_rows_that_had_arrived_are_dropped_after_a_restore() {
        let filter = &mut ReplayFilter::default();
        assert_eq!(send(filter, None, &[(10, 1), (30, 2), (25, 3), (25, 3)], 20), [1, 2, 3, 3]);
        assert_eq!(send(filter, None, &[(10, 1)], 20), [1], "a late row of a site that has not gone back");
        assert_eq!(filter.expect_replay(), Some(19));
        assert_eq!(send(filter, None, &[(10, 1), (25, 3), (25, 4)], 15), [4]);
        assert_eq!(send(filter, None, &[(30, 2), (25, 3), (25, 3), (22, 5), (50, 6)], 40), [3, 5, 6]);
        assert!(!filter.is_replaying());
        assert_eq!(send(filter, None, &[(10, 7)], 40), [7]);
    }

    /// A site that reads files of one row per offset.
    #[derive(Default)]
    struct FileSite {
        filter: ReplayFilter,
        arrived: ArrivedPositions,
        recorder: SourceRunRecorder,
    }

    impl FileSite {
        fn send_file(&mut self, file: u64, rows: &[(i64, i64)]) -> Vec<i64> {
            let end = rows.len() as u64;
            self.recorder.span = Some(SourceSpan { partition: file, start: 0, end, available: end });
            self.recorder.record_rows(end);
            let positions =
                judge_by_positions(&mut self.arrived, &std::mem::take(&mut self.recorder.runs), rows.len(), 1);
            send_with_positions(&mut self.filter, None, rows, rows[rows.len() - 1].0 + 1, positions)
        }

        fn restore_empty_disk(&mut self) {
            self.recorder = SourceRunRecorder::default();
            self.filter.expect_replay();
            self.arrived.expect_replay();
        }
    }

    #[test]
    fn old_rows_of_a_new_file_are_kept_after_a_restore() {
        let mut site = FileSite::default();
        assert_eq!(site.send_file(1, &[(10, 1), (30, 2)]), [1, 2]);

        site.restore_empty_disk();
        assert_eq!(site.send_file(2, &[(15, 3), (20, 4)]), [3, 4]);
        assert_eq!(site.send_file(1, &[(10, 1), (30, 2), (40, 5)]), [5]);

        site.restore_empty_disk();
        assert_eq!(site.send_file(2, &[(15, 3), (20, 4), (25, 6)]), [6]);
    }

    #[test]
    fn positions_do_not_let_rows_pass_that_may_have_arrived_without_them() {
        let mut site = FileSite::default();
        assert_eq!(send(&mut site.filter, None, &[(10, 1)], 11), [1]);
        assert_eq!(site.send_file(2, &[(20, 2), (30, 3)]), [2, 3]);

        site.restore_empty_disk();
        assert_eq!(site.send_file(1, &[(10, 1)]), [0; 0]);
        assert_eq!(site.send_file(3, &[(15, 4)]), [4]);
        assert_eq!(site.send_file(2, &[(20, 2)]), [0; 0], "the file was restored with the site, and is shorter");
    }

    #[test]
    fn slice_that_was_sent_early_is_dropped_whatever_its_values() {
        let filter = &mut ReplayFilter::default();
        assert_eq!(send(filter, Some(10), &[(9, 1), (19, 2), (9 * AHEAD_MS, 3)], 12), [1, 2, 3]);
        assert_eq!(filter.expect_replay(), Some(19));
        assert_eq!(send(filter, Some(10), &[(9, 4), (19, 5), (29, 6)], 30), [6]);
    }

    #[test]
    fn clock_that_was_years_ahead_covers_no_rows() {
        let filter = &mut ReplayFilter::default();
        send(filter, None, &[(999 * AHEAD_MS, 1)], 999 * AHEAD_MS);
        assert_eq!(filter.expect_replay(), None);
        assert_eq!(send(filter, None, &[(10, 2)], 10), [2]);
    }
}
