//! Flink's names of functions, and the names that are translated to other functions.

use super::catalog::{aggregates, scalars};
use super::time_series::TIME_SERIES_UDAF;
use ef_proto::function::Builtin;
use ef_proto::function::marks::LATER as ADDED_IN_LATER_RELEASE;
use ef_proto::plan::{AggregateFunction, TimeSeriesFunction};
use std::collections::BTreeSet;

/// Flink functions that DataFusion has with the same semantics, and their DataFusion names. A query can call only these
/// DataFusion functions, so that it does not depend on DataFusion's types and string formats.
const DATAFUSION_FUNCTIONS: &[(&str, &str)] = &[
    ("UPPER", "upper"),
    ("UCASE", "upper"),
    ("LOWER", "lower"),
    ("LCASE", "lower"),
    ("TRIM", "btrim"),
    ("BTRIM", "btrim"),
    ("LTRIM", "ltrim"),
    ("RTRIM", "rtrim"),
    ("INITCAP", "initcap"),
    ("REPLACE", "replace"),
    ("REVERSE", "reverse"),
    ("TRANSLATE", "translate"),
    ("ASCII", "ascii"),
    ("INSTR", "strpos"),
    ("STARTSWITH", "starts_with"),
    ("ENDSWITH", "ends_with"),
    ("MD5", "md5"),
    ("UUID", "uuid"),
    ("RAND", "random"),
    ("PI", "pi"),
    ("LOG10", "log10"),
    ("LOG2", "log2"),
    ("SIN", "sin"),
    ("SINH", "sinh"),
    ("COS", "cos"),
    ("COSH", "cosh"),
    ("TAN", "tan"),
    ("TANH", "tanh"),
    ("COT", "cot"),
    ("ASIN", "asin"),
    ("ACOS", "acos"),
    ("ATAN", "atan"),
    ("ATAN2", "atan2"),
    ("DEGREES", "degrees"),
    ("RADIANS", "radians"),
    ("COALESCE", "coalesce"),
    ("NULLIF", "nullif"),
    ("NVL", "coalesce"),
    ("IFNULL", "coalesce"),
    ("MAP_KEYS", "map_keys"),
    ("MAP_VALUES", "map_values"),
    ("MAP_ENTRIES", "map_entries"),
];

pub fn datafusion_function_name(flink_name: &str) -> Option<&'static str> {
    DATAFUSION_FUNCTIONS.iter().find(|(flink, _)| *flink == flink_name).map(|(_, datafusion)| *datafusion)
}

/// Aggregates that are rewritten to expressions over other aggregates, by their names in the syntax tree. The
/// parser gives the names with spaces to calls with keywords, such as `JSON_OBJECTAGG(k VALUE v)`.
const COMPOSED_AGGREGATES: &[&str] = &[
    "LISTAGG",
    "PERCENTILE",
    "BITMAP_BUILD_CARDINALITY_AGG",
    "BITMAP_OR_CARDINALITY_AGG",
    "BITMAP_AND_CARDINALITY_AGG",
    "BITMAP_XOR_CARDINALITY_AGG",
    "JSON_ARRAYAGG",
    "JSON_ARRAYAGG ON NULL",
    "JSON_OBJECTAGG",
    "JSON_OBJECTAGG VALUE",
    "ML_ACCURACY",
    "ML_PRECISION",
    "ML_RECALL",
    "ML_F1",
    "ML_ROC_AUC",
    "ML_LOG_LOSS",
    "ML_MAE",
    "ML_RMSE",
];

/// Whether a function of this name aggregates rows.
pub fn is_aggregate(name: &str) -> bool {
    let name = name.to_uppercase();
    let is_time_series = TimeSeriesFunction::by_sql(&name).is_some() || name.eq_ignore_ascii_case(TIME_SERIES_UDAF);
    AggregateFunction::by_sql(&name).is_some() || COMPOSED_AGGREGATES.contains(&name.as_str()) || is_time_series
}

/// Whether a user-defined function may shadow the built-in function of this name. This is allowed for built-ins added
/// in later releases, so that existing jobs keep working: those flagged as such, all time-series aggregates, and
/// all composed aggregates except LISTAGG.
pub fn can_be_shadowed_by_udf(name: &str) -> bool {
    Builtin::by_sql(name).is_some_and(|function| function.is(ADDED_IN_LATER_RELEASE))
        || AggregateFunction::by_sql(name).is_some_and(|function| function.is(ADDED_IN_LATER_RELEASE))
        || TimeSeriesFunction::by_sql(name).is_some()
        || (COMPOSED_AGGREGATES.contains(&name) && name != "LISTAGG")
}

/// The names of the built-in functions, for "did you mean" suggestions and to detect clashes with user-defined ones.
pub fn known_function_names() -> BTreeSet<String> {
    let entries = scalars::FUNCTIONS.iter().chain(aggregates::FUNCTIONS);
    entries.flat_map(|entry| entry.list_names()).map(str::to_string).collect()
}
