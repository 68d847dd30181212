//! `ML_RECOMMEND`: counts each click, and appends the items that are proposed to its customer afterwards.
//!
//! The [`ItemGraph`] counts which items the same customers click; these are an item's neighbours. All counts are halved
//! periodically, so that old clicks fade. A handle is an item's number and its generation, which changes when the
//! number is reused for another item.
//!
//! State: the customers are a `KeyedEntryState` with the prefix `c`, which can expire and spill. An entry is the
//! handles of the customer's items (u64 each). The items stay in memory. An item's store key is key group 0, `i` and
//! its number (u32 BE). Its value is [`NEVER_EXPIRES`], its generation (u32), clicks (f32) and length-prefixed key,
//! then the number (u32) and count (f32) of each neighbour. The non-keyed blob is a format version and the clicks since
//! the last halving (u32).

use super::keyed::{KeyedEntryState, KeyedStateEntry, put_bytes, take_bytes, take_i64, take_u32};
use super::state::AnyKeyedState;
use super::{OperatorContext, StreamOperator, key_types};
use crate::error::{Error, ErrorContext, Result};
use crate::keys::RowSelection;
use crate::learn::item_graph::{ItemCounts, ItemGraph, ItemHandle};
use crate::metrics::OperatorMetrics;
use crate::state::{KeyedStateStore, StateStoreKind};
use arrow_array::{Array, ArrayRef, ListArray, RecordBatch};
use arrow_buffer::OffsetBuffer;
use arrow_schema::{Field, SchemaRef};
use ef_columns::row_format::RowFormat;
use ef_proto::checkpoint::StateSummary;
use ef_proto::counters::Counter;
use ef_proto::plan;
use ef_proto::schema::Schema;
use std::sync::Arc;

const FORMAT: u8 = 1;
const ITEM_PREFIX: [u8; 3] = [0, 0, b'i'];

/// Items share the store with customers, whose values begin with the times of their last change and of their timer.
/// The scan for expired customers skips values with a timer, so each item begins with such a header (both times 0).
const NEVER_EXPIRES: [u8; 16] = [0; 16];

/// A longer item, after encoding, is not counted.
const ITEM_BYTES_MAX: usize = 1024;

/// The most proposed items in one output batch.
const BATCH_ITEMS_MAX: usize = 1 << 16;

/// The latest items of a customer, oldest first.
#[derive(Default)]
struct CustomerHistory(Vec<ItemHandle>);

impl KeyedStateEntry for CustomerHistory {
    const OWNER: &'static str = "an ML_RECOMMEND";
    const PREFIX: &'static [u8] = b"c";

    fn encode_entry(&self, out: &mut Vec<u8>) {
        out.extend(self.0.iter().flat_map(|handle| handle.to_le_bytes()));
    }

    fn decode_entry(bytes: &mut &[u8]) -> Result<CustomerHistory> {
        (0..bytes.len().div_ceil(8))
            .map(|_| take_i64(bytes).map(i64::cast_unsigned))
            .collect::<Result<_>>()
            .map(CustomerHistory)
    }

    fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    fn heap_bytes(&self) -> usize {
        8 * self.0.capacity()
    }

    fn next_timer_ms(&self) -> Option<i64> {
        None
    }
}

/// The `ML_RECOMMEND` operator.
pub struct RecommendOperator {
    plan: plan::Recommend,
    customers: KeyedEntryState<CustomerHistory>,
    graph: ItemGraph,
    format: RowFormat,
    schema: SchemaRef,
    unlearned_rows: u64,
}

impl RecommendOperator {
    pub fn new(
        plan: &plan::Recommend,
        input: &Schema,
        output: &Schema,
        max_parallelism: u16,
    ) -> Result<RecommendOperator> {
        Ok(RecommendOperator {
            plan: plan.clone(),
            customers: KeyedEntryState::new(key_types(&plan.keys, input)?, max_parallelism, plan.ttl_ms)?,
            graph: ItemGraph::new(plan.settings, Vec::new(), 0),
            format: RowFormat::of([&input.fields[plan.item]]).internal(|| "the item of ML_RECOMMEND".into())?,
            schema: output.to_arrow(),
            unlearned_rows: 0,
        })
    }

    fn record_clicks_and_recommend(&mut self, batch: &RecordBatch, context: &mut OperatorContext<'_>) -> Result<()> {
        let keys: Vec<ArrayRef> = self.plan.keys.iter().map(|key| batch.column(*key).clone()).collect();
        let column = batch.column(self.plan.item);
        let slots = self.customers.find_or_load_slots(&keys, RowSelection::All(batch.num_rows()), context.store)?;
        let items = self.format.encode(std::slice::from_ref(column), "the items of ML_RECOMMEND")?;

        // The encoded proposals, where each ends, and how many each row has.
        let mut proposal_bytes = Vec::new();
        let mut proposal_ends = vec![0];
        let mut proposal_counts = Vec::new();
        let mut validity = Vec::new();

        for (row, (slot, item)) in slots.into_iter().zip(&items).enumerate() {
            let ends_before = proposal_ends.len();
            let item = item.data();
            let is_click =
                keys.iter().chain([column]).all(|column| column.is_valid(row)) && item.len() <= ITEM_BYTES_MAX;

            if is_click {
                self.customers.update_entry(slot, |CustomerHistory(history)| {
                    self.graph.record_click(history, item);
                    self.graph.propose_items(history, |item| {
                        proposal_bytes.extend_from_slice(item);
                        proposal_ends.push(proposal_bytes.len());
                    });
                });
            }

            self.unlearned_rows += u64::from(!is_click);
            proposal_counts.push(proposal_ends.len() - ends_before);
            validity.push(is_click);
        }

        self.customers.remove_empty_keys();

        let encoded_proposals = proposal_ends.windows(2).map(|bounds| &proposal_bytes[bounds[0]..bounds[1]]);
        let proposed = self.format.decode(encoded_proposals, "an item of ML_RECOMMEND")?.remove(0);
        let lists = group_into_lists(proposed, proposal_counts, validity);
        context.emit(&self.schema, [batch.columns(), &[lists]].concat(), "cannot append the proposed items to the rows")
    }
}

