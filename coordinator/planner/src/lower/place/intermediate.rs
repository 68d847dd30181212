//! Moves windows and joins down to the intermediate tier whose table they write, such as a region that totals its gateways.
//!
//! An operator that combines the rows of several sites normally runs in the top tier. If its results go to a table in an
//! intermediate tier, it runs there instead, once per site of that tier, over the rows of that site's descendants. If
//! tables in several tiers need it, each tier gets a copy. The copies keep the operator's id, since no plan has two of them.

use super::{LevelLimit, OperatorPlacement, PlacementInput, feeds};
use crate::lower::graph::{GraphNode, NodeId, OperatorGraph, OutputPort};
use ef_proto::placement::Tier;
use ef_proto::plan::{EdgeOutput, OperatorKind};
use std::collections::{BTreeMap, BTreeSet};

/// A job's operators, with a copy of each for every tier that needs it.
pub struct TieredCopies {
    pub graph: OperatorGraph,
    /// For each operator, the one that it is a copy of.
    originals: Vec<NodeId>,
    pub limits: Vec<LevelLimit>,
}

impl TieredCopies {
    /// `places`: the placement by the usual rules, in which a sink may be below its input. None: no operator moves.
    pub fn new(
        graph: &OperatorGraph,
        places: &[OperatorPlacement],
        placement: &PlacementInput,
    ) -> Option<TieredCopies> {
        let needed = limits(graph, places, placement);
        needed.iter().flatten().find(|limit| limit.is_some())?;
        let mut copies = TieredCopies { graph: OperatorGraph::default(), originals: Vec::new(), limits: Vec::new() };
        let mut made: Vec<BTreeMap<LevelLimit, NodeId>> = vec![BTreeMap::new(); graph.nodes.len()];

        for (index, node) in graph.nodes.iter().enumerate() {
            for limit in &needed[index] {
                let sources = |port: &OutputPort| {
                    // A broadcast table stays in its tier.
                    let limit = if node.streams().any(|stream| stream == port) { limit } else { &None };
                    let all = &made[port.node.0];
                    let nodes = match port.output {
                        EdgeOutput::Main => vec![*all.get(limit).unwrap_or_else(|| &all[&None])],
                        // A side table gets the late or undecodable rows of every copy.
                        EdgeOutput::Late | EdgeOutput::Errors => all.values().copied().collect(),
                    };
                    let output = port.output;
                    nodes.into_iter().map(move |node| OutputPort { node, output })
                };

                let inputs = node.inputs.iter().map(|ports| ports.iter().flat_map(sources).collect()).collect();
                made[index].insert(*limit, NodeId(copies.graph.nodes.len()));
                copies.graph.nodes.push(GraphNode { inputs, ..node.clone() });
                copies.originals.push(NodeId(index));
                copies.limits.push(*limit);
            }
        }
        Some(copies)
    }

    /// Converts a list with an entry for each original operator to one with an entry for each copy.
    pub fn list<T: Clone>(&self, by_original: &[T]) -> Vec<T> {
        self.originals.iter().map(|original| by_original[original.0].clone()).collect()
    }

    pub fn map<T: Clone>(&self, by_original: &BTreeMap<NodeId, T>) -> BTreeMap<NodeId, T> {
        let entry = |(index, original)| Some((NodeId(index), by_original.get(original)?.clone()));
        self.originals.iter().enumerate().filter_map(entry).collect()
    }
}

/// For each operator, the limits under which its consumers need it.
fn limits(
    graph: &OperatorGraph,
    places: &[OperatorPlacement],
    placement: &PlacementInput,
) -> Vec<BTreeSet<LevelLimit>> {
    // The lowest level of each operator's sources, and the lowest level that it can move to.
    let mut lowest: Vec<usize> = Vec::new();
    let mut floor: Vec<usize> = Vec::new();
    for (index, node) in graph.nodes.iter().enumerate() {
        let inputs = || node.streams().map(|port| port.node.0);
        let table = placement.tables.get(&NodeId(index)).filter(|table| !table.is_any());
        let is_fixed = match node.kind {
            // A model is trained, and its rollout judged, where its registry is.
            OperatorKind::Source(_) | OperatorKind::Learn(_) | OperatorKind::Guard(_) => true,
            // A lookup table below its input is reached once that input has moved.
            OperatorKind::LookupJoin(_) => table.is_some_and(|table| table.tier.is_none_or(|tier| tier == Tier::Cloud)),
            _ => false,
        };
        lowest.push(inputs().map(|input| lowest[input]).min().unwrap_or(places[index].level));
        floor
            .push(inputs().map(|input| floor[input]).chain(is_fixed.then_some(places[index].level)).max().unwrap_or(0));
    }

    let mut needed: Vec<BTreeSet<LevelLimit>> = vec![BTreeSet::new(); graph.nodes.len()];
    for (index, node) in graph.nodes.iter().enumerate().rev() {
        let level = places[index].level;
        let is_below_input = feeds(graph, node).iter().any(|port| places[port.node.0].level > level);
        if matches!(node.kind, OperatorKind::Sink(_)) {
            let gathers = is_below_input && lowest[index] < level && floor[index] <= level;
            needed[index] = BTreeSet::from([gathers.then_some(level)]);
        } else if needed[index].is_empty() {
            needed[index].insert(None);
        }

        if node.kind.joins_copy() {
            for table in &node.inputs[1] {
                needed[table.node.0].insert(None);
            }
        }

        for limit in needed[index].clone() {
            for port in node.streams().filter(|port| port.output == EdgeOutput::Main) {
                needed[port.node.0].insert(limit.filter(|limit| places[port.node.0].level > *limit));
            }
        }
    }
    needed
}
