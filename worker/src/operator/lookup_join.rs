//! The lookup join: joins each stream row with the external table's current rows for its key.
//!
//! Rows keep their order. Several batches may wait for responses at a time, but all are completed and emitted before a
//! watermark, a barrier, an idle-status message or the end of input. So there is no state to snapshot, only a cache that starts
//! empty. Only a changelog needs keyed state: see `history.rs`.

mod cache;
mod history;
mod pairs;
#[cfg(test)]
mod tests;

use super::batches::{null_keys, pick};
use super::state::AnyKeyedState;
use super::{OperatorContext, StreamOperator};
use crate::error::{Error, ErrorCode, ErrorContext, Result};
use crate::expr::{CompiledExpr, EvalContext};
use crate::frame::BATCH_ROWS;
use crate::lookup::{LookupResponse, LookupTable, REQUESTS_MAX};
use crate::metrics::OperatorMetrics;
use arrow_array::{ArrayRef, RecordBatch, UInt32Array};
use arrow_row::{RowConverter, SortField};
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
const PENDING_BYTES: usize = 16 << 20;

/// The maximum number of lookup keys that await a response: one full batch, while the next is prepared.
const ASKED_MAX: usize = BATCH_ROWS;

/// If only one batch awaits its lookup response, the operator waits this long for it, so that a fast response is not
/// delayed until the next clock tick.
const NEAR: Duration = Duration::from_millis(2);

/// How often a waiting task checks whether it is cancelled.
const CANCEL_CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// Joins each stream row with the rows that an external table currently has for its key.
pub struct LookupJoinOperator {
    table: String,
    lookup: Box<dyn LookupTable>,
    keys: Vec<LookupKeySource>,
    key_schema: SchemaRef,
    /// Encodes lookup keys as bytes.
    key_rows: RowConverter,
    pairs: LookupOutputBuilder,
    cache: Option<LookupResultCache>,
    history: Option<LookupHistory>,
    /// Each lookup key that awaits a response, with the other batches that need it (batch id, key index). Used only if
    /// results are cached.
    asking: HashMap<Box<[u8]>, Vec<(u64, u32)>, RandomState>,
    pending: VecDeque<PendingLookupBatch>,
    pending_bytes: usize,
    asked_keys: usize,
    next_id: u64,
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
    key_of: Vec<u32>,
    /// The response for each distinct key; None while it is in flight.
    answers: Vec<Option<LookupResultRows>>,
    /// The requested keys in the order of the request, with their bytes for the cache.
    asked: Vec<(u32, Box<[u8]>)>,
    /// The number of keys without a response, including those requested by an earlier batch.
    missing: usize,
}

