//! A broadcast join with a small table that every subtask holds completely, such as rules that change while the job
//! runs. Each left row is joined at once with the table's current matching rows.
//!
//! Table changes are applied at the next barrier, so that they take effect at the same point of the stream in all
//! subtasks. Before the first barrier, and in a job without checkpoints, they are applied at once.
//!
//! At a site, the table may be a copy from a higher tier. Its source then stores it, and sends each version whole.

#[cfg(feature = "geo")]
mod spatial;

use super::batches::pick;
use super::inline_bytes::InlineBytes;
use super::keyed::{put_bytes, take_bytes, take_u32};
use super::row_format::RowFormat;
use super::unavailable_values::fill_unavailable;
use super::{FailedRows, OperatorContext, StreamOperator};
use crate::error::{Error, ErrorContext, Result};
use crate::expr::{CompiledExpr, EvalContext};
use crate::metrics::OperatorMetrics;
use crate::state::KeyedStateStore;
use arrow_array::cast::AsArray;
use arrow_array::types::Int8Type;
use arrow_array::{Array, ArrayRef, RecordBatch, UInt32Array, new_null_array};
use arrow_schema::SchemaRef;
use ef_proto::checkpoint::StateSummary;
use ef_proto::connector::COPY_BYTES_MAX;
use ef_proto::plan;
use ef_proto::schema::{RowKind, Schema};
use foldhash::fast::FixedState;
use hashbrown::HashTable;
use smallvec::SmallVec;
use std::collections::BTreeMap;
use std::hash::BuildHasher;

/// The format version of the operator's checkpoint blob (its non-keyed state).
const VERSION: u8 = 1;

/// The number of candidate row pairs on which the join condition is evaluated at a time.
const PAIRS: usize = 8192;
/// Limits the bytes of the table rows among those pairs, because a row may hold a large geometry.
const PAIR_BYTES: usize = 16 << 20;

/// The longest time that changes to the broadcast table wait for a barrier before they are applied. The limit exists
/// because a job's checkpoints may be far apart.
const WAIT_MS: i64 = 60_000;

/// The small table of a broadcast join, decoded and indexed by join key.
struct BroadcastTable {
    columns: Vec<ArrayRef>,
    /// The size of each row in bytes.
    sizes: Vec<usize>,
    /// The row indexes for each value of the equi-join key.
    places: HashTable<KeyRows>,
}

type KeyRows = (InlineBytes, SmallVec<[u32; 2]>);

fn hash_of(key: &[u8]) -> u64 {
    FixedState::default().hash_one(key)
}

/// Joins each left row with the current contents of a small table that every subtask holds completely.
pub struct BroadcastJoinOperator {
    plan: plan::TemporalJoin,
    output: SchemaRef,
    /// The broadcast table's schema, without the changelog column `_op`.
    right: Schema,
    filter: Option<CompiledExpr>,
    failed: Option<FailedRows>,
    #[cfg(feature = "geo")]
    spatial: Option<spatial::SpatialCondition>,
    /// The broadcast table's rows by primary key. Keys and rows are in Arrow's row format.
    rows: BTreeMap<Box<[u8]>, Box<[u8]>>,
    bytes: usize,
    keys: RowFormat,
    values: RowFormat,
    /// Encodes the equi-join key, whose left and right columns have the same types.
    equal: RowFormat,
    primary: Vec<usize>,
    /// If the table has no primary key, rows are keyed by this counter so that all are kept. They are never retracted.
    next_number: u64,
    /// The broadcast table's changes to apply at the next barrier, and since when they have been waiting.
    pending: Vec<(Box<[u8]>, Option<Box<[u8]>>)>,
    waits_since_ms: Option<i64>,
    has_seen_barrier: bool,
    /// The decoded broadcast table; None if it must be rebuilt after a change.
    table: Option<BroadcastTable>,
    /// Whether this subtask writes the broadcast table into the checkpoint. All subtasks hold the same table, so only one does.
    writes: bool,
}

