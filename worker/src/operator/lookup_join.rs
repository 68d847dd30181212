//! The lookup join: joins each stream row with the external table's current rows for its key.
//!
//! Each batch sends at most one request, with its distinct keys; a key index is a position among those. With a cache,
//! the request leaves out the keys that are cached or that an earlier batch has already requested.
//!
//! Rows keep their order. Several batches may wait for responses at a time, but all are completed and emitted before a
//! watermark, a barrier, an idle-status message or the end of input. So there is no state to snapshot, only a cache
//! that starts empty. Only a changelog needs keyed state: see `history.rs`.

mod cache;
mod history;
mod pairs;
#[cfg(test)]
mod tests;

use super::batches::{combine_null_masks, gather_rows};
use super::state::AnyKeyedState;
use super::{OperatorContext, StreamOperator, TimeStatus};
use crate::error::{Error, ErrorCode, ErrorContext, Result};
use crate::expr::{CompiledExpr, EvalContext};
use crate::frame::BATCH_ROWS;
use crate::lookup::{LookupResponse, LookupTable, REQUESTS_MAX};
use crate::metrics::OperatorMetrics;
use arrow_array::{ArrayRef, RecordBatch, UInt32Array};
use arrow_row::{RowConverter, Rows, SortField};
use arrow_schema::SchemaRef;
use cache::{LookupResultCache, LookupResultRows};
use ef_proto::counters::Counter;
use ef_proto::expr::Expr;
use ef_proto::plan::{self, JoinKind, LookupKeyValue};
use ef_proto::schema::Schema;
use foldhash::fast::RandomState;
use history::LookupHistory;
use pairs::LookupOutputBuilder;
use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// The size limit for rows that wait for lookup responses. A batch is at most about 1 MiB.
const PENDING_BYTES_MAX: usize = 16 << 20;

/// The maximum number of lookup keys that await a response: one full batch, while the next is prepared.
const KEYS_IN_FLIGHT_MAX: usize = BATCH_ROWS;

/// If only one batch awaits its lookup response, the operator waits this long for it, so that a fast response is not
/// delayed until the next clock tick.
const FAST_RESPONSE_WAIT: Duration = Duration::from_millis(2);

/// How often a waiting task checks whether it is cancelled.
const CANCEL_CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// Joins each stream row with the rows that an external table currently has for its key.
pub struct LookupJoinOperator {
    table: String,
    lookup: Box<dyn LookupTable>,
    key_sources: Vec<LookupKeySource>,
    key_schema: SchemaRef,
    /// Encodes lookup keys as bytes.
    key_converter: RowConverter,
    output_builder: LookupOutputBuilder,
    cache: Option<LookupResultCache>,
    /// For a changelog input, what each row was joined with, so that its retraction gets the same result.
    history: Option<LookupHistory>,
    /// Each lookup key that awaits a response, with the other batches that need it (batch id, key index). Used only if
    /// results are cached.
    waiters_by_key: HashMap<Box<[u8]>, Vec<(u64, u32)>, RandomState>,
    pending: VecDeque<PendingLookupBatch>,
    pending_bytes: usize,
    keys_in_flight: usize,
    next_batch_id: u64,
    /// Set when the task is cancelled.
    cancelled: Arc<AtomicBool>,
}

enum LookupKeySource {
    Column(usize),
    Constant(Box<CompiledExpr>),
}

/// A batch that waits for lookup responses.
struct PendingLookupBatch {
    id: u64,
    batch: RecordBatch,
    bytes: usize,
    /// The key columns of the batch.
    keys: Vec<ArrayRef>,
    /// For each row, the index of its lookup key among the batch's distinct keys; `NO_KEY` if the key contains a NULL.
    key_index_of_row: Vec<u32>,
    /// The response for each distinct key; None while it is in flight.
    results: Vec<Option<LookupResultRows>>,
    /// The keys that this batch has requested, in the request's order.
    requested_keys: Vec<RequestedKey>,
    /// The number of keys without a response, including those requested by an earlier batch.
    missing_results: usize,
}

struct RequestedKey {
    key_index: u32,
    /// The encoded key, under which the result will be cached. Left empty if there is no cache.
    cache_key: Box<[u8]>,
}

impl PendingLookupBatch {
    fn set_result(&mut self, key_index: u32, rows: LookupResultRows) {
        self.results[key_index as usize] = Some(rows);
        self.missing_results -= 1;
    }
}

/// Finds a batch by its distance from the first, because their ids are consecutive.
#[inline]
fn find_pending_batch(batches: &mut VecDeque<PendingLookupBatch>, id: u64) -> Option<&mut PendingLookupBatch> {
    let index = id.checked_sub(batches.front()?.id)?;
    batches.get_mut(index as usize)
}

