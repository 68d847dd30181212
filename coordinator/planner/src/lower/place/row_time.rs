//! Finds the column that relates the rows of a bridge to their site's watermark. With it, the parent recognises the rows
//! that a restored site sends again.

use crate::lower::graph::columns::column_of;
use crate::lower::graph::{OperatorGraph, OutputPort};
use ef_proto::connector::BridgeRowTime;
use ef_proto::expr::{BinaryOp, ExprKind};
use ef_proto::plan::{AggregationPhase, EdgeOutput, OperatorKind, Source, TimeDomain, WindowAggregate};

/// All columns of an output from which follows at which watermark a row has been emitted.
pub fn columns(graph: &OperatorGraph, port: OutputPort) -> Vec<BridgeRowTime> {
    let node = &graph.nodes[port.node.0];
    match &node.kind {
        _ if port.output != EdgeOutput::Main => Vec::new(),
        OperatorKind::Source(source) => of_source(source).into_iter().collect(),
        OperatorKind::WindowAggregate(window) if window.time != TimeDomain::Processing => {
            of_window(window, node.schema.len())
        }
        OperatorKind::Calc(calc) => {
            // After a UNION, the column must be a time in every branch.
            let branches = node.inputs.iter().flatten().map(|port| columns(graph, *port));
            let common = branches.reduce(|all, more| all.into_iter().filter(|time| more.contains(time)).collect());
            let projected = |time: BridgeRowTime| {
                let column = calc.project.iter().position(|expr| column_of(expr) == Some(time.column))?;
                Some(BridgeRowTime { column, ..time })
            };
            common.into_iter().flatten().filter_map(projected).collect()
        }
        _ => Vec::new(),
    }
}

fn of_source(source: &Source) -> Option<BridgeRowTime> {
    let watermark = &source.watermark.as_ref()?.expr;
    let time = match &watermark.kind {
        ExprKind::Binary { op: BinaryOp::Sub, left, .. } => left.as_ref(),
        _ => watermark,
    };
    let column = source.project.iter().position(|expr| expr == time && expr.ty.is_timestamp())?;
    Some(BridgeRowTime { column, offset_ms: 0, zone: None, slice_ms: None })
}

/// `width`: the number of output columns, the last of which are the bounds of the window or slice.
fn of_window(window: &WindowAggregate, width: usize) -> Vec<BridgeRowTime> {
    let grid = window.window.grid();
    let bound = |column, offset_ms| BridgeRowTime { column, offset_ms, zone: window.zone.clone(), slice_ms: None };
    match window.phase {
        AggregationPhase::Local => Vec::new(),
        AggregationPhase::Slices | AggregationPhase::Merge => {
            vec![BridgeRowTime { slice_ms: grid.map(|grid| grid.step_ms), ..bound(width - 2, -1) }]
        }
        AggregationPhase::Single | AggregationPhase::Global => {
            let start = grid
                .filter(|grid| !grid.cumulates && window.window.calendar().is_none())
                .map(|grid| bound(width - 3, grid.size_ms - 1));
            let time = BridgeRowTime { zone: None, ..bound(width - 1, 0) };
            [bound(width - 2, -1), time].into_iter().chain(start).collect()
        }
    }
}
