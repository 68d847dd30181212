//! A job's operators with their ids and placements.

use super::OperatorPlacement;
use super::images::check::CountedImages;
use crate::lower::graph::columns::identity;
use crate::lower::graph::phases::{merging, split, splits};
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
    pub places: Vec<OperatorPlacement>,
    /// For each operator of the original graph, its node id after window aggregates were split into two phases.
    pub moved: Vec<NodeId>,
}

impl PlacedGraph {
    /// Assigns the operators to tiers and sites. If `slices` is set, splits each window aggregate that reads rows from
    /// other tiers or sites into two phases, so that those sites pre-aggregate their own rows. The sites at
    /// `merge_level` merge the partial results that pass through them.
    pub fn new(
        graph: OperatorGraph,
        ids: Vec<OperatorId>,
        places: Vec<OperatorPlacement>,
        slices: bool,
        merge_level: Option<usize>,
        counted: &CountedImages,
    ) -> PlacedGraph {
        let mut placed = PlacedGraph::default();
        for ((mut node, id), place) in graph.nodes.into_iter().zip(ids).zip(places) {
            node.inputs.iter_mut().flatten().for_each(|port| port.node = placed.moved[port.node.0]);
            if let Some(columns) = counted.get(&NodeId(placed.moved.len())) {
                for (number, port) in node.inputs[0].iter_mut().enumerate() {
                    *port = placed.empty_columns(*port, columns, id::derived(id, &format!("counted {number}")));
                }
            }

            let crosses = node.inputs.iter().flatten().any(|port| placed.places[port.node.0] != place);
            if let OperatorKind::WindowAggregate(aggregate) = &node.kind
                && slices
                && crosses
                && splits(aggregate)
            {
                let (first, columns, global) = split(aggregate, &node.schema, AggregationPhase::Slices);
                let mut from: Vec<(OperatorPlacement, Vec<OutputPort>)> = Vec::new();
                for port in &node.inputs[0] {
                    let place = &placed.places[port.node.0];
                    match from.iter_mut().find(|(known, _)| known == place) {
                        Some((_, ports)) => ports.push(*port),
                        None => from.push((place.clone(), vec![*port])),
                    }
                }

                let combine = |(number, (place, ports)): (usize, (OperatorPlacement, Vec<OutputPort>))| {
                    let kind = first.clone();
                    let schema = columns.clone();
                    let node = GraphNode { kind, inputs: vec![ports], schema, changelog: false };
                    let id = id::derived(id, &format!("slices {number}"));
                    // The copies of a window in several tiers share their first phase.
                    let shared = (0..placed.ids.len()).find(|at| placed.ids[*at] == id && placed.places[*at] == place);
                    OutputPort::main(shared.unwrap_or_else(|| placed.push(node, id, place).0))
                };

                let mut ports: Vec<OutputPort> = from.into_iter().enumerate().map(combine).collect();
                if let Some(level) = merge_level.filter(|level| *level < place.level) {
                    let below: Vec<_> = ports.extract_if(.., |port| placed.places[port.node.0].level < level).collect();
                    if !below.is_empty() {
                        let node = GraphNode {
                            kind: merging(&global),
                            inputs: vec![below],
                            schema: columns,
                            changelog: false,
                        };
                        let at = OperatorPlacement { level, sites: SiteSelector::default() };
                        ports.push(OutputPort::main(placed.push(node, id::derived(id, "merge"), at).0));
                    }
                }

                node.inputs = vec![ports];
                node.kind = global;
            }
            let at = placed.push(node, id, place);
            placed.moved.push(at);
        }
        placed
    }

    /// Adds a projection beside `port` that keeps of these STRING or BYTES columns only whether they are NULL.
    fn empty_columns(&mut self, port: OutputPort, columns: &[usize], id: OperatorId) -> OutputPort {
        let place = self.places[port.node.0].clone();
        // The copies of an aggregate in several tiers share it.
        if let Some(shared) = (0..self.ids.len()).find(|at| self.ids[*at] == id && self.places[*at] == place) {
            return OutputPort::main(shared);
        }

        let schema = self.graph.schema(port);
        let mut project = identity(&schema);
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
        OutputPort::main(self.push(node, id, place).0)
    }

    fn push(&mut self, node: GraphNode, id: OperatorId, place: OperatorPlacement) -> NodeId {
        self.graph.nodes.push(node);
        self.ids.push(id);
        self.places.push(place);
        NodeId(self.places.len() - 1)
    }
}