fn compile_key_sources(spec: &plan::LookupJoin, input: &Schema) -> Result<Vec<LookupKeySource>> {
    let mut key_sources = Vec::with_capacity(spec.keys.len());
    for key in &spec.keys {
        key_sources.push(match &key.value {
            LookupKeyValue::Column(column) if *column < input.len() => LookupKeySource::Column(*column),
            LookupKeyValue::Column(column) => {
                return Err(Error::invalid(format!(
                    "the lookup key is column {column}, but the input has only {} columns",
                    input.len()
                )));
            }
            LookupKeyValue::Constant(scalar) => {
                let literal = Expr::literal(scalar.clone(), key.field.ty.clone());
                LookupKeySource::Constant(Box::new(CompiledExpr::compile(&literal, input)?))
            }
        });
    }
    Ok(key_sources)
}

/// The key index of a row whose lookup key contains a NULL, and so matches nothing.
const NO_KEY: u32 = u32::MAX;

impl LookupJoinOperator {
    /// Creates the operator. `output` has the input's columns followed by the table's.
    pub fn new(
        spec: &plan::LookupJoin,
        input: &Schema,
        output: &Schema,
        lookup: Box<dyn LookupTable>,
        max_parallelism: u16,
    ) -> Result<LookupJoinOperator> {
        let key_sources = compile_key_sources(spec, input)?;
        let key_schema = Schema::new(spec.keys.iter().map(|key| key.field.clone()).collect()).to_arrow();
        let sort_fields = key_schema.fields().iter().map(|field| SortField::new(field.data_type().clone()));
        let key_converter =
            RowConverter::new(sort_fields.collect()).internal(|| "cannot prepare the keys of a lookup".into())?;
        let is_outer = match spec.kind {
            JoinKind::Inner => false,
            JoinKind::Left => true,
            other => return Err(Error::invalid(format!("a lookup join of kind {other:?} is not supported"))),
        };

        Ok(LookupJoinOperator {
            table: spec.table.clone(),
            lookup,
            key_sources,
            key_schema,
            key_converter,
            output_builder: LookupOutputBuilder::new(spec, input, output, is_outer)?,
            cache: spec.options.cache.as_ref().map(LookupResultCache::new),
            history: if spec.takes_changelog() {
                Some(LookupHistory::new(spec, input, max_parallelism)?)
            } else {
                None
            },
            waiters_by_key: HashMap::default(),
            pending: VecDeque::new(),
            pending_bytes: 0,
            keys_in_flight: 0,
            next_batch_id: 0,
            cancelled: Arc::default(),
        })
    }

    /// Adds the batch, and requests those of its keys that the cache does not have.
    fn enqueue_batch_and_request_keys(&mut self, batch: RecordBatch, now_ms: i64) -> Result<()> {
        let keys = self.evaluate_key_columns(&batch, now_ms)?;
        let encoded_keys =
            self.key_converter.convert_columns(&keys).internal(|| "cannot encode the keys of a lookup".into())?;

        let mut pending = PendingLookupBatch {
            id: self.next_batch_id,
            bytes: batch.get_array_memory_size(),
            key_index_of_row: Vec::with_capacity(batch.num_rows()),
            batch,
            keys,
            results: Vec::new(),
            requested_keys: Vec::new(),
            missing_results: 0,
        };
        self.next_batch_id += 1;

        let rows_to_request = self.assign_key_indexes(&mut pending, &encoded_keys, now_ms);
        if !rows_to_request.is_empty() {
            let columns = gather_rows(&pending.keys, &UInt32Array::from(rows_to_request), "picking keys")?;
            let request = RecordBatch::try_new(self.key_schema.clone(), columns)
                .internal(|| "cannot prepare the keys of a lookup".into())?;
            self.lookup.request(pending.id, request)?;
        }

        self.pending_bytes += pending.bytes;
        self.keys_in_flight += pending.requested_keys.len();
        self.pending.push_back(pending);
        Ok(())
    }

    fn evaluate_key_columns(&mut self, batch: &RecordBatch, now_ms: i64) -> Result<Vec<ArrayRef>> {
        let mut columns = Vec::with_capacity(self.key_sources.len());
        for source in &mut self.key_sources {
            columns.push(match source {
                LookupKeySource::Column(column) => batch.column(*column).clone(),
                LookupKeySource::Constant(value) => value.evaluate(batch, &EvalContext::at(now_ms))?,
            });
        }
        Ok(columns)
    }

