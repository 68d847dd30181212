//! Writes the JSON description of a plan's state, which its checkpoints store. When the job restarts with edited SQL,
//! the description shows which state still fits, and which can be dropped without a loss (is *disposable*).
//!
//! A *meaning* describes what one operator's state contains. A *published* table is one that the job copies to its edge
//! sites, for broadcast joins there.

use super::wording::{self, UdfVersions};
use super::{LEFT_INPUT, RIGHT_INPUT, VALUES_TABLE};
use ef_proto::connector::{BroadcastOptions, SinkConnector};
use ef_proto::ids::OperatorId;
use ef_proto::keys::hash_bytes;
use ef_proto::plan::{EdgeOutput, JoinKind, OperatorKind, Plan, PlanOperator};
use ef_proto::state_transfer::{PublishedMeaning, StateDescription, StateMeanings, is_replayable};
use std::collections::BTreeSet;

/// The maximum size of a plan together with its description. It is below the limit for submitted plans.
const PLAN_BYTES_MAX: usize = 320 << 10;

/// Returns the description, or only its hash if it would make the plan too large.
pub fn describe_state(plan: &Plan, meanings: &StateMeanings) -> String {
    let mut meanings = meanings.clone();
    // Each worker fills in site labels and secrets in these tables' options, so the planner does not know their
    // location.
    let deferred_options = &plan.given;
    for deferred in deferred_options {
        meanings.entry(deferred.operator).and_modify(|meaning| meaning.location.clear());
    }

    let disposable = plan
        .operators
        .iter()
        .filter(|operator| has_disposable_state(plan, operator))
        .map(|operator| operator.id)
        .collect();
    // The state of these joins is disposable once the listed sources have finished.
    let disposable_after =
        plan.operators.iter().filter_map(|join| Some((join.id, list_bounded_sources_of_join(plan, join)?))).collect();
    let published =
        plan.operators.iter().filter_map(|sink| Some((sink.id, describe_published_table(plan, sink)?))).collect();

    let description = StateDescription { meanings, disposable, disposable_after, published };
    let json = serde_json::to_string(&description).expect("plain data");
    if json.len() + plan.encode().len() <= PLAN_BYTES_MAX {
        json
    } else {
        format!("{:016x}", hash_bytes(json.as_bytes()))
    }
}

/// None unless the operator is a sink that publishes a table whose source cannot be replayed.
fn describe_published_table(plan: &Plan, operator: &PlanOperator) -> Option<PublishedMeaning> {
    let OperatorKind::Sink(sink) = &operator.kind else { return None };
    let SinkConnector::Described(spec) = &sink.connector else { return None };
    let options = BroadcastOptions::of_spec(&spec.connector)?;

    let mut source_and_filters = BTreeSet::new();
    let mut names = trace_input_column_names(plan, operator.id, &mut source_and_filters)?;
    let row_kind = names.pop();
    let key: Vec<&String> = sink.keys.iter().map(|column| &names[*column]).collect();
    let site = options.site_column.map(|column| &names[column]);

    Some(PublishedMeaning {
        rows: wording::hash_if_too_long(format!("{source_and_filters:?} as {row_kind:?} by {key:?} for {site:?}")),
        columns: names.into_iter().zip(operator.schema.fields.iter().map(|field| field.ty.clone())).collect(),
    })
}

/// Names the input columns of an operator by how they are computed, and adds the id of their source and the filters
/// since then to `source_and_filters`. None if the source can be replayed, or if anything but projections and filters
/// lies between the two.
fn trace_input_column_names(
    plan: &Plan,
    operator: OperatorId,
    source_and_filters: &mut BTreeSet<String>,
) -> Option<Vec<String>> {
    let [edge] = plan.inputs_of(operator).collect::<Vec<_>>()[..] else { return None };
    if edge.output != EdgeOutput::Main {
        return None;
    }

    let input = plan.operator(edge.from)?;
    match &input.kind {
        OperatorKind::Source(source) if !is_replayable(&source.connector) => {
            source_and_filters.insert(input.id.to_string());
            Some(wording::name_source_columns(source, &input.schema))
        }
        OperatorKind::Calc(calc) => {
            // Another version of a user-defined function's module may produce other rows.
            let udf_versions = UdfVersions::Distinguished;
            let names = trace_input_column_names(plan, input.id, source_and_filters)?;
            for condition in calc.filter.iter().flat_map(wording::split_conjunction) {
                source_and_filters.insert(wording::describe_expr(condition, &names, udf_versions));
            }
            Some(calc.project.iter().map(|expr| wording::describe_expr(expr, &names, udf_versions)).collect())
        }
        _ => None,
    }
}

/// Whether the state only duplicates rows that also exist in a VALUES clause, a source table or a sink table.
fn has_disposable_state(plan: &Plan, operator: &PlanOperator) -> bool {
    match &operator.kind {
        OperatorKind::Source(source) => source.table == VALUES_TABLE || operator.kind.copied_table().is_some(),
        // An upsert materializer, or a changelog normalizer on whose retractions no other state depends.
        OperatorKind::TopN(top) => top.materializes || (top.normalizes && !plan.feeds_state(operator.id)),
        kind => {
            let is_broadcast_join = kind.shared_input().is_some();
            is_broadcast_join || kind.published_stream().is_some()
        }
    }
}

/// The sources of the bounded tables with which a regular join enriches an insert-only stream. None for other
/// operators, and for joins that emit a table's row by whether the stream has matched it.
fn list_bounded_sources_of_join(plan: &Plan, operator: &PlanOperator) -> Option<Vec<OperatorId>> {
    let OperatorKind::Join(join) = &operator.kind else { return None };
    if join.interval.is_some() || join.left_retracting || join.right_retracting {
        return None;
    }

    let is_left_bounded = list_input_operators(plan, operator.id, LEFT_INPUT).all(|id| plan.is_bounded(id));
    let is_right_bounded = list_input_operators(plan, operator.id, RIGHT_INPUT).all(|id| plan.is_bounded(id));
    let table_input = match (is_left_bounded, is_right_bounded, join.kind) {
        (false, true, JoinKind::Inner | JoinKind::Left | JoinKind::Semi | JoinKind::Anti) => RIGHT_INPUT,
        (true, false, JoinKind::Inner | JoinKind::Right) => LEFT_INPUT,
        _ => return None,
    };

    Some(list_sources_of_input(plan, operator.id, table_input))
}

fn list_sources_of_input(plan: &Plan, operator: OperatorId, input: usize) -> Vec<OperatorId> {
    // Collect all operators upstream, then keep those without inputs. One backward pass suffices, because operators
    // are in topological order.
    let mut upstream: Vec<OperatorId> = list_input_operators(plan, operator, input).collect();
    for earlier in plan.operators.iter().rev() {
        if upstream.contains(&earlier.id) {
            upstream.extend(plan.inputs_of(earlier.id).map(|edge| edge.from));
        }
    }
    upstream.retain(|id| plan.inputs_of(*id).next().is_none());
    upstream
}

fn list_input_operators(plan: &Plan, operator: OperatorId, input: usize) -> impl Iterator<Item = OperatorId> {
    plan.inputs_of(operator).filter(move |edge| edge.input == input).map(|edge| edge.from)
}
