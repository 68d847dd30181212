//! Converts errors of DataFusion and sqlparser to planner errors: one sentence in Flink's terms, with line and column
//! where these are known.

use super::arrow_names::reword_arrow_names;
use super::error::{PlannerError, SqlSpan, suggest_similar_name};
use super::limits;
use super::rewordings::reword_known_mistake;
use datafusion_common::{Column, DataFusionError, SchemaError};
use datafusion_expr::Expr;
use datafusion_sql::sqlparser::parser::ParserError;
use ef_proto::function::Builtin;
use std::collections::HashSet;

fn convert_datafusion_span(span: &datafusion_common::Span) -> SqlSpan {
    SqlSpan { line: span.start.line, column: span.start.column, end_line: span.end.line, end_column: span.end.column }
}

/// Converts a DataFusion error. `fallback_span` is reported as the position if the error has none.
pub fn convert_datafusion_error(error: DataFusionError, fallback_span: SqlSpan) -> PlannerError {
    let diagnostic_span =
        error.diagnostic().and_then(|diagnostic| diagnostic.span.as_ref().map(convert_datafusion_span));
    let mut converted = translate_error(&error);
    // Prefer the error's own position, then that of DataFusion's diagnostic (with its width), then the fallback.
    if !converted.has_position()
        && let Some(span) = diagnostic_span
    {
        converted.width = PlannerError::new("", span).width;
        converted = converted.with_fallback_span(span);
    }
    converted.with_fallback_span(fallback_span)
}

fn translate_error(error: &DataFusionError) -> PlannerError {
    match error {
        DataFusionError::External(inner) => match inner.downcast_ref::<PlannerError>() {
            Some(error) => error.clone(),
            None => PlannerError::new(inner.to_string(), SqlSpan::UNKNOWN),
        },
        DataFusionError::Context(_, inner) => translate_error(inner),
        DataFusionError::Diagnostic(_, inner) => translate_error(inner),
        DataFusionError::Shared(inner) => translate_error(inner),
        DataFusionError::Collection(errors) if !errors.is_empty() => translate_error(&errors[0]),
        DataFusionError::SchemaError(schema, _) => translate_schema_error(schema),
        DataFusionError::Plan(text) | DataFusionError::NotImplemented(text) | DataFusionError::Execution(text) => {
            translate_message(text)
        }
        DataFusionError::SQL(error, _) => convert_parser_error((**error).clone(), SqlSpan::UNKNOWN),
        other => translate_message(&other.strip_backtrace()),
    }
}

fn translate_schema_error(error: &SchemaError) -> PlannerError {
    match error {
        SchemaError::FieldNotFound { field, valid_fields } => {
            let field_span = field.spans().first().map_or(SqlSpan::UNKNOWN, |span| convert_datafusion_span(&span));
            PlannerError::new(format!("column `{}` does not exist", field.flat_name()), field_span)
                .hint(suggest_column(field, valid_fields))
        }
        SchemaError::AmbiguousReference { field } => {
            let field_span = field.spans().first().map_or(SqlSpan::UNKNOWN, |span| convert_datafusion_span(&span));
            PlannerError::new(format!("column `{}` is ambiguous", field.name), field_span)
                .hint("accepted: the column name qualified with its table, as in a.id")
        }
        SchemaError::DuplicateQualifiedField { qualifier, name } => {
            PlannerError::new(format!("column `{name}` appears twice in `{qualifier}`"), SqlSpan::UNKNOWN)
                .hint("accepted: an alias for each use of a table, as in t AS a JOIN t AS b, or for the column")
        }
        SchemaError::DuplicateUnqualifiedField { name } => {
            PlannerError::new(format!("column `{name}` appears twice"), SqlSpan::UNKNOWN)
                .hint("accepted: an alias, as in id AS id2")
        }
    }
}

