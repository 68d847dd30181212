//! Side outputs of sources and windows: `'late.table'` receives late rows, and `'error.table'` undecodable rows.

use super::rel::{LateRowColumns, PendingRelation};
use super::side_table;
use super::sink::SinkLowering;
use super::source::SourceLowering;
use crate::logical::catalog::SqlCatalog;
use crate::lower::graph::{NodeId, OperatorGraph, OutputPort};
use crate::text::error::PlannerError;
use ef_proto::plan::{EdgeOutput, OperatorKind};
use ef_proto::schema::Schema;
use std::collections::BTreeSet;

/// The late-row outputs of window aggregates, collected during lowering.
#[derive(Default)]
pub struct SideOutputs {
    late: Vec<LateSideOutput>,
}

#[derive(PartialEq)]
struct LateSideOutput {
    port: OutputPort,
    carry: LateRowColumns,
    /// The columns of the late rows: those of the window aggregate's input.
    schema: Schema,
}

impl SideOutputs {
    /// Registers a window aggregate whose input carries a source table's columns, so that its late rows can go to that
    /// table's `'late.table'`.
    pub fn late(&mut self, node: NodeId, carry: LateRowColumns, schema: Schema) {
        let late = LateSideOutput { port: OutputPort { node, output: EdgeOutput::Late }, carry, schema };
        if !self.late.iter().any(|found| found.port == late.port) {
            self.late.push(late);
        }
    }

    /// Connects the side outputs to the tables that the sources name in `'late.table'` and `'error.table'`.
    pub fn connect(
        self,
        sources: &SourceLowering,
        catalog: &SqlCatalog,
        graph: &mut OperatorGraph,
        sinks: &mut SinkLowering,
    ) -> Result<(), PlannerError> {
        let mut diverting = BTreeSet::new();
        for source in sources.made() {
            if let Some(name) = source.late_table {
                let target = &catalog.tables[name];
                let mut found = false;
                for late in self.late.iter().filter(|late| late.carry.table == source.table.name) {
                    found = true;
                    // Pair each column that was forwarded for the `'late.table'` output with its name in the source table.
                    let columns = graph.nodes[source.port.node.0].schema.fields.iter().zip(&late.carry.columns);
                    let columns: Vec<(String, usize)> = columns.map(|(field, at)| (field.name.clone(), *at)).collect();
                    let rel = PendingRelation::of(vec![late.port], late.schema.clone(), false);
                    let ports = side_table::project(rel, &columns, source.table, target, "late rows", graph)?;
                    sinks.add_side(target, ports, source.table.span);
                }

                if !found {
                    let message = format!(
                        "table `{}`: 'late.table' = '{name}', but no GROUP BY over windows reads this table directly, so no row can be late",
                        source.table.name
                    );
                    return Err(PlannerError::new(message, source.table.place_of("late.table")).hint(
                        "accepted: leave 'late.table' out, or aggregate by window_start and window_end \
                         before any join, other GROUP BY or UNION with another table",
                    ));
                }
            }

            if let Some(name) = source.error_table {
                let target = &catalog.tables[name];
                let ports = side_table::errors(source.port.node, source.table, target, "undecodable rows", graph)?;
                sinks.add_side(target, ports, source.table.span);

                for node in list_row_operators(graph, source.port).into_iter().filter(|_| source.diverts_failed_rows) {
                    if diverting.insert(node) {
                        let ports = side_table::errors(node, source.table, target, "failed rows", graph)?;
                        sinks.add_side(target, ports, source.table.span);
                    }
                }
            }
        }
        Ok(())
    }
}

/// The filters, projections and broadcast joins that a source's rows pass before they are aggregated or joined otherwise.
fn list_row_operators(graph: &OperatorGraph, source: OutputPort) -> Vec<NodeId> {
    let mut reached = vec![source];
    for (index, node) in graph.nodes.iter().enumerate().filter(|(_, node)| !node.changelog) {
        let handles_rows = match &node.kind {
            OperatorKind::Calc(_) => true,
            OperatorKind::TemporalJoin(join) => join.shared.is_some(),
            _ => false,
        };
        if handles_rows && node.inputs[0].iter().any(|port| reached.contains(port)) {
            reached.push(OutputPort::main(index));
        }
    }
    reached[1..].iter().map(|port| port.node).collect()
}
