//! Decides which sources of monitored files run as one subtask.
//!
//! The subtasks of such a source divide the files without talking to each other, and any of them may get the next file.
//! If one without a file holds back the watermark, windows may never fire. If it is idle instead, the others advance the
//! watermark while it is paused or cut off, and the rows of its next file are late. A single subtask has neither problem.

use crate::lower::config::PlannerSettings;
use crate::lower::graph::OperatorGraph;
use ef_proto::connector::SourceConnector;
use ef_proto::plan::OperatorKind;

/// For each node, whether it is a source of monitored files whose watermark a downstream operator may wait for.
pub fn mark_single_monitors(graph: &OperatorGraph, settings: &PlannerSettings) -> Vec<bool> {
    let mut is_watermark_used = vec![false; graph.nodes.len()];

    // In reverse topological order, all readers of a node are visited before it.
    for (index, node) in graph.nodes.iter().enumerate().rev() {
        if is_watermark_used[index] || !ignores_watermarks(&node.kind) {
            for port in node.inputs.iter().flatten() {
                is_watermark_used[port.node.0] = true;
            }
        }
    }

    let nodes = graph.nodes.iter().zip(is_watermark_used);
    nodes
        .map(|(node, is_used)| is_used && !settings.monitors_in_parallel && monitors_files_in_event_time(&node.kind))
        .collect()
}

/// Whether the operator is known not to wait for watermarks.
fn ignores_watermarks(kind: &OperatorKind) -> bool {
    match kind {
        OperatorKind::Calc(_)
        | OperatorKind::Unnest(_)
        | OperatorKind::Predict(_)
        | OperatorKind::Score(_)
        | OperatorKind::LookupJoin(_)
        | OperatorKind::GroupAggregate(_) => true,
        OperatorKind::Join(_) => kind.about().facts().time.is_none(),
        OperatorKind::Sink(_) => !kind.is_bridge(),
        _ => false,
    }
}

fn monitors_files_in_event_time(kind: &OperatorKind) -> bool {
    let OperatorKind::Source(source) = kind else { return false };
    let is_monitored = match &source.connector {
        SourceConnector::Filesystem(files) => files.monitor_interval_ms.is_some(),
        // Parquet files and images.
        SourceConnector::Described(table) => table.connector.options.contains_key("source.monitor-interval"),
        _ => false,
    };

    is_monitored && source.watermark.is_some()
}
