//! Functions that are composed of others: JSON_ARRAYAGG formats the result of ARRAY_AGG, PERCENTILE searches the counts
//! of COLLECT, and BITMAP_OR_CARDINALITY_AGG counts the bits of BITMAP_OR_AGG. So they support state, partial results
//! and retractions wherever the inner functions do.

use crate::text::build::{call, cast, literal_number, number, string};
use crate::text::error::PlannerError;
use crate::text::token::span;
use datafusion_sql::sqlparser::ast::{Expr, Ident};
use datafusion_sql::sqlparser::tokenizer::Span as TokenSpan;
use ef_proto::function::{Builtin, FEATURE_HASH_LENGTH_MAX};
use ef_proto::schema::DataType;

/// Rewrites a call of a composed function, whose arguments are already rewritten. Returns None for other functions.
/// `aggregate` builds the named aggregate over a value, with the call's FILTER, DISTINCT and OVER.
pub fn rewritten(
    name: &str,
    args: &[Expr],
    at: TokenSpan,
    aggregate: &dyn Fn(&str, Expr) -> Result<Expr, PlannerError>,
) -> Result<Option<Expr>, PlannerError> {
    let core = |builtin: Builtin, args: Vec<Expr>| call(Ident::with_span(at, builtin.name()), args);
    let wrong = |name: &str, usage: &str| {
        Err(PlannerError::new(format!("wrong arguments of {name}"), span(at)).hint(format!("accepted: {usage}")))
    };

    Ok(Some(match (name, args) {
        ("JSON_OBJECT VALUE", fields) => core(Builtin::JsonObject, fields.to_vec()),
        ("JSON_OBJECT", []) => core(Builtin::JsonObject, vec![string("NULL")]),
        ("JSON_OBJECT", _) => return wrong(name, "JSON_OBJECT(KEY 'a' VALUE x, 'b' VALUE y NULL ON NULL)"),
        ("JSON_ARRAY ON NULL", items) => core(Builtin::JsonArray, items.to_vec()),
        ("JSON_ARRAY", items) => {
            core(Builtin::JsonArray, [string("ABSENT")].into_iter().chain(items.iter().cloned()).collect())
        }
        ("JSON_ARRAYAGG", [value]) => json_array(&string("ABSENT"), value, at),
        ("JSON_ARRAYAGG ON NULL", [mode, value]) => json_array(mode, value, at),
        ("JSON_ARRAYAGG" | "JSON_ARRAYAGG ON NULL", _) => {
            return wrong("JSON_ARRAYAGG", "JSON_ARRAYAGG(x NULL ON NULL)");
        }
        ("JSON_OBJECTAGG VALUE", [mode, key, value]) => {
            let field = core(Builtin::JsonObject, vec![string("NULL"), key.clone(), value.clone()]);
            core(Builtin::JsonObjectAgg, vec![collected(field, value, mode, at)])
        }
        ("JSON_OBJECTAGG" | "JSON_OBJECTAGG VALUE", _) => {
            return wrong("JSON_OBJECTAGG", "JSON_OBJECTAGG(KEY k VALUE x NULL ON NULL)");
        }
        ("PERCENTILE", [value, share]) => {
            core(Builtin::Percentile, vec![aggregate("collect", value.clone())?, share.clone()])
        }
        ("PERCENTILE", [value, share, times]) => {
            let weighted = core(Builtin::Weighted, vec![value.clone(), times.clone()]);
            core(Builtin::Percentile, vec![aggregate("collect", weighted)?, share.clone()])
        }
        ("MAX_BY" | "MIN_BY", [_, _]) => aggregate(&name.to_lowercase(), core(Builtin::MakeRow, args.to_vec()))?,
        ("CORR" | "REGR_SLOPE", [_, _]) => {
            let numbers = args.iter().map(|arg| cast(arg.clone(), &DataType::Float64));
            aggregate(&name.to_lowercase(), core(Builtin::MakeRow, numbers.collect()))?
        }
        ("MAX_BY" | "MIN_BY", [] | [_, _, _, ..]) => return wrong(name, &format!("{name}(value, order)")),
        ("CORR" | "REGR_SLOPE", [] | [_, _, _, ..]) => return wrong(name, &format!("{name}(y, x)")),
        // Without GROUPING SETS, GROUPING and its variants always return 0. With GROUPING SETS, an earlier rewrite has
        // already replaced them.
        ("GROUPING" | "GROUPING_ID", [_, ..]) | ("GROUP_ID", []) => cast(number(0), &DataType::Int64),
        // EdgeFlow has no databases, so return the name of Flink's default database.
        ("CURRENT_DATABASE", []) => string("default_database"),
        ("PERCENTILE", _) => return wrong(name, "PERCENTILE(x, 0.9 [, frequency])"),
        (name, [value]) if name.starts_with("BITMAP_") && name.ends_with("_CARDINALITY_AGG") => {
            let bitmap = name.replace("_CARDINALITY", "").to_lowercase();
            core(Builtin::BitmapCardinality, vec![aggregate(&bitmap, value.clone())?])
        }
        ("ML_ACCURACY" | "ML_LOG_LOSS" | "ML_MAE" | "ML_RMSE", [label, prediction]) => {
            let mean = aggregate("avg", core(Builtin::MlLoss, vec![string(name), label.clone(), prediction.clone()]))?;
            if name == "ML_RMSE" { core(Builtin::Sqrt, vec![mean]) } else { mean }
        }
        ("ML_PRECISION" | "ML_RECALL" | "ML_F1" | "ML_ROC_AUC", [label, prediction, average @ ..])
            if average.is_empty() || name != "ML_ROC_AUC" && average == [string("macro")] =>
        {
            let cell = core(Builtin::MlCell, vec![string(name), label.clone(), prediction.clone()]);
            let average = average.first().cloned().unwrap_or_else(|| string("binary"));
            core(Builtin::MlMetric, vec![string(name), aggregate("ml_counts", cell)?, average])
        }
        ("ML_PRECISION" | "ML_RECALL" | "ML_F1", _) => {
            return wrong(name, &format!("{name}(label, prediction [, 'macro'])"));
        }
        ("ML_ACCURACY" | "ML_LOG_LOSS" | "ML_MAE" | "ML_RMSE" | "ML_ROC_AUC", _) => {
            return wrong(name, &format!("{name}(label, prediction)"));
        }
        _ => return Ok(None),
    }))
}

