//! Extracts the *part* of a job that one site runs: its operators, and a *bridge* (a stream between tiers) for each
//! edge to or from another part. A job can be divided among *tiers*, from devices up to the cloud; a *site* is one
//! location in a tier. A *level* is the index of a tier, with 0 for the lowest.
//!
//! The steps are: place each operator, check *residency* (that no restricted column or image leaves its tier), name the
//! bridges, and copy out the local operators.
//!
//! Coordinators do not negotiate: each plans the whole SQL, which determines the ids, names and columns of both ends of
//! a bridge.

use super::bridge::{self, BridgeColumnNamer, BridgeIdentity, TierCrossing};
use super::intermediate::TieredCopies;
use super::part_builder::{JobPartBuilder, LocalOperators};
use super::placed::PlacedGraph;
use super::solver::{place_operators, place_operators_unchecked};
use super::{
    DividedJob, LevelLimit, OperatorPlacement, PlacementRules, broadcast, images, is_changelog_adapter,
    list_feeding_ports, residency, tiers,
};
use crate::contract::options::JobPartSpec;
use crate::lower::graph::{OperatorGraph, OutputPort, meaning, sink_targets};
use crate::replace::bridges::{PlannedBridge, PlannedBridges};
use crate::replace::meaning::StateMeanings;
use crate::text::error::PlannerError;
use ef_proto::ids::OperatorId;
use ef_proto::placement::{PlacementConstraint, Tier};
use std::collections::{BTreeMap, BTreeSet};

/// The subgraph of a job's operators that runs in one tier and site.
pub struct JobPartGraph {
    pub graph: OperatorGraph,
    /// The id of each operator in this subgraph, which is the same as its id in the whole job.
    pub ids: Vec<OperatorId>,
    /// For each operator, the local workers that may run it.
    pub constraints: Vec<PlacementConstraint>,
    /// The tiers that run parts of the job, from the lowest. Empty: the job is not divided.
    pub tiers: Vec<Tier>,
    /// All of the job's bridges (streams between tiers), including those that neither start nor end in this tier and
    /// site.
    pub bridges: PlannedBridges,
    /// A description of each operator's state, in all tiers. Used to carry state over to a new revision of the job.
    pub meanings: StateMeanings,
}

/// Extracts the operators that run in the tier and site that `spec` selects, or the whole job if `spec` is None.
pub fn extract_job_part(
    mut graph: OperatorGraph,
    ids: Vec<OperatorId>,
    rules: &PlacementRules,
    spec: Option<&JobPartSpec>,
) -> Result<JobPartGraph, PlannerError> {
    let Some(spec) = spec.filter(|spec| !spec.tiers.is_empty()) else {
        residency::check_column_residency(&graph, rules, None)?;
        images::check::check_image_residency(&graph, rules, None)?;
        return Ok(keep_job_undivided(graph, ids, rules));
    };

    broadcast::mark_joins_that_copy_their_table(&mut graph, rules, &spec.tiers)?;
    // A trial placement shows whether operators must be moved or copied to an intermediate tier whose table they write.
    let default_placements = place_operators_unchecked(&graph, rules, &spec.tiers)?;
    let Some(copies) = TieredCopies::new(&graph, &default_placements, rules) else {
        let no_level_limits = [];
        return place_and_extract_part(graph, ids, rules, spec, &no_level_limits);
    };

    // Copying has renumbered the nodes, so renumber everything that is indexed by node.
    let rules = PlacementRules {
        tables: &copies.expand_map_to_copies(rules.tables),
        site_keys: &copies.expand_map_to_copies(rules.site_keys),
        residency: &copies.expand_map_to_copies(rules.residency),
        max_holds_ms: &copies.expand_map_to_copies(rules.max_holds_ms),
        max_behinds_ms: &copies.expand_map_to_copies(rules.max_behinds_ms),
        statement_spans: &copies.expand_list_to_copies(rules.statement_spans),
        ..*rules
    };

    let ids = copies.expand_list_to_copies(&ids);
    place_and_extract_part(copies.graph, ids, &rules, spec, &copies.limits)
}

fn keep_job_undivided(graph: OperatorGraph, ids: Vec<OperatorId>, rules: &PlacementRules) -> JobPartGraph {
    let constraints = tiers::derive_placement_constraints(&graph, rules.tables, rules.job_tier);
    let meanings = meaning::describe_operator_states(&graph, &ids);
    JobPartGraph { graph, ids, constraints, tiers: vec![], bridges: PlannedBridges::new(), meanings }
}

fn place_and_extract_part(
    mut graph: OperatorGraph,
    ids: Vec<OperatorId>,
    rules: &PlacementRules,
    spec: &JobPartSpec,
    limits: &[LevelLimit],
) -> Result<JobPartGraph, PlannerError> {
    let placements = place_without_needless_table_copies(&mut graph, rules, &spec.tiers, limits)?;
    let divided = DividedJob { placements: &placements, spec };
    residency::check_column_residency(&graph, rules, Some(&divided))?;
    let counted_images = images::check::check_image_residency(&graph, rules, Some(&divided))?;

    let top_level = spec.tiers.len() - 1;
    let is_divided = placements.iter().any(|placement| placement.level < top_level);
    if !is_divided && spec.is_top_tier() {
        return Ok(keep_job_undivided(graph, ids, rules));
    }

    let merge_level = spec.tiers.iter().position(|tier| Some(*tier) == rules.merge_tier);
    let pre_aggregates = spec.slices;
    let placed = PlacedGraph::new(graph, ids, placements, pre_aggregates, merge_level, &counted_images);
    let meanings = meaning::describe_operator_states(&placed.graph, &placed.ids);

    let crossings = list_tier_crossings(&placed, spec);
    let namer = BridgeColumnNamer::new(&placed.graph, &placed.ids, &spec.columns, rules.drops_nulls)?;
    let identities = bridge::identify_bridges(&namer, &crossings);
    let bridge_ids = reuse_old_bridge_ids(&identities, spec);

    let bridges = describe_bridges(identities, &bridge_ids, &crossings, &namer, &placed, spec);

    let local = JobPartBuilder::new(&placed, rules, spec, &crossings, &bridge_ids, namer)?.build();
    let constraints = derive_worker_constraints(&local, &placed, rules, spec);
    let tiers = if is_divided { list_used_tiers(&placed.placements, &spec.tiers) } else { Vec::new() };
    Ok(JobPartGraph { graph: local.graph, ids: local.ids, constraints, tiers, bridges, meanings })
}

