//! `ML_LEARN` with `'algorithm' = 'control-chart'` or `'novelty'`: each row is scored by the [`Monitor`] of its key.
//!
//! A monitor is an anomaly detector. It learns what is normal from the key's first rows, the warm-up, which get NULL
//! outputs. A row whose `'reset'` column is true starts a new warm-up.
//!
//! State: see `KeyedEntryState`; an entry is a protobuf-encoded `MonitorState`.

use super::lasting_alarms::LastingAlarms;
use super::rows::{LearnerBatch, column_names, split_batch};
use crate::error::{Error, ErrorContext, Result};
use crate::keys::RowSelection;
use crate::learn::monitor::{Monitor, MonitorKind, MonitorSettings, RowVerdict};
use crate::metrics::OperatorMetrics;
use crate::operator::keyed::{KeyedEntryState, KeyedStateEntry};
use crate::operator::state::AnyKeyedState;
use crate::operator::{OperatorContext, StreamOperator, key_types};
use arrow_array::{ArrayRef, BooleanArray, Float32Array, Float64Array, RecordBatch, StringArray};
use arrow_schema::SchemaRef;
use ef_proto::counters::Counter;
use ef_proto::plan::{self, BaselineAdaptation, LearningAlgorithm};
use ef_proto::schema::{DataType, Schema};
use prost::Message;
use std::sync::Arc;

const REMEDY: &str = "Inspect the machine. If it is healthy, start a new warm-up with the 'reset' column, and \
    keep its stops out of the detector's input.";

/// The keyed state of one key.
#[derive(Clone, PartialEq, Message)]
struct MonitorState {
    #[prost(message, required, tag = "1")]
    monitor: Monitor,
    /// The number of consecutive unusual rows.
    #[prost(uint32, tag = "2")]
    unusual_rows: u32,
}

impl KeyedStateEntry for MonitorState {
    const OWNER: &'static str = "an ML_LEARN";

    fn encode_entry(&self, out: &mut Vec<u8>) {
        self.encode(out).expect("a vector grows");
    }

    fn decode_entry(bytes: &mut &[u8]) -> Result<MonitorState> {
        MonitorState::decode(bytes).corrupt(|| "cannot decode the state of an anomaly detector".into())
    }

    fn is_empty(&self) -> bool {
        !self.monitor.has_rows()
    }

    fn heap_bytes(&self) -> usize {
        self.monitor.count_heap_bytes()
    }

    fn next_timer_ms(&self) -> Option<i64> {
        None
    }
}

/// The `ML_LEARN` operator that monitors each input of each key.
pub struct MonitorOperator {
    plan: plan::Learn,
    settings: MonitorSettings,
    states: KeyedEntryState<MonitorState>,
    lasting_alarms: LastingAlarms,
    /// The name of each number in a row.
    input_names: Vec<String>,
    schema: SchemaRef,
    unlearned_rows: u64,
    outlier_rows: u64,
    warm_up_rows: u64,
}

impl MonitorOperator {
    pub fn new(plan: &plan::Learn, input: &Schema, output: &Schema, max_parallelism: u16) -> Result<MonitorOperator> {
        Ok(MonitorOperator {
            plan: plan.clone(),
            settings: read_settings(plan)?,
            states: KeyedEntryState::new(key_types(&plan.keys, input)?, max_parallelism, plan.ttl_ms)?,
            lasting_alarms: LastingAlarms::default(),
            input_names: column_names(plan),
            schema: output.to_arrow(),
            unlearned_rows: 0,
            outlier_rows: 0,
            warm_up_rows: 0,
        })
    }

