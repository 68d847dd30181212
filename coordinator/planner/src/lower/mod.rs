//! Lowers optimised logical plans to the operator graph, in steps. [`relation`] translates the plan nodes to the
//! operators of one [`graph`], each once for the whole job. [`place`] extracts the part of one tier and site if the job
//! is divided, and chooses the workers. [`spread`] adds subtasks, exchanges and the two phases of window aggregates.
//! SQL that the runtime does not support is rejected here by name; nothing else may fail.
//!
//! Operator ids depend only on the first step ([`graph::id`]), so that parallelism, placement and SET options do not
//! change them.
//!
//! A job can be divided among *tiers*, from devices up to the cloud; a *site* is one location in a tier. Each runs its
//! own *part* of the job, which `options.cut` selects.

pub mod config;
pub mod graph;
pub mod place;
pub mod relation;
pub mod spread;

use crate::bind::bound::{BoundScript, InsertTarget};
use crate::contract::options::PlanOptions;
use crate::replace::bridges::PlannedBridges;
use crate::replace::meaning::StateMeanings;
use crate::text::error::{PlannerError, SqlSpan, internal_error};
use crate::text::limits;
use ef_proto::connector::{DataResidency, DeferredOptions};
use ef_proto::expr::DEPTH_MAX;
use ef_proto::function::module;
use ef_proto::ids::OperatorId;
use ef_proto::placement::{PlacementConstraint, Tier};
use ef_proto::plan::{Guard, OperatorKind, Plan, PlanEdge, PlanOperator};
use graph::{FillerColumn, NodeId, OperatorGraph, id, labels, narrow, time_zone};
use place::images::adapt;
use place::{cut, withheld};
use relation::RelationLowering;
use relation::sink::SinkLowering;
use relation::source::SourceLowering;
use std::collections::BTreeMap;

/// The executable operator plan that is generated from a job's logical plans, for one tier and site.
pub struct LoweredPlan {
    pub plan: Plan,
    /// The tiers that run parts of the job.
    pub tiers: Vec<Tier>,
    /// The bridges (streams between tiers) that connect the job's operators in different tiers.
    pub bridges: PlannedBridges,
    /// A description of each operator's state, in all tiers. Used to carry state over to a new revision of the job.
    pub meanings: StateMeanings,
    /// Notices about SQL that probably does not do what the user intends.
    pub notices: Vec<String>,
}

pub fn lower_script(script: &BoundScript, options: &PlanOptions) -> Result<LoweredPlan, PlannerError> {
    let has_residency = script.catalog.tables.values().any(|table| table.options.contains_key("residency.columns"));

    // The first column may have to stay in its tier. A constant changes operator ids, so only a refused job gets it.
    match lower_job(script, options, FillerColumn::FirstOfInput) {
        Err(_) if has_residency && options.cut.is_some() => lower_job(script, options, FillerColumn::Constant),
        lowered => lowered,
    }
}

fn lower_job(script: &BoundScript, options: &PlanOptions, filler: FillerColumn) -> Result<LoweredPlan, PlannerError> {
    let settings = config::PlannerSettings::parse(&script.config, options)?;
    let JobGraph { mut graph, sources, residency, table_constraints, table_parallelisms, statement_spans, .. } =
        build_job_graph(script, &settings, options, filler)?;

    let ids = id::compute_operator_ids(&graph);
    let notices = labels::list_unbounded_label_join_notices(&graph);
    let deferred_by_node = std::mem::take(&mut graph.deferred_options);

    let null_enforcer = script.config.get("table.exec.sink.not-null-enforcer");
    let rules = place::PlacementRules {
        options,
        catalog: &script.catalog,
        tables: &table_constraints,
        site_keys: &sources.site_key_columns(),
        residency: &residency,
        max_holds_ms: &sources.offline_max_holds_ms(),
        max_behinds_ms: &sources.watermark_max_behinds_ms(),
        job_tier: settings.tier,
        merge_tier: settings.merge_tier,
        drops_nulls: null_enforcer.is_some_and(|setting| setting.value.eq_ignore_ascii_case("DROP")),
        inserts: &script.inserts,
        statement_spans: &statement_spans,
    };
    // Row samples and error messages must not show values that have to stay in their tier.
    let withheld_reports = withheld::list_withheld_reports(&graph, &rules)?;
    let mut part = cut::extract_job_part(graph, ids.clone(), &rules, options.cut.as_ref())?;
    relation::final_answer::check_sorted_inputs_end(&part.graph)?;
    narrow::prune_unread_row_fields(&mut part.graph);

    let overrides = collect_parallelism_overrides(options, table_parallelisms, &ids, &part.ids);
    let (operators, edges) =
        spread::parallelize_graph(&part.graph, &part.ids, &part.constraints, &settings, &overrides)?;

    // Workers parse these table options again, after filling in site labels and secrets.
    let deferred_options = deferred_by_node
        .into_iter()
        .map(|(node, deferred)| DeferredOptions { operator: ids[node.0], ..deferred })
        .filter(|deferred| operators.iter().any(|operator| operator.id == deferred.operator))
        .collect();
    let mut plan = assemble_plan(script, &settings, operators, edges, deferred_options);
    withheld::add_withheld_reports(&mut plan, &ids, &withheld_reports);

    validate_plan(&plan)?;

    let cut::JobPartGraph { tiers, bridges, meanings, .. } = part;
    plan.state_description = graph::description::describe_state(&plan, &meanings);
    Ok(LoweredPlan { plan, tiers, bridges, meanings, notices })
}

