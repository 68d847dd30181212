//! Writes aggregate calls.

use crate::query::{Aggregate, Function, Step, ValueType};

pub fn write_aggregates(aggregate: Aggregate, over: &str) -> String {
    // `@` marks the place of the OVER clause.
    let [of_v, of_x] = match aggregate {
        Aggregate::Sum => ["SUM(v)@", "SUM(x)@"],
        Aggregate::Max => ["MAX(v)@", "MAX(x)@"],
        Aggregate::Count => ["COUNT(*)@", "AVG(x)@"],
        Aggregate::Distinct => ["COUNT(DISTINCT v)@", "SUM(DISTINCT x)@"],
        Aggregate::Average => ["AVG(v)@", "MIN(x)@"],
        Aggregate::Variance => ["MIN(v)@", "VAR_POP(x)@"],
        Aggregate::Median => ["SUM(DISTINCT v)@", "PERCENTILE(v, 0.5)@"],
        Aggregate::Lists => ["CHAR_LENGTH(LISTAGG(id, '')@)", "CAST(CARDINALITY(ARRAY_AGG(id)@) AS DOUBLE)"],
        Aggregate::Decimal => ["CAST(SUM(CAST(v AS DECIMAL(20, 2)))@ AS BIGINT)", "STDDEV_SAMP(CAST(v AS DOUBLE))@"],
        Aggregate::Ends => ["FIRST_VALUE(COALESCE(v, 9))@", "LAST_VALUE(CAST(COALESCE(v, 9) AS DOUBLE))@"],
        Aggregate::Sequence => ["POSITION('3' IN LISTAGG(CAST(v AS STRING), '')@)", "LAST_VALUE(CAST(v AS DOUBLE))@"],
        Aggregate::Extremes => ["MAX_BY(v, MOD(v, 3))@", "CAST(MIN_BY(CHAR_LENGTH(id), v)@ AS DOUBLE)"],
        Aggregate::Slope => ["COUNT(x)@", "ABS(REGR_SLOPE(CAST(v AS DOUBLE), CAST(MOD(v, 3) AS DOUBLE))@)"],
        Aggregate::Correlation => ["COUNT(v)@", "ABS(CORR(CAST(v AS DOUBLE), CAST(MOD(v, 3) AS DOUBLE))@)"],
        Aggregate::Texts => [
            "CHAR_LENGTH(MAX(id)@) + ASCII(REVERSE(MIN(id)@))",
            "CAST(COUNT(DISTINCT SUBSTRING(REVERSE(id), 1, 1))@ AS DOUBLE)",
        ],
        Aggregate::Bitmaps => [
            "BITMAP_XOR_CARDINALITY_AGG(BITMAP_BUILD(ARRAY[CAST(COALESCE(v, 9) AS INT), 9]))@",
            "CAST(BITMAP_BUILD_CARDINALITY_AGG(CAST(v AS INT))@ AS DOUBLE)",
        ],
        Aggregate::BitmapSets => [
            "BITMAP_AND_CARDINALITY_AGG(BITMAP_BUILD(ARRAY[CAST(MOD(COALESCE(v, 9), 2) AS INT), 9]))@",
            "CAST(BITMAP_OR_CARDINALITY_AGG(BITMAP_BUILD(ARRAY[CAST(COALESCE(v, 9) AS INT), 9]))@ AS DOUBLE)",
        ],
        Aggregate::Collected => ["CARDINALITY(COLLECT(COALESCE(v, 9))@)", "PERCENTILE(v, 0.9)@"],
        Aggregate::DistinctMoments => ["AVG(DISTINCT v)@", "VAR_SAMP(DISTINCT CAST(v AS DOUBLE))@"],
        Aggregate::DecimalMean => {
            ["CAST(MAX(CAST(v AS DECIMAL(20, 2)))@ AS BIGINT)", "CAST(AVG(CAST(v AS DECIMAL(20, 2)))@ AS DOUBLE)"]
        }
        Aggregate::Filtered => [
            "SUM(v) FILTER (WHERE v > 2)@ + COUNT(x) FILTER (WHERE v > 1)@",
            "CAST(COUNT(DISTINCT v) FILTER (WHERE v < 5)@ AS DOUBLE)",
        ],
        Aggregate::Nested => [
            "COUNT(DISTINCT ARRAY[MOD(COALESCE(v, 9), 3), 1])@",
            "CAST(CARDINALITY(ARRAY_AGG(DISTINCT COALESCE(v, 9))@) AS DOUBLE)",
        ],
        Aggregate::Recall => ["COUNT(v)@", "COALESCE(ML_RECALL(v > 3, MOD(v, 2) = 1)@, 0e0)"],
        Aggregate::Typed(value_type, functions) => {
            let [of_v, of_x] = functions.map(|function| write_typed_call(value_type, function, over));
            return format!("{of_v} AS v, CAST({of_x} AS DOUBLE) AS x");
        }
    };
    format!("{of_v} AS v, {of_x} AS x").replace('@', over)
}

fn write_typed_call(value_type: ValueType, function: Function, over: &str) -> String {
    let skips_nulls = !matches!(function, Function::First | Function::Last);
    let digit = if skips_nulls { "MOD(v, 10)" } else { "MOD(COALESCE(v, 9), 10)" };
    let value = match value_type {
        ValueType::Boolean => format!("{digit} > 4"),
        ValueType::String => format!("CAST({digit} AS STRING)"),
        ValueType::Timestamp => format!("TO_TIMESTAMP_LTZ({digit}, 0)"),
        ValueType::Decimal => format!("CAST({digit} - 4 AS DECIMAL(10, 2))"),
        ValueType::Array => format!("ARRAY[{digit}]"),
        other => format!("CAST({digit} - 4 AS {other:?})"),
    };
    let opening = match function {
        Function::Min => "MIN(",
        Function::Max => "MAX(",
        Function::First => "FIRST_VALUE(",
        Function::Last => "LAST_VALUE(",
        Function::CountDistinct => "COUNT(DISTINCT ",
        Function::Sum => "SUM(",
        Function::Average => "AVG(",
        Function::SumDistinct => "SUM(DISTINCT ",
        Function::AverageDistinct => "AVG(DISTINCT ",
    };

    match value_type {
        ValueType::Timestamp if function != Function::CountDistinct => format!("SECOND({opening}{value}){over})"),
        ValueType::Array => format!("ARRAY_MAX({opening}{value}){over})"),
        _ => format!("ABS(CAST({opening}{value}){over} AS BIGINT))"),
    }
}

/// The function of `v` with another argument or a filter, so that only these distinguish the two. Empty for other steps.
pub fn write_extra_aggregate(step: Step) -> &'static str {
    let aggregate = match step {
        Step::Group(aggregate) | Step::Window(_, aggregate) => aggregate,
        Step::CounterIncrease { .. } => Aggregate::Max,
        _ => return "",
    };
    match aggregate {
        Aggregate::Max => "MAX(CHAR_LENGTH(id))",
        Aggregate::Count => "COUNT(*) FILTER (WHERE v > 3)",
        Aggregate::Distinct => "COUNT(DISTINCT CHAR_LENGTH(id))",
        Aggregate::Variance => "MIN(CHAR_LENGTH(id))",
        Aggregate::Average => "AVG(CHAR_LENGTH(id))",
        _ => "SUM(CHAR_LENGTH(id))",
    }
}
