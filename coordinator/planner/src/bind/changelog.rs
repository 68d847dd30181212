//! Plans calls of `TO_CHANGELOG` and `FROM_CHANGELOG`: the column that holds the row kind, and its values.

use super::columns::{find, place};
use crate::logical::changelog::{ChangelogDirection, ChangelogNode};
use crate::rewrite::table_call::{ArgumentValue, TableCall};
use crate::text::diagnose::from_datafusion;
use crate::text::error::{PlannerError, SqlSpan};
use datafusion_expr::{Extension, LogicalPlan};
use datafusion_sql::sqlparser::ast::Ident;
use ef_proto::schema::{DataType, RowKind};
use std::sync::Arc;

/// The default name of the column that holds the row kind (insert, update or delete).
const COLUMN: &str = "op";

/// Builds the logical plan node of a `TO_CHANGELOG` or `FROM_CHANGELOG` call over its input.
pub fn plan(call: &TableCall, input: LogicalPlan) -> std::result::Result<LogicalPlan, PlannerError> {
    let direction = if call.function == "TO_CHANGELOG" { ChangelogDirection::To } else { ChangelogDirection::From };
    let mut column = Ident::new(COLUMN);
    let mut words: Vec<(RowKind, String)> = RowKind::ALL.map(|kind| (kind, name(kind).to_owned())).to_vec();
    for arg in &call.args {
        match &arg.value {
            ArgumentValue::Descriptor(columns) => match columns.as_slice() {
                [one] => column = one.clone(),
                _ => {
                    let message = format!("{} takes one column for the operation (the row kind)", call.function);
                    return Err(PlannerError::new(message, arg.span).hint("accepted: op => DESCRIPTOR(op)"));
                }
            },
            ArgumentValue::Words(pairs) => words = mapped(direction, pairs, arg.span)?,
            ArgumentValue::Number(_) | ArgumentValue::Months(_) | ArgumentValue::Model(_) | ArgumentValue::Text(_) => {}
        }
    }

    match direction {
        ChangelogDirection::To => {
            if input.schema().fields().iter().any(|field| *field.name() == column.value) {
                let message = format!("the table has a column `{}` already", column.value);
                let error = PlannerError::new(message, place(&column));
                return Err(error
                    .or_at(call.span)
                    .hint("accepted: op => DESCRIPTOR(name), with a name that no column of the table has"));
            }
        }
        ChangelogDirection::From => {
            let found = find(&input, &column).map_err(|error| error.or_at(call.span))?;
            let at = input.schema().index_of_column(&found);
            let at = at.map_err(|error| PlannerError::new(error.strip_backtrace(), call.span))?;
            let ty = DataType::from_arrow(input.schema().field(at).data_type());
            if ty != Some(DataType::String) {
                let error = PlannerError::new(format!("column `{}` is not a STRING", column.value), place(&column));
                return Err(error.or_at(call.span).hint("accepted: a column with operation names such as 'INSERT'"));
            }
        }
    }

    let node = ChangelogNode::try_new(input, direction, column.value, words, call.span);
    let node = node.map_err(|error| from_datafusion(error, call.span))?;
    Ok(LogicalPlan::Extension(Extension { node: Arc::new(node) }))
}

const fn name(kind: RowKind) -> &'static str {
    match kind {
        RowKind::Insert => "INSERT",
        RowKind::UpdateBefore => "UPDATE_BEFORE",
        RowKind::UpdateAfter => "UPDATE_AFTER",
        RowKind::Delete => "DELETE",
    }
}

/// Parses the `op_mapping` argument of `TO_CHANGELOG`, such as `MAP['INSERT, UPDATE_AFTER', 'upsert']`, which maps
/// comma-separated row kinds to a column value. For `FROM_CHANGELOG` keys and values are swapped.
fn mapped(
    direction: ChangelogDirection,
    pairs: &[(String, String)],
    span: SqlSpan,
) -> std::result::Result<Vec<(RowKind, String)>, PlannerError> {
    let kind = |text: &str| {
        let found = RowKind::ALL.into_iter().find(|kind| name(*kind) == text);
        let error = || PlannerError::new(format!("'{text}' is not a changelog operation (row kind)"), span);
        found.ok_or_else(|| error().hint("accepted: INSERT, UPDATE_BEFORE, UPDATE_AFTER, DELETE"))
    };
    let mut words: Vec<(RowKind, String)> = Vec::new();

    for (keys, value) in pairs {
        for key in keys.split(',').map(str::trim) {
            let (kind, word) = match direction {
                ChangelogDirection::To => (kind(key)?, value.as_str()),
                ChangelogDirection::From => (kind(value.trim())?, key),
            };
            let is_taken = |known: &(RowKind, String)| match direction {
                ChangelogDirection::To => known.0 == kind,
                ChangelogDirection::From => known.1 == word,
            };
            if words.iter().any(is_taken) {
                return Err(PlannerError::new(
                    format!("'{key}' occurs twice among the operations in op_mapping"),
                    span,
                ));
            }
            words.push((kind, word.to_owned()));
        }
    }
    Ok(words)
}
