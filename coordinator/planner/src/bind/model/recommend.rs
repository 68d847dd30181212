//! Plans `ML_RECOMMEND(TABLE clicks PARTITION BY customer, DESCRIPTOR(item))`, which appends an array of recommended
//! items to each row.
//!
//! The operator counts how often two items are clicked by the same customer, which makes them neighbours. It recommends
//! `count` neighbours of the customer's last `history` items, but none of the last `remember` items.

use crate::bind::columns::{find_column, ident_span};
use crate::bind::settings::{read_setting, reject_unknown_settings};
use crate::bind::table_operator::{build_operator_node, column_type, descriptor_columns};
use crate::logical::nodes::TableOperator;
use crate::rewrite::table_call::TableCall;
use crate::text::error::PlannerError;
use datafusion_expr::LogicalPlan;
use ef_proto::plan::{OperatorKind, Recommend, RecommenderSettings};
use ef_proto::schema::{DataType, Field};
use std::ops::RangeInclusive;

/// The keys of the CONFIG argument.
const SETTINGS: [&str; 6] = ["history", "count", "remember", "max-neighbours", "max-items", "half-life"];

/// `ML_RECOMMEND` as an operator. Its arguments are the item and the keys.
#[derive(Debug)]
struct RecommendTableFunction {
    settings: RecommenderSettings,
    items: Field,
}

impl TableOperator for RecommendTableFunction {
    fn function_name(&self) -> &'static str {
        "ML_RECOMMEND"
    }

    fn added_columns(&self) -> &[Field] {
        std::slice::from_ref(&self.items)
    }

    fn build_operator(&self, args: Vec<usize>, ttl_ms: Option<u64>) -> OperatorKind {
        OperatorKind::Recommend(Recommend { item: args[0], keys: args[1..].into(), ttl_ms, settings: self.settings })
    }
}

pub fn plan_ml_recommend(call: &TableCall, input: LogicalPlan) -> Result<LogicalPlan, PlannerError> {
    let item = match descriptor_columns(call, "ITEM") {
        [item] if !call.partition_by.is_empty() => item,
        _ => {
            let error = PlannerError::new("ML_RECOMMEND needs PARTITION BY and one item column", call.span);
            return Err(error.hint("accepted: ML_RECOMMEND(TABLE clicks PARTITION BY customer, DESCRIPTOR(item))"));
        }
    };

    let mut args = vec![find_column(&input, item)?];
    for key in &call.partition_by {
        args.push(find_column(&input, key)?);
    }

    let ty = column_type(&input, &args[0]);
    if !matches!(ty, DataType::String | DataType::Int8 | DataType::Int16 | DataType::Int32 | DataType::Int64) {
        let error = PlannerError::new(format!("ML_RECOMMEND: the item `{}` is {ty}", item.value), ident_span(item));
        return Err(error.hint("accepted: STRING or an integer type"));
    }

    let settings = read_recommender_settings(call)?;
    let items = Field::new("items", DataType::Array(Box::new(ty)), true);
    build_operator_node(call, input, RecommendTableFunction { settings, items }, args)
}

fn read_recommender_settings(call: &TableCall) -> Result<RecommenderSettings, PlannerError> {
    reject_unknown_settings(call, &SETTINGS)?;

    let history = read_integer_setting(call, "history", 1..=200)?.unwrap_or(20);
    Ok(RecommenderSettings {
        history,
        count: read_integer_setting(call, "count", 1..=1000)?.unwrap_or(10),
        max_neighbours: read_integer_setting(call, "max-neighbours", 1..=10_000)?.unwrap_or(256),
        max_items: read_integer_setting(call, "max-items", 1..=10_000_000)?.unwrap_or(100_000),
        // The operator halves all its counts after this many clicks. That is slow, so the minimum is high.
        half_life: read_integer_setting(call, "half-life", 1000..=10_000_000)?.unwrap_or(10_000_000),
        remember: read_integer_setting(call, "remember", 1..=100_000)?.unwrap_or(1000).max(history),
    })
}

fn read_integer_setting(call: &TableCall, key: &str, range: RangeInclusive<u32>) -> Result<Option<u32>, PlannerError> {
    let accepted = format!("an integer from {} to {}", range.start(), range.end());
    read_setting(call, key, &accepted, |text| text.parse().ok().filter(|number| range.contains(number)))
}
