//! Writes the description of a plan's state, which its checkpoints store.

use super::VALUES_TABLE;
use ef_proto::keys::hash_bytes;
use ef_proto::plan::{OperatorKind, Plan, PlanOperator};
use ef_proto::state_transfer::{StateDescription, StateMeanings};

/// The size up to which a plan has a whole description. It is below the limit for submitted plans.
const PLAN_BYTES_MAX: usize = 320 << 10;

pub fn describe_state(plan: &Plan, meanings: &StateMeanings) -> String {
    let mut meanings = meanings.clone();
    // Each worker fills in these options, so the plan has only placeholders.
    for given in &plan.given {
        meanings.entry(given.operator).and_modify(|meaning| meaning.location.clear());
    }

    let disposable =
        plan.operators.iter().filter(|operator| is_disposable(plan, operator)).map(|operator| operator.id).collect();
    let json = serde_json::to_string(&StateDescription { meanings, disposable }).expect("plain data");
    if json.len() + plan.encode().len() <= PLAN_BYTES_MAX {
        json
    } else {
        format!("{:016x}", hash_bytes(json.as_bytes()))
    }
}

/// Whether the state is only a copy of rows that the SQL, a source table or a sink table has.
fn is_disposable(plan: &Plan, operator: &PlanOperator) -> bool {
    match &operator.kind {
        OperatorKind::Source(source) => source.table == VALUES_TABLE || operator.kind.copied_table().is_some(),
        OperatorKind::TopN(top) => top.materializes || top.normalizes && !plan.feeds_state(operator.id),
        kind => kind.shared_input().is_some() || kind.published_stream().is_some(),
    }
}
