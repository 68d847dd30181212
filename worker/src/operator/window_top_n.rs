//! Window Top-N: the first rows of each key and window in a sort order. They are emitted once, when the watermark
//! passes the window's end, and then dropped.
//!
//! An upstream operator has assigned the windows, and `window_end` is one of the key columns. So each state entry,
//! addressed by its slot, holds one key's rows in one window.

use super::keyed::{KeyedEntryState, KeyedStateEntry, put_bytes, take_bytes, take_i64, take_u32};
use super::row_format::RowFormat;
use super::state::AnyKeyedState;
use super::window_assign::read_timestamps_as_ms;
use super::{OperatorContext, RestoredTime, StreamOperator, TimeStatus, UntimelyRowCounts, key_types};
use crate::error::{Error, ErrorCode, ErrorContext, Result};
use crate::frame::BATCH_ROWS;
use crate::keys::RowSelection;
use crate::time::WindowTimeZone;
use arrow_array::{ArrayRef, Int64Array, RecordBatch};
use arrow_schema::SchemaRef;
use ef_proto::checkpoint::StateSummary;
use ef_proto::plan;
use ef_proto::schema::Schema;
use std::sync::Arc;

/// The estimated memory per row in addition to its data.
const ROW_OVERHEAD_BYTES: usize = 48;

/// A row and its sort key, both in Arrow's row format.
struct RankedRow {
    sort_key: Box<[u8]>,
    row: Box<[u8]>,
}

/// The top rows of one key and window.
#[derive(Default)]
struct WindowTopNState {
    /// The last millisecond of the window.
    due_ms: i64,
    /// The rows in sort order; rows that compare equal are in arrival order.
    rows: Vec<RankedRow>,
}

impl KeyedStateEntry for WindowTopNState {
    const OWNER: &'static str = "a window Top-N";

    fn encode_entry(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.due_ms.to_le_bytes());
        out.extend_from_slice(&(self.rows.len() as u32).to_le_bytes());
        for RankedRow { sort_key, row } in &self.rows {
            put_bytes(sort_key, out);
            put_bytes(row, out);
        }
    }

    fn decode_entry(bytes: &mut &[u8]) -> Result<WindowTopNState> {
        let due_ms = take_i64(bytes)?;
        let mut rows = Vec::new();
        for _ in 0..take_u32(bytes)? {
            rows.push(RankedRow { sort_key: take_bytes(bytes)?, row: take_bytes(bytes)? });
        }
        Ok(WindowTopNState { due_ms, rows })
    }

    fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }

    fn heap_bytes(&self) -> usize {
        self.rows.iter().map(|ranked| ranked.sort_key.len() + ranked.row.len() + ROW_OVERHEAD_BYTES).sum()
    }

    fn next_timer_ms(&self) -> Option<i64> {
        (!self.rows.is_empty()).then_some(self.due_ms)
    }
}

/// Emits the first N rows of each key and window in a sort order, when the window ends.
pub struct WindowTopNOperator {
    plan: plan::TopN,
    output: SchemaRef,
    /// The index of the `window_end` column, and the time zone of its values.
    window_end_column: usize,
    time_zone: WindowTimeZone,
    state: KeyedEntryState<WindowTopNState>,
    sort_key_format: RowFormat,
    row_format: RowFormat,
    watermark: i64,
    untimely: UntimelyRowCounts,
}

impl WindowTopNOperator {
    pub fn new(plan: &plan::TopN, input: &Schema, output: &Schema, max_parallelism: u16) -> Result<WindowTopNOperator> {
        let end = plan
            .window_end
            .ok_or_else(|| Error::new(ErrorCode::Internal, "the plan of a window Top-N has no window end column"))?;
        Ok(WindowTopNOperator {
            output: output.to_arrow(),
            window_end_column: end,
            time_zone: WindowTimeZone::from_name(plan.zone.as_deref())?,
            state: KeyedEntryState::new(key_types(&plan.keys, input)?, max_parallelism, None)?,
            sort_key_format: RowFormat::ordered(&plan.order, input)
                .invalid(|| "rows cannot be sorted by these columns in a window Top-N".into())?,
            row_format: RowFormat::of(&input.fields)
                .invalid(|| "rows with these columns cannot be stored in a window Top-N's state".into())?,
            plan: plan.clone(),
            watermark: i64::MIN,
            untimely: UntimelyRowCounts::default(),
        })
    }

    #[inline]
    fn find_insert_position(&self, slot: u32, sort_key: &[u8]) -> usize {
        let top_rows = &self.state.entry(slot).rows;
        // In deduplication by time, the last arrival wins a tie. Otherwise the first does.
        let deduplicates_by_time = self.plan.time.is_some();
        if deduplicates_by_time {
            top_rows.partition_point(|other| *other.sort_key < *sort_key)
        } else {
            top_rows.partition_point(|other| *other.sort_key <= *sort_key)
        }
    }

