//! Projects the rows of a side output (late rows, or rows with errors) onto the table that receives them, by column
//! name.

use super::expr::cast_to;
use super::rel::PendingRelation;
use crate::logical::catalog::CatalogTable;
use crate::lower::graph::{NodeId, OperatorGraph, OutputPort};
use crate::text::error::PlannerError;
use ef_proto::expr::{Expr, LiteralValue};
use ef_proto::plan::{EdgeOutput, error_schema};

/// Projects the error output of `node`, which reads or writes `table`, onto the columns of its error table.
pub fn project_errors_onto_table(
    node: NodeId,
    table: &CatalogTable,
    target: &CatalogTable,
    rows_label: &str,
    graph: &mut OperatorGraph,
) -> Result<Vec<OutputPort>, PlannerError> {
    let schema = error_schema();
    let columns: Vec<(String, usize)> =
        schema.fields.iter().enumerate().map(|(index, field)| (field.name.clone(), index)).collect();
    let relation = PendingRelation::new_insert_only(vec![OutputPort { node, output: EdgeOutput::Errors }], schema);
    project_onto_table_by_name(relation, &columns, table, target, rows_label, graph)
}

/// Adds a projection onto the target's columns, and returns its output. `columns` has the name and position of each
/// available column; the target's other columns are NULL. `source` and `rows_label` only serve the error message.
pub fn project_onto_table_by_name(
    mut relation: PendingRelation,
    columns: &[(String, usize)],
    source: &CatalogTable,
    target: &CatalogTable,
    rows_label: &str,
    graph: &mut OperatorGraph,
) -> Result<Vec<OutputPort>, PlannerError> {
    let schema = target.sink_schema();
    let mut has_common_column = false;
    let mut project = Vec::with_capacity(schema.len());
    for field in &schema.fields {
        let namesake = columns.iter().find(|(name, _)| *name == field.name);
        project.push(match namesake {
            Some((_, index)) => {
                has_common_column = true;
                cast_to(relation.base.column(*index), &field.ty)
            }
            None => Expr::literal(LiteralValue::Null, field.ty.clone()),
        });
    }

    if !has_common_column {
        let names: Vec<&str> = columns.iter().map(|(name, _)| name.as_str()).collect();
        let message = format!(
            "table `{}` receives {rows_label} of `{}`, but has none of their columns: it needs at least one column \
             of those rows",
            target.name, source.name
        );
        return Err(PlannerError::new(message, target.span).hint(format!("accepted: any of {}", names.join(", "))));
    }

    relation.apply_projection(project, schema.fields, graph)?;
    relation.materialize(graph)?;
    Ok(relation.ports)
}