    /// Returns a verdict for each row. None: the row has unusable inputs, or belongs to the warm-up.
    fn score_rows(
        &mut self,
        batch: &RecordBatch,
        context: &mut OperatorContext<'_>,
    ) -> Result<Vec<Option<RowVerdict>>> {
        let keys: Vec<ArrayRef> = self.plan.keys.iter().map(|key| batch.column(*key).clone()).collect();

        // Without PARTITION BY, there is only one slot (a key's index in the state), which is repeated for all rows.
        let key_rows = if keys.is_empty() { 1 } else { batch.num_rows() };
        let slots = self.states.find_or_load_slots(&keys, RowSelection::All(key_rows), context.store)?;
        let mut rows = LearnerBatch::new(&self.plan, batch)?;
        self.unlearned_rows += rows.count_unusable_rows();

        let mut verdicts = Vec::with_capacity(batch.num_rows());
        for (row_index, slot) in slots.into_iter().cycle().take(batch.num_rows()).enumerate() {
            verdicts.push(self.states.update_entry(slot, |state| {
                if rows.is_reset_row(row_index) {
                    state.monitor = Monitor::default();
                    // A reset ends the key's alarm, as a normal row does.
                    let is_unusual = false;
                    self.lasting_alarms.record_row(
                        &mut state.unusual_rows,
                        is_unusual,
                        &keys,
                        row_index,
                        context.now_ms,
                    );
                }

                let row = rows.get_usable_row(row_index)?;
                let verdict = state.monitor.observe_row(&self.settings, row.inputs, &mut self.outlier_rows);
                let is_unusual = verdict.is_some_and(|verdict| verdict.is_unusual);
                self.lasting_alarms.record_row(&mut state.unusual_rows, is_unusual, &keys, row_index, context.now_ms);
                self.warm_up_rows += u64::from(verdict.is_none());
                verdict
            }));
        }

        self.states.remove_empty_keys();
        Ok(verdicts)
    }

    /// The type selects the output: the alarm, the score, or the name of the input that has caused it.
    fn build_output_column(&self, ty: &DataType, verdicts: &[Option<RowVerdict>]) -> ArrayRef {
        let rows = verdicts.iter().copied();
        match ty {
            DataType::Boolean => Arc::new(BooleanArray::from_iter(rows.map(|row| Some(row?.raises_alarm)))),
            DataType::Float32 => {
                Arc::new(Float32Array::from_iter(rows.map(|row| Some((row?.score as f32).min(f32::MAX)))))
            }
            DataType::Float64 => Arc::new(Float64Array::from_iter(rows.map(|row| Some(row?.score)))),
            _ => Arc::new(StringArray::from_iter(rows.map(|row| Some(&self.input_names[row?.cause])))),
        }
    }
}

impl StreamOperator for MonitorOperator {
    fn on_batch(&mut self, _input: usize, batch: RecordBatch, context: &mut OperatorContext<'_>) -> Result<()> {
        self.states.advance_ttl_clock(context.now_ms);
        self.lasting_alarms.expire_keys(context.now_ms);

        for part in split_batch(&self.plan, &batch) {
            let verdicts = self.score_rows(&part, context)?;
            let mut columns = part.columns().to_vec();
            columns.extend(
                self.plan.model.outputs.fields.iter().map(|field| self.build_output_column(&field.ty, &verdicts)),
            );
            context.emit(&self.schema, columns, "cannot append a model's outputs to the rows")?;
        }
        Ok(())
    }

    fn keyed_state(&self) -> Option<&dyn AnyKeyedState> {
        Some(&self.states)
    }

    fn keyed_state_mut(&mut self) -> Option<&mut dyn AnyKeyedState> {
        Some(&mut self.states)
    }

    fn report_metrics(&self, metrics: &OperatorMetrics) {
        metrics.set(Counter::UnlearnedRows, self.unlearned_rows);
        metrics.set(Counter::OutlierRows, self.outlier_rows);
        metrics.set(Counter::WarmUpRows, self.warm_up_rows);
        metrics.set_warnings(Vec::from_iter(self.lasting_alarms.build_warning(REMEDY)));
    }
}

fn read_settings(plan: &plan::Learn) -> Result<MonitorSettings> {
    let learner = &plan.learner;
    let memory_rows = learner.memory_rows.filter(|rows| *rows > 0);
    let (Some(anomalies), Some(memory_rows)) = (learner.anomalies, memory_rows) else {
        return Err(Error::invalid("the plan lacks the settings of its anomaly detector"));
    };

    // An input may be encoded as several numbers. Mark those that stand for a category.
    let mut is_category = Vec::new();
    for encoding in &learner.encodings {
        is_category.extend(std::iter::repeat_n(!encoding.categories.is_empty(), encoding.columns()));
    }
    is_category.resize(plan.columns(), false);

    let is_novelty = learner.algorithm == LearningAlgorithm::Novelty;
    Ok(MonitorSettings {
        kind: if is_novelty { MonitorKind::Novelty } else { MonitorKind::ControlChart },
        threshold: anomalies.threshold,
        warm_up_rows: anomalies.warm_up_rows as usize,
        smoothing_rows: learner.smoothing_rows.unwrap_or(1) as usize,
        memory_rows,
        quiet_rows: learner.quiet_rows.unwrap_or(0),
        adapts: anomalies.adapt != BaselineAdaptation::Never,
        skips_outliers: !learner.learns_outliers,
        is_category,
    })
}
