//! Explains why a query updates its rows, for the error of a table that takes only insertions.

use crate::lower::graph::{GraphNode, OperatorGraph, OutputPort};
use ef_proto::plan::{JoinKind, OperatorKind};
use std::collections::BTreeSet;

/// Names the first operator whose updates reach these outputs, and how to get final rows instead.
pub fn explain_updates<'a>(graph: &OperatorGraph, ports: impl Iterator<Item = &'a OutputPort>) -> Option<String> {
    let mut unvisited: BTreeSet<usize> = ports.map(|port| port.node.0).collect();
    let mut explanation = None;

    while let Some(index) = unvisited.pop_last() {
        let node = &graph.nodes[index];
        if node.changelog {
            explanation = explain_operator(node).or(explanation);
            unvisited.extend(node.inputs.iter().flatten().map(|port| port.node.0));
        }
    }
    explanation
}

fn explain_operator(node: &GraphNode) -> Option<String> {
    let (cause, remedy) = match &node.kind {
        OperatorKind::GroupAggregate(group) if !group.aggregates.is_empty() => {
            let keys = node.schema.fields.iter().take(group.keys.len());
            explain_grouping(&keys.map(|key| key.name.as_str()).collect::<Vec<_>>())
        }
        OperatorKind::Source(source) => {
            (format!("the changelog table `{}`", source.table), "TO_CHANGELOG turns each change into a new row")
        }
        OperatorKind::Join(join) if join.interval.is_none() && join.kind != JoinKind::Inner => (
            "an outer join, subquery or set operation without time bounds".into(),
            "for final rows, use an inner join, or bound the times, as in b.ts BETWEEN a.ts AND a.ts + INTERVAL '1' HOUR",
        ),
        OperatorKind::TopN(top) if !top.calls.is_empty() => (
            "an OVER window that is not ordered by time".into(),
            "for final rows, order it by the column of a WATERMARK",
        ),
        OperatorKind::TopN(top) if !top.inserts && !top.normalizes && !top.strict => (
            "keeping the top or latest rows".into(),
            "for final rows, rank within a window: ROW_NUMBER() OVER (PARTITION BY window_start, window_end …)",
        ),
        _ => return None,
    };
    Some(format!("{cause} updates earlier results, which the target table cannot take; {remedy}"))
}

fn explain_grouping(keys: &[&str]) -> (String, &'static str) {
    let cause = match keys {
        [] => "an aggregate without GROUP BY".into(),
        _ => format!("GROUP BY {}", keys.join(", ")),
    };
    let remedy = match ["window_start", "window_end"].map(|bound| keys.contains(&bound)) {
        [true, false] => "add window_end to the GROUP BY, so that each window is emitted once",
        [false, true] => "add window_start to the GROUP BY, so that each window is emitted once",
        _ => {
            "for final rows, GROUP BY window_start, window_end of TABLE(TUMBLE(TABLE t, DESCRIPTOR(ts), INTERVAL '1' HOUR))"
        }
    };
    (cause, remedy)
}
