//! Common functions of DuckDB, PostgreSQL, MySQL, SQL Server and Spark, and what to write in their place.

/// The names, and an example over a timestamp `ts`, a string `s`, a number `n` and an array `items`.
const EQUIVALENTS: &[(&[&str], &str)] = &[
    (&["DATE_TRUNC", "DATETRUNC", "TIMESTAMP_TRUNC", "TOSTARTOFHOUR"], "FLOOR(ts TO HOUR)"),
    (&["TIME_BUCKET", "DATE_BIN"], "window_start FROM TABLE(TUMBLE(TABLE t, DESCRIPTOR(ts), INTERVAL '5' MINUTE))"),
    (&["STRFTIME", "TO_CHAR", "FORMAT_TIMESTAMP"], "DATE_FORMAT(ts, 'yyyy-MM-dd HH:mm')"),
    (&["STRPTIME", "STR_TO_DATE", "PARSE_TIMESTAMP"], "TO_TIMESTAMP(s, 'dd.MM.yyyy HH:mm')"),
    (&["DATE_PART", "DATEPART"], "EXTRACT(HOUR FROM ts)"),
    (&["DAY"], "DAYOFMONTH(ts)"),
    (&["DATE"], "CAST(ts AS DATE)"),
    (&["DATEDIFF", "DATE_DIFF", "AGE"], "TIMESTAMPDIFF(DAY, ts, LOCALTIMESTAMP)"),
    (&["DATEADD", "DATE_ADD"], "ts + INTERVAL '1' DAY"),
    (&["DATE_SUB"], "ts - INTERVAL '1' DAY"),
    (&["GETDATE", "SYSDATE"], "CURRENT_TIMESTAMP"),
    (&["EPOCH", "TO_UNIXTIME"], "EXTRACT(EPOCH FROM ts)"),
    (&["EPOCH_MS", "TIMESTAMP_MILLIS"], "TO_TIMESTAMP_LTZ(n, 3)"),
    (&["LEN", "LENGTH", "STRLEN"], "CHAR_LENGTH(s)"),
    (&["STRPOS", "CHARINDEX"], "POSITION('a' IN s)"),
    (&["CONTAINS"], "s LIKE '%a%'"),
    (&["SPLIT_PART"], "SPLIT(s, ',')[1]"),
    (&["REGEXP_LIKE", "REGEXP_MATCHES", "REGEXP_CONTAINS"], "REGEXP(s, 'a+')"),
    (&["JSON_EXTRACT", "JSON_EXTRACT_STRING", "GET_JSON_OBJECT"], "JSON_VALUE(s, '$.key')"),
    (&["TO_NUMBER"], "TRY_CAST(s AS DOUBLE)"),
    (&["IIF", "IFF"], "IF(n > 0, 'yes', 'no')"),
    (&["ISNULL"], "COALESCE(n, 0)"),
    (&["RANDOM"], "RAND()"),
    (&["POW"], "POWER(n, 2)"),
    (&["TRUNC"], "TRUNCATE(n, 0)"),
    (&["ARRAY_LENGTH", "ARRAY_SIZE", "SIZE"], "CARDINALITY(items)"),
    (&["STRING_AGG", "GROUP_CONCAT"], "LISTAGG(s, ',')"),
    (&["COLLECT_LIST", "LIST"], "ARRAY_AGG(n)"),
    (&["MEDIAN", "QUANTILE", "QUANTILE_CONT", "APPROX_PERCENTILE"], "PERCENTILE(n, 0.5)"),
    (&["MEAN", "AVERAGE"], "AVG(n)"),
    (&["STD", "STDEV"], "STDDEV_SAMP(n)"),
    (&["ANY_VALUE", "FIRST"], "FIRST_VALUE(n)"),
    (&["LAST"], "LAST_VALUE(n)"),
    (&["ARG_MAX", "ARGMAX"], "MAX_BY(s, n)"),
    (&["ARG_MIN", "ARGMIN"], "MIN_BY(s, n)"),
    (&["COUNT_IF", "COUNTIF"], "COUNT(*) FILTER (WHERE n > 0)"),
    (&["BOOL_OR"], "MAX(n > 0)"),
    (&["BOOL_AND"], "MIN(n > 0)"),
    (&["APPROX_COUNT_DISTINCT", "APPROX_DISTINCT", "UNIQ"], "COUNT(DISTINCT n)"),
];

/// A hint for the unknown function with this upper-case name.
pub fn suggest_equivalent(name: &str) -> Option<String> {
    let (_, example) = EQUIVALENTS.iter().find(|(names, _)| names.contains(&name))?;
    Some(format!("accepted, for example: {example}"))
}
