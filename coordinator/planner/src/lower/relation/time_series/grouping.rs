//! Rejects GROUP BY keys that make a time-series aggregate wrong. Each group is a series of its own, so a key must
//! identify a device, and not a period or a state of one.
//!
//! With `GROUP BY device, HOUR(ts)`, the time between one hour's last row and the next hour's first would be lost. With
//! `GROUP BY device, state`, each group would see only its own state, and never its end.

use super::call::LoweredTimeSeriesCall;
use crate::lower::graph::columns::as_column_index;
use crate::lower::graph::{OperatorGraph, OutputPort};
use crate::text::error::PlannerError;
use ef_proto::expr::Expr;
use ef_proto::plan::OperatorKind;
use ef_proto::schema::Field;
use std::collections::BTreeSet;

/// `keys` excludes the window bounds. All expressions refer to the columns of `ports`.
pub fn check_time_series_keys(
    graph: &OperatorGraph,
    ports: &[OutputPort],
    keys: &[(Expr, Field)],
    call: &LoweredTimeSeriesCall,
) -> Result<(), PlannerError> {
    let name = call.spec.measure.sql();
    if keys.iter().any(|(key, _)| is_any_computed_from(graph, ports, vec![key], &call.time)) {
        let message =
            format!("{name} grouped by a value of its time column would lose what happens between two groups");
        let hint = "accepted: windows, such as TUMBLE(TABLE t, DESCRIPTOR(ts), INTERVAL '1' MONTH) with GROUP BY \
                    window_start, window_end";
        return Err(PlannerError::new(message, call.span).hint(hint));
    }

    // A constant is meaningful with a single key, or with `max_age`: it measures how long a device has been reporting.
    let is_constant = call.value.columns().is_empty();
    let is_uptime = is_constant && (keys.len() <= 1 || call.spec.max_age_ms.is_some());
    if !is_uptime && is_determined_by(&call.value, keys) {
        let message =
            format!("the argument of {name} is constant in each group, so every group would get the whole time");
        let hint = "accepted: GROUP BY the device only, with a column for each state: \
                    TIME_IN_STATE(state = 'run', ts), TIME_IN_STATE(state = 'idle', ts)";
        return Err(PlannerError::new(message, call.span).hint(hint));
    }
    Ok(())
}

/// Whether `value` is computed only from keys and constants, and so is constant within a group.
fn is_determined_by(value: &Expr, keys: &[(Expr, Field)]) -> bool {
    if keys.iter().any(|(key, _)| key == value) {
        return true;
    }

    let is_non_key_column = as_column_index(value).is_some();
    !is_non_key_column && value.children().into_iter().all(|child| is_determined_by(child, keys))
}

fn contains_subexpression(expr: &Expr, part: &Expr) -> bool {
    expr == part || expr.children().into_iter().any(|child| contains_subexpression(child, part))
}

/// Whether one of `values` is computed from `time`, here or in a projection upstream.
fn is_any_computed_from(graph: &OperatorGraph, ports: &[OutputPort], values: Vec<&Expr>, time: &Expr) -> bool {
    if values.iter().any(|value| contains_subexpression(value, time)) {
        return true;
    }

    // Replace the columns by the expressions that compute them in the operator upstream, and check again.
    let (Some(time), [port]) = (as_column_index(time), ports) else { return false };
    let node = &graph.nodes[port.node.0];
    let (project, inputs) = match &node.kind {
        OperatorKind::Calc(calc) => (&calc.project, node.inputs[0].as_slice()),
        OperatorKind::Source(source) => (&source.project, &[][..]),
        _ => return false,
    };
    let columns: BTreeSet<usize> = values.iter().flat_map(|value| value.columns()).collect();
    let values = columns.into_iter().filter_map(|column| project.get(column)).collect();
    project.get(time).is_some_and(|time| is_any_computed_from(graph, inputs, values, time))
}
