//! Adds the operators that reduce what edge sites send to higher tiers, once each operator has its *placement*: a tier
//! (`level`, 0 for the lowest) and a selection of its sites.
//!
//! A window aggregate in the cloud gets a first phase at the sites, which sends partial results for each window slice
//! instead of rows. For `COUNT(image)`, a projection at the sites replaces each image by an empty value.

use super::OperatorPlacement;
use super::images::check::CountedImages;
use crate::lower::graph::columns::select_all_columns;
use crate::lower::graph::phases::{SplitAggregate, can_run_in_two_phases, derive_merge_phase, split_into_phases};
use crate::lower::graph::{GraphNode, NodeId, OperatorGraph, OutputPort, id};
use ef_proto::expr::{Expr, LiteralValue, UnaryOp};
use ef_proto::ids::OperatorId;
use ef_proto::placement::SiteSelector;
use ef_proto::plan::{AggregationPhase, Calc, OperatorKind};
use ef_proto::schema::DataType;

/// A job's operators with their ids and placements.
#[derive(Default)]
pub struct PlacedGraph {
    pub graph: OperatorGraph,
    pub ids: Vec<OperatorId>,
    pub placements: Vec<OperatorPlacement>,
    /// For each operator of the original graph, its node id after window aggregates were split into two phases.
    pub new_node_ids: Vec<NodeId>,
}

impl PlacedGraph {
    /// Assigns the operators to tiers and sites. If `pre_aggregates` is set, splits each window aggregate that reads
    /// rows from other tiers or sites into two phases, so that those sites pre-aggregate their own rows. The sites at
    /// `merge_level` merge the partial results that pass through them.
    pub fn new(
        graph: OperatorGraph,
        ids: Vec<OperatorId>,
        placements: Vec<OperatorPlacement>,
        pre_aggregates: bool,
        merge_level: Option<usize>,
        counted_images: &CountedImages,
    ) -> PlacedGraph {
        let mut placed = PlacedGraph::default();

        for (index, (mut node, placement)) in graph.nodes.into_iter().zip(placements).enumerate() {
            let id = ids[index];
            // The added operators shift the ids of all later nodes.
            node.inputs.iter_mut().flatten().for_each(|port| port.node = placed.new_node_ids[port.node.0]);

            if let Some(columns) = counted_images.get(&NodeId(index)) {
                for (number, port) in node.inputs[0].iter_mut().enumerate() {
                    *port = placed.add_calc_that_empties_columns(
                        *port,
                        columns,
                        id::derive_id(id, &format!("counted {number}")),
                    );
                }
            }

            let has_remote_input = node.inputs.iter().flatten().any(|port| placed.placements[port.node.0] != placement);
            if let OperatorKind::WindowAggregate(aggregate) = &node.kind
                && pre_aggregates
                && has_remote_input
                && can_run_in_two_phases(aggregate)
            {
                let phases = split_into_phases(aggregate, &node.schema, AggregationPhase::Slices);
                let mut partial_results = placed.add_partial_phases(&node.inputs[0], &phases, id);
                if let Some(level) = merge_level
                    && level < placement.level
                {
                    placed.add_merge_phase(&mut partial_results, &phases, id, level);
                }

                node.inputs = vec![partial_results];
                node.kind = phases.global;
            }

            let new_node = placed.push_node(node, id, placement);
            placed.new_node_ids.push(new_node);
        }
        placed
    }

    /// Adds the first phase of an aggregate once for each placement of its inputs, and returns their outputs.
    fn add_partial_phases(
        &mut self,
        inputs: &[OutputPort],
        phases: &SplitAggregate,
        aggregate_id: OperatorId,
    ) -> Vec<OutputPort> {
        let mut inputs_by_placement: Vec<(OperatorPlacement, Vec<OutputPort>)> = Vec::new();
        for port in inputs {
            let placement = &self.placements[port.node.0];
            match inputs_by_placement.iter_mut().find(|(existing, _)| existing == placement) {
                Some((_, ports)) => ports.push(*port),
                None => inputs_by_placement.push((placement.clone(), vec![*port])),
            }
        }

        let mut outputs = Vec::new();
        for (number, (placement, ports)) in inputs_by_placement.into_iter().enumerate() {
            let schema = phases.partial_schema.clone();
            let node = GraphNode { kind: phases.partial.clone(), inputs: vec![ports], schema, changelog: false };
            let id = id::derive_id(aggregate_id, &format!("slices {number}"));

            // An aggregate that was copied to several tiers has the same id in each, and the copies share their first
            // phase.
            let partial = self.find_node(id, &placement).unwrap_or_else(|| self.push_node(node, id, placement));
            outputs.push(OutputPort::main(partial.0));
        }
        outputs
    }

    /// Replaces the partial results from below `level` by the output of an operator that merges them at that level.
    fn add_merge_phase(
        &mut self,
        partial_results: &mut Vec<OutputPort>,
        phases: &SplitAggregate,
        aggregate_id: OperatorId,
        level: usize,
    ) {
        let inputs: Vec<_> =
            partial_results.extract_if(.., |port| self.placements[port.node.0].level < level).collect();
        if inputs.is_empty() {
            return;
        }

        let schema = phases.partial_schema.clone();
        let node =
            GraphNode { kind: derive_merge_phase(&phases.global), inputs: vec![inputs], schema, changelog: false };
        let placement = OperatorPlacement { level, sites: SiteSelector::default() };
        let merge = self.push_node(node, id::derive_id(aggregate_id, "merge"), placement);
        partial_results.push(OutputPort::main(merge.0));
    }

    fn find_node(&self, id: OperatorId, placement: &OperatorPlacement) -> Option<NodeId> {
        (0..self.ids.len()).find(|index| self.ids[*index] == id && self.placements[*index] == *placement).map(NodeId)
    }

    /// Adds a projection beside `port` that keeps of these STRING or BYTES columns only whether they are NULL.
    fn add_calc_that_empties_columns(&mut self, port: OutputPort, columns: &[usize], id: OperatorId) -> OutputPort {
        let placement = self.placements[port.node.0].clone();
        // If the aggregate was copied to several tiers, an earlier copy may have added this projection already.
        if let Some(NodeId(shared)) = self.find_node(id, &placement) {
            return OutputPort::main(shared);
        }

        let schema = self.graph.schema(port);
        let mut project = select_all_columns(&schema);
        for column in columns {
            let ty = schema.fields[*column].ty.clone();
            let empty = if ty == DataType::Bytes {
                LiteralValue::Bytes(Vec::new())
            } else {
                LiteralValue::String(String::new())
            };
            let has_value = Expr::unary(UnaryOp::IsNotNull, schema.column(*column), DataType::Boolean);
            project[*column] = Expr::case(vec![(has_value, Expr::literal(empty, ty.clone()))], None, ty);
        }

        let kind = OperatorKind::Calc(Calc { filter: None, project });
        let node = GraphNode { kind, inputs: vec![vec![port]], schema, changelog: false };
        OutputPort::main(self.push_node(node, id, placement).0)
    }

    fn push_node(&mut self, node: GraphNode, id: OperatorId, placement: OperatorPlacement) -> NodeId {
        self.graph.nodes.push(node);
        self.ids.push(id);
        self.placements.push(placement);
        NodeId(self.placements.len() - 1)
    }
}
