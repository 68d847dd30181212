//! A job's operators with their ids and placements.

use super::Place;
use crate::lower::graph::phases::{split, splits};
use crate::lower::graph::{Graph, Node, NodeId, Port, id};
use ef_proto::ids::OperatorId;
use ef_proto::plan::{OperatorKind, AggregationPhase};

/// A job's operators with their ids and placements.
#[derive(Default)]
pub struct Placed {
    pub graph: Graph,
    pub ids: Vec<OperatorId>,
    pub places: Vec<Place>,
    /// The new positions of the operators of the original graph.
    pub moved: Vec<NodeId>,
}

impl Placed {
    /// If `slices` is set, splits each window aggregate that reads rows from other tiers or sites, so that these
    /// pre-aggregate their own rows.
    pub fn new(graph: Graph, ids: Vec<OperatorId>, places: Vec<Place>, slices: bool) -> Placed {
        let mut placed = Placed::default();
        for ((mut node, id), place) in graph.nodes.into_iter().zip(ids).zip(places) {
            node.inputs.iter_mut().flatten().for_each(|port| port.node = placed.moved[port.node.0]);
            let crosses = node.inputs.iter().flatten().any(|port| placed.places[port.node.0] != place);
            if let OperatorKind::WindowAggregate(aggregate) = &node.kind
                && slices
                && crosses
                && splits(aggregate)
            {
                let (first, columns, global) = split(aggregate, &node.schema, AggregationPhase::Slices);
                let mut from: Vec<(Place, Vec<Port>)> = Vec::new();
                for port in &node.inputs[0] {
                    let place = &placed.places[port.node.0];
                    match from.iter_mut().find(|(known, _)| known == place) {
                        Some((_, ports)) => ports.push(*port),
                        None => from.push((place.clone(), vec![*port])),
                    }
                }
                let combine = |(number, (place, ports)): (usize, (Place, Vec<Port>))| {
                    let (kind, schema) = (first.clone(), columns.clone());
                    let node = Node { kind, inputs: vec![ports], schema, changelog: false };
                    Port::main(placed.push(node, id::derived(id, &format!("slices {number}")), place).0)
                };
                node.inputs = vec![from.into_iter().enumerate().map(combine).collect()];
                node.kind = global;
            }
            let at = placed.push(node, id, place);
            placed.moved.push(at);
        }
        placed
    }

    fn push(&mut self, node: Node, id: OperatorId, place: Place) -> NodeId {
        self.graph.nodes.push(node);
        self.ids.push(id);
        self.places.push(place);
        NodeId(self.places.len() - 1)
    }
}
