//! Plans calls of `TO_CHANGELOG` and `FROM_CHANGELOG`: the column that holds the row kind, and its values.

use super::columns::{find_column, ident_span};
use crate::logical::changelog::{ChangelogDirection, ChangelogNode};
use crate::rewrite::table_call::{ArgumentValue, TableCall};
use crate::text::diagnose::convert_datafusion_error;
use crate::text::error::{PlannerError, SqlSpan};
use datafusion_expr::{Extension, LogicalPlan};
use datafusion_sql::sqlparser::ast::Ident;
use ef_proto::schema::{DataType, RowKind};
use std::sync::Arc;

/// The default name of the column that holds the row kind (insert, update or delete).
const DEFAULT_OP_COLUMN: &str = "op";

/// Builds the logical plan node of a `TO_CHANGELOG` or `FROM_CHANGELOG` call over its input.
pub fn plan_changelog_call(call: &TableCall, input: LogicalPlan) -> Result<LogicalPlan, PlannerError> {
    let direction = if call.function == "TO_CHANGELOG" { ChangelogDirection::To } else { ChangelogDirection::From };
    let mut column = Ident::new(DEFAULT_OP_COLUMN);
    let mut op_mapping: Vec<(RowKind, String)> =
        RowKind::ALL.map(|kind| (kind, row_kind_name(kind).to_owned())).to_vec();
    for arg in &call.args {
        match &arg.value {
            ArgumentValue::Descriptor(columns) => match columns.as_slice() {
                [name] => column = name.clone(),
                _ => {
                    let message = format!("{} takes one column for the operation (the row kind)", call.function);
                    return Err(PlannerError::new(message, arg.span).hint("accepted: op => DESCRIPTOR(op)"));
                }
            },
            ArgumentValue::StringMap(pairs) => op_mapping = parse_op_mapping(direction, pairs, arg.span)?,
            ArgumentValue::Number(_) | ArgumentValue::Months(_) | ArgumentValue::Model(_) | ArgumentValue::Text(_) => {}
        }
    }

    match direction {
        ChangelogDirection::To => check_column_name_is_free(call, &input, &column)?,
        ChangelogDirection::From => check_column_is_string(call, &input, &column)?,
    }

    let node = ChangelogNode::try_new(input, direction, column.value, op_mapping, call.span)
        .map_err(|error| convert_datafusion_error(error, call.span))?;
    Ok(LogicalPlan::Extension(Extension { node: Arc::new(node) }))
}

fn check_column_name_is_free(call: &TableCall, input: &LogicalPlan, column: &Ident) -> Result<(), PlannerError> {
    if input.schema().fields().iter().any(|field| *field.name() == column.value) {
        let message = format!("the table has a column `{}` already", column.value);
        let error = PlannerError::new(message, ident_span(column));
        return Err(error
            .with_fallback_span(call.span)
            .hint("accepted: op => DESCRIPTOR(name), with a name that no column of the table has"));
    }
    Ok(())
}

fn check_column_is_string(call: &TableCall, input: &LogicalPlan, column: &Ident) -> Result<(), PlannerError> {
    let op_column = find_column(input, column).map_err(|error| error.with_fallback_span(call.span))?;
    let index = input
        .schema()
        .index_of_column(&op_column)
        .map_err(|error| PlannerError::new(error.strip_backtrace(), call.span))?;
    let ty = DataType::from_arrow(input.schema().field(index).data_type());
    if ty != Some(DataType::String) {
        let error = PlannerError::new(format!("column `{}` is not a STRING", column.value), ident_span(column));
        return Err(error
            .with_fallback_span(call.span)
            .hint("accepted: a column with operation names such as 'INSERT'"));
    }
    Ok(())
}

const fn row_kind_name(kind: RowKind) -> &'static str {
    match kind {
        RowKind::Insert => "INSERT",
        RowKind::UpdateBefore => "UPDATE_BEFORE",
        RowKind::UpdateAfter => "UPDATE_AFTER",
        RowKind::Delete => "DELETE",
    }
}

/// Parses the `op_mapping` argument of `TO_CHANGELOG`, such as `MAP['INSERT, UPDATE_AFTER', 'upsert']`, which maps
/// comma-separated row kinds to a column value. For `FROM_CHANGELOG` keys and values are swapped.
fn parse_op_mapping(
    direction: ChangelogDirection,
    pairs: &[(String, String)],
    span: SqlSpan,
) -> Result<Vec<(RowKind, String)>, PlannerError> {
    let mut mapping: Vec<(RowKind, String)> = Vec::new();
    for (keys, value) in pairs {
        for key in keys.split(',').map(str::trim) {
            let (kind, op) = match direction {
                ChangelogDirection::To => (parse_row_kind(key, span)?, value.as_str()),
                ChangelogDirection::From => (parse_row_kind(value.trim(), span)?, key),
            };

            let is_duplicate = mapping.iter().any(|(other_kind, other_op)| match direction {
                ChangelogDirection::To => *other_kind == kind,
                ChangelogDirection::From => other_op == op,
            });
            if is_duplicate {
                let message = format!("'{key}' occurs twice among the operations in op_mapping");
                return Err(PlannerError::new(message, span));
            }
            mapping.push((kind, op.to_owned()));
        }
    }
    Ok(mapping)
}

fn parse_row_kind(text: &str, span: SqlSpan) -> Result<RowKind, PlannerError> {
    RowKind::ALL.into_iter().find(|kind| row_kind_name(*kind) == text).ok_or_else(|| {
        PlannerError::new(format!("'{text}' is not a changelog operation (row kind)"), span)
            .hint("accepted: INSERT, UPDATE_BEFORE, UPDATE_AFTER, DELETE")
    })
}
