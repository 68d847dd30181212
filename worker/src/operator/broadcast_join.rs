//! A broadcast join with a small table that every subtask holds completely, such as rules that change while the job
//! runs. Each row of the stream (the left input) is joined at once with the table's current matching rows.
//!
//! Table changes are buffered until the next checkpoint barrier, so that they take effect at the same point of the
//! stream in all subtasks. Before the first barrier, and in a job without periodic checkpoints, they are applied at once.
//!
//! At an edge site, the table may be a copy of one in a parent cluster (`plan.copied`). Its source then stores it, and
//! sends each version whole: one delete that stands for all rows, followed by the new rows.

mod pairs;
#[cfg(feature = "geo")]
mod spatial;

use super::batches::{combine_null_masks, estimate_row_bytes, select_columns};
use super::inline_bytes::InlineBytes;
use super::keyed::{put_bytes, take_bytes, take_u32};
use super::row_format::RowFormat;
use super::unavailable_values::fill_unavailable_values;
use super::{FailedRows, OperatorContext, PlanFacts, StreamOperator, TimeStatus};
use crate::error::{Error, ErrorContext, Result};
use crate::expr::CompiledExpr;
use crate::metrics::OperatorMetrics;
use crate::state::KeyedStateStore;
use arrow_array::cast::AsArray;
use arrow_array::types::Int8Type;
use arrow_array::{ArrayRef, RecordBatch};
use arrow_schema::SchemaRef;
use ef_proto::checkpoint::StateSummary;
use ef_proto::connector::COPY_BYTES_MAX;
use ef_proto::plan;
use ef_proto::schema::{RowKind, Schema};
use foldhash::fast::FixedState;
use hashbrown::HashTable;
use pairs::{CandidatePairs, PairEmitter};
use smallvec::SmallVec;
use std::collections::BTreeMap;
use std::hash::BuildHasher;

/// The format version of the operator's checkpoint blob (its non-keyed state).
const VERSION: u8 = 1;

/// The number of the stream's input. The other input carries the table's changes.
const STREAM_INPUT: usize = 0;

/// The number of candidate row pairs on which the join condition is evaluated at a time.
const PAIRS_MAX: usize = 8192;
/// Limits the bytes of the table rows among those pairs, because a row may hold a large geometry.
const PAIR_BYTES_MAX: usize = 16 << 20;

/// The longest time that changes to the broadcast table wait for a barrier before they are applied. The limit exists
/// because a job's checkpoints may be far apart.
const BARRIER_WAIT_MS_MAX: i64 = 60_000;

/// The small table of a broadcast join, decoded and indexed by join key.
struct BroadcastTable {
    columns: Vec<ArrayRef>,
    /// The size of each row in bytes.
    row_sizes: Vec<usize>,
    /// The row indexes for each value of the equi-join key.
    rows_by_key: HashTable<KeyRows>,
}

/// A value of the equi-join key, and the indexes of the table rows that have it.
struct KeyRows {
    key: InlineBytes,
    rows: SmallVec<u32, 2>,
}

/// A change to the table row with this primary key.
struct TableChange {
    key: Box<[u8]>,
    /// None deletes the row.
    new_row: Option<Box<[u8]>>,
}

impl BroadcastTable {
    #[inline]
    fn find_rows_by_key(&self, key: &[u8]) -> &[u32] {
        match self.rows_by_key.find(hash_key(key), |entry| *entry.key == *key) {
            Some(entry) => &entry.rows,
            None => &[],
        }
    }
}

fn hash_key(key: &[u8]) -> u64 {
    FixedState::default().hash_one(key)
}

/// Joins each left row with the current contents of a small table that every subtask holds completely.
pub struct BroadcastJoinOperator {
    plan: plan::TemporalJoin,
    output: SchemaRef,
    /// The broadcast table's schema, without the changelog column `_op`.
    table_schema: Schema,
    filter: Option<CompiledExpr>,
    failed_rows: Option<FailedRows>,
    #[cfg(feature = "geo")]
    spatial: Option<spatial::SpatialCondition>,
    /// The broadcast table's rows by primary key. Keys and rows are in Arrow's row format.
    rows: BTreeMap<Box<[u8]>, Box<[u8]>>,
    table_bytes: usize,
    primary_key_format: RowFormat,
    row_format: RowFormat,
    /// Encodes the equi-join key, whose left and right columns have the same types.
    join_key_format: RowFormat,
    primary_key: Vec<usize>,
    /// If the table has no primary key, rows are keyed by this counter so that all are kept. They are never retracted.
    next_row_number: u64,
    /// The broadcast table's changes to apply at the next barrier.
    pending_changes: Vec<TableChange>,
    pending_since_ms: Option<i64>,
    has_seen_barrier: bool,
    has_periodic_barriers: bool,
    /// The decoded broadcast table; None if it must be rebuilt after a change.
    decoded_table: Option<BroadcastTable>,
    /// Whether this subtask writes the broadcast table into the checkpoint. All subtasks hold the same table, so only
    /// one does.
    checkpoints_table: bool,
}

