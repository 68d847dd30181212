//! Finds a time column in the rows that an edge site sends to its parent tier. A site that restarts from a checkpoint
//! sends some rows again, and the parent knows that a row is new if it is later than all that had arrived.
//!
//! A [`BridgeRowTime`] is a column plus an offset. For example, the window [10:00, 10:01) fires at the watermark
//! 10:00:59.999, which is `window_end` − 1 ms, `window_time`, or `window_start` + 59,999 ms.

use crate::lower::graph::columns::as_column_index;
use crate::lower::graph::{OperatorGraph, OutputPort};
use ef_proto::connector::BridgeRowTime;
use ef_proto::expr::{BinaryOp, ExprKind};
use ef_proto::plan::{AggregationPhase, EdgeOutput, OperatorKind, Source, TimeDomain, WindowAggregate};

/// The columns of an output that determine the watermark at which a row was emitted.
pub fn list_row_time_columns(graph: &OperatorGraph, port: OutputPort) -> Vec<BridgeRowTime> {
    if port.output != EdgeOutput::Main {
        return Vec::new();
    }

    let node = &graph.nodes[port.node.0];
    match &node.kind {
        OperatorKind::Source(source) => find_source_time_column(source).into_iter().collect(),
        OperatorKind::WindowAggregate(window) if window.time != TimeDomain::Processing => {
            list_window_time_columns(window, node.schema.len())
        }
        OperatorKind::Calc(calc) => {
            // After a UNION, the column must be a time in every branch.
            let branches = node.inputs.iter().flatten().map(|port| list_row_time_columns(graph, *port));
            let common =
                branches.reduce(|times, branch| times.into_iter().filter(|time| branch.contains(time)).collect());

            common
                .into_iter()
                .flatten()
                .filter_map(|time| {
                    let column = calc.project.iter().position(|expr| as_column_index(expr) == Some(time.column))?;
                    Some(BridgeRowTime { column, ..time })
                })
                .collect()
        }
        // These append columns to their input, and emit a row no later than the watermark that passes it.
        OperatorKind::Over(_) | OperatorKind::Predict(_) | OperatorKind::Score(_) => match node.inputs.concat()[..] {
            [input] => list_row_time_columns(graph, input),
            _ => Vec::new(),
        },
        // These append columns to their left input. They may delay a row, so its time cannot show that a window is closed.
        OperatorKind::TemporalJoin(_) | OperatorKind::LookupJoin(_) => match node.inputs[0][..] {
            [left] => list_row_time_columns(graph, left).into_iter().filter(|time| !time.is_window_bound()).collect(),
            _ => Vec::new(),
        },
        _ => Vec::new(),
    }
}

/// The output column `ts` of a source whose watermark is `ts` or `ts - INTERVAL …`.
fn find_source_time_column(source: &Source) -> Option<BridgeRowTime> {
    let watermark = &source.watermark.as_ref()?.expr;
    let time = match &watermark.kind {
        ExprKind::Binary { op: BinaryOp::Sub, left, .. } => left.as_ref(),
        _ => watermark,
    };
    let column = source.project.iter().position(|expr| expr == time && expr.ty.is_timestamp())?;
    Some(BridgeRowTime { column, offset_ms: 0, zone: None, slice_ms: None })
}

/// The last output columns are `window_start`, `window_end` and `window_time`, or the end of a slice and its row count.
fn list_window_time_columns(aggregate: &WindowAggregate, column_count: usize) -> Vec<BridgeRowTime> {
    // The step and size of aligned windows. None for sessions.
    let grid = aggregate.window.grid();
    let end_column = column_count - 2;
    let end = BridgeRowTime { column: end_column, offset_ms: -1, zone: aggregate.zone.clone(), slice_ms: None };

    match aggregate.phase {
        // A local phase runs in the same tier as its global phase.
        AggregationPhase::Local => Vec::new(),
        // These emit a partial result for each *slice*: one step of the windows.
        AggregationPhase::Slices | AggregationPhase::Merge => {
            vec![BridgeRowTime { slice_ms: grid.map(|grid| grid.step_ms), ..end }]
        }
        AggregationPhase::Single | AggregationPhase::Global => {
            let start_column = end_column - 1;
            let time_column = end_column + 1;
            let window_time = BridgeRowTime { column: time_column, offset_ms: 0, zone: None, slice_ms: None };
            let mut times = vec![end.clone(), window_time];

            // The start determines the end only if all windows have the same size.
            if let Some(grid) = grid
                && !grid.cumulates
                && aggregate.window.calendar().is_none()
            {
                times.push(BridgeRowTime { column: start_column, offset_ms: grid.size_ms - 1, ..end });
            }
            times
        }
    }
}
