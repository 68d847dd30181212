//! Table functions in FROM: `f(TABLE t, …)` with positional or named arguments becomes a [`TableCall`].

use super::rewriter::{QueryRewriter, visit};
use super::table_call::{ArgumentValue, TableCall, TableCallArgument, named};
use crate::statement::table_functions::{ParameterKind, TABLE_FUNCTIONS, TableFunction};
use crate::statement::tokens::TABLE_ARGUMENT;
use crate::text::build::arguments;
use crate::text::error::{PlannerError, SqlSpan};
use crate::text::token::span;
use datafusion_sql::sqlparser::ast::{
    Expr, FunctionArg, FunctionArgExpr, FunctionArguments, Ident, ObjectName, Spanned, TableFactor,
};

impl QueryRewriter<'_> {
    /// Parses `f(TABLE t, …)` with positional or named arguments.
    pub fn table_call(&mut self, expr: &Expr) -> Result<TableCall, PlannerError> {
        let at = span(expr.span());
        let accepted = format!("accepted: TABLE(f(…)) where f is one of {}", TABLE_FUNCTIONS.join(", "));
        let Expr::Function(function) = expr else {
            return Err(
                PlannerError::new(format!("`TABLE({expr})` is not a call of a table function"), at).hint(accepted)
            );
        };

        let name = function.name.to_string().to_uppercase();
        let Some(shape) = TableFunction::of(&name) else {
            return Err(
                PlannerError::new(format!("table function `{}` does not exist", function.name), at).hint(accepted)
            );
        };

        let wrong = |message: String, at: SqlSpan| Err(PlannerError::new(message, at).hint(shape.usage));
        let FunctionArguments::List(list) = &function.args else {
            return wrong(format!("{name} without arguments"), at);
        };

        let mut slots: Vec<Option<&Expr>> = vec![None; shape.parameters.len()];
        let mut given_at = vec![at; slots.len()];
        for (i, arg) in list.args.iter().enumerate() {
            let (slot, value) = match arg {
                FunctionArg::Named { name: parameter, arg: FunctionArgExpr::Expr(value), .. } => {
                    let slot =
                        shape.parameters.iter().position(|(known, _)| parameter.value.eq_ignore_ascii_case(known));
                    match slot {
                        Some(slot) => (slot, value),
                        None => {
                            return wrong(format!("{name} has no parameter {}", parameter.value), span(parameter.span));
                        }
                    }
                }
                // A learner without a label has one DESCRIPTOR less before its CONFIG.
                FunctionArg::Unnamed(FunctionArgExpr::Expr(value))
                    if name == "ML_LEARN" && i == 3 && words(value).is_some() =>
                {
                    (4, value)
                }
                FunctionArg::Unnamed(FunctionArgExpr::Expr(value)) => (i, value),
                other => return wrong(format!("unexpected argument `{other}` of {name}"), span(other.span())),
            };

            let value_at = span(value.span());
            let value_at = if value_at.is_known() { value_at } else { at };
            match slots.get_mut(slot) {
                None => return wrong(format!("{name} with {} arguments is not supported", list.args.len()), value_at),
                Some(taken) if taken.is_some() => {
                    return wrong(format!("an argument of {name} is given twice"), value_at);
                }
                Some(slot) => *slot = Some(value),
            }
            given_at[slot] = value_at;
        }

        let mut call = TableCall::new(&name, named(ObjectName(vec![]), None), at);
        for ((parameter, kind), (value, at)) in shape.parameters.iter().zip(slots.into_iter().zip(given_at)) {
            let Some(value) = value else {
                if kind.is_optional() {
                    continue;
                }
                return wrong(format!("{name} without its argument {parameter} is not allowed"), at);
            };

            let value = match kind {
                ParameterKind::Table | ParameterKind::KeyedTable => {
                    let Some((input, partition_by)) = table_argument(value) else {
                        return wrong(format!("`{value}` is not a table"), at);
                    };
                    (call.input, call.partition_by) = (input, partition_by);
                    visit(&mut call.input, self)?;
                    continue;
                }
                ParameterKind::Descriptor | ParameterKind::OptionalDescriptor => match descriptor(value) {
                    Some(columns) => ArgumentValue::Descriptor(columns),
                    None => return wrong(format!("`{value}` is not a DESCRIPTOR"), at),
                },
                ParameterKind::Model => match value {
                    Expr::Identifier(ident) => ArgumentValue::Model(ident.value.clone()),
                    _ => return wrong(format!("`{value}` is not a model"), at),
                },
                ParameterKind::OptionalText => match text(value) {
                    Some(text) => ArgumentValue::Text(text),
                    None => return wrong(format!("`{value}` is not a string in single quotes"), at),
                },
                ParameterKind::TextOrDescriptor => {
                    match text(value)
                        .map(ArgumentValue::Text)
                        .or_else(|| descriptor(value).map(ArgumentValue::Descriptor))
                    {
                        Some(value) => value,
                        None => {
                            return wrong(
                                format!("`{value}` is neither a string in single quotes nor a DESCRIPTOR"),
                                at,
                            );
                        }
                    }
                }
                ParameterKind::OptionalWords => match words(value) {
                    Some(words) => ArgumentValue::Words(words),
                    None => return wrong(format!("`{value}` is not a MAP of strings"), at),
                },
                ParameterKind::Number(read) | ParameterKind::OptionalNumber(read) => match read(value) {
                    Ok(number) => ArgumentValue::Number(number),
                    Err(message) => match crate::text::interval::months(value) {
                        Some(months) if matches!(name.as_str(), "TUMBLE" | "HOP" | "CUMULATE") => {
                            ArgumentValue::Months(months)
                        }
                        _ => return wrong(message, at),
                    },
                },
            };
            call.args.push(TableCallArgument { parameter, value, span: at });
        }

        if !call.partition_by.is_empty() && name.ends_with("_CHANGELOG") {
            return wrong(format!("PARTITION BY in {name} is not supported"), at);
        }

        let is_keyed = shape.parameters.iter().any(|(_, kind)| matches!(kind, ParameterKind::KeyedTable));
        if !call.partition_by.is_empty() && !is_keyed {
            return Err(PlannerError::new(format!("PARTITION BY in {name} is not supported"), at).hint(
                "accepted: GROUP BY over the window; only SESSION, RESAMPLE, TRACK, CROSSINGS, ML_LEARN, ML_CHANGE and ML_RECOMMEND take \
                 PARTITION BY",
            ));
        }
        Ok(call)
    }
}