impl BroadcastJoinOperator {
    pub fn new(
        plan: &plan::TemporalJoin,
        primary_key: &[usize],
        left: &Schema,
        right: &Schema,
        output: &Schema,
        is_first_subtask: bool,
    ) -> Result<BroadcastJoinOperator> {
        // The table's last column is the row kind.
        let table_schema = Schema::new(right.fields[..right.len() - 1].to_vec());
        let pair_schema = Schema::new(left.fields.iter().chain(&table_schema.fields).cloned().collect());
        // A spatial condition is moved out of the filter before the rest is compiled.
        let filter = &mut plan.filter.clone();

        Ok(BroadcastJoinOperator {
            output: output.to_arrow(),
            #[cfg(feature = "geo")]
            spatial: spatial::SpatialCondition::extract_from_filter(filter, left, &table_schema)?,
            filter: filter.as_ref().map(|filter| CompiledExpr::compile(filter, &pair_schema)).transpose()?,
            primary_key_format: create_row_format(&table_schema, &mut primary_key.iter().copied())?,
            row_format: create_row_format(&table_schema, &mut (0..table_schema.len()))?,
            join_key_format: create_row_format(&table_schema, &mut plan.keys.iter().map(|(_, right)| *right))?,
            primary_key: primary_key.to_vec(),
            next_row_number: 0,
            failed_rows: None,
            plan: plan.clone(),
            table_schema,
            rows: BTreeMap::new(),
            table_bytes: 0,
            pending_changes: Vec::new(),
            pending_since_ms: None,
            has_seen_barrier: false,
            has_periodic_barriers: true,
            decoded_table: None,
            checkpoints_table: is_first_subtask && !plan.copied,
        })
    }

    pub fn with_facts(mut self, facts: &PlanFacts<'_>, inputs: &[Schema]) -> Self {
        self.has_periodic_barriers = facts.has_periodic_barriers;
        self.failed_rows = facts.error_table.map(|table| FailedRows::new(table, inputs));
        self
    }

    /// Buffers a changelog batch of the table. Unless the changes wait for a barrier, it also applies them.
    fn on_table_batch(&mut self, batch: &RecordBatch, now_ms: i64) -> Result<()> {
        self.buffer_table_changes(batch)?;

        // A copied table changes only at a barrier, because a version may span several batches.
        if self.plan.copied {
            return Ok(());
        }

        self.pending_since_ms.get_or_insert(now_ms);
        if self.has_seen_barrier && self.has_periodic_barriers { Ok(()) } else { self.apply_pending_changes() }
    }

    fn buffer_table_changes(&mut self, batch: &RecordBatch) -> Result<()> {
        let width = self.table_schema.len();
        let keys = if self.primary_key.is_empty() {
            None
        } else {
            Some(self.primary_key_format.encode(&select_columns(batch, &self.primary_key), "encoding keys")?)
        };

        let rows = self.row_format.encode(&batch.columns()[..width], "encoding rows")?;
        let kinds = batch.column(width).as_primitive::<Int8Type>().values();
        for (row, kind) in kinds.iter().enumerate() {
            let new_row = match RowKind::from_i8(*kind) {
                // In a copied table, a delete clears all rows before the next version arrives.
                Some(RowKind::Delete) if self.plan.copied => {
                    self.pending_changes =
                        self.rows.keys().map(|key| TableChange { key: key.clone(), new_row: None }).collect();
                    continue;
                }
                // An `UpdateBefore` comes alone if the updated row fails a condition, such as HAVING.
                Some(RowKind::Delete | RowKind::UpdateBefore) => None,
                _ => Some(rows.row(row).as_ref().into()),
            };
            let key: Box<[u8]> = match &keys {
                Some(keys) => keys.row(row).as_ref().into(),
                None => self.next_row_number.to_be_bytes().into(),
            };
            self.next_row_number += 1;

            // Debezium leaves out large values that an update has not changed. Take them from the key's previous row.
            let filled = fill_unavailable_values(&self.row_format, &batch.columns()[..width], row, &|| {
                self.find_latest_row(&key)
            })?;
            self.pending_changes.push(TableChange { key, new_row: new_row.map(|new_row| filled.unwrap_or(new_row)) });
        }

        Ok(())
    }