fn collect_parallelism_overrides(
    options: &PlanOptions,
    table_parallelisms: Vec<(NodeId, u32)>,
    job_ids: &[OperatorId],
    part_ids: &[OperatorId],
) -> BTreeMap<OperatorId, u32> {
    // The caller's parallelism for an operator takes precedence over the one that its table declares.
    let mut overrides = options.overrides.clone();
    for (node, parallelism) in table_parallelisms {
        overrides.entry(job_ids[node.0]).or_insert(parallelism);
    }

    // Drop the parallelism overrides of operators that run in other tiers or sites; they are applied when the job is
    // planned there.
    overrides.retain(|id, _| part_ids.contains(id) || !job_ids.contains(id));
    overrides
}

fn validate_plan(plan: &Plan) -> Result<(), PlannerError> {
    if plan.operators.iter().any(|operator| has_too_deep_expression(&operator.kind)) {
        return Err(limits::too_deep_error(SqlSpan::UNKNOWN));
    }
    plan.validate().map_err(internal_error)?;
    Ok(())
}

/// The operators of the whole job, and what its tables declare about them.
struct JobGraph {
    graph: OperatorGraph,
    sources: SourceLowering,
    residency: BTreeMap<NodeId, DataResidency>,
    table_constraints: BTreeMap<NodeId, PlacementConstraint>,
    table_parallelisms: Vec<(NodeId, u32)>,
    /// For each operator, the SQL position of the statement that it was created for.
    statement_spans: Vec<SqlSpan>,
    /// The indexes of the INSERTs that write only their final answer.
    final_inserts: Vec<usize>,
}

fn build_job_graph(
    script: &BoundScript,
    settings: &config::PlannerSettings,
    options: &PlanOptions,
    filler: FillerColumn,
) -> Result<JobGraph, PlannerError> {
    if script.inserts.is_empty() {
        return Err(nothing_to_run_error(script));
    }

    // A final answer changes how its aggregates are lowered, but only the lowered query shows whether it needs one.
    let draft = lower_inserts(script, settings, options, filler, &[])?;
    if draft.final_inserts.is_empty() {
        Ok(draft)
    } else {
        lower_inserts(script, settings, options, filler, &draft.final_inserts)
    }
}

