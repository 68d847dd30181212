//! `ML_LEARN` with `'algorithm' = 'q-learning'`: each row has a key's state and the reward for its previous action, and gets the
//! next action.
//!
//! State: see `KeyedEntryState`; an entry is a protobuf-encoded `QTable`.

use super::rows::{LearnerBatch, TrainingLabel};
use crate::error::{Error, ErrorContext, Result};
use crate::keys::RowSelection;
use crate::learn::guard::is_register_limit;
use crate::learn::q_table::{QTable, state_of};
use crate::metrics::OperatorMetrics;
use crate::model::{Tensor, TensorValues, bound_columns};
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

    fn put(&self, out: &mut Vec<u8>) {
        self.encode(out).expect("a vector grows");
    }

    fn get(bytes: &mut &[u8]) -> Result<QTable> {
        QTable::decode(bytes).corrupt(|| "cannot decode a table of Q-learning".into())
    }

    fn is_empty(&self) -> bool {
        self.values.is_empty()
    }

    fn heap_bytes(&self) -> usize {
        8 * self.values.len()
    }

    fn due_ms(&self) -> Option<i64> {
        None
    }
}

/// The `ML_LEARN` operator that chooses actions.
pub struct QLearningOperator {
    plan: plan::Learn,
    policy: PolicySettings,
    tables: KeyedEntryState<QTable>,
    schema: SchemaRef,
    unlearned: u64,
    outliers: u64,
}

impl QLearningOperator {
    pub fn new(plan: &plan::Learn, input: &Schema, output: &Schema, max_parallelism: u16) -> Result<QLearningOperator> {
        Ok(QLearningOperator {
            plan: plan.clone(),
            policy: plan
                .learner
                .policy
                .clone()
                .ok_or_else(|| Error::invalid("the plan lacks the settings of Q-learning"))?,
            tables: KeyedEntryState::new(key_types(&plan.keys, input)?, max_parallelism, plan.ttl_ms)?,
            schema: output.to_arrow(),
            unlearned: 0,
            outliers: 0,
        })
    }
}

impl StreamOperator for QLearningOperator {
    fn on_batch(&mut self, _input: usize, batch: RecordBatch, scope: &mut OperatorContext<'_>) -> Result<()> {
        let QLearningOperator { plan, policy, tables, unlearned, outliers, .. } = &mut *self;
        let count = batch.num_rows();
        let keys: Vec<ArrayRef> = plan.keys.iter().map(|key| batch.column(*key).clone()).collect();
        tables.tick(scope.now_ms);

        let slots = tables.find(&keys, RowSelection::All(if keys.is_empty() { 1 } else { count }), scope.store)?;
        let mut rows = LearnerBatch::new(plan, &batch)?;
        let mut chosen = Vec::with_capacity(count);
        for (at, slot) in slots.into_iter().cycle().take(count).enumerate() {
            if tables.entry(slot).is_empty() {
                let mut key = Vec::new();
                tables.keys().encode(slot, &mut key);
                tables.change(slot, |table| *table = QTable::new(policy, hash_bytes(&key)));
            }

            let row = rows.get(at).and_then(|(row, reward, ..)| Some((state_of(policy, row)?, reward)));
            *unlearned += u64::from(matches!(row, None | Some((_, TrainingLabel::Unusable))));
            chosen.push(tables.change(slot, |table| match row {
                // A rare large reward is what a policy must find, so only the limits of registers are outliers.
                Some((state, TrainingLabel::Known(reward)))
                    if is_register_limit(reward) && !plan.learner.learns_outliers =>
                {
                    *outliers += 1;
                    Some(table.step(policy, plan.learner.rate, state, None))
                }
                Some((state, TrainingLabel::Known(reward))) => {
                    Some(table.step(policy, plan.learner.rate, state, Some(reward)))
                }
                Some((state, _)) => Some(table.step(policy, plan.learner.rate, state, None)),
                // The next reward is not for an action of the model.
                None => {
                    table.last = None;
                    None
                }
            }));
        }

        tables.settle();
        let (actions, values) =
            chosen.iter().map(|it| it.map_or((0, 0.0), |(action, value)| (i64::from(action), value))).unzip();
        let tensors = [TensorValues::Int64(actions), TensorValues::Float64(values)]
            .map(|values| Tensor::new(vec![count], values));
        let valid = Some(chosen.iter().map(Option::is_some).collect());
        let outputs = bound_columns(&plan.model, plan.learner.graph_outputs(), &tensors, valid)?;
        scope.emit(&self.schema, [batch.columns(), &outputs].concat(), "cannot append a model's outputs to the rows")
    }

    fn keyed(&self) -> Option<&dyn AnyKeyedState> {
        Some(&self.tables)
    }

    fn keyed_mut(&mut self) -> Option<&mut dyn AnyKeyedState> {
        Some(&mut self.tables)
    }

    fn count(&self, metrics: &OperatorMetrics) {
        metrics.set(Counter::UnlearnedRows, self.unlearned);
        metrics.set(Counter::OutlierRows, self.outliers);
    }
}