fn suggest_column(missing: &Column, known: &[Column]) -> String {
    if known.is_empty() {
        return "no table is read here; accepted: a constant, or a column of a table after FROM".into();
    }
    if let Some(namesake) = known.iter().find(|column| column.name == missing.name) {
        // The path of a file would need quotes as a qualifier.
        let is_of_file = namesake.relation.as_ref().is_some_and(|table| table.table().contains(['.', '/']));
        return format!("did you mean `{}`?", if is_of_file { namesake.name.clone() } else { namesake.flat_name() });
    }
    if matches!(missing.name.as_str(), "window_start" | "window_end" | "window_time") {
        return "accepted: FROM TABLE(TUMBLE(TABLE t, DESCRIPTOR(ts), INTERVAL '1' MINUTE)), which adds it".into();
    }

    // DataFusion lists a selected column twice, and also the names that it has generated.
    let mut seen = HashSet::new();
    let names = known.iter().map(|column| column.name.as_str());
    suggest_similar_name(&missing.name, names.filter(|name| !name.starts_with("EXPR$") && seen.insert(*name)))
}

/// Rewords DataFusion's error about wrong argument types, using Flink's type names. It has one of two forms:
///
/// - `… given name and argument types 'upper(Int32)'. …`
/// - `… to satisfy a call to 'upper' function: coercion from Int32 to the signature …`
///
/// Both become `UPPER does not take (INT)`. Returns None for any other message.
fn reword_argument_type_error(message: &str) -> Option<String> {
    let (function, arrow_types) = if let Some((_, call)) = message.split_once("given name and argument types '") {
        let (signature, _) = call.split_once("'.")?;
        signature.strip_suffix(')')?.split_once('(')?
    } else {
        let (_, call) = message.split_once("to satisfy a call to '")?;
        let (function, rest) = call.split_once("' function: coercion from ")?;
        let (arrow_types, _) = rest.split_once(" to the signature")?;
        (function, arrow_types)
    };

    Some(format!("{} does not take ({})", flink_function_name(function), reword_arrow_names(arrow_types)))
}

fn text_before_quote(text: &str) -> &str {
    text.split('"').next().unwrap_or(text)
}

/// Reduces a DataFusion error message to its first line, without prefixes, and with Flink's function names.
fn translate_message(text: &str) -> PlannerError {
    let text = extract_innermost_message(text);
    if let Some(error) = reword_known_mistake(text) {
        return error;
    }
    if let Some(message) = reword_argument_type_error(text) {
        return PlannerError::new(message, SqlSpan::UNKNOWN)
            .hint("accepted: the arguments in docs/reference/sql-functions.md; CAST(… AS type) converts one");
    }
    if let Some(message) = reword_query_error(text) {
        return PlannerError::new(message, SqlSpan::UNKNOWN);
    }

    let words: Vec<String> = text.split(' ').map(replace_internal_function_name).collect();
    let message = reword_arrow_names(words.join(" ").trim_end_matches('.'));
    PlannerError::new(lowercase_first_letter(&message), SqlSpan::UNKNOWN)
}

fn extract_innermost_message(text: &str) -> &str {
    let mut text = text.lines().next().unwrap_or_default().trim();
    // DataFusion wraps errors from EdgeFlow's argument checks in its own message. Extract the original text.
    if let Some((_, original)) = text.split_once("user-defined coercion failed with: ") {
        text = original.split(" No function matches").next().unwrap_or(original);
    }

    for prefix in [
        "Execution error: ",
        "Error during planning: ",
        "This feature is not implemented: ",
        "Internal error: ",
        "Schema error: ",
        "Arrow error: ",
        "Cast error: ",
        "Parser error: ",
        "Invalid argument error: ",
    ] {
        text = text.strip_prefix(prefix).unwrap_or(text);
    }
    text
}