impl PendingLookupBatch {
    fn put(&mut self, place: u32, rows: LookupResultRows) {
        self.answers[place as usize] = Some(rows);
        self.missing -= 1;
    }
}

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
        let mut keys = Vec::with_capacity(spec.keys.len());
        for key in &spec.keys {
            keys.push(match &key.value {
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

        let key_schema = Schema::new(spec.keys.iter().map(|key| key.field.clone()).collect()).to_arrow();
        let sorts = key_schema.fields().iter().map(|field| SortField::new(field.data_type().clone()));
        let key_rows = RowConverter::new(sorts.collect()).internal(|| "cannot prepare the keys of a lookup".into())?;
        let outer = match spec.kind {
            JoinKind::Inner => false,
            JoinKind::Left => true,
            other => return Err(Error::invalid(format!("a lookup join of kind {other:?} is not supported"))),
        };

        Ok(LookupJoinOperator {
            table: spec.table.clone(),
            lookup,
            keys,
            key_schema,
            key_rows,
            pairs: LookupOutputBuilder::new(spec, input, output, outer)?,
            cache: spec.options.cache.as_ref().map(LookupResultCache::new),
            history: spec.takes_changelog().then(|| LookupHistory::new(spec, input, max_parallelism)).transpose()?,
            asking: HashMap::default(),
            pending: VecDeque::new(),
            pending_bytes: 0,
            asked_keys: 0,
            next_id: 0,
            cancelled: Arc::default(),
        })
    }

    /// Adds the batch, and requests those of its keys that the cache does not have.
    fn ask(&mut self, batch: RecordBatch, now_ms: i64) -> Result<()> {
        let rows = batch.num_rows();
        let mut keys = Vec::with_capacity(self.keys.len());
        for key in &mut self.keys {
            keys.push(match key {
                LookupKeySource::Column(column) => batch.column(*column).clone(),
                LookupKeySource::Constant(value) => value.evaluate(&batch, &EvalContext::at(now_ms))?,
            });
        }

        let nulls = null_keys(&keys);
        let encoded = self.key_rows.convert_columns(&keys).internal(|| "cannot encode the keys of a lookup".into())?;
        let mut places: HashMap<&[u8], u32, RandomState> = HashMap::default();
        let mut key_of = Vec::with_capacity(rows);
        let mut answers = vec![];
        let mut asked = vec![];
        let mut first_rows = vec![];
        let id = self.next_id;
        let mut missing = 0;
        self.next_id += 1;

        for row in 0..rows {
            if nulls.as_ref().is_some_and(|nulls| nulls.is_null(row)) {
                key_of.push(NO_KEY);
                continue;
            }

            let bytes = encoded.row(row).data();
            let next = answers.len() as u32;
            let place = *places.entry(bytes).or_insert(next);
            if place == next {
                let known = self.cache.as_mut().and_then(|cache| cache.get(bytes, now_ms));
                missing += usize::from(known.is_none());
                match self.asking.get_mut(bytes) {
                    _ if known.is_some() => {}
                    Some(others) => others.push((id, place)),
                    None => {
                        let mut kept: Box<[u8]> = Box::default();
                        if self.cache.is_some() {
                            kept = bytes.into();
                            self.asking.insert(kept.clone(), vec![]);
                        }
                        asked.push((place, kept));
                        first_rows.push(row as u32);
                    }
                }
                answers.push(known);
            }
            key_of.push(place);
        }

        if !asked.is_empty() {
            let columns = pick(&keys, &UInt32Array::from(first_rows), "picking keys")?;
            let wanted = RecordBatch::try_new(self.key_schema.clone(), columns);
            self.lookup.request(id, wanted.internal(|| "cannot prepare the keys of a lookup".into())?)?;
        }

        let bytes = batch.get_array_memory_size();
        self.pending_bytes += bytes;
        self.asked_keys += asked.len();
        self.pending.push_back(PendingLookupBatch { id, batch, bytes, keys, key_of, answers, asked, missing });
        Ok(())
    }

    /// Waits for at most one response, and returns whether one arrived.
    fn poll(&mut self, wait: Duration, now_ms: i64) -> Result<bool> {
        let Some(LookupResponse { id, rows, counts }) = self.lookup.poll(wait)? else { return Ok(false) };
        let wrong = |what: String| Error::new(ErrorCode::Internal, format!("lookup of table `{}`: {what}", self.table));
        let first = self.pending.front().map_or(self.next_id, |pending| pending.id);
        let at = |id: u64| id.checked_sub(first).map(|at| at as usize);
        let open = at(id).and_then(|at| self.pending.get_mut(at)).filter(|pending| !pending.asked.is_empty());
        let Some(pending) = open else {
            return Err(wrong(format!("received a response to request {id}, which is not pending")));
        };

        let total: usize = counts.iter().map(|count| *count as usize).sum();
        if counts.len() != pending.asked.len() || total != rows.num_rows() {
            return Err(wrong(format!(
                "the response has {} keys and {} rows, expected {} keys and {total} rows",
                counts.len(),
                rows.num_rows(),
                pending.asked.len()
            )));
        }

        self.asked_keys -= counts.len();
        let mut found = self.pairs.encode(&rows)?.into_iter();
        for ((place, key), count) in std::mem::take(&mut pending.asked).into_iter().zip(counts) {
            let rows: LookupResultRows = found.by_ref().take(count as usize).collect();
            if let Some(cache) = &mut self.cache {
                cache.put(&key, rows.clone(), now_ms);
            }
            let others = self.asking.remove(&key).unwrap_or_default();
            for (id, place) in std::iter::once((id, place)).chain(others) {
                // The batch is always found: it is not removed while it waits for a response.
                if let Some(pending) = at(id).and_then(|at| self.pending.get_mut(at)) {
                    pending.put(place, rows.clone());
                }
            }
        }
        Ok(true)
    }

    fn is_waiting(&self) -> bool {
        self.pending.iter().any(|pending| pending.missing > 0)
    }

    /// Emits the completed batches in order, stopping at the first that still waits for a response.
    fn release(&mut self, scope: &mut OperatorContext<'_>) -> Result<()> {
        while self.pending.front().is_some_and(|pending| pending.missing == 0) {
            let Some(PendingLookupBatch { batch, bytes, keys, mut key_of, answers, .. }) = self.pending.pop_front()
            else {
                break;
            };
            self.pending_bytes -= bytes;
            let mut answers: Vec<LookupResultRows> = answers.into_iter().map(|rows| rows.expect("answered")).collect();
            if let Some(history) = &mut self.history {
                history.apply_changes(&batch, &mut key_of, &mut answers, scope)?;
            }
            self.pairs.join(&batch, &keys, &key_of, &answers, scope)?;
        }
        Ok(())
    }

    /// Waits until at most `most` batches await lookup responses, and the limits on their bytes and keys are met.
    fn settle(&mut self, most: usize, scope: &mut OperatorContext<'_>) -> Result<()> {
        self.release(scope)?;
        while self.pending.len() > most || self.pending_bytes > PENDING_BYTES || self.asked_keys > ASKED_MAX {
            if self.cancelled.load(Ordering::Relaxed) {
                return Err(Error::new(ErrorCode::Unavailable, "the task was cancelled"));
            }
            if self.poll(CANCEL_CHECK_INTERVAL, scope.now_ms)? {
                self.release(scope)?;
            }
        }
        Ok(())
    }
}

impl StreamOperator for LookupJoinOperator {
    fn on_batch(&mut self, _input: usize, batch: RecordBatch, scope: &mut OperatorContext<'_>) -> Result<()> {
        if batch.num_rows() == 0 {
            return Ok(());
        }
        self.ask(batch, scope.now_ms)?;
        let mut wait = if self.pending.len() == 1 { NEAR } else { Duration::ZERO };
        while self.is_waiting() && self.poll(wait, scope.now_ms)? {
            wait = Duration::ZERO;
        }
        self.settle(REQUESTS_MAX - 1, scope)
    }

    fn on_watermark(&mut self, _watermark: i64, scope: &mut OperatorContext<'_>) -> Result<()> {
        self.settle(0, scope)
    }

    fn on_clock(&mut self, scope: &mut OperatorContext<'_>) -> Result<()> {
        while self.is_waiting() && self.poll(Duration::ZERO, scope.now_ms)? {}
        self.release(scope)?;
        self.keyed_mut().map_or(Ok(()), |state| state.on_clock(scope.now_ms, scope.store))
    }

    fn keyed(&self) -> Option<&dyn AnyKeyedState> {
        Some(&self.history.as_ref()?.state)
    }

    fn keyed_mut(&mut self) -> Option<&mut dyn AnyKeyedState> {
        Some(&mut self.history.as_mut()?.state)
    }

    fn count(&self, metrics: &OperatorMetrics) {
        if let Some(history) = &self.history {
            metrics.set(Counter::UnmatchedRetractions, history.unmatched_retractions);
        }
    }

    fn clocked(&self) -> bool {
        true
    }

    fn before_barrier(&mut self, scope: &mut OperatorContext<'_>) -> Result<()> {
        self.settle(0, scope)
    }

    fn on_end(&mut self, scope: &mut OperatorContext<'_>) -> Result<()> {
        self.settle(0, scope)
    }

    fn memory_bytes(&self) -> usize {
        // Spilling frees only keyed state. Pending rows and the cache have limits of their own.
        match self.keyed() {
            Some(state) => state.memory_bytes(),
            None => self.pending_bytes + self.cache.as_ref().map_or(0, LookupResultCache::bytes),
        }
    }

    fn set_cancelled(&mut self, flag: Arc<AtomicBool>) {
        self.cancelled = flag;
    }
}