/// Parses the table argument of a table function: a name, a subquery, or `TABLE_ARGUMENT(t, k…)`, which the tokenizer
/// substitutes for `TABLE t PARTITION BY k`.
fn table_argument(value: &Expr) -> Option<(TableFactor, Vec<Ident>)> {
    let path = |expr: &Expr| match expr {
        Expr::Identifier(ident) => Some(vec![ident.clone()]),
        Expr::CompoundIdentifier(parts) => Some(parts.clone()),
        _ => None,
    };

    match value {
        Expr::Function(function) if function.name.to_string() == TABLE_ARGUMENT => {
            let args = arguments(function)?;
            let (table, keys) = args.split_first()?;
            let partition_by = keys.iter().map(|key| path(key)?.pop()).collect::<Option<_>>()?;
            Some((table_argument(table)?.0, partition_by))
        }
        Expr::Subquery(query) => {
            Some((TableFactor::Derived { lateral: false, subquery: query.clone(), alias: None, sample: None }, vec![]))
        }
        other => Some((named(path(other)?.into(), None), vec![])),
    }
}

/// Parses `DESCRIPTOR(column, …)`.
fn descriptor(value: &Expr) -> Option<Vec<Ident>> {
    let Expr::Function(function) = value else { return None };
    if !function.name.to_string().eq_ignore_ascii_case("DESCRIPTOR") {
        return None;
    }
    let columns = arguments(function)?.into_iter().map(|arg| match arg {
        Expr::Identifier(ident) => Some(ident),
        _ => None,
    });
    columns.collect::<Option<Vec<_>>>().filter(|columns| !columns.is_empty())
}

fn text(value: &Expr) -> Option<String> {
    if let Expr::Value(text) = value { text.value.clone().into_string() } else { None }
}

/// Parses `MAP['key', 'value', …]`.
fn words(value: &Expr) -> Option<Vec<(String, String)>> {
    let Expr::Function(function) = value else { return None };
    let texts = arguments(function)?.iter().map(text).collect::<Option<Vec<String>>>()?;
    let is_map = function.name.to_string().eq_ignore_ascii_case("MAP") && !texts.is_empty() && texts.len() % 2 == 0;
    is_map.then(|| texts.chunks(2).map(|pair| (pair[0].clone(), pair[1].clone())).collect())
}
