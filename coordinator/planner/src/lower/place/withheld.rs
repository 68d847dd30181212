//! Lists what workers must not report, because it could show an image or a value of `'residency.columns'` to a higher
//! tier: the error messages of some operators, and some columns of their row samples. Also marks a plan whose checkpoints
//! would show such a value.
//!
//! A tier is run either by *sites*, which have their own coordinators, or by *remote workers*, which report to a
//! coordinator in a higher tier. Both send errors upwards, but a site's samples go only to its own coordinator.

use super::PlacementRules;
use super::images::adapt::{list_operand_columns, list_values_quoted_in_errors};
use super::images::operators::list_stored_columns;
use super::images::tables::JobImages;
use super::restrictions::RestrictionTracer;
use crate::lower::graph::{GraphNode, NodeId, OperatorGraph, OutputPort};
use crate::text::error::PlannerError;
use ef_proto::ids::OperatorId;
use ef_proto::placement::Tier;
use ef_proto::plan::{OperatorKind, Plan, SinkGuarantee};
use ef_proto::schema::OP_COLUMN;
use std::collections::BTreeSet;

/// What the workers of one operator must not report.
#[derive(Clone, Default)]
pub struct WithheldReports {
    has_private_errors: bool,
    /// The columns to leave out of the row samples that users can view.
    sampled_columns: BTreeSet<usize>,
    /// The lowest tier of remote workers whose restricted values are in the operator's state.
    tier_of_state: Option<Tier>,
}

/// Returns an entry for each node of the whole job's graph.
pub fn list_withheld_reports(
    graph: &OperatorGraph,
    rules: &PlacementRules,
) -> Result<Vec<WithheldReports>, PlannerError> {
    let mut reports = vec![WithheldReports::default(); graph.nodes.len()];
    withhold_restricted_columns(graph, rules, &mut reports)?;
    withhold_images(graph, rules, &mut reports)?;
    Ok(reports)
}

fn withhold_restricted_columns(
    graph: &OperatorGraph,
    rules: &PlacementRules,
    reports: &mut [WithheldReports],
) -> Result<(), PlannerError> {
    if rules.residency.values().all(|residency| residency.columns.is_empty()) {
        return Ok(());
    }

    let mut tracer = RestrictionTracer::new(graph, rules);
    for (index, (node, report)) in graph.nodes.iter().zip(reports).enumerate() {
        tracer.trace_next_node(node)?;

        report.has_private_errors = list_sources_quoted_in_errors(&tracer, rules, index, node)
            .into_iter()
            .filter_map(|source| tracer.declared_tier(source))
            .any(|tier| rules.options.reports_errors_to_higher_tier(tier));
        report.tier_of_state = list_sources_of_stored_values(&tracer, node)
            .into_iter()
            .filter_map(|source| tracer.declared_tier(source))
            .filter(|tier| rules.options.has_remote_workers(*tier))
            .min();

        for (column, value) in tracer.list_port_restrictions(OutputPort::main(index)).into_iter().enumerate() {
            let tier = value.and_then(|value| tracer.declared_tier(value.source));
            let is_row_kind = node.schema.fields.get(column).is_some_and(|field| field.name == OP_COLUMN);
            if !is_row_kind && tier.is_some_and(|tier| rules.options.has_remote_workers(tier)) {
                report.sampled_columns.insert(column);
            }
        }
    }
    Ok(())
}

/// The nodes whose tables have restricted values that an operator's error messages may quote.
fn list_sources_quoted_in_errors(
    tracer: &RestrictionTracer,
    rules: &PlacementRules,
    index: usize,
    node: &GraphNode,
) -> Vec<usize> {
    match &node.kind {
        OperatorKind::Calc(calc) => {
            let input = tracer.list_input_restrictions(node, 0);
            let operands = list_operand_columns(calc.project.iter().chain(&calc.filter));
            operands.filter_map(|column| Some(input.get(column)?.as_ref()?.source)).collect()
        }
        _ => {
            let inputs = (0..node.inputs.len()).flat_map(|input| tracer.list_input_restrictions(node, input));
            // An operator that reads a table may quote a whole record, including the columns that no query uses.
            let has_own = rules.residency.get(&NodeId(index)).is_some_and(|residency| !residency.columns.is_empty());
            inputs.flatten().map(|value| value.source).chain(has_own.then_some(index)).collect()
        }
    }
}

