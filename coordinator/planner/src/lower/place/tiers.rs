//! Computes the tier and site constraints of operators: tables declare theirs, and other operators follow their inputs.
//!
//! An operator runs where its input is, in the lowest possible tier. If its inputs differ, it runs in the highest of
//! their tiers, at any site: rows never move to a lower tier. Only a sink may be in a lower tier than its input, if its
//! table declares that. Both phases of an aggregate have the same constraint, so this is computed per graph node.

use crate::lower::graph::{GraphNode, NodeId, OperatorGraph};
use ef_proto::placement::{PlacementConstraint, SiteSelector, Tier};
use ef_proto::plan::OperatorKind;
use std::collections::BTreeMap;

/// The placement constraint of each node, in order. `declared` holds the constraints of source and sink tables, and
/// `job` is `SET 'tier'`.
pub fn constraints(
    graph: &OperatorGraph,
    declared: &BTreeMap<NodeId, PlacementConstraint>,
    job: Option<Tier>,
) -> Vec<PlacementConstraint> {
    let mut found: Vec<PlacementConstraint> = Vec::with_capacity(graph.nodes.len());
    for (index, node) in graph.nodes.iter().enumerate() {
        let table = declared.get(&NodeId(index)).filter(|table| !table.is_any());
        let constraint = match (&node.kind, table) {
            (_, Some(table)) => PlacementConstraint { tier: table.tier.or(job), selector: table.selector.clone() },
            (OperatorKind::Source(_), None) => anywhere(job),
            (OperatorKind::Sink(_), None) => {
                let fed = meeting(node, &found, job);
                if job > fed.tier { anywhere(job) } else { fed }
            }
            (_, None) => meeting(node, &found, job),
        };
        found.push(constraint);
    }
    found
}

/// The placement constraint that a node's inputs share, or else one that allows any site of their highest tier.
fn meeting(node: &GraphNode, found: &[PlacementConstraint], job: Option<Tier>) -> PlacementConstraint {
    let mut inputs = node.inputs.iter().flatten().map(|port| &found[port.node.0]);
    let Some(first) = inputs.next() else { return anywhere(job) };
    let mut agree = true;
    let mut highest = first.tier;
    for input in inputs {
        agree &= input == first;
        highest = highest.max(input.tier);
    }
    if agree { first.clone() } else { anywhere(highest.max(job)) }
}

/// A constraint that allows any site of the tier.
fn anywhere(tier: Option<Tier>) -> PlacementConstraint {
    PlacementConstraint { tier, selector: SiteSelector::default() }
}
