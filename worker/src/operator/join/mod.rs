//! The regular (unbounded) equi-join: each row is matched with all earlier rows of the other input. An output row is
//! retracted when one of its input rows is retracted, or when a null-padded row finds a match.
//!
//! All rows of a batch probe the other input together, because they change only the match counts of its rows, not the
//! rows themselves.

mod pairs;
pub(super) mod side;
#[cfg(test)]
mod tests;

use super::batches::{null_keys, take_retractions};
use super::state::{ChunkedStoreScan, KeySlots};
use super::store_keys::SortedStoreKeys;
use super::{OperatorContext, StreamOperator};
use crate::error::{Error, Result};
use crate::expr::CompiledExpr;
use crate::frame::BATCH_ROWS;
use crate::keys::{NO_GROUP, RowSelection};
use crate::metrics::OperatorMetrics;
use crate::state::KeyedStateStore;
use arrow_array::{ArrayRef, RecordBatch};
use arrow_schema::SchemaRef;
use ef_proto::checkpoint::StateSummary;
use ef_proto::counters::Counter;
use ef_proto::plan::{self, JoinKind};
use ef_proto::schema::{Field, Schema};
use side::{JoinRowPosition, JoinSideState, StoredJoinRow, is_expired};

/// The format version of the operator's checkpoint blob (its non-keyed state).
const VERSION: u8 = 1;

/// The unbounded equi-join, which matches each row with all earlier rows of the other input.
pub struct RegularJoinOperator {
    kind: JoinKind,
    /// Key columns of each input.
    columns: [Vec<usize>; 2],
    keys: KeySlots,
    sides: [JoinSideState; 2],
    retracting: [bool; 2],
    matches_nulls: bool,
    filter: Option<CompiledExpr>,
    /// The schema that the filter reads: the left columns, then the right columns.
    pair: SchemaRef,
    output: SchemaRef,
    /// Whether the output is a changelog.
    updates: bool,
    /// The processing time at which each join input ended. After [`SETTLED_MS`] more, the other input's rows need no
    /// longer be stored.
    ended_ms: [Option<i64>; 2],
    /// Whether each input has ended, or may have before a restore.
    may_have_ended: [bool; 2],
    /// Batches that arrived after the other input had ended, each with its rows' numbers of matches. Only a checkpoint
    /// needs these rows, so they are stored by key only if one comes.
    deferred: Vec<(JoinInputBatch, Vec<u32>)>,
    deferred_bytes: usize,
    /// The state TTL of each input.
    ttls_ms: [Option<u64>; 2],
    now_ms: i64,
    next_expiry_ms: i64,
    unmatched_retractions: u64,
}

/// Once one join input has ended this long ago, the other input's rows are no longer stored, because no new match can
/// arrive. The delay protects jobs stopped with drain: their inputs all end within seconds, but deliver more rows after
/// resuming from the savepoint.
const SETTLED_MS: i64 = 60_000;

/// The fewest rows of a batch that is deferred. Lower in tests.
const DEFERRED_ROWS_MIN: usize = if cfg!(test) { 2 } else { 256 };

/// An input batch of a join. Each row has the index of its join key among the keys in memory, and a flag for retractions.
struct JoinInputBatch {
    input: usize,
    /// The rows, without the `_op` column.
    rows: RecordBatch,
    /// For each row, the index of its join key among the keys in memory; [`NO_GROUP`] if a key column is NULL, which
    /// matches nothing.
    groups: Vec<u32>,
    retracts: Vec<bool>,
}

/// The pairs of rows that a join tests for a match. Each has a row's index in the input batch and the position of a
/// stored row of the other input. They are ordered by batch row.
type JoinCandidates = Vec<(u32, JoinRowPosition)>;

