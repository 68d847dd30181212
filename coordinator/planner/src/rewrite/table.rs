//! Table functions in FROM: `f(TABLE t, …)` with positional or named arguments becomes a [`TableCall`].

use super::rewriter::{QueryRewriter, try_visit};
use super::table_call::{ArgumentValue, TableCall, TableCallArgument, table_factor_from_name};
use crate::statement::table_functions::{ParameterKind, TABLE_FUNCTIONS, TableFunction};
use crate::statement::tokens::TABLE_ARGUMENT;
use crate::text::build::unnamed_arguments;
use crate::text::error::{PlannerError, SqlSpan};
use crate::text::interval;
use crate::text::token::to_sql_span;
use datafusion_sql::sqlparser::ast::{
    Expr, FunctionArg, FunctionArgExpr, FunctionArgumentClause, FunctionArguments, Ident, ObjectName, OrderByExpr,
    Spanned, TableFactor,
};

/// The index of CONFIG among the parameters of `ML_LEARN`, after the table, the model, the label and the inputs.
const ML_LEARN_CONFIG_SLOT: usize = 4;

impl QueryRewriter<'_> {
    /// Parses `f(TABLE t, …)` with positional or named arguments.
    pub fn parse_table_call(&mut self, expr: &Expr) -> Result<TableCall, PlannerError> {
        let span = to_sql_span(expr.span());
        let accepted = format!("accepted: TABLE(f(…)) where f is one of {}", TABLE_FUNCTIONS.join(", "));
        let Expr::Function(function) = expr else {
            let message = format!("`TABLE({expr})` is not a call of a table function");
            return Err(PlannerError::new(message, span).hint(accepted));
        };

        let name = function.name.to_string().to_uppercase();
        let Some(signature) = TableFunction::by_name(&name) else {
            let message = format!("table function `{}` does not exist", function.name);
            return Err(PlannerError::new(message, span).hint(accepted));
        };
        let FunctionArguments::List(list) = &function.args else {
            return Err(usage_error(signature, format!("{name} without arguments"), span));
        };

        let parameters: Vec<&str> = signature.parameters.iter().map(|(name, _)| *name).collect();
        let slots = match_arguments_to_parameters(&name, &parameters, &list.args, span)
            .map_err(|error| error.hint(signature.usage))?;
        // The input is a nameless table until the loop reaches the table argument.
        let mut call = TableCall::new(&name, table_factor_from_name(ObjectName(vec![]), None), span);
        for ((parameter, kind), slot) in signature.parameters.iter().zip(slots) {
            let Some((value, value_span)) = slot else {
                if kind.is_optional() {
                    continue;
                }
                let message = format!("{name} without its argument {parameter} is not allowed");
                return Err(usage_error(signature, message, span));
            };

            if matches!(kind, ParameterKind::Table | ParameterKind::KeyedTable)
                && let Some((input, partition_by)) = parse_table_argument(value)
            {
                if !parse_table_order(value).is_empty() {
                    return Err(usage_error(signature, format!("ORDER BY in {name} is not supported"), value_span));
                }

                self.name_spans.notices.extend(warn_of_nested_key(value));
                call.input = input;
                call.partition_by = partition_by;
                try_visit(&mut call.input, self)?;
            } else {
                let value = parse_argument_value(&name, *kind, value)
                    .map_err(|message| usage_error(signature, message, value_span))?;
                call.args.push(TableCallArgument { parameter, value, span: value_span });
            }
        }

        if !call.partition_by.is_empty() {
            check_accepts_partition_by(signature, span)?;
        }
        Ok(call)
    }
}