    fn emit_ranked_rows(&self, rows: &[(i64, Box<[u8]>)], context: &mut OperatorContext<'_>) -> Result<()> {
        for rows in rows.chunks(BATCH_ROWS) {
            let mut columns = self.row_format.decode(rows.iter().map(|(_, row)| &**row), "rows of windows")?;
            if self.plan.numbered {
                columns.push(Arc::new(Int64Array::from_iter_values(rows.iter().map(|(rank, _)| *rank))));
            }
            context.emit(&self.output, columns, "a window Top-N")?;
        }
        Ok(())
    }
}

impl StreamOperator for WindowTopNOperator {
    fn on_batch(&mut self, _input: usize, batch: RecordBatch, context: &mut OperatorContext<'_>) -> Result<()> {
        let keys: Vec<ArrayRef> = self.plan.keys.iter().map(|key| batch.column(*key).clone()).collect();
        let slots = self.state.find_or_load_slots(&keys, RowSelection::All(batch.num_rows()), context.store)?;

        let sort_columns: Vec<ArrayRef> =
            self.plan.order.iter().map(|sort| batch.column(sort.column).clone()).collect();
        let sort_keys = self.sort_key_format.encode(&sort_columns, "cannot encode the sort key of a window Top-N")?;
        let rows = self.row_format.encode(batch.columns(), "encoding rows")?;
        let mut window_ends = Vec::new();
        read_timestamps_as_ms(batch.column(self.window_end_column), &mut window_ends)?;

        let limit = self.plan.limit as usize;
        for (row, slot) in slots.into_iter().enumerate() {
            let Some(end) = window_ends[row] else { continue };
            let due_ms = self.time_zone.local_to_instant(end).saturating_sub(1);
            if due_ms <= self.watermark {
                // The window has already fired.
                self.untimely.count_late(1, due_ms + 1, self.watermark);
                continue;
            }

            let sort_key = sort_keys.row(row);
            let position = self.find_insert_position(slot, sort_key.as_ref());
            if position >= limit {
                continue;
            }

            let ranked = RankedRow { sort_key: sort_key.as_ref().into(), row: rows.row(row).as_ref().into() };
            self.state.update_entry(slot, |window| {
                window.due_ms = due_ms;
                window.rows.insert(position, ranked);
                window.rows.truncate(limit);
            });
        }

        self.state.remove_empty_keys();
        Ok(())
    }

    fn may_hold_result_at(&self, _time: i64) -> bool {
        true
    }

    fn on_watermark(&mut self, watermark: i64, context: &mut OperatorContext<'_>) -> Result<()> {
        self.watermark = self.watermark.max(watermark);
        while let Some(due_slots) = self.state.next_due_slots(watermark, context.store)? {
            let mut ranked_rows = Vec::new();
            for slot in due_slots {
                let rows = self.state.update_entry(slot, |window| std::mem::take(&mut window.rows));
                ranked_rows.extend((1..).zip(rows).map(|(rank, ranked)| (rank, ranked.row)));
                self.state.mark_maybe_empty(slot);
            }
            self.state.remove_empty_keys();
            self.emit_ranked_rows(&ranked_rows, context)?;
        }
        Ok(())
    }

    fn time_status(&self) -> TimeStatus {
        TimeStatus { watermark_to_store: Some(self.watermark), untimely: self.untimely, ..TimeStatus::default() }
    }

    fn restore_time(&mut self, restored: RestoredTime) {
        if let Some(watermark) = restored.watermark {
            self.watermark = watermark;
        }
    }

    fn keyed_state(&self) -> Option<&dyn AnyKeyedState> {
        Some(&self.state)
    }

    fn keyed_state_mut(&mut self) -> Option<&mut dyn AnyKeyedState> {
        Some(&mut self.state)
    }

