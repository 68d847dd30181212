//! Calls of process table functions in FROM: `f(TABLE t PARTITION BY k ORDER BY ts, …)` becomes a [`TableCall`].

use super::pattern::ParsedTieBreak;
use super::rewriter::{QueryRewriter, try_visit};
use super::table::{
    find_nested_key, identifier_parts, match_arguments_to_parameters, parse_descriptor, parse_string,
    parse_table_argument, parse_table_order,
};
use super::table_call::{ParsedProcessCall, TableCall};
use crate::logical::udf::CatalogFunction;
use crate::logical::udf_signature::ProcessSignature;
use crate::statement::tokens::TABLE_ARGUMENT;
use crate::text::build::as_unnamed_argument;
use crate::text::error::{PlannerError, SqlSpan};
use crate::text::token::to_sql_span;
use datafusion_sql::sqlparser::ast::{
    Expr, Function, FunctionArg, FunctionArgExpr, FunctionArgumentClause, FunctionArguments, Ident, OrderByExpr,
    Spanned, TableFactor,
};
use ef_proto::schema::DataType;

const UID_CHARS_MAX: usize = 128;

impl QueryRewriter<'_> {
    /// Replaces a call of a process table function by a placeholder. Returns whether `factor` was one.
    pub(super) fn extract_process_call(&mut self, factor: &mut TableFactor) -> Result<bool, PlannerError> {
        let (name, args, alias) = match &*factor {
            TableFactor::Table { name, args: Some(list), alias, with_ordinality: false, .. } => {
                (name, &list.args, alias)
            }
            TableFactor::TableFunction {
                expr: Expr::Function(Function { name, args: FunctionArguments::List(list), .. }),
                alias,
            } => (name, &list.args, alias),
            _ => return Ok(false),
        };
        let lowercase_name = name.to_string().trim_matches('`').to_lowercase();
        let Some(function) = self.user_functions.get(&lowercase_name).cloned() else { return Ok(false) };
        let Some(signature) = &function.process else { return Ok(false) };

        let span = to_sql_span(name.span());
        if args.iter().filter(|arg| is_table_argument(arg)).count() > 1 {
            return Err(PlannerError::new(format!("{} takes only one table", function.name), span)
                .hint("accepted: a view that combines the tables with UNION ALL or a broadcast join"));
        }

        let (mut call, mut process) = parse_process_call(&function, signature, args, span).map_err(|error| {
            explain_stray_column(args).unwrap_or(error).hint(format_usage(&function.name, signature))
        })?;
        try_visit(&mut call.input, self)?;
        for (argument, declared) in process.arguments.iter_mut().zip(&signature.arguments) {
            if declared.ty != DataType::Interval {
                try_visit(argument, self)?;
            }
        }

        call.process = Some(Box::new(process));
        *factor = self.register_table_call(call, alias.clone());
        Ok(true)
    }
}

/// In `PARTITION BY a, b`, the column `b` is parsed as the next argument, and the error would blame a later one.
fn explain_stray_column(args: &[FunctionArg]) -> Option<PlannerError> {
    let table_index = args.iter().position(is_table_argument)?;
    let Expr::Identifier(column) = as_unnamed_argument(args.get(table_index + 1)?)? else { return None };
    if column.value.eq_ignore_ascii_case("DEFAULT") {
        return None;
    }

    let message = format!(
        "`{}` is read as an argument; several columns after PARTITION BY or ORDER BY need parentheses",
        column.value
    );
    Some(PlannerError::new(message, to_sql_span(column.span)))
}

fn is_table_argument(arg: &FunctionArg) -> bool {
    let value = match arg {
        FunctionArg::Named { arg: FunctionArgExpr::Expr(value), .. } => Some(value),
        other => as_unnamed_argument(other),
    };
    matches!(value, Some(Expr::Function(function)) if function.name.to_string() == TABLE_ARGUMENT)
}

