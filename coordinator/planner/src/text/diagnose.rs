//! Converts errors of DataFusion and sqlparser to planner errors: one sentence in Flink's terms, with line and column
//! where these are known.

use super::error::{PlannerError, SqlSpan, near};
use super::limits;
use datafusion_common::{DataFusionError, SchemaError};
use datafusion_expr::Expr;
use datafusion_sql::sqlparser::parser::ParserError;
use ef_proto::function::Builtin;

fn from_span(span: &datafusion_common::Span) -> SqlSpan {
    SqlSpan { line: span.start.line, column: span.start.column, end_line: span.end.line, end_column: span.end.column }
}

/// Converts a DataFusion error. `statement` is reported as the position if the error has none.
pub fn from_datafusion(error: DataFusionError, statement: SqlSpan) -> PlannerError {
    let place = error.diagnostic().and_then(|diagnostic| diagnostic.span.as_ref().map(from_span));
    let mut planned = translate(&error);
    if let (0, Some(place)) = (planned.line, place) {
        planned.width = PlannerError::new("", place).width;
        planned = planned.or_at(place);
    }
    planned.or_at(statement)
}

fn translate(error: &DataFusionError) -> PlannerError {
    match error {
        DataFusionError::External(inner) => match inner.downcast_ref::<PlannerError>() {
            Some(error) => error.clone(),
            None => PlannerError::new(inner.to_string(), SqlSpan::UNKNOWN),
        },
        DataFusionError::Context(_, inner) => translate(inner),
        DataFusionError::Diagnostic(_, inner) => translate(inner),
        DataFusionError::Shared(inner) => translate(inner),
        DataFusionError::Collection(errors) if !errors.is_empty() => translate(&errors[0]),
        DataFusionError::SchemaError(schema, _) => translate_schema(schema),
        DataFusionError::Plan(text) | DataFusionError::NotImplemented(text) | DataFusionError::Execution(text) => {
            PlannerError::new(sentence(text), SqlSpan::UNKNOWN)
        }
        DataFusionError::SQL(error, _) => from_parser((**error).clone(), SqlSpan::UNKNOWN),
        other => PlannerError::new(sentence(&other.strip_backtrace()), SqlSpan::UNKNOWN),
    }
}

fn translate_schema(error: &SchemaError) -> PlannerError {
    match error {
        SchemaError::FieldNotFound { field, valid_fields } => {
            let place = field.spans().first().map_or(SqlSpan::UNKNOWN, |span| from_span(&span));
            let known: Vec<&str> = valid_fields.iter().map(|column| column.name.as_str()).collect();
            PlannerError::new(format!("column `{}` does not exist", field.flat_name()), place)
                .hint(near(&field.name, known))
        }
        SchemaError::AmbiguousReference { field } => {
            let place = field.spans().first().map_or(SqlSpan::UNKNOWN, |span| from_span(&span));
            PlannerError::new(format!("column `{}` is ambiguous", field.name), place)
                .hint("accepted: the column name qualified with its table, as in a.id")
        }
        SchemaError::DuplicateQualifiedField { name, .. } | SchemaError::DuplicateUnqualifiedField { name } => {
            PlannerError::new(format!("column `{name}` appears twice"), SqlSpan::UNKNOWN)
                .hint("accepted: an alias, as in id AS id2")
        }
    }
}

/// Rewords DataFusion's error about wrong argument types, using Flink's type names.
fn refused_call(text: &str) -> Option<String> {
    let (name, found) = if let Some((_, call)) = text.split_once("given name and argument types '") {
        call.split_once("'.")?.0.strip_suffix(')')?.split_once('(')?
    } else {
        let (_, call) = text.split_once("to satisfy a call to '")?;
        let (name, rest) = call.split_once("' function: coercion from ")?;
        (name, rest.split_once(" to the signature")?.0)
    };

    let ty = |name: &str| {
        let ours = [
            ("Utf8", "STRING"),
            ("Boolean", "BOOLEAN"),
            ("Int8", "TINYINT"),
            ("Int16", "SMALLINT"),
            ("Int32", "INT"),
            ("Int64", "BIGINT"),
            ("Float32", "FLOAT"),
            ("Float64", "DOUBLE"),
            ("Binary", "BYTES"),
            ("Date32", "DATE"),
            ("Time32(ms)", "TIME"),
            ("Timestamp(ms)", "TIMESTAMP(3)"),
            ("Timestamp(µs)", "TIMESTAMP(6)"),
            ("Timestamp(ns)", "TIMESTAMP(9)"),
        ];
        ours.iter().find(|(theirs, _)| *theirs == name).map_or(name.to_string(), |(_, ours)| ours.to_string())
    };

    let found: Vec<String> = found.split(", ").map(ty).collect();
    Some(format!("{} does not take ({})", flink_name(name), found.join(", ")))
}