fn place_without_needless_table_copies(
    graph: &mut OperatorGraph,
    rules: &PlacementRules,
    tiers: &[Tier],
    limits: &[LevelLimit],
) -> Result<Vec<OperatorPlacement>, PlannerError> {
    let mut placements = place_operators(graph, rules, tiers, limits)?;
    // A join that no longer reads a copy of its table may belong in another tier, so place the operators again.
    if broadcast::unmark_needless_table_copies(graph, &placements) {
        placements = place_operators(graph, rules, tiers, limits)?;
    }
    Ok(placements)
}

fn describe_bridges(
    identities: BTreeMap<TierCrossing, BridgeIdentity>,
    bridge_ids: &BTreeMap<TierCrossing, OperatorId>,
    crossings: &BTreeMap<TierCrossing, BTreeSet<&str>>,
    namer: &BridgeColumnNamer,
    placed: &PlacedGraph,
    spec: &JobPartSpec,
) -> PlannedBridges {
    let top_level = spec.tiers.len() - 1;

    let mut bridges = PlannedBridges::new();
    for (crossing, identity) in identities {
        let (port, target_tier) = crossing;
        let sender = &placed.placements[port.node.0];
        let bridge = PlannedBridge {
            columns: namer.bridge_schema(port),
            from: identity.origins,
            producers: identity.producers,
            tables: crossings[&crossing].iter().map(|table| table.to_string()).collect(),
            place: PlacementConstraint { tier: Some(spec.tiers[sender.level]), selector: sender.sites.clone() },
            ends_at: (target_tier != spec.tiers[top_level]).then_some(target_tier),
        };
        bridges.insert(bridge_ids[&crossing], bridge);
    }
    bridges
}

/// Each output that is read in another tier, with the sink tables that its rows reach.
fn list_tier_crossings<'a>(placed: &'a PlacedGraph, spec: &JobPartSpec) -> BTreeMap<TierCrossing, BTreeSet<&'a str>> {
    let PlacedGraph { graph, placements, .. } = placed;
    let sink_tables = sink_targets::list_sink_tables_per_node(graph);

    let mut crossings: BTreeMap<TierCrossing, BTreeSet<&str>> = BTreeMap::new();
    for (index, placement) in placements.iter().enumerate() {
        if is_changelog_adapter(graph, OutputPort::main(index)) {
            continue;
        }

        for port in list_feeding_ports(graph, &graph.nodes[index]) {
            if placements[port.node.0] != *placement {
                crossings.entry((port, spec.tiers[placement.level])).or_default().extend(&sink_tables[index]);
            }
        }
    }
    crossings
}

/// Gives each bridge the id of the one that it continues from the job's previous revision, unless that id is in use.
fn reuse_old_bridge_ids(
    identities: &BTreeMap<TierCrossing, BridgeIdentity>,
    spec: &JobPartSpec,
) -> BTreeMap<TierCrossing, OperatorId> {
    let mut used_ids: BTreeSet<OperatorId> = identities.values().map(|identity| identity.id).collect();

    let mut bridge_ids = BTreeMap::new();
    for (crossing, identity) in identities {
        let id = match spec.continued.get(&identity.id) {
            Some(old_id) if !used_ids.contains(old_id) => *old_id,
            _ => identity.id,
        };
        used_ids.insert(id);
        bridge_ids.insert(*crossing, id);
    }
    bridge_ids
}

/// For each local operator, the workers that may run it.
fn derive_worker_constraints(
    local: &LocalOperators,
    placed: &PlacedGraph,
    rules: &PlacementRules,
    spec: &JobPartSpec,
) -> Vec<PlacementConstraint> {
    // Within a site, operators need no placement constraints, because any of the site's workers may run them.
    if !spec.is_top_tier() {
        return vec![PlacementConstraint::default(); local.graph.nodes.len()];
    }

    let mut table_constraints = BTreeMap::new();
    for (node, constraint) in rules.tables {
        if let Some(local_node) = local.node_ids.get(&placed.new_node_ids[node.0]) {
            table_constraints.insert(*local_node, constraint.clone());
        }
    }

    // A default tier that sites run does not constrain the workers of the top tier.
    let site_tiers = &spec.tiers[..spec.tiers.len() - 1];
    let job_tier = rules.job_tier.filter(|tier| !site_tiers.contains(tier));
    tiers::derive_placement_constraints(&local.graph, &table_constraints, job_tier)
}

/// The tiers that run an operator, and the top tier.
fn list_used_tiers(placements: &[OperatorPlacement], tiers: &[Tier]) -> Vec<Tier> {
    let levels: BTreeSet<usize> = placements.iter().map(|placement| placement.level).chain([tiers.len() - 1]).collect();
    levels.into_iter().map(|level| tiers[level]).collect()
}