/// The nodes whose tables have restricted values that an operator keeps in its checkpoints.
fn list_sources_of_stored_values(tracer: &RestrictionTracer, node: &GraphNode) -> Vec<usize> {
    let stored_inputs = match &node.kind {
        kind if let Some((keys, calls)) = kind.grouped() => {
            let input = tracer.list_input_restrictions(node, 0);
            let columns = list_stored_columns(keys, calls);
            return columns.into_iter().filter_map(|column| Some(input.get(column)?.as_ref()?.source)).collect();
        }
        // A broadcast join stores only its table.
        kind if let Some(table) = kind.shared_input() => table..table + 1,
        // The uncommitted rows of files and bridges wait on the worker's disk, and those of other sinks in the checkpoint.
        OperatorKind::Sink(sink) if !matches!(sink.connector.name(), "filesystem" | "bridge") => {
            0..usize::from(sink.connector.guarantee() == SinkGuarantee::ExactlyOnce)
        }
        kind if kind.has_state() && !matches!(kind, OperatorKind::Sink(_)) => 0..node.inputs.len(),
        _ => return Vec::new(),
    };

    let values = stored_inputs.flat_map(|input| tracer.list_input_restrictions(node, input));
    values.flatten().map(|value| value.source).collect()
}

fn withhold_images(
    graph: &OperatorGraph,
    rules: &PlacementRules,
    reports: &mut [WithheldReports],
) -> Result<(), PlannerError> {
    let Some(images) = JobImages::find_in_job(graph, rules.catalog, rules.job_tier)? else { return Ok(()) };

    for (index, report) in reports.iter_mut().enumerate() {
        let quoted_tier = images.find_lowest_restricted_tier(&list_values_quoted_in_errors(&images, index));
        report.has_private_errors |= quoted_tier.is_some_and(|tier| rules.options.reports_errors_to_higher_tier(tier));

        for (column, value) in images.lineage.outputs[index].columns.iter().enumerate() {
            let tier = images.find_lowest_restricted_tier(&value.dependencies);
            if tier.is_some_and(|tier| rules.options.has_remote_workers(tier)) {
                report.sampled_columns.insert(column);
            }
        }
    }
    Ok(())
}

/// Records the reports of the operators that `plan` has. `ids` and `reports` are those of the whole job.
pub fn add_withheld_reports(plan: &mut Plan, ids: &[OperatorId], reports: &[WithheldReports]) {
    let local_reports = ids.iter().zip(reports).filter(|(id, _)| plan.operator(**id).is_some());
    let tier_of_state = local_reports.filter_map(|(_, report)| report.tier_of_state).min();
    if let Some(tier) = tier_of_state {
        plan.set_tier_of_restricted_state(tier);
    }

    let mut private: Vec<OperatorId> = Vec::new();
    for (id, report) in ids.iter().zip(reports) {
        let Some(operator) = plan.operator(*id) else { continue };
        if report.has_private_errors {
            private.push(*id);
        }
        if operator.kind.sampled().is_some() && !report.sampled_columns.is_empty() {
            plan.withhold_columns(*id, &report.sampled_columns.iter().copied().collect::<Vec<_>>());
        }
    }

    // The planner has since added operators before others, such as the first phase of an aggregate. Each gets the rows of
    // the one that it serves.
    let is_added =
        |id: OperatorId| !ids.contains(&id) && plan.operator(id).is_some_and(|operator| !operator.kind.is_bridge());
    let mut next = 0;
    while let Some(&reader) = private.get(next) {
        next += 1;
        for edge in plan.edges.iter().filter(|edge| edge.to == reader && is_added(edge.from)) {
            if !private.contains(&edge.from) {
                private.push(edge.from);
            }
        }
    }

    private.into_iter().for_each(|id| plan.withhold_errors(id));
}