/// Rewords the errors about an unsupported join, a duplicate column and a missing field. None for any other.
fn reword_query_error(text: &str) -> Option<String> {
    if let Some((kind, _)) = text.strip_prefix("Unsupported JOIN operator ").and_then(|join| join.split_once('(')) {
        return Some(format!("{} JOIN is not supported; write WHERE EXISTS or NOT EXISTS", kind.to_uppercase()));
    }
    if let Some(name) = text.strip_prefix("Projections require unique expression names but the expression \"") {
        return Some(format!(
            "column `{}` appears twice; give one of the two an alias, as in id AS id2",
            text_before_quote(name)
        ));
    }
    if let Some(names) = text.strip_prefix("could not parse compound identifier from [") {
        let path = names.trim_end_matches(']').replace("\", \"", ".").replace('"', "");
        return Some(format!("`{path}`: the column has no such field"));
    }
    None
}

/// Replaces a name such as `ef_round` in a word by the function's name in Flink.
fn replace_internal_function_name(word: &str) -> String {
    let Some(start) = word.find("ef_") else { return word.to_string() };
    let name: String = word[start..].chars().take_while(|c| c.is_ascii_alphanumeric() || *c == '_').collect();
    word.replacen(&name, &flink_function_name(&name), 1)
}

fn lowercase_first_letter(text: &str) -> String {
    let mut chars = text.chars();
    match (chars.next(), chars.next()) {
        // Lowercase the first letter, unless the message starts with an acronym.
        (Some(first), Some(second)) if second.is_lowercase() => {
            first.to_lowercase().collect::<String>() + &text[first.len_utf8()..]
        }
        _ => text.to_string(),
    }
}

/// Converts a sqlparser error, reading the position from its message: `Expected: x, found: y at Line: 3, Column: 14`.
pub fn convert_parser_error(error: ParserError, fallback_span: SqlSpan) -> PlannerError {
    let text = match error {
        ParserError::ParserError(text) | ParserError::TokenizerError(text) => text,
        ParserError::RecursionLimitExceeded => return limits::too_deep_error(fallback_span),
    };

    let (message, reported_span) = match text.rsplit_once(" at Line: ") {
        None => (text.as_str(), None),
        Some((message, position)) => (message, parse_line_and_column(position)),
    };
    let span = reported_span.filter(SqlSpan::is_known).unwrap_or(fallback_span);

    if message == "Expected an expression, found: FROM" {
        return PlannerError::new("a column is missing before FROM", span)
            .hint("accepted: no comma after the last column");
    }

    // Split sqlparser's "Expected: WHAT, found: TOKEN" into an error message and a hint on what is accepted.
    let Some((accepted, found)) = message.strip_prefix("Expected: ").and_then(|rest| rest.rsplit_once(", found: "))
    else {
        return PlannerError::new(message, span);
    };

    let is_at_end = found == "EOF";
    let message = if is_at_end { "the statement ends too early".into() } else { format!("unexpected `{found}`") };
    let mut error = PlannerError::new(message, span).hint(format!("accepted: {accepted}"));
    error.width = if is_at_end { 1 } else { found.chars().count() };
    error
}

/// Parses `3, Column: 14`.
fn parse_line_and_column(text: &str) -> Option<SqlSpan> {
    let (line, column) = text.split_once(", Column: ")?;
    Some(SqlSpan::at(line.trim().parse().ok()?, column.trim().parse().ok()?))
}

/// The SQL position of the first column in an expression.
pub fn first_column_span(expr: &Expr) -> SqlSpan {
    let columns = expr.column_refs().into_iter().filter_map(|column| column.spans().first());
    let first = columns.min_by_key(|span| (span.start.line, span.start.column));
    first.map_or(SqlSpan::UNKNOWN, |span| convert_datafusion_span(&span))
}

/// A function's name in Flink.
fn flink_function_name(name: &str) -> String {
    Builtin::by_name(name).map_or_else(|| name.to_uppercase(), Builtin::shown)
}

/// Converts a DataFusion error where no position is at hand.
pub fn to_planner_error(error: DataFusionError) -> PlannerError {
    convert_datafusion_error(error, SqlSpan::UNKNOWN)
}