    /// Returns the last row that was received for a primary key, even if it is still pending.
    fn find_latest_row(&self, primary_key: &[u8]) -> Option<&[u8]> {
        self.pending_changes
            .iter()
            .rev()
            .filter(|change| *change.key == *primary_key)
            .find_map(|change| change.new_row.as_deref())
            .or_else(|| self.rows.get(primary_key).map(|row| &**row))
    }

    fn apply_pending_changes(&mut self) -> Result<()> {
        self.pending_since_ms = None;
        for TableChange { key, new_row } in std::mem::take(&mut self.pending_changes) {
            let previous = match &new_row {
                Some(new_row) => self.rows.insert(key.clone(), new_row.clone()),
                None => self.rows.remove(&key),
            };
            self.table_bytes += new_row.as_ref().map_or(0, |new_row| estimate_entry_bytes(&key, new_row));
            self.table_bytes -= previous.map_or(0, |previous| estimate_entry_bytes(&key, &previous));
            self.decoded_table = None;
        }

        if self.table_bytes > COPY_BYTES_MAX {
            return Err(Error::invalid(format!(
                "the table joined with FOR SYSTEM_TIME AS OF, or by a geometry, now has more than {} MiB; this join is for \
                 small tables, because every subtask holds a full copy: join larger tables by event time, or \
                 without FOR SYSTEM_TIME",
                COPY_BYTES_MAX >> 20
            )));
        }
        Ok(())
    }

    fn decode_and_index_table(&mut self, _now_ms: i64) -> Result<()> {
        let columns = self
            .row_format
            .decode(self.rows.values().map(|row| &**row), "cannot read the rows of a broadcast table")?;
        let rows_by_key = self.index_rows_by_join_key(&columns)?;

        #[cfg(feature = "geo")]
        if let Some(spatial) = &mut self.spatial {
            spatial.build_index(&columns, self.rows.len(), _now_ms)?;
        }

        self.decoded_table =
            Some(BroadcastTable { columns, row_sizes: self.rows.values().map(|row| row.len()).collect(), rows_by_key });
        Ok(())
    }

    fn index_rows_by_join_key(&self, columns: &[ArrayRef]) -> Result<HashTable<KeyRows>> {
        let mut rows_by_key: HashTable<KeyRows> = HashTable::new();
        if self.plan.keys.is_empty() {
            return Ok(rows_by_key);
        }

        let key_columns: Vec<ArrayRef> = self.plan.keys.iter().map(|(_, right)| columns[*right].clone()).collect();
        let keys = self.join_key_format.encode(&key_columns, "encoding keys")?;
        // A row with a NULL key matches nothing, so it is not indexed.
        for row in (0..keys.num_rows()).filter(|row| key_columns.iter().all(|column| column.is_valid(*row))) {
            let key = keys.row(row).data();
            rows_by_key
                .entry(hash_key(key), |entry| *entry.key == *key, |entry| hash_key(&entry.key))
                .or_insert_with(|| KeyRows { key: key.into(), rows: SmallVec::new() })
                .get_mut()
                .rows
                .push(row as u32);
        }
        Ok(rows_by_key)
    }

    /// Joins a batch of the left input with the matching table rows.
    fn join_stream_batch(&mut self, batch: &RecordBatch, context: &mut OperatorContext<'_>) -> Result<()> {
        if self.decoded_table.is_none() {
            self.decode_and_index_table(context.now_ms)?;
        }
        let Some(table) = &self.decoded_table else { return Ok(()) };

        let key_columns: Vec<ArrayRef> = self.plan.keys.iter().map(|(left, _)| batch.column(*left).clone()).collect();
        let keys = if key_columns.is_empty() {
            None
        } else {
            Some(self.join_key_format.encode(&key_columns, "encoding keys")?)
        };
        let key_nulls = combine_null_masks(&key_columns);
        // Without a join key, every table row is a candidate.
        let all_table_rows: Vec<u32> = if keys.is_none() { (0..self.rows.len() as u32).collect() } else { Vec::new() };

        #[cfg(feature = "geo")]
        let positions =
            self.spatial.as_mut().map(|spatial| spatial.evaluate_positions(batch, context.now_ms)).transpose()?;
        #[cfg(feature = "geo")]
        let mut containing_areas = Vec::new();

        let mut emitter = PairEmitter {
            output: &self.output,
            filter: &mut self.filter,
            failed_rows: &mut self.failed_rows,
            batch,
            table_columns: &table.columns,
            has_match: vec![false; batch.num_rows()],
        };
        let mut pairs = CandidatePairs::default();

        for (row, row_size) in estimate_row_bytes(batch.columns(), batch.num_rows()).into_iter().enumerate() {
            let candidates = match &keys {
                None => all_table_rows.as_slice(),
                Some(_) if key_nulls.as_ref().is_some_and(|nulls| nulls.is_null(row)) => &[],
                Some(keys) => table.find_rows_by_key(keys.row(row).data()),
            };
            // With `ST_CONTAINS`, keep only the table rows whose area contains the stream row's position.
            #[cfg(feature = "geo")]
            let candidates = match self.spatial.as_ref().zip(positions.as_ref()) {
                Some((spatial, positions)) => {
                    spatial.find_containing_areas(positions, row, &mut containing_areas)?;
                    containing_areas.retain(|area| candidates.binary_search(area).is_ok());
                    &containing_areas
                }
                None => candidates,
            };

            for table_row in candidates {
                pairs.stream_rows.push(row as u32);
                pairs.table_rows.push(*table_row);
                pairs.bytes += row_size + table.row_sizes[*table_row as usize];
                if pairs.stream_rows.len() == PAIRS_MAX || pairs.bytes >= PAIR_BYTES_MAX {
                    emitter.emit_matching_pairs(std::mem::take(&mut pairs), context)?;
                }
            }
        }

        emitter.emit_matching_pairs(pairs, context)?;
        if self.plan.outer {
            emitter.emit_unmatched_rows(context)?;
        }
        Ok(())
    }
}