fn until_quote(text: &str) -> &str {
    text.split('"').next().unwrap_or(text)
}

/// Reduces a DataFusion error message to its first line, without prefixes, and with Flink's function names.
fn sentence(text: &str) -> String {
    let mut text = text.lines().next().unwrap_or_default().trim();
    // DataFusion wraps errors from EdgeFlow's argument checks in its own message. Extract the original text.
    if let Some((_, ours)) = text.split_once("user-defined coercion failed with: ") {
        text = ours.split(" No function matches").next().unwrap_or(ours);
    }

    for prefix in [
        "Execution error: ",
        "Error during planning: ",
        "This feature is not implemented: ",
        "Internal error: ",
        "Schema error: ",
        "Arrow error: ",
        "Cast error: ",
    ] {
        text = text.strip_prefix(prefix).unwrap_or(text);
    }

    if let Some(refused) = refused_call(text) {
        return refused;
    }
    if let Some((kind, _)) = text.strip_prefix("Unsupported JOIN operator ").and_then(|join| join.split_once('(')) {
        return format!("{} JOIN is not supported; write WHERE EXISTS or NOT EXISTS", kind.to_uppercase());
    }
    if let Some(name) = text.strip_prefix("Projections require unique expression names but the expression \"") {
        return format!("column `{}` appears twice; give one of the two an alias, as in id AS id2", until_quote(name));
    }
    if let Some(names) = text.strip_prefix("could not parse compound identifier from [") {
        let path = names.trim_end_matches(']').replace("\", \"", ".").replace('"', "");
        return format!("`{path}`: the column has no such field");
    }

    let mut words: Vec<String> = Vec::new();
    for word in text.split(' ') {
        let at = word.find("ef_");
        words.push(match at {
            Some(at) => {
                let name: String = word[at..].chars().take_while(|c| c.is_ascii_alphanumeric() || *c == '_').collect();
                word.replacen(&name, &flink_name(&name), 1)
            }
            None => word.to_string(),
        });
    }

    let text = words.join(" ");
    let text = text.trim_end_matches('.');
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
pub fn from_parser(error: ParserError, at: SqlSpan) -> PlannerError {
    let text = match error {
        ParserError::ParserError(text) | ParserError::TokenizerError(text) => text,
        ParserError::RecursionLimitExceeded => return limits::too_deep(at),
    };

    let (message, place) = match text.rsplit_once(" at Line: ") {
        None => (text.as_str(), None),
        Some((message, place)) => {
            let place = place
                .split_once(", Column: ")
                .and_then(|(line, column)| Some(SqlSpan::at(line.trim().parse().ok()?, column.trim().parse().ok()?)));
            (message, place)
        }
    };

    let place = place.filter(SqlSpan::is_known);
    // Split sqlparser's "Expected: WHAT, found: TOKEN" into an error message and a hint on what is accepted.
    let split = message.strip_prefix("Expected: ").and_then(|rest| rest.rsplit_once(", found: "));
    match split {
        Some((accepted, found)) => {
            let end = found == "EOF";
            let message = if end { "the statement ends too early".into() } else { format!("unexpected `{found}`") };
            let mut error = PlannerError::new(message, place.unwrap_or(at)).hint(format!("accepted: {accepted}"));
            error.width = if end { 1 } else { found.chars().count() };
            error
        }
        None => PlannerError::new(message.to_string(), place.unwrap_or(at)),
    }
}

/// The SQL position of the first column in an expression.
pub fn span_of(expr: &Expr) -> SqlSpan {
    let columns = expr.column_refs().into_iter().filter_map(|column| column.spans().first());
    let first = columns.min_by_key(|span| (span.start.line, span.start.column));
    first.map_or(SqlSpan::UNKNOWN, |span| from_span(&span))
}

/// A function's name in Flink.
fn flink_name(name: &str) -> String {
    Builtin::by_name(name).map_or_else(|| name.to_uppercase(), Builtin::shown)
}

pub fn datafusion(error: DataFusionError) -> PlannerError {
    PlannerError::new(error.strip_backtrace(), SqlSpan::UNKNOWN)
}
