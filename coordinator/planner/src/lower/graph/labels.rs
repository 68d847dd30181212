//! Finds the joins that attach late labels to predictions, and the operators that depend on them.

use super::{GraphNode, OperatorGraph};
use ef_proto::plan::OperatorKind;

/// For each operator, whether it is a join that holds rows until their horizon has passed, or is downstream of one.
pub fn awaits_horizon(graph: &OperatorGraph) -> Vec<bool> {
    downstream(graph, |node| matches!(&node.kind, OperatorKind::Join(join) if join.awaits_horizon()))
}

/// A notice for each guard whose labels come from a join without time bounds, which has no horizon to wait for.
pub fn notices(graph: &OperatorGraph) -> Vec<String> {
    let is_scored = downstream(graph, |node| matches!(node.kind, OperatorKind::Score(_)));
    let has_no_horizon = downstream(graph, |node| {
        matches!(&node.kind, OperatorKind::Join(join) if join.interval.is_none())
            && node.inputs.iter().flatten().any(|port| is_scored[port.node.0])
            && !node.inputs.iter().any(|ports| graph.ends(ports))
    });

    let notice = |(node, has_no_horizon): (&GraphNode, bool)| match &node.kind {
        OperatorKind::Guard(guard) if has_no_horizon => Some(format!(
            "the guards of model `{}` read a join without time bounds: if some labels come later than \
             others, a harmless candidate version looks worse than the champion; use an interval join, which \
             holds each row until its time bound has passed",
            guard.reference.model
        )),
        _ => None,
    };
    graph.nodes.iter().zip(has_no_horizon).filter_map(notice).collect()
}

/// For each operator, whether it or an operator upstream meets the condition.
fn downstream(graph: &OperatorGraph, condition: impl Fn(&GraphNode) -> bool) -> Vec<bool> {
    let mut found: Vec<bool> = Vec::with_capacity(graph.nodes.len());
    for node in &graph.nodes {
        found.push(node.inputs.iter().flatten().any(|port| found[port.node.0]) || condition(node));
    }
    found
}
