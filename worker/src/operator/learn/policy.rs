//! `ML_LEARN` with `'algorithm' = 'q-learning'`: each row has a key's state and the reward for its previous action, and
//! gets the next action.
//!
//! State: see `KeyedEntryState`; an entry is a protobuf-encoded `QTable`.

use super::rows::{LearnerBatch, TrainingLabel};
use crate::error::{Error, ErrorContext, Result};
use crate::keys::RowSelection;
use crate::learn::guard::is_register_limit;
use crate::learn::q_table::{QTable, find_state_index};
use crate::metrics::OperatorMetrics;
use crate::model::{Tensor, TensorValues, build_output_columns};
use crate::operator::keyed::{KeyedEntryState, KeyedStateEntry};
use crate::operator::state::AnyKeyedState;
use crate::operator::{OperatorContext, StreamOperator, key_types};
use arrow_array::{ArrayRef, RecordBatch};
use arrow_schema::SchemaRef;
use ef_proto::counters::Counter;
use ef_proto::keys::hash_bytes;
use ef_proto::plan::{self, PolicySettings};
use ef_proto::schema::Schema;
use prost::Message;

impl KeyedStateEntry for QTable {
    const OWNER: &'static str = "an ML_LEARN";

    fn encode_entry(&self, out: &mut Vec<u8>) {
        self.encode(out).expect("a vector grows");
    }

    fn decode_entry(bytes: &mut &[u8]) -> Result<QTable> {
        QTable::decode(bytes).corrupt(|| "cannot decode a table of Q-learning".into())
    }

    fn is_empty(&self) -> bool {
        self.values.is_empty()
    }

    fn heap_bytes(&self) -> usize {
        8 * self.values.len()
    }

    fn next_timer_ms(&self) -> Option<i64> {
        None
    }
}

/// The `ML_LEARN` operator that chooses actions.
pub struct QLearningOperator {
    plan: plan::Learn,
    policy: PolicySettings,
    tables: KeyedEntryState<QTable>,
    schema: SchemaRef,
    unlearned_rows: u64,
    outlier_rows: u64,
}

impl QLearningOperator {
    pub fn new(plan: &plan::Learn, input: &Schema, output: &Schema, max_parallelism: u16) -> Result<QLearningOperator> {
        let Some(policy) = plan.learner.policy.clone() else {
            return Err(Error::invalid("the plan lacks the settings of Q-learning"));
        };

        Ok(QLearningOperator {
            plan: plan.clone(),
            policy,
            tables: KeyedEntryState::new(key_types(&plan.keys, input)?, max_parallelism, plan.ttl_ms)?,
            schema: output.to_arrow(),
            unlearned_rows: 0,
            outlier_rows: 0,
        })
    }

    /// Creates the table of a new key, with the key as its random seed.
    fn create_table(&mut self, slot: u32) {
        let mut key = Vec::new();
        self.tables.keys().encode_key(slot, &mut key);
        self.tables.update_entry(slot, |table| *table = QTable::new(&self.policy, hash_bytes(&key)));
    }

    /// Returns the reward to learn from, and counts one that is skipped.
    #[inline]
    fn extract_usable_reward(&mut self, label: TrainingLabel) -> Option<f64> {
        match label {
            // A rare large reward is what a policy must find. So the only outliers are the limits of hardware
            // registers, which sensors send as error codes.
            TrainingLabel::Known(reward) if is_register_limit(reward) && !self.plan.learner.learns_outliers => {
                self.outlier_rows += 1;
                None
            }
            TrainingLabel::Known(reward) => Some(reward),
            TrainingLabel::Unusable => {
                self.unlearned_rows += 1;
                None
            }
            TrainingLabel::Missing => None,
        }
    }
}

impl StreamOperator for QLearningOperator {
    fn on_batch(&mut self, _input: usize, batch: RecordBatch, context: &mut OperatorContext<'_>) -> Result<()> {
        let row_count = batch.num_rows();
        let keys: Vec<ArrayRef> = self.plan.keys.iter().map(|key| batch.column(*key).clone()).collect();
        self.tables.advance_ttl_clock(context.now_ms);

        // Without PARTITION BY, there is only one slot (a key's index in the state), which is repeated for all rows.
        let key_rows = if keys.is_empty() { 1 } else { row_count };
        let slots = self.tables.find_or_load_slots(&keys, RowSelection::All(key_rows), context.store)?;
        let mut rows = LearnerBatch::new(&self.plan, &batch)?;

        let mut choices = Vec::with_capacity(row_count);
        for (row_index, slot) in slots.into_iter().cycle().take(row_count).enumerate() {
            if self.tables.entry(slot).is_empty() {
                self.create_table(slot);
            }

            if let Some(row) = rows.get_usable_row(row_index)
                && let Some(state) = find_state_index(&self.policy, row.inputs)
            {
                let reward = self.extract_usable_reward(row.label);
                let choice = self.tables.update_entry(slot, |table| {
                    table.learn_and_choose_action(&self.policy, self.plan.learner.rate, state, reward)
                });
                choices.push(Some(choice));
            } else {
                // This row gets no action, so the next reward must not be credited to the previous one.
                self.tables.update_entry(slot, |table| table.last = None);
                self.unlearned_rows += 1;
                choices.push(None);
            }
        }
        self.tables.remove_empty_keys();

        let outputs = build_choice_columns(&self.plan, &choices)?;
        context.emit(&self.schema, [batch.columns(), &outputs].concat(), "cannot append a model's outputs to the rows")
    }

    fn keyed_state(&self) -> Option<&dyn AnyKeyedState> {
        Some(&self.tables)
    }

    fn keyed_state_mut(&mut self) -> Option<&mut dyn AnyKeyedState> {
        Some(&mut self.tables)
    }

    fn report_metrics(&self, metrics: &OperatorMetrics) {
        metrics.set(Counter::UnlearnedRows, self.unlearned_rows);
        metrics.set(Counter::OutlierRows, self.outlier_rows);
    }
}

/// `choices`: the action of each row, and its estimated value.
fn build_choice_columns(plan: &plan::Learn, choices: &[Option<(u32, f64)>]) -> Result<Vec<ArrayRef>> {
    let (actions, values) =
        choices.iter().map(|choice| choice.map_or((0, 0.0), |(action, value)| (i64::from(action), value))).unzip();
    let tensors = [
        Tensor::new(vec![choices.len()], TensorValues::Int64(actions)),
        Tensor::new(vec![choices.len()], TensorValues::Float64(values)),
    ];
    let validity = choices.iter().map(Option::is_some).collect();

    build_output_columns(&plan.model, plan.learner.graph_outputs(), &tensors, Some(validity))
}
