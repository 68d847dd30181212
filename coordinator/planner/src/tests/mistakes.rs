//! Tests the warnings and remedies for typical mistakes.

use super::{AnyModel, TABLES, bound, refused};

fn list_notices(expression: &str) -> Vec<String> {
    bound(&format!("{TABLES}SELECT {expression} AS x FROM s")).notices
}

#[test]
fn likely_mistakes_get_a_warning() {
    for (expression, warning) in [
        ("k = NULL", "line 8: `= NULL` is never true; write `IS NULL`"),
        ("NULL <> k", "line 8: `<> NULL` is never true; write `IS NOT NULL`"),
        ("date_format(ts, '%Y-%m')", "line 8: DATE_FORMAT does not know `%Y`"),
        ("tags[0]", "line 8: the query reads an array at [0]"),
    ] {
        let notices = list_notices(expression);
        assert!(notices.len() == 1 && notices[0].starts_with(warning), "{expression}: {notices:?}");
    }
}

#[test]
fn similar_correct_expressions_get_no_warning() {
    for expression in ["k IS NULL", "DATE_FORMAT(ts, 'yyyy-MM')", "k LIKE '%Y'", "tags[1]", "(MAP[0, k])[0]"] {
        assert!(list_notices(expression).is_empty(), "{expression}");
    }
}

#[test]
fn string_compared_with_an_exact_number_gets_a_warning() {
    for expression in ["k = n", "1.5 < k", "k IN (1, 2)", "k BETWEEN 1 AND n", "CASE k WHEN 1 THEN 2 END"] {
        let notices = list_notices(expression);
        assert!(notices.len() == 1 && notices[0].contains("CAST(… AS DECIMAL(38, 18))"), "{expression}: {notices:?}");
    }

    for expression in
        ["CAST(k AS DECIMAL(38, 18)) = n", "CAST(k AS BIGINT) = n", "k = CAST(n AS STRING)", "k > v", "n = '1'"]
    {
        assert!(list_notices(expression).is_empty(), "{expression}");
    }
}

#[test]
fn mqtt_option_user_is_corrected_to_username() {
    let error = refused(
        "CREATE TABLE t (k STRING) WITH (
           'connector' = 'mqtt', 'url' = 'mqtt://127.0.0.1', 'topic' = 't', 'format' = 'json', 'user' = 'me');
         SELECT k FROM t",
    );
    assert!(error.message.contains("did you mean 'username'"), "{error}");
}

#[test]
fn computed_columns_get_the_same_warnings() {
    for (expression, warning) in [("k = NULL", "`IS NULL`"), ("TO_DATE(k, '%y')", "`%y`"), ("tags[0]", "`x` reads")] {
        let table = format!("CREATE TABLE t (k STRING, tags ARRAY<INT>, x AS {expression})");
        let notices = bound(&format!("{table} WITH ('connector' = 'datagen'); SELECT x FROM t")).notices;
        assert!(notices.len() == 1 && notices[0].contains(warning), "{expression}: {notices:?}");
    }
}

#[test]
fn backend_type_reaches_the_plan_and_an_unknown_one_gets_a_warning() {
    for (backend, warnings) in [("RocksDB", 0), ("hashmap", 0), ("forst", 1)] {
        let sql = format!("SET 'state.backend.type' = '{backend}'; {TABLES}SELECT k FROM s");
        let job = crate::plan_part(&sql, &Default::default(), Default::default(), &AnyModel).expect("valid SQL");

        assert_eq!(job.plan.config["state.backend.type"], backend.to_lowercase());
        assert_eq!(job.notices.len(), warnings, "{:?}", job.notices);
    }
}

#[test]
fn nested_partition_key_gets_a_warning() {
    let warning = "line 8: PARTITION BY `place.k` uses the table's column `k`; select a nested field in a view first";
    for (key, expected) in [("place.k", vec![warning]), ("s.k", vec![]), ("k", vec![])] {
        let call = format!("SESSION(TABLE s PARTITION BY {key}, DESCRIPTOR(ts), INTERVAL '1' MINUTE)");
        assert_eq!(bound(&format!("{TABLES}SELECT k FROM TABLE({call})")).notices, expected);
    }
}

#[test]
fn ignored_tablesample_gets_a_warning() {
    for query in [
        "SELECT k FROM TUMBLE(TABLE s, DESCRIPTOR(ts), INTERVAL '1' DAY) TABLESAMPLE BERNOULLI (10)",
        "SELECT k FROM s, UNNEST(ARRAY[1]) AS u(x) TABLESAMPLE BERNOULLI (10)",
        "SELECT COUNT(*) FROM s TABLESAMPLE BERNOULLI (10) GROUP BY TUMBLE(ts, INTERVAL '1' DAY)",
    ] {
        let notices = bound(&format!("{TABLES}{query}")).notices;
        assert_eq!(notices, ["line 8: TABLESAMPLE has no effect; the query reads all rows"], "{query}");
    }
}

#[test]
fn ignored_order_of_a_view_gets_a_warning() {
    let warning = "line 8: ORDER BY without LIMIT has no effect in a view; its rows keep their order of arrival";
    for (clauses, expected) in [
        ("ORDER BY ts", vec![warning]),
        ("ORDER BY ts LIMIT 3", vec![]),
        ("ORDER BY ts FETCH FIRST 3 ROWS ONLY", vec![]),
        ("", vec![]),
    ] {
        let sql = format!("{TABLES}CREATE VIEW sorted AS SELECT * FROM s {clauses}; SELECT k FROM sorted");
        assert_eq!(bound(&sql).notices, expected, "{clauses}");
    }
}
