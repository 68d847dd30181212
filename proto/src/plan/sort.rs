//! The final answer of a query over bounded tables.

use super::validate::column;
use super::*;

/// The operator that collects its whole input, applies the retractions, and emits the remaining rows in order when the
/// input ends. The output is insert-only, and has the input's columns without the row kind.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Sort {
    /// Rows that are equal in these columns are ordered by all their values, so the order never depends on arrival.
    pub order: Vec<SortColumn>,
    /// The input is a changelog.
    pub retracting: bool,
    pub offset: u64,
    pub limit: Option<u64>,
}

impl Sort {
    fn describe_range(&self) -> String {
        let limit = self.limit.map(|limit| format!(", limit {limit}")).unwrap_or_default();
        if self.offset == 0 { limit } else { format!("{limit}, offset {}", self.offset) }
    }
}

impl DescribeOperator for Sort {
    fn facts(&self) -> OperatorProperties {
        let inputs = vec![InputRequirement::by_key(Vec::new(), self.retracting)];
        OperatorProperties { sql: "a final answer", ..OperatorProperties::new(inputs) }
    }

    fn output(&self, inputs: &[Schema]) -> Result<Vec<OutputColumn>, String> {
        let input = &inputs[0];
        for key in &self.order {
            column(input, key.column, "sort key")?;
        }
        Ok(OutputColumn::passed(0, input, input.len().saturating_sub(usize::from(self.retracting))).collect())
    }

    fn identity(&self) -> String {
        format!("sort by {}{}", identity::order(&self.order), self.describe_range())
    }

    fn label(&self, _: &Schema) -> String {
        "Sort".into()
    }

    fn text(&self, inputs: &[Schema], _: &Schema, _: Option<String>) -> String {
        let order: Vec<String> = self.order.iter().map(|key| key.text(&inputs[0])).collect();
        format!("Sort(order=[{}]{}, final rows at the end of the input)", order.join(", "), self.describe_range())
    }
}

impl Plan {
    /// Whether some results are emitted only after all of their input has been read.
    #[doc(hidden)]
    pub fn has_final_answer(&self) -> bool {
        self.operators.iter().any(|operator| matches!(operator.kind, OperatorKind::Sort(_)))
    }
}
