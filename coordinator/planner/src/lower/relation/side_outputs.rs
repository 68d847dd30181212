//! Side outputs: `'late.table'` receives late rows, and `'error.table'` rows that could not be decoded.

use super::expr::to_type;
use super::rel::{LateRowColumns, PendingRelation};
use super::sink::SinkLowering;
use super::source::SourceLowering;
use crate::logical::catalog::{CatalogTable, SqlCatalog};
use crate::lower::graph::{NodeId, OperatorGraph, OutputPort};
use crate::text::error::PlannerError;
use ef_proto::expr::{Expr, LiteralValue};
use ef_proto::plan::{EdgeOutput, error_schema};
use ef_proto::schema::Schema;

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
        for source in sources.made() {
            if let Some(name) = source.late_table {
                let target = &catalog.tables[name];
                let mut found = false;
                for late in self.late.iter().filter(|late| late.carry.table == source.table.name) {
                    found = true;
                    // Pair each carried column with its name in the source table.
                    let columns = graph.nodes[source.port.node.0].schema.fields.iter().zip(&late.carry.columns);
                    let columns: Vec<(String, usize)> = columns.map(|(field, at)| (field.name.clone(), *at)).collect();
                    let rel = PendingRelation::of(vec![late.port], late.schema.clone(), false);
                    route(rel, &columns, source.table, target, "late rows", graph, sinks)?;
                }
                if !found {
                    let message = format!(
                        "table `{}`: 'late.table' = '{name}', but no GROUP BY over windows reads this table directly, so no row can be late",
                        source.table.name
                    );
                    return Err(PlannerError::new(message, source.table.place_of("late.table"))
                        .hint("accepted: leave it out, or aggregate by window_start and window_end before any join, other GROUP BY or UNION with another table"));
                }
            }
            if let Some(name) = source.error_table {
                let schema = error_schema();
                let columns: Vec<(String, usize)> =
                    schema.fields.iter().enumerate().map(|(at, field)| (field.name.clone(), at)).collect();
                let port = OutputPort { node: source.port.node, output: EdgeOutput::Errors };
                let rel = PendingRelation::of(vec![port], schema, false);
                route(rel, &columns, source.table, &catalog.tables[name], "undecodable rows", graph, sinks)?;
            }
        }
        Ok(())
    }
}

/// Writes columns to the target's columns of the same name; the target's other columns are NULL.
fn route(
    mut rel: PendingRelation,
    columns: &[(String, usize)],
    source: &CatalogTable,
    target: &CatalogTable,
    what: &str,
    graph: &mut OperatorGraph,
    sinks: &mut SinkLowering,
) -> Result<(), PlannerError> {
    let schema = target.sink_schema();
    let mut matched = false;
    let mut project = Vec::with_capacity(schema.len());
    for field in &schema.fields {
        let found = columns.iter().find(|(name, _)| *name == field.name);
        project.push(match found {
            Some((_, at)) => {
                matched = true;
                to_type(rel.base.column(*at), &field.ty)
            }
            None => Expr::literal(LiteralValue::Null, field.ty.clone()),
        });
    }
    if !matched {
        let names: Vec<&str> = columns.iter().map(|(name, _)| name.as_str()).collect();
        let message =
            format!("table `{}`, where {what} of `{}` go, has none of their columns", target.name, source.name);
        return Err(PlannerError::new(message, target.span).hint(format!("accepted: any of {}", names.join(", "))));
    }
    rel.project(project, schema.fields.clone(), graph)?;
    rel.make(graph)?;
    sinks.add_side(&target.name, rel.ports, schema, source.span);
    Ok(())
}
