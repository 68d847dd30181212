//! Calls of `ML_RECOMMEND`.

use crate::bind::columns::{find, place};
use crate::bind::readings::{columns, node, type_of};
use crate::bind::settings::{check_settings, setting};
use crate::logical::nodes::TableOperator;
use crate::rewrite::table_call::TableCall;
use crate::text::error::PlannerError;
use datafusion_expr::LogicalPlan;
use ef_proto::plan::{OperatorKind, Recommend, RecommenderSettings};
use ef_proto::schema::{DataType, Field};

/// The name of each setting, with its default and its maximum.
const SETTINGS: [(&str, u32, u32); 6] = [
    ("history", 20, 200),
    ("count", 10, 1000),
    ("remember", 1000, 100_000),
    ("max-neighbours", 256, 10_000),
    ("max-items", 100_000, 10_000_000),
    ("half-life", 10_000_000, 10_000_000),
];

/// `ML_RECOMMEND` as an operator. Its arguments are the item and the keys.
#[derive(Debug)]
struct RecommendTableFunction {
    settings: RecommenderSettings,
    items: Field,
}

impl TableOperator for RecommendTableFunction {
    fn function(&self) -> &'static str {
        "ML_RECOMMEND"
    }

    fn added(&self) -> &[Field] {
        std::slice::from_ref(&self.items)
    }

    fn make(&self, args: Vec<usize>, ttl_ms: Option<u64>) -> OperatorKind {
        OperatorKind::Recommend(Recommend { item: args[0], keys: args[1..].into(), ttl_ms, settings: self.settings })
    }
}

pub fn plan(call: &TableCall, input: LogicalPlan) -> Result<LogicalPlan, PlannerError> {
    let ([ident], false) = (columns(call, "ITEM"), call.partition_by.is_empty()) else {
        let error = PlannerError::new("ML_RECOMMEND needs PARTITION BY and one item column", call.span);
        return Err(error.hint("accepted: ML_RECOMMEND(TABLE clicks PARTITION BY customer, DESCRIPTOR(item))"));
    };

    let args = [ident]
        .into_iter()
        .chain(&call.partition_by)
        .map(|ident| find(&input, ident))
        .collect::<Result<Vec<_>, _>>()?;
    let ty = type_of(&input, &args[0]);
    if !matches!(ty, DataType::String | DataType::Int8 | DataType::Int16 | DataType::Int32 | DataType::Int64) {
        let error = PlannerError::new(format!("ML_RECOMMEND: the item `{}` is {ty}", ident.value), place(ident));
        return Err(error.hint("accepted: STRING or an integer type"));
    }

    check_settings(call, &SETTINGS.map(|(name, ..)| name))?;
    let [history, count, remember, max_neighbours, max_items, half_life] = SETTINGS.map(|(name, default, most)| {
        // Halving visits all counts, so it must be rare.
        let least = if name == "half-life" { 1000 } else { 1 };
        let parse = |text: &str| text.parse().ok().filter(|number| (least..=most).contains(number));
        setting(call, name, &format!("an integer from {least} to {most}"), parse)
            .map(|number| number.unwrap_or(default))
    });

    let history = history?;
    let count = count?;
    let max_neighbours = max_neighbours?;
    let max_items = max_items?;
    let half_life = half_life?;
    let settings =
        RecommenderSettings { history, count, remember: remember?.max(history), max_neighbours, max_items, half_life };
    let items = Field::new("items", DataType::Array(Box::new(ty)), true);
    node(call, input, RecommendTableFunction { settings, items }, args)
}