impl BroadcastJoinOperator {
    pub fn new(
        plan: &plan::TemporalJoin,
        key: &[usize],
        left: &Schema,
        right: &Schema,
        output: &Schema,
        writes: bool,
    ) -> Result<BroadcastJoinOperator> {
        let right = Schema::new(right.fields[..right.len() - 1].to_vec());
        let converter = |columns: &mut dyn Iterator<Item = usize>| {
            RowFormat::of(columns.map(|column| &right.fields[column]))
                .invalid(|| "rows with these columns cannot be stored in a broadcast join's state".into())
        };
        let both = Schema::new(left.fields.iter().chain(&right.fields).cloned().collect());
        let filter = &mut plan.filter.clone();

        Ok(BroadcastJoinOperator {
            output: output.to_arrow(),
            #[cfg(feature = "geo")]
            spatial: spatial::SpatialCondition::extract(filter, left, &right)?,
            filter: filter.as_ref().map(|filter| CompiledExpr::compile(filter, &both)).transpose()?,
            keys: converter(&mut key.iter().copied())?,
            values: converter(&mut (0..right.len()))?,
            equal: converter(&mut plan.keys.iter().map(|(_, right)| *right))?,
            primary: key.to_vec(),
            next_number: 0,
            failed: None,
            plan: plan.clone(),
            right,
            rows: BTreeMap::new(),
            bytes: 0,
            pending: Vec::new(),
            waits_since_ms: None,
            has_seen_barrier: false,
            table: None,
            writes: writes && !plan.copied,
        })
    }

    /// Receives a batch of changes to the broadcast table.
    fn change(&mut self, batch: &RecordBatch, now_ms: i64) -> Result<()> {
        let width = self.right.len();
        let keys = if self.primary.is_empty() {
            None
        } else {
            let key: Vec<ArrayRef> = self.primary.iter().map(|column| batch.column(*column).clone()).collect();
            Some(self.keys.encode(&key, "encoding keys")?)
        };

        let rows = self.values.encode(&batch.columns()[..width], "encoding rows")?;
        let kinds = batch.column(width).as_primitive::<Int8Type>().values();
        for (row, kind) in kinds.iter().enumerate() {
            let value = match RowKind::from_i8(*kind) {
                Some(RowKind::Delete) if self.plan.copied => {
                    self.pending = self.rows.keys().map(|key| (key.clone(), None)).collect();
                    continue;
                }
                // An `UpdateBefore` comes alone if the updated row fails a condition, such as HAVING.
                Some(RowKind::Delete | RowKind::UpdateBefore) => None,
                _ => Some(rows.row(row).as_ref().into()),
            };
            let key: Box<[u8]> = match &keys {
                Some(keys) => keys.row(row).as_ref().into(),
                None => self.next_number.to_be_bytes().into(),
            };
            self.next_number += 1;

            let find_previous = || {
                let mut pending = self.pending.iter().rev().filter(|(changed, _)| *changed == key);
                pending.find_map(|(_, row)| row.as_deref()).or_else(|| self.rows.get(&key).map(|row| &**row))
            };
            let filled = fill_unavailable(&self.values, &batch.columns()[..width], row, &find_previous)?;
            self.pending.push((key, value.map(|value| filled.unwrap_or(value))));
        }

        if self.plan.copied {
            return Ok(());
        }

        self.waits_since_ms.get_or_insert(now_ms);
        if self.has_seen_barrier { Ok(()) } else { self.apply() }
    }

    fn apply(&mut self) -> Result<()> {
        self.waits_since_ms = None;
        for (key, value) in std::mem::take(&mut self.pending) {
            let size = |key: &[u8], value: &[u8]| key.len() + value.len() + 64;
            let before = match &value {
                Some(value) => self.rows.insert(key.clone(), value.clone()),
                None => self.rows.remove(&key),
            };
            self.bytes += value.as_ref().map_or(0, |value| size(&key, value));
            self.bytes -= before.map_or(0, |before| size(&key, &before));
            self.table = None;
        }

        if self.bytes > COPY_BYTES_MAX {
            return Err(Error::invalid(format!(
                "the table joined with FOR SYSTEM_TIME AS OF, or by a geometry, now has more than {} MiB; this join is for \
                 small tables, because every subtask holds a full copy: join larger tables by event time, or \
                 without FOR SYSTEM_TIME",
                COPY_BYTES_MAX >> 20
            )));
        }
        Ok(())
    }

