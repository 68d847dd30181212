//! The targets of rows: the tables that they reach, and the table columns that each of their columns becomes.

use super::columns::column_of;
use super::{GraphNode, OperatorGraph, OutputPort};
use crate::text::error::PlannerError;
use ef_proto::connector::SinkConnector;
use ef_proto::expr::{Expr, ExprKind};
use ef_proto::plan::{AggregateFunction, ColumnOrigin, OperatorKind};
use std::collections::{BTreeMap, BTreeSet};

/// For each operator, the sink tables that its rows reach.
pub fn tables(graph: &OperatorGraph) -> Vec<BTreeSet<&str>> {
    let mut ends = vec![BTreeSet::new(); graph.nodes.len()];
    for (index, node) in graph.nodes.iter().enumerate().rev() {
        if let OperatorKind::Sink(sink) = &node.kind {
            // Rows end at their sink. Its error table does not count, so that adding one renames no bridge upstream.
            ends[index] = BTreeSet::from([sink.table.as_str()]);
        }
        let tables = ends[index].clone();
        node.inputs.iter().flatten().for_each(|port| ends[port.node.0].extend(&tables));
    }
    ends
}

/// The sink columns that an operator's output column reaches, and whether a NULL in it would fail the job.
#[derive(Clone, Debug, Default)]
pub struct ColumnTargets {
    /// The sink columns that this column's value is written to, like `totals.n`. Tracing ends at a stateful operator,
    /// because its stored values may be written elsewhere by a later revision of the job.
    pub columns: BTreeSet<String>,
    /// Whether a NULL in this column would fail the job.
    pub fails: bool,
}

/// For each output column of each operator, the sink columns that it reaches.
pub fn columns(
    graph: &OperatorGraph,
    drops_nulls: bool,
) -> Result<BTreeMap<(OutputPort, usize), ColumnTargets>, PlannerError> {
    let mut all: BTreeMap<(OutputPort, usize), ColumnTargets> = BTreeMap::new();
    for (index, node) in graph.nodes.iter().enumerate().rev() {
        for (input, ports) in node.inputs.iter().enumerate() {
            for ForwardedColumn { from, to, keeps_null } in passed(graph, node, input)? {
                let mut ends = match &node.kind {
                    OperatorKind::Sink(sink) => {
                        let field = &node.schema.fields[to];
                        let fails = !field.nullable && !drops_nulls && sink.connector != SinkConnector::Stdout;
                        ColumnTargets { columns: BTreeSet::from([format!("{}.{}", sink.table, field.name)]), fails }
                    }
                    _ => all.get(&(OutputPort::main(index), to)).cloned().unwrap_or_default(),
                };

                ends.fails &= keeps_null;
                if node.kind.has_state() {
                    ends.columns.clear();
                }

                for port in ports {
                    let known = all.entry((*port, from)).or_default();
                    known.columns.extend(ends.columns.iter().cloned());
                    known.fails |= ends.fails;
                }
            }
        }
    }
    Ok(all)
}

/// An input column that an operator passes on or aggregates, as one step in tracing the column to the sinks.
struct ForwardedColumn {
    from: usize,
    to: usize,
    keeps_null: bool,
}

/// If the expression is just a column, possibly cast, returns that column's index.
fn value_of(expr: &Expr) -> Option<usize> {
    match &expr.kind {
        ExprKind::Cast { input, .. } => value_of(input),
        _ => column_of(expr),
    }
}

fn passed(graph: &OperatorGraph, node: &GraphNode, input: usize) -> Result<Vec<ForwardedColumn>, PlannerError> {
    let pass = |from, to| ForwardedColumn { from, to, keeps_null: true };
    if let OperatorKind::Calc(calc) = &node.kind {
        let columns = calc.project.iter().enumerate();
        return Ok(columns.filter_map(|(to, expr)| Some(pass(value_of(expr)?, to))).collect());
    }

    let columns = graph.columns(node)?.into_iter().take(node.schema.len()).enumerate();
    let handed = columns.filter_map(|(to, column)| match column.origin {
        ColumnOrigin::Input(at, from) | ColumnOrigin::Outer(at, from) if at == input => Some(pass(from, to)),
        _ => None,
    });

    // Skip the global phase of a two-phase aggregate: its arguments are partial results, not the original columns.
    let is_global = matches!(&node.kind, OperatorKind::WindowAggregate(window) if window.phase.merges());
    let (keys, calls) = node.kind.grouped().filter(|_| !is_global).unwrap_or_default();
    let aggregated = (keys.len()..).zip(calls).filter_map(|(to, call)| {
        Some(ForwardedColumn { from: call.arg?, to, keeps_null: call.function != AggregateFunction::Count })
    });
    Ok(handed.chain(aggregated).collect())
}
