//! Fits the rows of a side output to the table that receives them, by column name.

use super::expr::to_type;
use super::rel::PendingRelation;
use crate::logical::catalog::CatalogTable;
use crate::lower::graph::{NodeId, OperatorGraph, OutputPort};
use crate::text::error::PlannerError;
use ef_proto::expr::{Expr, LiteralValue};
use ef_proto::plan::{EdgeOutput, error_schema};

/// Projects the error output of `node`, which reads or writes `table`, onto the columns of its error table.
pub fn errors(
    node: NodeId,
    table: &CatalogTable,
    target: &CatalogTable,
    what: &str,
    graph: &mut OperatorGraph,
) -> Result<Vec<OutputPort>, PlannerError> {
    let schema = error_schema();
    let columns: Vec<(String, usize)> =
        schema.fields.iter().enumerate().map(|(at, field)| (field.name.clone(), at)).collect();
    let rel = PendingRelation::of(vec![OutputPort { node, output: EdgeOutput::Errors }], schema, false);
    project(rel, &columns, table, target, what, graph)
}

/// Projects `columns` onto the target's columns of the same name; the target's other columns are NULL.
pub fn project(
    mut rel: PendingRelation,
    columns: &[(String, usize)],
    source: &CatalogTable,
    target: &CatalogTable,
    what: &str,
    graph: &mut OperatorGraph,
) -> Result<Vec<OutputPort>, PlannerError> {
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
        let message = format!(
            "table `{}` receives {what} of `{}`, but has none of their columns: it needs at least one column \
             of those rows",
            target.name, source.name
        );
        return Err(PlannerError::new(message, target.span).hint(format!("accepted: any of {}", names.join(", "))));
    }

    rel.project(project, schema.fields, graph)?;
    rel.make(graph)?;
    Ok(rel.ports)
}