impl RegularJoinOperator {
    pub fn new(
        plan: &plan::Join,
        left: &Schema,
        right: &Schema,
        output: &Schema,
        max_parallelism: u16,
    ) -> Result<RegularJoinOperator> {
        let retracting = [plan.left_retracting, plan.right_retracting];
        let [left, right] = [(left, retracting[0]), (right, retracting[1])].map(|(schema, retracting)| {
            let columns = schema.len() - usize::from(retracting);
            Schema::new(schema.fields[..columns].to_vec())
        });
        let fields = left.fields.iter().chain(&right.fields);
        let pair = Schema::new(fields.map(|field| Field { nullable: true, ..field.clone() }).collect());
        let (left_keys, right_keys): (Vec<usize>, Vec<usize>) = plan.keys.iter().copied().unzip();

        Ok(RegularJoinOperator {
            kind: plan.kind,
            keys: KeySlots::new(super::key_types(&left_keys, &left)?, &[], max_parallelism)?,
            columns: [left_keys, right_keys],
            sides: [JoinSideState::new(0, &left, retracting[0])?, JoinSideState::new(1, &right, retracting[1])?],
            retracting,
            matches_nulls: plan.matches_nulls,
            filter: plan.filter.as_ref().map(|filter| CompiledExpr::compile(filter, &pair)).transpose()?,
            pair: pair.to_arrow(),
            output: output.to_arrow(),
            updates: plan.updates(),
            ended_ms: [None; 2],
            may_have_ended: [false; 2],
            deferred: Vec::new(),
            deferred_bytes: 0,
            ttls_ms: plan.ttls_ms(),
            now_ms: 0,
            next_expiry_ms: 0,
            unmatched_retractions: 0,
        })
    }

    /// For each join input, the processing time in seconds before which stored rows have exceeded the state TTL.
    fn expiries_s(&self) -> [u32; 2] {
        self.ttls_ms.map(|ttl_ms| {
            let ttl_s = ttl_ms.map(|ttl_ms| ttl_ms.div_ceil(1000));
            ttl_s.map_or(0, |ttl_s| seconds(self.now_ms).saturating_sub(u32::try_from(ttl_s).unwrap_or(u32::MAX)))
        })
    }

    fn arrive(&mut self, input: usize, batch: &RecordBatch) -> Result<JoinInputBatch> {
        let mut rows = batch.clone();
        let retracts = take_retractions(&mut rows, self.retracting[input])?;
        let columns: Vec<ArrayRef> = self.columns[input].iter().map(|key| rows.column(*key).clone()).collect();
        let nulls = null_keys(&columns).filter(|nulls| nulls.null_count() > 0 && !self.matches_nulls);
        let mut groups = Vec::new();

        match nulls {
            None => self.keys.find(&columns, RowSelection::All(rows.num_rows()), &mut groups)?,
            Some(nulls) => {
                let there: Vec<u32> = nulls.valid_indices().map(|row| row as u32).collect();
                let mut found = Vec::new();
                self.keys.find(&columns, RowSelection::Some(&there), &mut found)?;
                groups.resize(rows.num_rows(), NO_GROUP);
                there.iter().zip(found).for_each(|(row, group)| groups[*row as usize] = group);
            }
        }

        self.sides.iter_mut().for_each(|side| side.resize(self.keys.slots()));
        Ok(JoinInputBatch { input, rows, groups, retracts })
    }

    /// Loads from the store the rows of keys that are not in memory yet.
    fn look_up(&mut self, store: &mut dyn KeyedStateStore) -> Result<()> {
        if !self.keys.must_look_up(store)? {
            return Ok(());
        }

        let mut wanted: Vec<(u32, usize, u32)> =
            self.keys.fresh().flat_map(|group| [0, 1].map(|side| (group, side, 0))).collect();
        while !wanted.is_empty() {
            let mut sorted = SortedStoreKeys::default();
            for (number, (group, side, segment)) in wanted.iter().enumerate() {
                sorted.push(number as u32, |out| {
                    self.keys.store_key(*group, out);
                    self.sides[*side].suffix(*segment, out);
                });
            }

            sorted.sort();
            let (keys, numbers): (Vec<&[u8]>, Vec<u32>) = sorted.iter().unzip();
            let mut more = Vec::new();
            store.get_many(&keys, &mut |at, value| {
                let (group, side, segment) = wanted[numbers[at] as usize];
                let Some(value) = value else { return Ok(()) };
                let segments = self.sides[side].load(group, value)?;
                if segment == 0 {
                    more.extend((1..segments).map(|segment| (group, side, segment)));
                }
                Ok(())
            })?;
            wanted = more;
        }
        Ok(())
    }

    /// Whether the rows of this input can no longer be matched, even after a restart.
    fn is_settled(&self, input: usize) -> bool {
        self.ended_ms[1 - input].is_some_and(|ended_ms| self.now_ms - ended_ms >= SETTLED_MS)
    }

    /// Whether a batch of this input can wait in `deferred`: nothing will read, retract or expire its rows.
    fn defers(&self, input: usize) -> bool {
        self.ended_ms[1 - input].is_some() && !self.is_settled(input) && !self.retracting[input] && !self.clocked()
    }