    fn make_table(&mut self, _now_ms: i64) -> Result<()> {
        let columns =
            self.values.decode(self.rows.values().map(|row| &**row), "cannot read the rows of a broadcast table")?;
        let mut places: HashTable<KeyRows> = HashTable::new();
        if !self.plan.keys.is_empty() {
            let equal: Vec<ArrayRef> = self.plan.keys.iter().map(|(_, right)| columns[*right].clone()).collect();
            let keys = self.equal.encode(&equal, "encoding keys")?;
            for row in (0..keys.num_rows()).filter(|row| equal.iter().all(|column| column.is_valid(*row))) {
                let key = keys.row(row).data();
                let entry = places.entry(hash_of(key), |(known, _)| **known == *key, |(known, _)| hash_of(known));
                entry.or_insert_with(|| (key.into(), SmallVec::new())).get_mut().1.push(row as u32);
            }
        }

        #[cfg(feature = "geo")]
        if let Some(spatial) = &mut self.spatial {
            spatial.index(&columns, self.rows.len(), _now_ms)?;
        }

        self.table = Some(BroadcastTable { columns, sizes: self.rows.values().map(|row| row.len()).collect(), places });
        Ok(())
    }

    /// Joins a batch of the left input with the matching table rows.
    fn join(&mut self, batch: &RecordBatch, scope: &mut OperatorContext<'_>) -> Result<()> {
        if self.table.is_none() {
            self.make_table(scope.now_ms)?;
        }

        let Some(BroadcastTable { columns: table, sizes, places }) = &self.table else { return Ok(()) };
        let all: Vec<u32> = if self.plan.keys.is_empty() { (0..self.rows.len() as u32).collect() } else { Vec::new() };
        let equal: Vec<ArrayRef> = self.plan.keys.iter().map(|(left, _)| batch.column(*left).clone()).collect();
        let keys = if equal.is_empty() { None } else { Some(self.equal.encode(&equal, "encoding keys")?) };
        let nulls = super::batches::null_keys(&equal);
        let candidates = |row: usize| match keys.as_ref().map(|keys| keys.row(row).data()) {
            None => all.as_slice(),
            Some(_) if nulls.as_ref().is_some_and(|nulls| nulls.is_null(row)) => &[],
            Some(key) => places.find(hash_of(key), |(known, _)| **known == *key).map_or(&[][..], |(_, rows)| rows),
        };
        let mut has_partner = vec![false; batch.num_rows()];
        let mut pairs: (Vec<u32>, Vec<u32>) = (Vec::new(), Vec::new());
        let mut bytes = 0;
        #[cfg(feature = "geo")]
        let (mut areas, positions) =
            (Vec::new(), self.spatial.as_mut().map(|it| it.places(batch, scope.now_ms)).transpose()?);

        for (row, size) in super::batches::row_bytes(batch.columns(), batch.num_rows()).into_iter().enumerate() {
            let others = candidates(row);
            #[cfg(feature = "geo")]
            let others = match self.spatial.as_ref().zip(positions.as_ref()) {
                Some((spatial, positions)) => {
                    spatial.find(positions, row, &mut areas)?;
                    areas.retain(|area| others.binary_search(area).is_ok());
                    &areas
                }
                None => others,
            };

            for other in others {
                pairs.0.push(row as u32);
                pairs.1.push(*other);
                bytes += size + sizes[*other as usize];
                if pairs.0.len() == PAIRS || bytes >= PAIR_BYTES {
                    bytes = 0;
                    emit(
                        &self.output,
                        (&mut self.filter, &mut self.failed),
                        batch,
                        table,
                        std::mem::take(&mut pairs),
                        &mut has_partner,
                        scope,
                    )?;
                }
            }
        }

        emit(&self.output, (&mut self.filter, &mut self.failed), batch, table, pairs, &mut has_partner, scope)?;
        if !self.plan.outer || !has_partner.contains(&false) {
            return Ok(());
        }

        let alone =
            UInt32Array::from_iter_values((0..batch.num_rows() as u32).filter(|row| !has_partner[*row as usize]));
        let mut columns = pick(batch.columns(), &alone, "cannot select the rows of a join")?;
        columns.extend(table.iter().map(|column| new_null_array(column.data_type(), alone.len())));
        scope.emit(&self.output, columns, "cannot build the output of a broadcast join")
    }
}