fn create_row_format(schema: &Schema, columns: &mut dyn Iterator<Item = usize>) -> Result<RowFormat> {
    RowFormat::of(columns.map(|column| &schema.fields[column]))
        .invalid(|| "rows with these columns cannot be stored in a broadcast join's state".into())
}

fn estimate_entry_bytes(key: &[u8], row: &[u8]) -> usize {
    const ENTRY_OVERHEAD_BYTES: usize = 64;
    key.len() + row.len() + ENTRY_OVERHEAD_BYTES
}

impl StreamOperator for BroadcastJoinOperator {
    fn on_batch(&mut self, input: usize, batch: RecordBatch, context: &mut OperatorContext<'_>) -> Result<()> {
        match input {
            STREAM_INPUT => self.join_stream_batch(&batch, context),
            _ => self.on_table_batch(&batch, context.now_ms),
        }
    }

    fn on_clock(&mut self, context: &mut OperatorContext<'_>) -> Result<()> {
        match self.pending_since_ms {
            Some(since_ms) if context.now_ms - since_ms >= BARRIER_WAIT_MS_MAX => self.apply_pending_changes(),
            _ => Ok(()),
        }
    }

    fn report_metrics(&self, metrics: &OperatorMetrics) {
        if let Some(failed_rows) = &self.failed_rows {
            failed_rows.report_metrics(metrics);
        }
    }

    fn time_status(&self) -> TimeStatus {
        TimeStatus { needs_clock_ticks: true, ..TimeStatus::default() }
    }

    fn snapshot(&mut self, _store: &mut dyn KeyedStateStore) -> Result<Vec<u8>> {
        self.has_seen_barrier = true;
        self.apply_pending_changes()?;
        let mut blob = vec![VERSION];
        if self.checkpoints_table {
            blob.extend_from_slice(&(self.rows.len() as u32).to_le_bytes());
            for (key, row) in &self.rows {
                put_bytes(key, &mut blob);
                put_bytes(row, &mut blob);
            }
        }
        Ok(blob)
    }

    fn restore(&mut self, _store: &mut dyn KeyedStateStore, blobs: &[Vec<u8>]) -> Result<()> {
        for blob in blobs {
            let Some((&VERSION, mut rest)) = blob.split_first() else {
                return Err(Error::corrupt("the state of a broadcast join has an unknown format"));
            };
            // At most one subtask has written the table. The others wrote only the version.
            if rest.is_empty() {
                continue;
            }
            for _ in 0..take_u32(&mut rest)? {
                let key = take_bytes(&mut rest)?;
                let row = take_bytes(&mut rest)?;
                self.pending_changes.push(TableChange { key, new_row: Some(row) });
            }
        }

        // Without a primary key, the keys are row numbers. Continue after the highest.
        let highest_key =
            self.pending_changes.iter().filter_map(|change| Some(u64::from_be_bytes(*change.key.first_chunk()?))).max();
        self.next_row_number = match highest_key {
            Some(row_number) if self.primary_key.is_empty() => row_number + 1,
            _ => 0,
        };
        self.apply_pending_changes()
    }

    fn state_summary(&self) -> Option<StateSummary> {
        // Every subtask has the whole table, so only one reports its rows.
        let rows = if self.checkpoints_table { self.rows.len() as u64 } else { 0 };
        Some(StateSummary { rows, ..StateSummary::default() })
    }

    fn memory_bytes(&self) -> usize {
        // The table is held twice: encoded and decoded.
        2 * self.table_bytes
    }
}

#[cfg(test)]
mod tests;
