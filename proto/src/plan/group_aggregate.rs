//! `GROUP BY` without a window, and `SELECT DISTINCT`.

use super::explain::{column_names, lasting};
use super::*;

/// The operator for `GROUP BY` without a window, which emits a changelog. Its output columns are the keys, the
/// aggregates and the row kind `_op`.
///
/// The updates of a key within one input batch are merged: at most one -U/+U pair (or +I, or -D) is emitted per key and batch.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct GroupAggregate {
    pub keys: Vec<usize>,
    pub aggregates: Vec<AggregateCall>,
    /// The input is a changelog: rows with -U and -D are retracted.
    pub retracting: bool,
    /// `SET 'table.exec.state.ttl'`: ms of processing time since a key's last update. `None`: state never expires.
    pub ttl_ms: Option<u64>,
}

impl DescribeOperator for GroupAggregate {
    fn facts(&self) -> OperatorProperties {
        // Without aggregates, this is a SELECT DISTINCT.
        let changes =
            if self.aggregates.is_empty() { OutputChangelogMode::AsInputs } else { OutputChangelogMode::Updates };
        let inputs = vec![InputRequirement::by_key(self.keys.clone(), self.retracting)];
        OperatorProperties { changes, sql: "a GROUP BY without a window", ..OperatorProperties::new(inputs) }
    }

    fn output(&self, inputs: &[Schema]) -> Result<Vec<OutputColumn>, String> {
        let mut out = OutputColumn::picked(&inputs[0], &self.keys, "key")?;
        self.aggregates.iter().try_for_each(|call| call.check(&inputs[0]))?;
        out.extend(self.aggregates.iter().map(|call| OutputColumn::new(call.ty.clone())));
        out.push(OutputColumn::new(DataType::Int8));
        Ok(out)
    }

    fn identity(&self) -> String {
        format!("group aggregate by {:?} {}", self.keys, identity::calls(&self.aggregates))
    }

    fn label(&self, output: &Schema) -> String {
        let keys: Vec<usize> = (0..self.keys.len()).collect();
        format!("GroupAggregate({}{})", if keys.is_empty() { "" } else { "by " }, column_names(output, &keys))
    }

    fn text(&self, inputs: &[Schema], output: &Schema, _: Option<String>) -> String {
        let calls = explain::calls(&self.aggregates, &inputs[0], output, self.keys.len());
        let keys = column_names(&inputs[0], &self.keys);
        let retracting = if self.retracting { ", retracting" } else { "" };
        format!("GroupAggregate(by=[{keys}], select=[{calls}]{retracting}{})", lasting(self.ttl_ms))
    }
}