    /// Stores the rows of all deferred batches.
    fn keep_deferred(&mut self) -> Result<()> {
        let mut emptied = Vec::new();
        self.deferred_bytes = 0;
        for (arrived, partners) in std::mem::take(&mut self.deferred) {
            self.keep(&arrived, &partners, &mut emptied)?;
        }
        self.remove(emptied);
        Ok(())
    }

    /// Adds the batch's rows to their side's state, or removes them if they are retractions. Appends the keys that may
    /// be left without rows to `emptied`.
    fn keep(&mut self, arrived: &JoinInputBatch, partners: &[u32], emptied: &mut Vec<u32>) -> Result<()> {
        let encoded = self.sides[arrived.input].encode(&arrived.rows)?;
        let since_s = seconds(self.now_ms);
        let is_settled = self.is_settled(arrived.input);
        for (row, group) in arrived.groups.iter().enumerate().filter(|(_, group)| **group != NO_GROUP) {
            let bytes = encoded.row(row);
            let side = &mut self.sides[arrived.input];
            if !arrived.retracts[row] && !is_settled {
                side.add(*group, StoredJoinRow { bytes: bytes.as_ref().into(), partners: partners[row], since_s });
                continue;
            }

            if arrived.retracts[row] {
                // Rows need not be stored once the other input has ended.
                let is_missing = !side.remove(*group, bytes.as_ref()) && !self.may_have_ended[1 - arrived.input];
                self.unmatched_retractions += u64::from(is_missing);
            }

            if self.is_empty(*group) {
                emptied.push(*group);
            }
        }
        Ok(())
    }

    fn is_empty(&self, group: u32) -> bool {
        self.sides.iter().all(|side| side.rows(group).is_empty())
    }

    /// Forgets keys that have no rows.
    fn remove(&mut self, mut groups: Vec<u32>) {
        groups.sort_unstable();
        groups.dedup();
        groups.retain(|group| self.is_empty(*group));
        for group in groups {
            let mut name = Vec::new();
            self.keys.store_key(group, &mut name);
            for side in &mut self.sides {
                for segment in side.forget(group) {
                    let mut key = name.clone();
                    side.suffix(segment, &mut key);
                    self.keys.delete_later(key);
                }
            }
            self.keys.remove(group);
        }
    }

    fn write(&mut self, store: &mut dyn KeyedStateStore) -> Result<()> {
        self.keep_deferred()?;
        self.keys.delete(store)?;
        for side in &mut self.sides {
            side.write(&self.keys, |name, value| match value {
                Some(value) => store.put(name, value),
                None => store.delete(name),
            })?;
        }
        Ok(())
    }

    fn take_in(&mut self, entries: &[(Vec<u8>, Vec<u8>)]) -> Result<()> {
        let damaged = || Error::corrupt("a key of a join's state is cut short");
        let part = |(key, _): &'_ (Vec<u8>, Vec<u8>)| key.len().checked_sub(5).filter(|end| *end >= 2);
        let ends: Vec<usize> = entries.iter().map(part).collect::<Option<_>>().ok_or_else(damaged)?;
        let keys: Vec<&[u8]> = entries.iter().zip(&ends).map(|((key, _), end)| &key[2..*end]).collect();
        let groups = self.keys.find_encoded(&keys)?;
        self.sides.iter_mut().for_each(|side| side.resize(self.keys.slots()));
        for (group, (key, value)) in groups.iter().zip(entries) {
            self.sides[side::of_key(key)?].load(*group, value)?;
        }
        Ok(())
    }
}

