//! `ML_RECOMMEND`: item-to-item recommendations from a stream of clicks.

use super::explain::{column_names, lasting, name};
use super::validate::column;
use super::*;

/// The operator for `ML_RECOMMEND`. It emits the input columns, then the items that it proposes after this click.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Recommend {
    /// The columns that identify a customer. One subtask has all customers, because they share the items' counts.
    pub keys: Vec<usize>,
    pub item: usize,
    /// The TTL of a customer's history.
    pub ttl_ms: Option<u64>,
    pub settings: RecommenderSettings,
}

/// What a recommender proposes, and the limits on its state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecommenderSettings {
    /// The number of a customer's latest items that are paired with a click, and whose neighbours are proposed.
    pub history: u32,
    /// The number of proposed items.
    pub count: u32,
    /// The number of a customer's latest items that are neither proposed nor counted again.
    pub remember: u32,
    pub max_neighbours: u32,
    pub max_items: u32,
    /// All counts are halved each time this many clicks have been counted.
    pub half_life: u32,
}

impl DescribeOperator for Recommend {
    fn facts(&self) -> OperatorProperties {
        OperatorProperties {
            sql: "an ML_RECOMMEND",
            ..OperatorProperties::new(vec![InputRequirement::by_key([], false)])
        }
    }

    fn output(&self, inputs: &[Schema]) -> Result<Vec<OutputColumn>, String> {
        let input = &inputs[0];
        OutputColumn::picked(input, &self.keys, "key")?;
        let items = DataType::Array(Box::new(column(input, self.item, "item")?.clone()));
        let items = OutputColumn::made(items, vec![self.item], "ML_RECOMMEND({})");
        Ok(OutputColumn::passed(0, input, input.len()).chain([items]).collect())
    }

    fn identity(&self) -> String {
        format!("recommend {:?} {}", self.keys, self.item)
    }

    fn label(&self, _: &Schema) -> String {
        "Recommend".into()
    }

    fn text(&self, inputs: &[Schema], _: &Schema, _: Option<String>) -> String {
        let item = name(&inputs[0], self.item);
        let keys = column_names(&inputs[0], &self.keys);
        format!("Recommend({item}, keys=[{keys}]{})", lasting(self.ttl_ms))
    }
}