    fn state_summary(&self) -> Option<StateSummary> {
        // The window is part of the key, so each key counts as one window.
        let StateSummary { keys, at_least, .. } = self.state.state_summary();
        Some(StateSummary { windows: keys, at_least, ..StateSummary::default() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::operator::testing::{OperatorTestEnv, TestValue, restart, rows_of, sorted};
    use crate::state::StateStoreKind;
    use arrow_array::TimestampMillisecondArray;
    use ef_proto::plan::SortColumn;
    use ef_proto::schema::{DataType, Field, TimestampUnit};
    use rand::rngs::SmallRng;
    use rand::{RngExt, SeedableRng};

    /// A test row: its key, the end of its window and its value.
    type Row = (i64, i64, i64);

    fn input() -> Schema {
        let (int, time) = (DataType::Int64, DataType::Timestamp(TimestampUnit::Milli));
        Schema::new(vec![
            Field::new("k", int.clone(), true),
            Field::new("end", time, false),
            Field::new("v", int, true),
        ])
    }

    fn make(plan: &plan::TopN) -> WindowTopNOperator {
        let mut output = input();
        output.fields.push(Field::new("number", DataType::Int64, false));
        WindowTopNOperator::new(plan, &input(), &output, 128).expect("an order")
    }

    fn batch(rows: &[Row]) -> RecordBatch {
        let columns: Vec<ArrayRef> = vec![
            Arc::new(Int64Array::from_iter_values(rows.iter().map(|row| row.0))),
            Arc::new(TimestampMillisecondArray::from_iter_values(rows.iter().map(|row| row.1))),
            Arc::new(Int64Array::from_iter_values(rows.iter().map(|row| row.2))),
        ];
        RecordBatch::try_new(input().to_arrow(), columns).expect("rows")
    }

    fn plan_of(limit: u64) -> plan::TopN {
        plan::TopN {
            normalizes: false,
            materializes: false,
            volatile: vec![],
            keys: vec![0, 1],
            order: vec![SortColumn { column: 2, descending: true, nulls_first: false }],
            limit,
            numbered: true,
            retracting: false,
            ttl_ms: None,
            window_end: Some(1),
            zone: None,
            time: None,
            inserts: false,
            strict: false,
            replaces: false,
            calls: vec![],
        }
    }

    #[test]
    fn row_is_late_once_its_window_has_fired() {
        let (mut top, mut world) = (make(&plan_of(1)), OperatorTestEnv::new(StateStoreKind::Memory));
        top.on_batch(0, batch(&[(1, 10, 5)]), &mut world.scope()).expect("taken");
        top.on_watermark(9, &mut world.scope()).expect("left");
        top.on_batch(0, batch(&[(1, 10, 7), (1, 20, 1)]), &mut world.scope()).expect("taken");
        top.on_watermark(19, &mut world.scope()).expect("left");
        let expected = [[1, 10, 5, 1], [1, 20, 1, 1]].map(|row| row.map(TestValue::Int).to_vec());
        assert_eq!(rows_of(&world.sink.main), expected);
        assert_eq!(
            (
                top.time_status().untimely.late_rows,
                top.time_status().untimely.first_late.map(|late| late.window_end_ms)
            ),
            (1, Some(10))
        );
    }

    #[test]
    fn top_rows_are_emitted_once_when_the_window_ends() {
        for (seed, store) in (0..60).flat_map(|seed| [(seed, StateStoreKind::Memory), (seed, StateStoreKind::Disk)]) {
            let mut rng = SmallRng::seed_from_u64(seed);
            let limit = rng.random_range(1..4);
            let plan = plan_of(limit);
            let (mut top, mut world) = (make(&plan), OperatorTestEnv::new(store));
            top.restore(&mut world.store, &[]).expect("a fresh start");
            let (mut all, mut watermark): (Vec<Row>, i64) = (Vec::new(), 0);
            for _ in 0..30 {
                let row = |rng: &mut SmallRng| {
                    let end = (watermark / 10 + rng.random_range(1..4)) * 10;
                    (rng.random_range(0..3), end.max(watermark + 2), rng.random_range(0..20))
                };
                let rows: Vec<Row> = (0..rng.random_range(1..9)).map(|_| row(&mut rng)).collect();
                top.on_batch(0, batch(&rows), &mut world.scope()).expect("taken");
                all.extend(rows);
                if rng.random_bool(0.5) {
                    watermark += rng.random_range(0..25);
                    top.on_watermark(watermark, &mut world.scope()).expect("left");
                }
                match rng.random_range(0..8) {
                    0 => {
                        let mut fresh = make(&plan);
                        restart(&mut top, &mut fresh, &mut world);
                        top = fresh;
                    }
                    1 if store == StateStoreKind::Disk => top.spill(&mut world.store).expect("spilled"),
                    _ => {}
                }
                let mut expected = Vec::new();
                let mut windows: Vec<(i64, i64)> = all.iter().map(|row| (row.0, row.1)).collect();
                windows.sort_unstable();
                windows.dedup();
                for (key, end) in windows.into_iter().filter(|(_, end)| end - 1 <= watermark) {
                    let mut rows: Vec<i64> =
                        all.iter().filter(|row| (row.0, row.1) == (key, end)).map(|row| row.2).collect();
                    rows.sort_by_key(|value| std::cmp::Reverse(*value));
                    let first = rows.into_iter().take(limit as usize).zip(1..);
                    expected
                        .extend(first.map(|(value, number)| [key, end, value, number].map(TestValue::Int).to_vec()));
                }
                let found = sorted(rows_of(&world.sink.main));
                assert_eq!(found, sorted(expected), "seed {seed}, {store:?}, watermark {watermark}");
            }
        }
    }
}