fn lower_inserts(
    script: &BoundScript,
    settings: &config::PlannerSettings,
    options: &PlanOptions,
    filler: FillerColumn,
    known_final_inserts: &[usize],
) -> Result<JobGraph, PlannerError> {
    let catalog = &script.catalog;
    let sources = SourceLowering::new(&script.inserts, catalog, settings, options.cut.as_ref())?;
    let mut lowering = RelationLowering::new(settings, sources);
    lowering.graph.filler = filler;
    let mut sinks = SinkLowering::default();
    let mut statement_spans = Vec::new();
    let mut final_inserts = Vec::new();

    for (index, insert) in script.inserts.iter().enumerate() {
        lowering.has_final_answer = known_final_inserts.contains(&index);
        lowering.order_span = insert.order_span;
        lowering.uses_geometries = relation::join::spatial::uses_geometries(&insert.plan);
        // A model guard judges predictions by their true labels, so it needs rows whose labels are final.
        lowering.needs_labels = is_model_guard(&insert.target, script);

        let answer = relation::sink::operator::choose_final_answer(&insert.target, catalog, options);
        let relation =
            lowering.lower_query(&insert.plan, answer).map_err(|error| error.with_fallback_span(insert.span))?;
        final_inserts.extend(lowering.is_final_answer(&relation).then_some(index));
        sinks
            .add_insert(insert, relation, &mut lowering.graph)
            .map_err(|error| error.with_fallback_span(insert.span))?;
        // The nodes that were just added belong to this statement.
        statement_spans.resize(lowering.graph.nodes.len(), insert.span);
    }

    let RelationLowering { mut graph, sources, .. } = lowering;
    lowering.side_outputs.connect_to_side_tables(&sources, catalog, &mut graph, &mut sinks)?;
    let sink_options = sinks.add_sink_operators(catalog, settings, &mut graph)?;

    let mut residency = sources.residency_rules();
    residency.extend(lowering.lookup_residency);

    let mut table_constraints = sources.placement_constraints();
    table_constraints.extend(lowering.lookup_constraints);
    table_constraints.extend(sink_options.iter().map(|(node, common)| (*node, common.constraint.clone())));
    adapt::move_image_operators_to_sites(&mut graph, &mut table_constraints, catalog, settings.tier, options)?;
    statement_spans.resize(graph.nodes.len(), SqlSpan::UNKNOWN);

    if let Some(zone) = &catalog.zone {
        time_zone::apply_session_time_zone(&mut graph, zone)?;
    }
    graph::normalize::extend_normalizer_ttls(&mut graph, &sources.normalizers);

    let table_parallelisms = sink_options
        .iter()
        .filter_map(|(node, common)| Some((*node, common.sink_parallelism?)))
        .chain(sources.declared_parallelisms())
        .collect();
    Ok(JobGraph { graph, sources, residency, table_constraints, table_parallelisms, statement_spans, final_inserts })
}

fn is_model_guard(target: &InsertTarget, script: &BoundScript) -> bool {
    match target {
        InsertTarget::Table(name) => {
            script.catalog.tables.get(name).is_some_and(|table| table.connector_name() == Guard::CONNECTOR)
        }
        InsertTarget::Stdout => false,
    }
}

fn nothing_to_run_error(script: &BoundScript) -> PlannerError {
    // The planner's notices include the output of DESCRIBE and SHOW statements. Put them into the error, so that the
    // user still sees that output.
    let notices: String = script.notices.iter().map(|notice| format!("{notice}\n")).collect();
    let message = "nothing to run: the file has no INSERT INTO statement and no final SELECT";
    PlannerError::new(format!("{notices}{message}"), SqlSpan::UNKNOWN)
}

fn assemble_plan(
    script: &BoundScript,
    settings: &config::PlannerSettings,
    operators: Vec<PlanOperator>,
    edges: Vec<PlanEdge>,
    deferred_options: Vec<DeferredOptions>,
) -> Plan {
    let mut config = config::normalize_settings(script.config.clone());
    config::apply_site_defaults(&mut config, &operators, settings.is_at_site);
    config::apply_camera_defaults(&mut config, &operators);

    // The code of user-defined functions, by its digest.
    let modules = script
        .catalog
        .functions
        .values()
        .map(|function| (extract_module_digest(&function.reference), function.module.as_ref().clone()))
        .collect();

    Plan {
        name: settings.name.clone(),
        operators,
        edges,
        max_parallelism: settings.max_parallelism,
        config,
        modules,
        given: deferred_options,
        // These three serve to restore the state of earlier revisions and planner versions, and are set later.
        heirs: Vec::new(),
        earlier: Vec::new(),
        state_description: String::new(),
    }
}

/// Whether an expression exceeds the workers' depth limit. Only chains of projections are split to stay within it.
fn has_too_deep_expression(kind: &OperatorKind) -> bool {
    let OperatorKind::Calc(calc) = kind else { return false };
    calc.filter.iter().chain(&calc.project).any(|expr| expr.depth() > DEPTH_MAX)
}

fn extract_module_digest(reference: &str) -> String {
    module::of_reference(reference).map_or_else(String::new, |(_, digest)| digest.to_string())
}

#[cfg(test)]
mod tests;
