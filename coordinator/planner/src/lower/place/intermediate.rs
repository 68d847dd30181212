//! Moves windows and joins down to the intermediate tier whose table they write, such as a region that totals its
//! gateways.
//!
//! An operator that combines the rows of several sites normally runs in the top tier. If its results go to a table in
//! an intermediate tier, it runs there instead, once per site of that tier, over the rows of that site's descendants.
//! If tables in several tiers need it, each tier gets a copy. The copies keep the operator's id, since no plan has two
//! of them.
//!
//! A *level* is the index of a tier, with 0 for the lowest. Each copy has a *limit*: the highest level at which it may
//! run.

use super::{LevelLimit, OperatorPlacement, PlacementRules, TABLE_INPUT, list_feeding_ports};
use crate::lower::graph::{GraphNode, NodeId, OperatorGraph, OutputPort};
use ef_proto::placement::Tier;
use ef_proto::plan::{EdgeOutput, OperatorKind};
use std::collections::{BTreeMap, BTreeSet};

/// The limit of the copy that keeps the operator's usual placement.
const NO_LIMIT: LevelLimit = None;

/// A job's operators, with a copy of each for every tier that needs it.
pub struct TieredCopies {
    pub graph: OperatorGraph,
    /// For each operator, the one that it is a copy of.
    originals: Vec<NodeId>,
    pub limits: Vec<LevelLimit>,
}

impl TieredCopies {
    /// `placements` follows the usual rules, in which a sink may be below its input. None: no operator moves.
    pub fn new(
        graph: &OperatorGraph,
        placements: &[OperatorPlacement],
        rules: &PlacementRules,
    ) -> Option<TieredCopies> {
        let needed_limits = list_needed_level_limits(graph, placements, rules);
        if needed_limits.iter().flatten().all(Option::is_none) {
            return None;
        }

        let mut copies = TieredCopies { graph: OperatorGraph::default(), originals: Vec::new(), limits: Vec::new() };
        let mut copies_by_original: Vec<BTreeMap<LevelLimit, NodeId>> = vec![BTreeMap::new(); graph.nodes.len()];
        for (index, node) in graph.nodes.iter().enumerate() {
            for &limit in &needed_limits[index] {
                let inputs = node
                    .inputs
                    .iter()
                    .map(|ports| redirect_ports_to_copies(node, ports, limit, &copies_by_original))
                    .collect();

                copies_by_original[index].insert(limit, NodeId(copies.graph.nodes.len()));
                copies.graph.nodes.push(GraphNode { inputs, ..node.clone() });
                copies.originals.push(NodeId(index));
                copies.limits.push(limit);
            }
        }
        Some(copies)
    }

    /// Converts a list with an entry for each original operator to one with an entry for each copy.
    pub fn expand_list_to_copies<T: Clone>(&self, by_original: &[T]) -> Vec<T> {
        self.originals.iter().map(|original| by_original[original.0].clone()).collect()
    }

    pub fn expand_map_to_copies<T: Clone>(&self, by_original: &BTreeMap<NodeId, T>) -> BTreeMap<NodeId, T> {
        self.originals
            .iter()
            .enumerate()
            .filter_map(|(index, original)| Some((NodeId(index), by_original.get(original)?.clone())))
            .collect()
    }
}

/// The outputs that the copy of `reader` with this limit reads instead of `ports`.
fn redirect_ports_to_copies(
    reader: &GraphNode,
    ports: &[OutputPort],
    limit: LevelLimit,
    copies_by_original: &[BTreeMap<LevelLimit, NodeId>],
) -> Vec<OutputPort> {
    let mut redirected = Vec::new();

    for port in ports {
        let copies = &copies_by_original[port.node.0];
        if port.output == EdgeOutput::Main {
            // A broadcast table stays in its tier.
            let input_limit = if reader.stream_inputs().any(|stream| stream == port) { limit } else { NO_LIMIT };
            // An input that already runs low enough has no copy for this limit.
            let copy = copies.get(&input_limit).unwrap_or_else(|| &copies[&NO_LIMIT]);
            redirected.push(OutputPort { node: *copy, ..*port });
        } else {
            // A side table gets the late or undecodable rows of every copy.
            redirected.extend(copies.values().map(|copy| OutputPort { node: *copy, ..*port }));
        }
    }
    redirected
}

/// The levels that decide whether an operator can move to a lower tier.
struct LowestLevels {
    /// The lowest level of the operator's sources.
    source: usize,
    /// The lowest level that the operator can move to.
    allowed: usize,
}

fn find_lowest_levels(
    graph: &OperatorGraph,
    placements: &[OperatorPlacement],
    rules: &PlacementRules,
) -> Vec<LowestLevels> {
    let mut lowest: Vec<LowestLevels> = Vec::new();
    for (index, node) in graph.nodes.iter().enumerate() {
        let table = rules.tables.get(&NodeId(index)).filter(|table| !table.is_any());
        let is_fixed = match node.kind {
            // A model is trained, and its rollout judged, where its registry is.
            OperatorKind::Source(_) | OperatorKind::Learn(_) | OperatorKind::Guard(_) => true,
            // A lookup can move down with its input, unless its table is declared in the cloud, or with sites but no
            // tier.
            OperatorKind::LookupJoin(_) => table.is_some_and(|table| table.tier.is_none_or(|tier| tier == Tier::Cloud)),
            _ => false,
        };

        let level = placements[index].level;
        let source = node.stream_inputs().map(|port| lowest[port.node.0].source).min().unwrap_or(level);
        let mut allowed = node.stream_inputs().map(|port| lowest[port.node.0].allowed).max().unwrap_or(0);
        if is_fixed {
            allowed = allowed.max(level);
        }
        lowest.push(LowestLevels { source, allowed });
    }
    lowest
}

/// For each operator, the limits under which its consumers need it.
fn list_needed_level_limits(
    graph: &OperatorGraph,
    placements: &[OperatorPlacement],
    rules: &PlacementRules,
) -> Vec<BTreeSet<LevelLimit>> {
    let lowest = find_lowest_levels(graph, placements, rules);

    let mut needed: Vec<BTreeSet<LevelLimit>> = vec![BTreeSet::new(); graph.nodes.len()];
    for (index, node) in graph.nodes.iter().enumerate().rev() {
        if matches!(node.kind, OperatorKind::Sink(_)) {
            let level = placements[index].level;
            let is_below_input =
                list_feeding_ports(graph, node).iter().any(|port| placements[port.node.0].level > level);
            // A sink moves its input down to its own tier if rows come from still lower, and nothing upstream is fixed
            // higher.
            let pulls_input_down = is_below_input && lowest[index].source < level && lowest[index].allowed <= level;
            let limit = if pulls_input_down { Some(level) } else { NO_LIMIT };
            needed[index] = BTreeSet::from([limit]);
        } else if needed[index].is_empty() {
            needed[index].insert(NO_LIMIT);
        }

        // The table of a broadcast join keeps its usual placement, and is sent down to the join.
        if node.kind.joins_copy() {
            for table in &node.inputs[TABLE_INPUT] {
                needed[table.node.0].insert(NO_LIMIT);
            }
        }

        // An input inherits a limit only if it would otherwise exceed it.
        for limit in needed[index].clone() {
            for port in node.stream_inputs().filter(|port| port.output == EdgeOutput::Main) {
                let NodeId(input) = port.node;
                let exceeds_limit = limit.is_some_and(|max_level| placements[input].level > max_level);
                needed[input].insert(if exceeds_limit { limit } else { NO_LIMIT });
            }
        }
    }
    needed
}