/// For each parameter of the function, returns its argument and that argument's position, if the call has one.
pub(super) fn match_arguments_to_parameters<'a>(
    name: &str,
    parameters: &[&str],
    args: &'a [FunctionArg],
    call_span: SqlSpan,
) -> Result<Vec<Option<(&'a Expr, SqlSpan)>>, PlannerError> {
    let mut slots = vec![None; parameters.len()];
    for (position, arg) in args.iter().enumerate() {
        let (slot, value) = match arg {
            FunctionArg::Named { name: parameter, arg: FunctionArgExpr::Expr(value), .. } => {
                let Some(slot) = parameters.iter().position(|known| parameter.value.eq_ignore_ascii_case(known)) else {
                    let message = format!("{name} has no parameter {}", parameter.value);
                    return Err(PlannerError::new(message, to_sql_span(parameter.span)));
                };
                (slot, value)
            }
            // ML_LEARN may omit `DESCRIPTOR(label)`. Its CONFIG map then comes one position early.
            FunctionArg::Unnamed(FunctionArgExpr::Expr(value))
                if name == "ML_LEARN" && position == ML_LEARN_CONFIG_SLOT - 1 && parse_string_map(value).is_some() =>
            {
                (ML_LEARN_CONFIG_SLOT, value)
            }
            FunctionArg::Unnamed(FunctionArgExpr::Expr(value)) => (position, value),
            other => {
                let message = format!("unexpected argument `{other}` of {name}");
                return Err(PlannerError::new(message, to_sql_span(other.span())));
            }
        };

        let parsed_span = to_sql_span(value.span());
        let value_span = if parsed_span.is_known() { parsed_span } else { call_span };
        if slot >= slots.len() {
            let message = format!("{name} with {} arguments is not supported", args.len());
            return Err(PlannerError::new(message, value_span));
        }
        if slots[slot].replace((value, value_span)).is_some() {
            return Err(PlannerError::new(format!("an argument of {name} is given twice"), value_span));
        }
    }
    Ok(slots)
}

/// Parses an argument that is not a table.
fn parse_argument_value(function: &str, kind: ParameterKind, value: &Expr) -> Result<ArgumentValue, String> {
    match kind {
        ParameterKind::Table | ParameterKind::KeyedTable => Err(format!("`{value}` is not a table")),
        ParameterKind::Descriptor | ParameterKind::OptionalDescriptor => parse_descriptor(value)
            .map(ArgumentValue::Descriptor)
            .ok_or_else(|| format!("`{value}` is not a DESCRIPTOR")),
        ParameterKind::Model => match value {
            Expr::Identifier(ident) => Ok(ArgumentValue::Model(ident.value.clone())),
            _ => Err(format!("`{value}` is not a model")),
        },
        ParameterKind::OptionalText => parse_string(value)
            .map(ArgumentValue::Text)
            .ok_or_else(|| format!("`{value}` is not a string in single quotes")),
        ParameterKind::TextOrDescriptor => parse_string(value)
            .map(ArgumentValue::Text)
            .or_else(|| parse_descriptor(value).map(ArgumentValue::Descriptor))
            .ok_or_else(|| format!("`{value}` is neither a string in single quotes nor a DESCRIPTOR")),
        ParameterKind::OptionalStringMap => parse_string_map(value)
            .map(ArgumentValue::StringMap)
            .ok_or_else(|| format!("`{value}` is not a MAP of strings")),
        ParameterKind::Number(parse) | ParameterKind::OptionalNumber(parse) => match parse(value) {
            Ok(number) => Ok(ArgumentValue::Number(number)),
            Err(message) => match interval::parse_interval_months(value) {
                Some(months) if matches!(function, "TUMBLE" | "HOP" | "CUMULATE") => Ok(ArgumentValue::Months(months)),
                _ => Err(message),
            },
        },
    }
}

fn check_accepts_partition_by(signature: &TableFunction, span: SqlSpan) -> Result<(), PlannerError> {
    if signature.parameters.iter().any(|(_, kind)| matches!(kind, ParameterKind::KeyedTable)) {
        return Ok(());
    }

    let message = format!("PARTITION BY in {} is not supported", signature.name);
    if signature.name.ends_with("_CHANGELOG") {
        return Err(usage_error(signature, message, span));
    }
    Err(PlannerError::new(message, span).hint(
        "accepted: GROUP BY over the window; only SESSION, RESAMPLE, TRACK, CROSSINGS, ML_LEARN, ML_CHANGE and \
         ML_RECOMMEND take PARTITION BY",
    ))
}

fn usage_error(signature: &TableFunction, message: String, span: SqlSpan) -> PlannerError {
    PlannerError::new(message, span).hint(signature.usage)
}