    /// Gives each row the index of its key, and returns one row for each key that must be requested.
    fn assign_key_indexes(&mut self, pending: &mut PendingLookupBatch, encoded_keys: &Rows, now_ms: i64) -> Vec<u32> {
        let key_nulls = combine_null_masks(&pending.keys);
        let mut key_indexes: HashMap<&[u8], u32, RandomState> = HashMap::default();
        let mut rows_to_request = Vec::new();
        for row in 0..pending.batch.num_rows() {
            if key_nulls.as_ref().is_some_and(|nulls| nulls.is_null(row)) {
                pending.key_index_of_row.push(NO_KEY);
                continue;
            }

            let key = encoded_keys.row(row).data();
            let next_index = pending.results.len() as u32;
            let key_index = *key_indexes.entry(key).or_insert(next_index);
            pending.key_index_of_row.push(key_index);
            let is_new_key = key_index == next_index;
            if is_new_key {
                let needs_request = self.register_distinct_key(pending, key, now_ms);
                if needs_request {
                    rows_to_request.push(row as u32);
                }
            }
        }
        rows_to_request
    }

    /// Adds a key to a batch's distinct keys. Returns whether the batch must request it: it is neither cached nor in
    /// flight.
    #[inline]
    fn register_distinct_key(&mut self, pending: &mut PendingLookupBatch, key: &[u8], now_ms: i64) -> bool {
        if let Some(rows) = self.cache.as_mut().and_then(|cache| cache.get(key, now_ms)) {
            pending.results.push(Some(rows));
            return false;
        }

        let key_index = pending.results.len() as u32;
        pending.results.push(None);
        pending.missing_results += 1;
        if let Some(waiters) = self.waiters_by_key.get_mut(key) {
            waiters.push((pending.id, key_index));
            return false;
        }

        let mut cache_key: Box<[u8]> = Box::default();
        if self.cache.is_some() {
            cache_key = key.into();
            self.waiters_by_key.insert(cache_key.clone(), Vec::new());
        }
        pending.requested_keys.push(RequestedKey { key_index, cache_key });
        true
    }

    /// Waits up to `timeout` for the first response, and then takes those that have already arrived.
    fn collect_responses(&mut self, mut timeout: Duration, now_ms: i64) -> Result<()> {
        while self.is_awaiting_responses() && self.poll_response(timeout, now_ms)? {
            timeout = Duration::ZERO;
        }
        Ok(())
    }

    /// Waits for at most one response, and returns whether one arrived.
    fn poll_response(&mut self, timeout: Duration, now_ms: i64) -> Result<bool> {
        let Some(LookupResponse { id, rows, counts }) = self.lookup.poll(timeout)? else { return Ok(false) };
        let Some(pending) =
            find_pending_batch(&mut self.pending, id).filter(|pending| !pending.requested_keys.is_empty())
        else {
            return Err(self.bad_response_error(format!("received a response to request {id}, which is not pending")));
        };

        // `counts` has the number of rows found for each requested key, and `rows` has those rows in the same order.
        let expected_keys = pending.requested_keys.len();
        let expected_rows: usize = counts.iter().map(|count| *count as usize).sum();
        if counts.len() != expected_keys || rows.num_rows() != expected_rows {
            return Err(self.bad_response_error(format!(
                "the response has {} keys and {} rows, expected {expected_keys} keys and {expected_rows} rows",
                counts.len(),
                rows.num_rows()
            )));
        }

        self.keys_in_flight -= counts.len();
        let mut encoded_rows = self.output_builder.encode_response_rows(&rows)?.into_iter();
        for (requested, count) in std::mem::take(&mut pending.requested_keys).into_iter().zip(counts) {
            let result: LookupResultRows = encoded_rows.by_ref().take(count as usize).collect();
            self.deliver_result(id, requested.key_index, &requested.cache_key, &result, now_ms);
        }
        Ok(true)
    }

    /// Caches a key's result, and hands it to the batch that requested it and to those that also wait for it.
    #[inline]
    fn deliver_result(
        &mut self,
        requester_id: u64,
        key_index: u32,
        key: &[u8],
        result: &LookupResultRows,
        now_ms: i64,
    ) {
        if let Some(cache) = &mut self.cache {
            cache.put(key, result.clone(), now_ms);
        }

        let waiters = self.waiters_by_key.remove(key).unwrap_or_default();
        for (batch_id, key_index) in std::iter::once((requester_id, key_index)).chain(waiters) {
            // The batch is always found: it is not removed while it waits for a response.
            if let Some(pending) = find_pending_batch(&mut self.pending, batch_id) {
                pending.set_result(key_index, result.clone());
            }
        }
    }