fn parse_process_call(
    function: &CatalogFunction,
    signature: &ProcessSignature,
    args: &[FunctionArg],
    span: SqlSpan,
) -> Result<(TableCall, ParsedProcessCall), PlannerError> {
    let name = &function.name;
    let parameters = signature.list_parameters();
    let mut slots = match_arguments_to_parameters(name, &parameters, args, span)?;
    let uid = slots.pop().flatten().map(parse_uid).transpose()?;
    let on_time = slots.pop().flatten().map(parse_on_time).transpose()?;

    let mut arguments = Vec::new();
    for (slot, parameter) in slots.into_iter().zip(parameters) {
        let Some((value, _)) = slot else {
            return Err(PlannerError::new(format!("{name} without its argument {parameter} is not allowed"), span));
        };
        arguments.push(value.clone());
    }

    let table = arguments.remove(0);
    let Some((input, partition_by)) = parse_table_argument(&table) else {
        return Err(PlannerError::new(
            format!("the first argument of {name} is not a table partitioned by columns"),
            span,
        ));
    };
    check_table_clauses(&table, span)?;

    let process = ParsedProcessCall {
        name: name.clone(),
        reference: function.reference.clone(),
        signature: signature.clone(),
        order_by: parse_table_order(&table).iter().map(parse_sort_column).collect::<Result<_, _>>()?,
        arguments,
        on_time,
        uid: uid.unwrap_or_else(|| name.to_lowercase()),
    };
    Ok((TableCall { partition_by, ..TableCall::new(&name.to_uppercase(), input, span) }, process))
}

/// Rejects what would be ignored: clauses such as LIMIT, and the `r` of a nested field `r.k`.
fn check_table_clauses(table: &Expr, span: SqlSpan) -> Result<(), PlannerError> {
    let Expr::Function(function) = table else { return Ok(()) };
    if let FunctionArguments::List(list) = &function.args
        && let Some(clause) = list.clauses.iter().find(|clause| !matches!(clause, FunctionArgumentClause::OrderBy(_)))
    {
        return Err(PlannerError::new(format!("`{clause}` is not allowed in a table argument"), span));
    }

    if let Some(column) = find_nested_key(table) {
        let message = format!("`{column}` is not a column of the table; select a nested field in a view first");
        return Err(PlannerError::new(message, to_sql_span(column.span())));
    }
    Ok(())
}

fn parse_uid((value, span): (&Expr, SqlSpan)) -> Result<String, PlannerError> {
    let uid = parse_string(value).unwrap_or_default();
    if (1..=UID_CHARS_MAX).contains(&uid.len()) && uid.chars().all(|c| c.is_ascii_alphanumeric() || "_-".contains(c)) {
        return Ok(uid);
    }
    Err(PlannerError::new(format!("uid must be a string of 1 to {UID_CHARS_MAX} letters, digits, `_` and `-`"), span))
}

fn parse_on_time((value, span): (&Expr, SqlSpan)) -> Result<Ident, PlannerError> {
    match parse_descriptor(value).as_deref() {
        Some([column]) => Ok(column.clone()),
        _ => Err(PlannerError::new(format!("on_time must be a DESCRIPTOR of one column, found `{value}`"), span)),
    }
}

fn parse_sort_column(order: &OrderByExpr) -> Result<ParsedTieBreak, PlannerError> {
    let Some(column) = identifier_parts(&order.expr).and_then(|mut parts| parts.pop()) else {
        let message = format!("ORDER BY of a table argument takes only columns, found `{}`", order.expr);
        return Err(PlannerError::new(message, to_sql_span(order.expr.span())));
    };

    let descending = order.options.asc == Some(false);
    Ok(ParsedTieBreak { column, descending, nulls_first: order.options.nulls_first.unwrap_or(!descending) })
}

fn format_usage(name: &str, signature: &ProcessSignature) -> String {
    let arguments: String =
        signature.arguments.iter().map(|field| format!(", {} => {}", field.name, field.ty)).collect();
    format!(
        "accepted: {name}({} => TABLE t [PARTITION BY key | (key, …)] [ORDER BY ts | (ts, …)]{arguments} [, on_time => \
         DESCRIPTOR(ts)] [, uid => 'name'])",
        signature.table_parameter
    )
}
