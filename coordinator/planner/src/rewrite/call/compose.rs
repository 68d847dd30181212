//! Functions that are composed of others: JSON_ARRAYAGG formats the result of ARRAY_AGG, PERCENTILE searches the counts
//! of COLLECT, and BITMAP_OR_CARDINALITY_AGG counts the bits of BITMAP_OR_AGG. So they support state, partial results
//! and retractions wherever the inner functions do.
//!
//! Names with spaces, such as `JSON_OBJECT VALUE`, come from our parser. It turns the keyword syntax of the JSON
//! functions into plain calls, whose first argument is the ON NULL mode: 'NULL' or 'ABSENT'.

use crate::text::build::{as_integer_literal, call_builtin, call_by_name, cast_to, number_literal, string_literal};
use crate::text::error::PlannerError;
use crate::text::token::to_sql_span;
use datafusion_sql::sqlparser::ast::Expr;
use datafusion_sql::sqlparser::tokenizer::Span as TokenSpan;
use ef_proto::function::{Builtin, FEATURE_HASH_LENGTH_MAX};
use ef_proto::schema::DataType;

/// Rewrites a call of a composed function, whose arguments are already rewritten. Returns None for other functions.
/// `build_aggregate` builds the named aggregate over a value, with the call's FILTER, DISTINCT and OVER.
pub fn expand_composed_call(
    name: &str,
    args: &[Expr],
    span: TokenSpan,
    build_aggregate: &dyn Fn(&str, Expr) -> Result<Expr, PlannerError>,
) -> Result<Option<Expr>, PlannerError> {
    Ok(Some(match (name, args) {
        ("JSON_OBJECT VALUE", fields) => call_builtin(Builtin::JsonObject, fields.to_vec(), span),
        ("JSON_OBJECT", []) => call_builtin(Builtin::JsonObject, vec![string_literal("NULL")], span),
        ("JSON_OBJECT", _) => {
            return Err(wrong_arguments_error(name, "JSON_OBJECT(KEY 'a' VALUE x, 'b' VALUE y NULL ON NULL)", span));
        }
        ("JSON_ARRAY ON NULL", items) => call_builtin(Builtin::JsonArray, items.to_vec(), span),
        ("JSON_ARRAY", items) => call_builtin(
            Builtin::JsonArray,
            [string_literal("ABSENT")].into_iter().chain(items.iter().cloned()).collect(),
            span,
        ),
        ("JSON_ARRAYAGG", [value]) => build_json_array_agg(&string_literal("ABSENT"), value, span),
        ("JSON_ARRAYAGG ON NULL", [null_mode, value]) => build_json_array_agg(null_mode, value, span),
        ("JSON_ARRAYAGG" | "JSON_ARRAYAGG ON NULL", _) => {
            return Err(wrong_arguments_error("JSON_ARRAYAGG", "JSON_ARRAYAGG(x NULL ON NULL)", span));
        }
        ("JSON_OBJECTAGG VALUE", [null_mode, key, value]) => {
            let field =
                call_builtin(Builtin::JsonObject, vec![string_literal("NULL"), key.clone(), value.clone()], span);
            call_builtin(Builtin::JsonObjectAgg, vec![build_array_agg(field, value, null_mode, span)], span)
        }
        ("JSON_OBJECTAGG" | "JSON_OBJECTAGG VALUE", _) => {
            return Err(wrong_arguments_error("JSON_OBJECTAGG", "JSON_OBJECTAGG(KEY k VALUE x NULL ON NULL)", span));
        }
        ("PERCENTILE", [value, fraction]) => {
            call_builtin(Builtin::Percentile, vec![build_aggregate("collect", value.clone())?, fraction.clone()], span)
        }
        ("PERCENTILE", [value, fraction, frequency]) => {
            let weighted = call_builtin(Builtin::Weighted, vec![value.clone(), frequency.clone()], span);
            call_builtin(Builtin::Percentile, vec![build_aggregate("collect", weighted)?, fraction.clone()], span)
        }
        // These aggregates take both arguments as one ROW. The resulting call with one argument passes through this
        // function again, so the error cases must not match it.
        ("MAX_BY" | "MIN_BY", [_, _]) => {
            build_aggregate(&name.to_lowercase(), call_builtin(Builtin::MakeRow, args.to_vec(), span))?
        }
        ("CORR" | "REGR_SLOPE", [_, _]) => {
            let numbers = args.iter().map(|arg| cast_to(arg.clone(), &DataType::Float64));
            build_aggregate(&name.to_lowercase(), call_builtin(Builtin::MakeRow, numbers.collect(), span))?
        }
        ("MAX_BY" | "MIN_BY", [] | [_, _, _, ..]) => {
            return Err(wrong_arguments_error(name, &format!("{name}(value, order)"), span));
        }
        ("CORR" | "REGR_SLOPE", [] | [_, _, _, ..]) => {
            return Err(wrong_arguments_error(name, &format!("{name}(y, x)"), span));
        }
        // Without GROUPING SETS, GROUPING and its variants always return 0. With GROUPING SETS, an earlier rewrite has
        // already replaced them.
        ("GROUPING" | "GROUPING_ID", [_, ..]) | ("GROUP_ID", []) => cast_to(number_literal(0), &DataType::Int64),
        // EdgeFlow has no databases, so return the name of Flink's default database.
        ("CURRENT_DATABASE", []) => string_literal("default_database"),
        ("PERCENTILE", _) => return Err(wrong_arguments_error(name, "PERCENTILE(x, 0.9 [, frequency])", span)),
        (name, [value]) if name.starts_with("BITMAP_") && name.ends_with("_CARDINALITY_AGG") => {
            let bitmap = name.replace("_CARDINALITY", "").to_lowercase();
            call_builtin(Builtin::BitmapCardinality, vec![build_aggregate(&bitmap, value.clone())?], span)
        }
        _ => return expand_model_metric_call(name, args, span, build_aggregate),
    }))
}