    fn bad_response_error(&self, reason: String) -> Error {
        Error::new(ErrorCode::Internal, format!("lookup of table `{}`: {reason}", self.table))
    }

    fn is_awaiting_responses(&self) -> bool {
        self.pending.iter().any(|pending| pending.missing_results > 0)
    }

    /// Emits the completed batches in order, stopping at the first that still waits for a response.
    fn emit_completed_batches(&mut self, context: &mut OperatorContext<'_>) -> Result<()> {
        while let Some(completed) = self.pending.pop_front_if(|pending| pending.missing_results == 0) {
            let PendingLookupBatch { batch, bytes, keys, mut key_index_of_row, results, .. } = completed;
            self.pending_bytes -= bytes;

            let mut results: Vec<LookupResultRows> = results.into_iter().map(|rows| rows.expect("answered")).collect();
            if let Some(history) = &mut self.history {
                history.record_inserts_and_resolve_retractions(&batch, &mut key_index_of_row, &mut results, context)?;
            }
            self.output_builder.join_and_emit(&batch, &keys, &key_index_of_row, &results, context)?;
        }
        Ok(())
    }

    /// Waits until at most `pending_max` batches await lookup responses, and the limits on their bytes and keys are
    /// met.
    fn wait_for_pending_batches(&mut self, pending_max: usize, context: &mut OperatorContext<'_>) -> Result<()> {
        self.emit_completed_batches(context)?;
        while self.pending.len() > pending_max
            || self.pending_bytes > PENDING_BYTES_MAX
            || self.keys_in_flight > KEYS_IN_FLIGHT_MAX
        {
            if self.cancelled.load(Ordering::Relaxed) {
                return Err(Error::new(ErrorCode::Unavailable, "the task was cancelled"));
            }
            if self.poll_response(CANCEL_CHECK_INTERVAL, context.now_ms)? {
                self.emit_completed_batches(context)?;
            }
        }
        Ok(())
    }

    fn wait_for_all_batches(&mut self, context: &mut OperatorContext<'_>) -> Result<()> {
        let pending_max = 0;
        self.wait_for_pending_batches(pending_max, context)
    }
}

impl StreamOperator for LookupJoinOperator {
    fn on_batch(&mut self, _input: usize, batch: RecordBatch, context: &mut OperatorContext<'_>) -> Result<()> {
        if batch.num_rows() == 0 {
            return Ok(());
        }
        self.enqueue_batch_and_request_keys(batch, context.now_ms)?;
        let timeout = if self.pending.len() == 1 { FAST_RESPONSE_WAIT } else { Duration::ZERO };
        self.collect_responses(timeout, context.now_ms)?;
        // Leave capacity for the next batch's request.
        self.wait_for_pending_batches(REQUESTS_MAX - 1, context)
    }

    fn on_watermark(&mut self, _watermark: i64, context: &mut OperatorContext<'_>) -> Result<()> {
        self.wait_for_all_batches(context)
    }

    fn on_clock(&mut self, context: &mut OperatorContext<'_>) -> Result<()> {
        self.collect_responses(Duration::ZERO, context.now_ms)?;
        self.emit_completed_batches(context)?;
        self.keyed_state_mut().map_or(Ok(()), |state| state.on_clock(context.now_ms, context.store))
    }

    fn keyed_state(&self) -> Option<&dyn AnyKeyedState> {
        Some(&self.history.as_ref()?.state)
    }

    fn keyed_state_mut(&mut self) -> Option<&mut dyn AnyKeyedState> {
        Some(&mut self.history.as_mut()?.state)
    }

    fn report_metrics(&self, metrics: &OperatorMetrics) {
        if let Some(history) = &self.history {
            metrics.set(Counter::UnmatchedRetractions, history.unmatched_retractions);
        }
    }

    fn time_status(&self) -> TimeStatus {
        TimeStatus { has_pending_results: !self.pending.is_empty(), needs_clock_ticks: true, ..TimeStatus::default() }
    }

    fn before_barrier(&mut self, context: &mut OperatorContext<'_>) -> Result<()> {
        self.wait_for_all_batches(context)
    }

    fn memory_bytes(&self) -> usize {
        // Spilling frees only keyed state. Pending rows and the cache have limits of their own.
        match self.keyed_state() {
            Some(state) => state.memory_bytes(),
            None => self.pending_bytes + self.cache.as_ref().map_or(0, LookupResultCache::memory_bytes),
        }
    }

    fn set_cancellation_flag(&mut self, flag: Arc<AtomicBool>) {
        self.cancelled = flag;
    }
}