/// Emits the pairs of a batch row and a table row that satisfy the filter.
fn emit(
    output: &SchemaRef,
    (filter, failed): (&mut Option<CompiledExpr>, &mut Option<FailedRows>),
    batch: &RecordBatch,
    table: &[ArrayRef],
    (left, right): (Vec<u32>, Vec<u32>),
    has_partner: &mut [bool],
    scope: &mut OperatorContext<'_>,
) -> Result<()> {
    if left.is_empty() {
        return Ok(());
    }

    let left = UInt32Array::from(left);
    let right = UInt32Array::from(right);
    let mut columns = pick(batch.columns(), &left, "cannot select the rows of a join")?;
    columns.extend(pick(table, &right, "cannot select the rows of a join")?);

    let mut fits: Vec<u32> = (0..left.len() as u32).collect();
    if let Some(filter) = filter {
        let context = EvalContext::at(scope.now_ms);
        fits.clear();
        let mut select = |rows: std::ops::Range<usize>| {
            let part: Vec<ArrayRef> = columns.iter().map(|column| column.slice(rows.start, rows.len())).collect();
            let passes = filter.evaluate_columns(&part, rows.len(), &context)?;
            fits.extend(
                rows.zip(passes.as_boolean()).filter(|(_, passes)| *passes == Some(true)).map(|(at, _)| at as u32),
            );
            Ok(())
        };

        match failed {
            Some(failed) => failed.evaluate(&columns, 0..left.len(), &mut select).and_then(|()| failed.emit(scope))?,
            None => select(0..left.len())?,
        }
    }

    fits.iter().for_each(|at| has_partner[left.value(*at as usize) as usize] = true);
    if fits.len() < left.len() {
        columns = pick(&columns, &UInt32Array::from(fits), "cannot select the rows of a join")?;
    }
    scope.emit(output, columns, "cannot build the output of a broadcast join")
}

impl StreamOperator for BroadcastJoinOperator {
    fn on_batch(&mut self, input: usize, batch: RecordBatch, scope: &mut OperatorContext<'_>) -> Result<()> {
        match input {
            0 => self.join(&batch, scope),
            _ => self.change(&batch, scope.now_ms),
        }
    }

    fn on_clock(&mut self, scope: &mut OperatorContext<'_>) -> Result<()> {
        match self.waits_since_ms {
            Some(since_ms) if scope.now_ms - since_ms >= WAIT_MS => self.apply(),
            _ => Ok(()),
        }
    }

    fn divert_failed_rows(&mut self, rows: FailedRows) {
        self.failed = Some(rows);
    }

    fn count(&self, metrics: &OperatorMetrics) {
        self.failed.iter().for_each(|failed| failed.count(metrics));
    }

    fn clocked(&self) -> bool {
        true
    }

    fn snapshot(&mut self, _store: &mut dyn KeyedStateStore) -> Result<Vec<u8>> {
        self.has_seen_barrier = true;
        self.apply()?;
        let mut blob = vec![VERSION];
        if self.writes {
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
            if rest.is_empty() {
                continue;
            }
            for _ in 0..take_u32(&mut rest)? {
                self.pending.push((take_bytes(&mut rest)?, Some(take_bytes(&mut rest)?)));
            }
        }

        let last = self.pending.iter().filter_map(|(key, _)| Some(u64::from_be_bytes(*key.first_chunk()?))).max();
        self.next_number = last.filter(|_| self.primary.is_empty()).map_or(0, |last| last + 1);
        self.apply()
    }

    fn contents(&self) -> Option<StateSummary> {
        // Every subtask has the whole table, so only one reports its rows.
        let rows = if self.writes { self.rows.len() as u64 } else { 0 };
        Some(StateSummary { rows, ..StateSummary::default() })
    }

    fn memory_bytes(&self) -> usize {
        2 * self.bytes
    }
}

#[cfg(test)]
mod tests;