/// Parses the table argument of a table function: a name, a subquery, or `TABLE_ARGUMENT(t, k…)`, which the tokenizer
/// substitutes for `TABLE t PARTITION BY k`.
pub(super) fn parse_table_argument(value: &Expr) -> Option<(TableFactor, Vec<Ident>)> {
    match value {
        Expr::Function(function) if function.name.to_string() == TABLE_ARGUMENT => {
            let args = unnamed_arguments(function)?;
            let (table, keys) = args.split_first()?;
            let partition_by = keys.iter().map(|key| identifier_parts(key)?.pop()).collect::<Option<_>>()?;
            let (input, _) = parse_table_argument(table)?;
            Some((input, partition_by))
        }
        Expr::Subquery(query) => {
            Some((TableFactor::Derived { lateral: false, subquery: query.clone(), alias: None, sample: None }, vec![]))
        }
        other => Some((table_factor_from_name(identifier_parts(other)?.into(), None), vec![])),
    }
}

/// The first PARTITION BY or ORDER BY key of a table argument that is qualified by something other than the table.
pub(super) fn find_nested_key(table: &Expr) -> Option<Expr> {
    let Expr::Function(function) = table else { return None };
    let arguments = unnamed_arguments(function).unwrap_or_default();
    let table_name = arguments.first().and_then(identifier_parts).and_then(|mut parts| parts.pop());

    let sort_columns = parse_table_order(table).iter().map(|order| &order.expr);
    for column in arguments.iter().skip(1).chain(sort_columns) {
        if let Expr::CompoundIdentifier(parts) = column
            && let [.., qualifier, _] = parts.as_slice()
            && table_name.as_ref().is_none_or(|name| !name.value.eq_ignore_ascii_case(&qualifier.value))
        {
            return Some(column.clone());
        }
    }
    None
}

/// Released SQL may have such a key in a built-in function, and its state is keyed by the column, so it is no error.
fn warn_of_nested_key(table: &Expr) -> Option<String> {
    let key = find_nested_key(table)?;
    let column = identifier_parts(&key)?.pop()?;
    Some(format!(
        "line {}: PARTITION BY `{key}` uses the table's column `{}`; select a nested field in a view first",
        column.span.start.line, column.value
    ))
}

/// The ORDER BY of a table argument.
pub(super) fn parse_table_order(value: &Expr) -> &[OrderByExpr] {
    let Expr::Function(function) = value else { return &[] };
    let FunctionArguments::List(list) = &function.args else { return &[] };
    match list.clauses.first() {
        Some(FunctionArgumentClause::OrderBy(order)) => order,
        _ => &[],
    }
}

pub(super) fn identifier_parts(expr: &Expr) -> Option<Vec<Ident>> {
    match expr {
        Expr::Identifier(ident) => Some(vec![ident.clone()]),
        Expr::CompoundIdentifier(parts) => Some(parts.clone()),
        _ => None,
    }
}

/// Parses `DESCRIPTOR(column, …)`.
pub(super) fn parse_descriptor(value: &Expr) -> Option<Vec<Ident>> {
    let Expr::Function(function) = value else { return None };
    if !function.name.to_string().eq_ignore_ascii_case("DESCRIPTOR") {
        return None;
    }
    let columns = unnamed_arguments(function)?.into_iter().map(|arg| match arg {
        Expr::Identifier(ident) => Some(ident),
        _ => None,
    });
    columns.collect::<Option<Vec<_>>>().filter(|columns| !columns.is_empty())
}

pub(super) fn parse_string(value: &Expr) -> Option<String> {
    if let Expr::Value(text) = value { text.value.clone().into_string() } else { None }
}

/// Parses `MAP['key', 'value', …]`.
fn parse_string_map(value: &Expr) -> Option<Vec<(String, String)>> {
    let Expr::Function(function) = value else { return None };
    let strings = unnamed_arguments(function)?.iter().map(parse_string).collect::<Option<Vec<String>>>()?;
    let is_map = function.name.to_string().eq_ignore_ascii_case("MAP") && !strings.is_empty() && strings.len() % 2 == 0;
    is_map.then(|| strings.chunks(2).map(|pair| (pair[0].clone(), pair[1].clone())).collect())
}
