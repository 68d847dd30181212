//! Traces backwards from the sinks which tables each operator's rows reach, and which table columns each column
//! becomes.
//!
//! Streams between tiers (*bridges*) and their columns are named after these targets, because targets tend to stay the
//! same when a job's SQL is edited.

use super::columns::as_column_index;
use super::{GraphNode, OperatorGraph, OutputPort};
use crate::text::error::PlannerError;
use ef_proto::connector::SinkConnector;
use ef_proto::expr::{Expr, ExprKind};
use ef_proto::plan::{AggregateFunction, ColumnOrigin, OperatorKind};
use std::collections::{BTreeMap, BTreeSet};

/// For each operator, the sink tables that its rows reach.
pub fn list_sink_tables_per_node(graph: &OperatorGraph) -> Vec<BTreeSet<&str>> {
    let mut tables_by_node = vec![BTreeSet::new(); graph.nodes.len()];
    for (index, node) in graph.nodes.iter().enumerate().rev() {
        if let OperatorKind::Sink(sink) = &node.kind {
            // Rows end at their sink. Its error table does not count, so that adding one renames no bridge upstream.
            tables_by_node[index] = BTreeSet::from([sink.table.as_str()]);
        }
        let tables = tables_by_node[index].clone();
        node.inputs.iter().flatten().for_each(|port| tables_by_node[port.node.0].extend(&tables));
    }
    tables_by_node
}

/// The sink columns that an operator's output column reaches, and whether a NULL in it would fail the job.
#[derive(Clone, Debug, Default)]
pub struct ColumnTargets {
    /// The sink columns that this column's value is written to, like `totals.n`. Tracing ends at a stateful operator,
    /// because its stored values may be written elsewhere by a later revision of the job.
    pub columns: BTreeSet<String>,
    /// Whether a NULL in this column would fail the job.
    pub fails_on_null: bool,
}

/// For each output column of each operator, the sink columns that it reaches. `drops_nulls` is whether sinks drop the
/// rows that violate NOT NULL, instead of failing.
pub fn trace_columns_to_sinks(
    graph: &OperatorGraph,
    drops_nulls: bool,
) -> Result<BTreeMap<(OutputPort, usize), ColumnTargets>, PlannerError> {
    let mut targets_by_column: BTreeMap<(OutputPort, usize), ColumnTargets> = BTreeMap::new();
    for (index, node) in graph.nodes.iter().enumerate().rev() {
        for (input, ports) in node.inputs.iter().enumerate() {
            for ForwardedColumn { from, to, keeps_null } in list_forwarded_columns(graph, node, input)? {
                let mut targets = match &node.kind {
                    OperatorKind::Sink(sink) => {
                        let field = &node.schema.fields[to];
                        let fails_on_null = !field.nullable && !drops_nulls && sink.connector != SinkConnector::Stdout;
                        ColumnTargets {
                            columns: BTreeSet::from([format!("{}.{}", sink.table, field.name)]),
                            fails_on_null,
                        }
                    }
                    _ => targets_by_column.get(&(OutputPort::main(index), to)).cloned().unwrap_or_default(),
                };

                targets.fails_on_null &= keeps_null;
                // Tracing ends at state; see `ColumnTargets::columns`.
                if node.kind.has_state() {
                    targets.columns.clear();
                }

                for port in ports {
                    let input_targets = targets_by_column.entry((*port, from)).or_default();
                    input_targets.columns.extend(targets.columns.iter().cloned());
                    input_targets.fails_on_null |= targets.fails_on_null;
                }
            }
        }
    }
    Ok(targets_by_column)
}

/// An input column that an operator passes on or aggregates, as one step in tracing the column to the sinks.
struct ForwardedColumn {
    /// The column's index in the input.
    from: usize,
    /// Its index in the output.
    to: usize,
    /// Whether a NULL in the input can become a NULL in the output. False for COUNT.
    keeps_null: bool,
}

/// If the expression is just a column, possibly cast, returns that column's index.
fn column_index_ignoring_casts(expr: &Expr) -> Option<usize> {
    match &expr.kind {
        ExprKind::Cast { input, .. } => column_index_ignoring_casts(input),
        _ => as_column_index(expr),
    }
}

fn list_forwarded_columns(
    graph: &OperatorGraph,
    node: &GraphNode,
    input: usize,
) -> Result<Vec<ForwardedColumn>, PlannerError> {
    let mut forwarded = Vec::new();
    if let OperatorKind::Calc(calc) = &node.kind {
        for (to, expr) in calc.project.iter().enumerate() {
            if let Some(from) = column_index_ignoring_casts(expr) {
                forwarded.push(ForwardedColumn { from, to, keeps_null: true });
            }
        }
        return Ok(forwarded);
    }

    for (to, column) in graph.describe_output_columns(node)?.into_iter().take(node.schema.len()).enumerate() {
        if let ColumnOrigin::Input(side, from) | ColumnOrigin::Outer(side, from) = column.origin
            && side == input
        {
            forwarded.push(ForwardedColumn { from, to, keeps_null: true });
        }
    }

    // Skip the global phase of a two-phase aggregate: its arguments are partial results, not the original columns.
    let is_global = matches!(&node.kind, OperatorKind::WindowAggregate(window) if window.phase.merges());
    if !is_global && let Some((keys, calls)) = node.kind.grouped() {
        // The results of the calls follow the keys.
        for (to, call) in (keys.len()..).zip(calls) {
            if let Some(from) = call.arg {
                forwarded.push(ForwardedColumn { from, to, keeps_null: call.function != AggregateFunction::Count });
            }
        }
    }
    Ok(forwarded)
}