fn group_into_lists(values: ArrayRef, lengths: Vec<usize>, validity: Vec<bool>) -> ArrayRef {
    let field = Arc::new(Field::new_list_field(values.data_type().clone(), true));
    Arc::new(ListArray::new(field, OffsetBuffer::from_lengths(lengths), values, Some(validity.into())))
}

fn encode_item(item: &ItemCounts, out: &mut Vec<u8>) {
    out.extend_from_slice(&NEVER_EXPIRES);
    out.extend_from_slice(&item.generation.to_le_bytes());
    out.extend_from_slice(&item.clicks.to_le_bytes());
    put_bytes(&item.key, out);

    for (neighbour, count) in &item.neighbours {
        out.extend_from_slice(&neighbour.to_le_bytes());
        out.extend_from_slice(&count.to_le_bytes());
    }
}

fn decode_item(value: &[u8]) -> Result<ItemCounts> {
    let value = &mut value.strip_prefix(&NEVER_EXPIRES).unwrap_or_default();
    let generation = take_u32(value)?;
    let clicks = f32::from_bits(take_u32(value)?);
    let key = take_bytes(value)?.into();
    let mut neighbours = Vec::with_capacity(value.len() / 8);
    while !value.is_empty() {
        neighbours.push((take_u32(value)?, f32::from_bits(take_u32(value)?)));
    }
    Ok(ItemCounts { key, generation, clicks, neighbours, is_dirty: false })
}

impl StreamOperator for RecommendOperator {
    fn on_batch(&mut self, _input: usize, batch: RecordBatch, context: &mut OperatorContext<'_>) -> Result<()> {
        self.customers.advance_ttl_clock(context.now_ms);

        let row_count = batch.num_rows();
        let proposals_per_row = self.plan.settings.count.max(1) as usize;
        let part_rows = (BATCH_ITEMS_MAX / proposals_per_row).max(1);
        for offset in (0..row_count).step_by(part_rows) {
            self.record_clicks_and_recommend(&batch.slice(offset, part_rows.min(row_count - offset)), context)?;
        }
        Ok(())
    }

    fn snapshot(&mut self, store: &mut dyn KeyedStateStore) -> Result<Vec<u8>> {
        self.customers.write_to_store(store)?;

        // Only a store on disk still has the unchanged items from the previous checkpoint.
        let writes_all = store.kind() != StateStoreKind::Disk;
        let mut value = Vec::new();
        for (number, item) in (0u32..).zip(&mut self.graph.items) {
            if std::mem::take(&mut item.is_dirty) || writes_all {
                value.clear();
                encode_item(item, &mut value);
                store.put(&[&ITEM_PREFIX[..], &number.to_be_bytes()].concat(), &value)?;
            }
        }
        Ok([&[FORMAT][..], &self.graph.clicks.to_le_bytes()].concat())
    }

    fn restore(&mut self, store: &mut dyn KeyedStateStore, blobs: &[Vec<u8>]) -> Result<()> {
        let mut clicks_since_halving = 0;
        if let Some(blob) = blobs.first() {
            let Some((&FORMAT, mut rest)) = blob.split_first() else {
                return Err(self.customers.unknown_format_error());
            };
            clicks_since_halving = take_u32(&mut rest)?;
        }

        let items = read_stored_items(store)?;
        self.graph = ItemGraph::new(self.plan.settings, items, clicks_since_halving);
        let is_fresh_start = blobs.is_empty();
        self.customers.restore(store, is_fresh_start)
    }

    fn keyed_state(&self) -> Option<&dyn AnyKeyedState> {
        Some(&self.customers)
    }

    fn keyed_state_mut(&mut self) -> Option<&mut dyn AnyKeyedState> {
        Some(&mut self.customers)
    }

    fn memory_bytes(&self) -> usize {
        self.customers.memory_bytes() + self.graph.memory_bytes()
    }

    fn state_summary(&self) -> Option<StateSummary> {
        let customers = self.customers.state_summary();
        Some(StateSummary { keys: customers.keys + self.graph.item_count() as u64, ..customers })
    }

    fn report_metrics(&self, metrics: &OperatorMetrics) {
        metrics.set(Counter::UnlearnedRows, self.unlearned_rows);
    }
}

fn read_stored_items(store: &mut dyn KeyedStateStore) -> Result<Vec<ItemCounts>> {
    let mut items = Vec::new();

    // Five bytes of 0xff sort after every four-byte item number.
    let end_key = [&ITEM_PREFIX[..], &[0xff; 5]].concat();
    store.scan(&ITEM_PREFIX, &end_key, &mut |_, value| {
        items.push(decode_item(value)?);
        let should_continue = true;
        Ok(should_continue)
    })?;

    if items.iter().flat_map(|item| &item.neighbours).any(|(other, _)| *other as usize >= items.len()) {
        return Err(Error::corrupt("the state of an ML_RECOMMEND lacks an item"));
    }
    Ok(items)
}
