//! Computes which workers of one cluster may run each operator. A constraint names a *tier* (ordered from device up to
//! cloud) and selects *sites* within it. Tables declare theirs, and other operators follow their inputs.
//!
//! If an operator's inputs differ, it runs in the highest of their tiers, at any site: rows never move to a lower tier.
//! Only a sink may be in a lower tier than its input, if its table declares that. Both phases of an aggregate have the
//! same constraint, so this is computed per graph node.

use crate::lower::graph::{GraphNode, NodeId, OperatorGraph};
use ef_proto::placement::{PlacementConstraint, SiteSelector, Tier};
use ef_proto::plan::OperatorKind;
use std::collections::BTreeMap;

/// The placement constraint of each node, in order. `declared` holds the constraints of source and sink tables, and
/// `job_tier` is `SET 'tier'`.
pub fn derive_placement_constraints(
    graph: &OperatorGraph,
    declared: &BTreeMap<NodeId, PlacementConstraint>,
    job_tier: Option<Tier>,
) -> Vec<PlacementConstraint> {
    let mut constraints: Vec<PlacementConstraint> = Vec::with_capacity(graph.nodes.len());
    for (index, node) in graph.nodes.iter().enumerate() {
        let table = declared.get(&NodeId(index)).filter(|table| !table.is_any());
        let constraint = match (&node.kind, table) {
            (_, Some(table)) => PlacementConstraint { tier: table.tier.or(job_tier), selector: table.selector.clone() },
            (OperatorKind::Source(_), None) => allow_any_site(job_tier),
            (OperatorKind::Sink(_), None) => {
                let input = common_input_constraint(node, &constraints, job_tier);
                // None, for any tier, compares as less than every tier.
                if job_tier > input.tier { allow_any_site(job_tier) } else { input }
            }
            (_, None) => common_input_constraint(node, &constraints, job_tier),
        };
        constraints.push(constraint);
    }
    constraints
}

/// The placement constraint that a node's inputs share, or else one that allows any site of their highest tier.
fn common_input_constraint(
    node: &GraphNode,
    constraints: &[PlacementConstraint],
    job_tier: Option<Tier>,
) -> PlacementConstraint {
    let mut inputs = node.inputs.iter().flatten().map(|port| &constraints[port.node.0]);
    let Some(first) = inputs.next() else { return allow_any_site(job_tier) };
    let mut are_all_equal = true;
    let mut highest = first.tier;
    for input in inputs {
        are_all_equal &= input == first;
        highest = highest.max(input.tier);
    }
    if are_all_equal { first.clone() } else { allow_any_site(highest.max(job_tier)) }
}

/// A constraint that allows any site of the tier.
fn allow_any_site(tier: Option<Tier>) -> PlacementConstraint {
    PlacementConstraint { tier, selector: SiteSelector::default() }
}