impl StreamOperator for RegularJoinOperator {
    fn on_batch(&mut self, input: usize, batch: RecordBatch, scope: &mut OperatorContext<'_>) -> Result<()> {
        if batch.num_rows() == 0 {
            return Ok(());
        }

        self.now_ms = self.now_ms.max(scope.now_ms);
        if self.deferred.last().is_some_and(|(last, _)| last.input != input) {
            self.keep_deferred()?;
        }

        let arrived = self.arrive(input, &batch)?;
        self.look_up(scope.store)?;
        let expiry_s = self.expiries_s()[1 - input];
        let mut changes = Vec::new();
        let mut partners = vec![0; arrived.rows.num_rows()];
        let mut rows = (0..arrived.rows.num_rows() as u32).peekable();

        while let Some(first) = rows.peek().copied() {
            let mut pairs = JoinCandidates::new();
            while pairs.len() < BATCH_ROWS
                && let Some(row) = rows.next()
            {
                let group = arrived.groups[row as usize];
                if group != NO_GROUP {
                    let others = self.sides[1 - input].rows(group).iter().zip(0u32..);
                    let others = others.filter(|(other, _)| other.since_s >= expiry_s);
                    pairs.extend(others.map(|(_, at)| (row, (group, at))));
                }
            }

            let pairs = self.filtered(&arrived, pairs)?;
            let next = rows.peek().copied().unwrap_or(arrived.rows.num_rows() as u32);
            let mut rest = &pairs[..];
            for row in first..next {
                let (own, others) = rest.split_at(rest.iter().take_while(|(of, _)| *of <= row).count());
                partners[row as usize] = own.len() as u32;
                self.change(&arrived, row, own, &mut changes);
                rest = others;
            }
            self.emit(&arrived, &mut changes, scope)?;
        }

        // Deferred rows count with the size that they will have when stored, so that a spill stays within the budget.
        let columns = batch.columns().iter().filter_map(|column| column.to_data().get_slice_memory_size().ok());
        self.deferred_bytes += columns.sum::<usize>() * 5 / 4 + side::OVERHEAD * batch.num_rows();
        self.deferred.push((arrived, partners));

        // A small batch takes more memory than its rows would.
        if self.defers(input) && batch.num_rows() >= DEFERRED_ROWS_MIN { Ok(()) } else { self.keep_deferred() }
    }

    fn on_clock(&mut self, scope: &mut OperatorContext<'_>) -> Result<()> {
        self.now_ms = self.now_ms.max(scope.now_ms);
        let Some(ttl_ms) = self.ttls_ms.into_iter().flatten().min() else { return Ok(()) };
        let expiries_s = self.expiries_s();
        if self.now_ms >= self.next_expiry_ms {
            let emptied: Vec<u32> =
                self.sides.iter_mut().zip(expiries_s).flat_map(|(side, expiry_s)| side.expire(expiry_s)).collect();
            self.remove(emptied);
            self.next_expiry_ms = self.now_ms.saturating_add_unsigned((ttl_ms / 4).max(1000));
        }
        let is_expired = |key: &[u8], value: &[u8]| is_expired(value, expiries_s[side::of_key(key)?]);
        self.keys.sweep(self.now_ms, ttl_ms, scope.store, &is_expired)
    }

    fn clocked(&self) -> bool {
        self.ttls_ms.iter().any(Option::is_some)
    }

    fn on_input_end(&mut self, input: usize, now_ms: i64) {
        self.ended_ms[input].get_or_insert(now_ms);
        self.may_have_ended[input] = true;
    }

    fn set_input_bounded(&mut self, input: usize) {
        self.may_have_ended[input] = true;
    }

    fn snapshot(&mut self, store: &mut dyn KeyedStateStore) -> Result<Vec<u8>> {
        self.write(store)?;
        Ok(vec![VERSION])
    }

    fn restore(&mut self, store: &mut dyn KeyedStateStore, blobs: &[Vec<u8>]) -> Result<()> {
        if blobs.iter().any(|blob| blob != &[VERSION]) {
            return Err(Error::corrupt("the state of a join has an unknown format"));
        }

        self.keys.restore(store, blobs.is_empty());
        if self.keys.is_on_disk() {
            self.sides.iter_mut().for_each(JoinSideState::keeps_on_disk);
            return Ok(());
        }

        let mut pieces = ChunkedStoreScan::all();
        while let Some(entries) = pieces.next(store, |_, _| Ok(true))? {
            self.take_in(&entries)?;
        }

        store.forget_restored();
        Ok(())
    }

    fn spill(&mut self, store: &mut dyn KeyedStateStore) -> Result<()> {
        self.write(store)?;
        self.sides.iter_mut().for_each(JoinSideState::clear);
        self.keys.clear()
    }

    fn count(&self, metrics: &OperatorMetrics) {
        metrics.set(Counter::UnmatchedRetractions, self.unmatched_retractions);
    }

    fn contents(&self) -> Option<StateSummary> {
        let rows: usize = self.sides.iter().map(JoinSideState::count).sum();
        let keys = self.keys.len() as u64;
        Some(StateSummary { windows: 0, keys, rows: rows as u64, at_least: self.keys.is_cold() })
    }

    fn memory_bytes(&self) -> usize {
        self.deferred_bytes
            + self.keys.memory_bytes()
            + self.sides.iter().map(JoinSideState::memory_bytes).sum::<usize>()
    }
}

fn seconds(ms: i64) -> u32 {
    u32::try_from(ms / 1000).unwrap_or_default()
}
