//! `ML_CHANGE`: appends a column that is TRUE where the mean of a key's values has shifted. Each key has its own
//! detector (ADWIN or Page-Hinkley), fed in arrival order. A NULL or non-finite value is ignored and yields NULL.
//!
//! A key's state is a protobuf-encoded [`ChangeDetectorState`]. A slot is the small integer that identifies a key while
//! its state is in memory.

use super::batches::select_columns;
use super::keyed::{KeyedEntryState, KeyedStateEntry};
use super::state::AnyKeyedState;
use super::{OperatorContext, StreamOperator, key_types};
use crate::error::{ErrorContext, Result};
use crate::keys::RowSelection;
use crate::learn::detect::{AdwinDetector, PageHinkley};
use arrow_array::cast::AsArray;
use arrow_array::types::Float64Type;
use arrow_array::{BooleanArray, RecordBatch};
use arrow_schema::SchemaRef;
use ef_proto::plan::{self, ChangeDetectorKind};
use ef_proto::schema::Schema;
use prost::Message;
use std::sync::Arc;

/// One key's detector. Only the kind that the plan selects is set.
#[derive(Clone, PartialEq, Message)]
struct ChangeDetectorState {
    #[prost(message, optional, tag = "1")]
    adwin: Option<AdwinDetector>,
    #[prost(message, optional, tag = "2")]
    page_hinkley: Option<PageHinkley>,
}

impl KeyedStateEntry for ChangeDetectorState {
    const OWNER: &'static str = "an ML_CHANGE";

    fn encode_entry(&self, out: &mut Vec<u8>) {
        self.encode(out).expect("a vector grows");
    }

    fn decode_entry(bytes: &mut &[u8]) -> Result<ChangeDetectorState> {
        ChangeDetectorState::decode(bytes).corrupt(|| "cannot decode the state of an ML_CHANGE detector".into())
    }

    fn is_empty(&self) -> bool {
        self.adwin.is_none() && self.page_hinkley.is_none()
    }

    fn heap_bytes(&self) -> usize {
        self.adwin.as_ref().map_or(0, AdwinDetector::heap_bytes)
    }

    fn next_timer_ms(&self) -> Option<i64> {
        None
    }
}

/// The `ML_CHANGE` operator, which detects changes in the mean of each key's values.
pub struct ChangeDetectionOperator {
    plan: plan::Change,
    detectors: KeyedEntryState<ChangeDetectorState>,
    schema: SchemaRef,
}

impl ChangeDetectionOperator {
    pub fn new(
        plan: &plan::Change,
        input: &Schema,
        output: &Schema,
        max_parallelism: u16,
    ) -> Result<ChangeDetectionOperator> {
        let detectors = KeyedEntryState::new(key_types(&plan.keys, input)?, max_parallelism, plan.ttl_ms)?;
        Ok(ChangeDetectionOperator { plan: plan.clone(), detectors, schema: output.to_arrow() })
    }

    /// Feeds a value to its key's detector, and returns whether the mean has changed. None if the value is not finite.
    #[inline]
    fn detect_change(&mut self, slot: u32, value: f64) -> Option<bool> {
        if !value.is_finite() {
            return None;
        }

        let plan::Change { detector, delta, threshold, .. } = self.plan;
        Some(self.detectors.update_entry(slot, |state| match detector {
            ChangeDetectorKind::Adwin => state.adwin.get_or_insert_default().update(value, delta),
            ChangeDetectorKind::PageHinkley => {
                state.page_hinkley.get_or_insert_default().update(value, delta, threshold)
            }
        }))
    }
}

impl StreamOperator for ChangeDetectionOperator {
    fn on_batch(&mut self, _input: usize, batch: RecordBatch, context: &mut OperatorContext<'_>) -> Result<()> {
        self.detectors.advance_ttl_clock(context.now_ms);
        let keys = select_columns(&batch, &self.plan.keys);
        let slots = self.detectors.find_or_load_slots(&keys, RowSelection::All(batch.num_rows()), context.store)?;

        let values = batch.column(self.plan.value).as_primitive::<Float64Type>();
        let has_changed: BooleanArray =
            values.iter().zip(slots).map(|(value, slot)| self.detect_change(slot, value?)).collect();
        self.detectors.remove_empty_keys();

        let columns = [batch.columns(), &[Arc::new(has_changed)]].concat();
        context.emit(&self.schema, columns, "cannot build the output of ML_CHANGE")
    }

    fn keyed_state(&self) -> Option<&dyn AnyKeyedState> {
        Some(&self.detectors)
    }

    fn keyed_state_mut(&mut self) -> Option<&mut dyn AnyKeyedState> {
        Some(&mut self.detectors)
    }
}
