//! Resolves the columns named in a table function's arguments.

use crate::logical::nodes::TimeAttribute;
use crate::logical::time::{TimeAttributeKind, column_time_attribute};
use crate::text::error::{PlannerError, SqlSpan, suggest_similar_name};
use crate::text::token::to_sql_span;
use datafusion_common::{Column, Result};
use datafusion_expr::LogicalPlan;
use datafusion_sql::sqlparser::ast::Ident;

/// Finds the input column with this name.
pub fn find_column(input: &LogicalPlan, ident: &Ident) -> Result<Column, PlannerError> {
    let columns = input.schema().columns();
    match columns.iter().filter(|column| column.name == ident.value).collect::<Vec<_>>().as_slice() {
        [column] => Ok((*column).clone()),
        [] => Err(PlannerError::new(format!("column `{}` does not exist", ident.value), ident_span(ident))
            .hint(suggest_similar_name(&ident.value, columns.iter().map(|column| column.name.as_str())))),
        _ => Err(PlannerError::new(format!("column `{}` is ambiguous", ident.value), ident_span(ident))
            .hint("accepted: a subquery or view in which only one column has this name")),
    }
}

pub fn ident_span(ident: &Ident) -> SqlSpan {
    to_sql_span(ident.span)
}

/// Finds the input column with this name, which must be a time attribute.
pub fn find_time_attribute(input: &LogicalPlan, ident: &Ident) -> Result<TimeAttribute, PlannerError> {
    let time = find_column(input, ident)?;
    let index = input
        .schema()
        .index_of_column(&time)
        .map_err(|error| PlannerError::new(error.to_string(), ident_span(ident)))?;

    match column_time_attribute(input, index) {
        Ok(TimeAttributeKind::Event) => Ok(TimeAttribute::Event(time)),
        Ok(TimeAttributeKind::Processing) => Ok(TimeAttribute::Processing(time)),
        Err(reason) => {
            Err(PlannerError::new(format!("`{}` is not a time attribute: {reason}", ident.value), ident_span(ident))
                .hint(
                    "accepted: the column of a WATERMARK FOR, a column AS PROCTIME(), or the window_time of a window",
                ))
        }
    }
}