/// Expands the aggregates that measure a model's quality. They either average a loss per row, or count the rows in each
/// cell (a combination of label and prediction) and derive the metric from these counts.
fn expand_model_metric_call(
    name: &str,
    args: &[Expr],
    span: TokenSpan,
    build_aggregate: &dyn Fn(&str, Expr) -> Result<Expr, PlannerError>,
) -> Result<Option<Expr>, PlannerError> {
    Ok(Some(match (name, args) {
        ("ML_ACCURACY" | "ML_LOG_LOSS" | "ML_MAE" | "ML_RMSE", [label, prediction]) => {
            let mean = build_aggregate(
                "avg",
                call_builtin(Builtin::MlLoss, vec![string_literal(name), label.clone(), prediction.clone()], span),
            )?;
            if name == "ML_RMSE" { call_builtin(Builtin::Sqrt, vec![mean], span) } else { mean }
        }
        // All but ML_ROC_AUC may have a third argument, 'macro', which averages the metric over the classes.
        ("ML_PRECISION" | "ML_RECALL" | "ML_F1" | "ML_ROC_AUC", [label, prediction, average @ ..])
            if average.is_empty() || (name != "ML_ROC_AUC" && average == [string_literal("macro")]) =>
        {
            let cell =
                call_builtin(Builtin::MlCell, vec![string_literal(name), label.clone(), prediction.clone()], span);
            let average = average.first().cloned().unwrap_or_else(|| string_literal("binary"));
            call_builtin(
                Builtin::MlMetric,
                vec![string_literal(name), build_aggregate("ml_counts", cell)?, average],
                span,
            )
        }
        ("ML_PRECISION" | "ML_RECALL" | "ML_F1", _) => {
            return Err(wrong_arguments_error(name, &format!("{name}(label, prediction [, 'macro'])"), span));
        }
        ("ML_ACCURACY" | "ML_LOG_LOSS" | "ML_MAE" | "ML_RMSE" | "ML_ROC_AUC", _) => {
            return Err(wrong_arguments_error(name, &format!("{name}(label, prediction)"), span));
        }
        _ => return Ok(None),
    }))
}

fn build_json_array_agg(null_mode: &Expr, value: &Expr, span: TokenSpan) -> Expr {
    let item = call_builtin(Builtin::JsonString, vec![value.clone()], span);
    call_builtin(Builtin::JsonArrayAgg, vec![build_array_agg(item, value, null_mode, span)], span)
}

/// Builds `ARRAY_AGG(item)`. If `null_mode` is ABSENT (ON NULL), rows whose `value` is NULL are skipped.
fn build_array_agg(item: Expr, value: &Expr, null_mode: &Expr, span: TokenSpan) -> Expr {
    let mut array = call_by_name("array_agg", vec![item], span);
    if let Expr::Function(function) = &mut array
        && *null_mode == string_literal("ABSENT")
    {
        function.filter = Some(Box::new(Expr::IsNotNull(Box::new(value.clone()))));
    }
    array
}

/// The arguments of ML_FEATURE_HASH with each column's name before its value, because the name is part of the hash.
pub fn build_feature_hash_arguments(args: &[Expr], span: TokenSpan) -> Result<Vec<Expr>, PlannerError> {
    let length = match args.first().and_then(as_integer_literal) {
        Some(length @ 1..=FEATURE_HASH_LENGTH_MAX) if args.len() > 1 => length,
        _ => return Err(feature_hash_error("needs a valid length and at least one column", span)),
    };

    let mut expanded = vec![number_literal(length)];
    // Error messages count arguments from 1, and the first is the length.
    for (position, column) in (2..).zip(&args[1..]) {
        let name = match column {
            Expr::Identifier(name) => Some(name),
            Expr::CompoundIdentifier(names) => names.last(),
            _ => None,
        };
        let Some(name) = name else {
            let problem = format!("hashes the names of columns, but argument {position} is not a column");
            return Err(feature_hash_error(&problem, span));
        };
        expanded.extend([string_literal(&name.value), column.clone()]);
    }
    Ok(expanded)
}

fn feature_hash_error(problem: &str, span: TokenSpan) -> PlannerError {
    PlannerError::new(format!("ML_FEATURE_HASH {problem}"), to_sql_span(span)).hint(format!(
        "accepted: ML_FEATURE_HASH(length, column, …) with a length from 1 to {FEATURE_HASH_LENGTH_MAX}; give an \
         expression a name in a view"
    ))
}

pub fn wrong_arguments_error(function: &str, usage: &str, span: TokenSpan) -> PlannerError {
    PlannerError::new(format!("wrong arguments of {function}"), to_sql_span(span)).hint(format!("accepted: {usage}"))
}
