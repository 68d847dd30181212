//! Lowers optimised logical plans to the operator graph, in steps. [`relation`] translates the plan nodes to the
//! operators of one [`graph`], each once for the whole job. [`place`] extracts the part of one tier and site if the job
//! is divided, and chooses the workers. [`spread`] adds subtasks, exchanges and the two phases of window aggregates.
//! SQL that the runtime does not support is rejected here by name; nothing else may fail.
//!
//! Operator ids depend only on the first step ([`graph::id`]), so that parallelism, placement and SET options do not change them.

pub mod config;
pub mod graph;
pub mod place;
pub mod relation;
pub mod spread;

use crate::bind::bound::{BoundScript, InsertTarget};
use crate::contract::options::PlanOptions;
use crate::replace::bridges::PlannedBridges;
use crate::replace::meaning::StateMeanings;
use crate::text::error::{PlannerError, SqlSpan, internal};
use crate::text::limits;
use ef_proto::connector::DeferredOptions;
use ef_proto::expr::DEPTH_MAX;
use ef_proto::function::module;
use ef_proto::placement::Tier;
use ef_proto::plan::{Guard, OperatorKind, Plan};
use graph::{OperatorGraph, id, labels, narrow, time_zone};
use place::cut;
use place::images::adapt;
use relation::RelationLowering;
use relation::side_outputs::SideOutputs;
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

pub fn lower(bound: BoundScript, options: &PlanOptions) -> Result<LoweredPlan, PlannerError> {
    let settings = config::PlannerSettings::parse(&bound.config, options)?;
    if bound.inserts.is_empty() {
        let what = "nothing to run: the file has no INSERT INTO statement and no final SELECT";
        // The planner's notices include the output of DESCRIBE and SHOW statements. Put them into the error, so that
        // the user still sees that output.
        let shown: String = bound.notices.iter().map(|notice| format!("{notice}\n")).collect();
        return Err(PlannerError::new(format!("{shown}{what}"), SqlSpan::UNKNOWN));
    }

    let mut lowering = RelationLowering {
        sources: SourceLowering::new(&bound.inserts, &bound.catalog, &settings, options.cut.as_ref())?,
        settings: &settings,
        graph: OperatorGraph::default(),
        sides: SideOutputs::default(),
        places: BTreeMap::new(),
        filtered: false,
        versions: None,
        versioned: false,
        is_broadcast: false,
        computes_versions: false,
        needs_labels: false,
        uses_geometries: false,
        updating_window: Default::default(),
    };

    let mut sinks = SinkLowering::default();
    let mut statements = Vec::new();
    for insert in &bound.inserts {
        lowering.uses_geometries = relation::join::spatial::uses_geometries(&insert.plan);
        lowering.needs_labels = match &insert.target {
            InsertTarget::Table(name) => {
                bound.catalog.tables.get(name).is_some_and(|it| it.connector() == Guard::CONNECTOR)
            }
            InsertTarget::Stdout => false,
        };
        let rel = lowering.plan(&insert.plan).map_err(|error| error.or_at(insert.span))?;
        sinks.add(insert, rel, &mut lowering.graph).map_err(|error| error.or_at(insert.span))?;
        statements.resize(lowering.graph.nodes.len(), insert.span);
    }

    let RelationLowering { mut graph, sources, sides, places, .. } = lowering;
    sides.connect(&sources, &bound.catalog, &mut graph, &mut sinks)?;
    let mut declared = sources.constraints();
    declared.extend(places);

    let sinks = sinks.finish(&bound.catalog, &settings, &mut graph)?;
    declared.extend(sinks.iter().map(|(node, common)| (*node, common.constraint.clone())));
    adapt::move_operators(&mut graph, &mut declared, &bound.catalog, settings.tier, options)?;
    statements.resize(graph.nodes.len(), SqlSpan::UNKNOWN);
    if let Some(zone) = &bound.catalog.zone {
        time_zone::localize(&mut graph, zone)?;
    }

    graph::normalize::extend_ttls(&mut graph, &sources.normalizers);
    let ids = id::ids(&graph);
    let notices = labels::notices(&graph);
    let given = std::mem::take(&mut graph.given);
    let nulls = bound.config.get("table.exec.sink.not-null-enforcer");

    let placement = place::PlacementInput {
        options,
        catalog: &bound.catalog,
        tables: &declared,
        site_keys: &sources.site_keys(),
        residency: &sources.residency(),
        max_holds_ms: &sources.max_holds_ms(),
        max_behinds_ms: &sources.max_behinds_ms(),
        job: settings.tier,
        merge_tier: settings.merge_tier,
        drops_nulls: nulls.is_some_and(|set| set.value.eq_ignore_ascii_case("DROP")),
        inserts: &bound.inserts,
        statements: &statements,
    };

    let withheld = adapt::list_withheld_reports(&graph, &ids, &placement)?;
    let mut part = cut::part(graph, ids.clone(), &placement, options.cut.as_ref())?;
    narrow::narrow(&mut part.graph);
    let mut overrides = options.overrides.clone();
    let of_sinks = sinks.iter().filter_map(|(node, common)| Some((*node, common.sink_parallelism?)));
    for (node, parallelism) in of_sinks.chain(sources.parallelisms()) {
        overrides.entry(ids[node.0]).or_insert(parallelism);
    }

    // Drop the parallelism overrides of operators that run in other tiers or sites; they are applied when the job is
    // planned there.
    overrides.retain(|id, _| part.ids.contains(id) || !ids.contains(id));
    let (operators, edges) = spread::spread(&part.graph, &part.ids, &part.constraints, &settings, &overrides)?;
    let mut config = config::normalised(bound.config);
    config::for_sites(&mut config, &operators, settings.at_site);
    config::for_cameras(&mut config, &operators);

    let name = settings.name.clone();
    let max_parallelism = settings.max_parallelism;
    let functions = bound.catalog.functions.values();
    let modules = functions.map(|own| (digest_of(&own.reference), own.module.as_ref().clone())).collect();
    let given = given.into_iter().map(|(node, given)| DeferredOptions { operator: ids[node.0], ..given });
    let given = given.filter(|given| operators.iter().any(|op| op.id == given.operator)).collect();

    let mut plan = Plan {
        name,
        operators,
        edges,
        max_parallelism,
        config,
        modules,
        given,
        heirs: Vec::new(),
        earlier: Vec::new(),
        state_description: String::new(),
    };

    withheld.iter().for_each(|reports| reports.add_to(&mut plan));
    if plan.operators.iter().any(|operator| is_too_deep(&operator.kind)) {
        return Err(limits::too_deep(SqlSpan::UNKNOWN));
    }

    plan.validate().map_err(internal)?;
    let cut::JobPartGraph { tiers, bridges, meanings, .. } = part;
    plan.state_description = graph::description::describe_state(&plan, &meanings);
    Ok(LoweredPlan { plan, tiers, bridges, meanings, notices })
}

/// Whether an expression exceeds the workers' depth limit. Only chains of projections are split to stay within it.
fn is_too_deep(kind: &OperatorKind) -> bool {
    let OperatorKind::Calc(calc) = kind else { return false };
    calc.filter.iter().chain(&calc.project).any(|expr| expr.depth() > DEPTH_MAX)
}

fn digest_of(reference: &str) -> String {
    module::of_reference(reference).map_or_else(String::new, |(_, digest)| digest.to_string())
}

#[cfg(test)]
mod tests;