fn json_array(mode: &Expr, value: &Expr, at: TokenSpan) -> Expr {
    let item = call(Ident::with_span(at, Builtin::JsonString.name()), vec![value.clone()]);
    call(Ident::with_span(at, Builtin::JsonArrayAgg.name()), vec![collected(item, value, mode, at)])
}

/// Builds `ARRAY_AGG(item)`. If `mode` is ABSENT (ON NULL), rows whose `value` is NULL are skipped.
fn collected(item: Expr, value: &Expr, mode: &Expr, at: TokenSpan) -> Expr {
    let mut array = call(Ident::with_span(at, "array_agg"), vec![item]);
    if let Expr::Function(function) = &mut array
        && *mode == string("ABSENT")
    {
        function.filter = Some(Box::new(Expr::IsNotNull(Box::new(value.clone()))));
    }
    array
}

/// The arguments of ML_FEATURE_HASH with each column's name before its value, because the name is part of the hash.
pub fn hashed_columns(args: &[Expr], at: TokenSpan) -> Result<Vec<Expr>, PlannerError> {
    let wrong = |what: String| {
        PlannerError::new(format!("ML_FEATURE_HASH {what}"), span(at)).hint(format!(
            "accepted: ML_FEATURE_HASH(length, column, …) with a length from 1 to {FEATURE_HASH_LENGTH_MAX}; give an expression a \
             name in a view"
        ))
    };

    let length = args.first().and_then(literal_number).filter(|length| (1..=FEATURE_HASH_LENGTH_MAX).contains(length));
    let (Some(length), [_, columns @ ..], true) = (length, args, args.len() > 1) else {
        return Err(wrong("needs a valid length and at least one column".into()));
    };

    let mut all = vec![number(length)];
    for (position, column) in (2..).zip(columns) {
        let name = match column {
            Expr::Identifier(name) => Some(name),
            Expr::CompoundIdentifier(names) => names.last(),
            _ => None,
        };
        let name =
            name.ok_or_else(|| wrong(format!("hashes the names of columns, but argument {position} is not a column")))?;
        all.extend([string(&name.value), column.clone()]);
    }
    Ok(all)
}
