//! Finds the joins that attach *labels* (true outcomes, which arrive later) to a model's predictions, and the operators
//! that depend on them.
//!
//! The *horizon* of a row in an interval join is the time after which no label can match it. A *guard* counts the
//! mistakes of each model version while a candidate is rolled out to replace the current version, the champion.

use super::{GraphNode, OperatorGraph};
use ef_proto::plan::OperatorKind;

/// For each operator, whether it is a join that holds rows until their horizon has passed, or is downstream of one.
pub fn mark_nodes_after_horizon_joins(graph: &OperatorGraph) -> Vec<bool> {
    mark_matching_and_downstream_nodes(
        graph,
        |node| matches!(&node.kind, OperatorKind::Join(join) if join.awaits_horizon()),
    )
}

/// A notice for each guard whose labels come from a join without time bounds, which has no horizon to wait for.
pub fn list_unbounded_label_join_notices(graph: &OperatorGraph) -> Vec<String> {
    let is_scored = mark_matching_and_downstream_nodes(graph, |node| matches!(node.kind, OperatorKind::Score(_)));
    // Start at each regular join that reads predictions, and whose inputs are both unbounded.
    let has_no_horizon = mark_matching_and_downstream_nodes(graph, |node| {
        matches!(&node.kind, OperatorKind::Join(join) if join.interval.is_none())
            && node.inputs.iter().flatten().any(|port| is_scored[port.node.0])
            && !node.inputs.iter().any(|ports| graph.has_only_bounded_sources(ports))
    });

    let mut notices = Vec::new();
    for (index, node) in graph.nodes.iter().enumerate() {
        if let OperatorKind::Guard(guard) = &node.kind
            && has_no_horizon[index]
        {
            notices.push(format!(
                "the guards of model `{}` read a join without time bounds: if some labels come later than \
             others, a harmless candidate version looks worse than the champion; use an interval join, which \
             holds each row until its time bound has passed",
                guard.reference.model
            ));
        }
    }
    notices
}

/// For each operator, whether it or an operator upstream meets the condition.
fn mark_matching_and_downstream_nodes(graph: &OperatorGraph, condition: impl Fn(&GraphNode) -> bool) -> Vec<bool> {
    let mut marks: Vec<bool> = Vec::with_capacity(graph.nodes.len());
    for node in &graph.nodes {
        marks.push(node.inputs.iter().flatten().any(|port| marks[port.node.0]) || condition(node));
    }
    marks
}
