//! Tests that insert-only results (deduplication by time, LIMIT) are accepted where updates are not, and that scalar
//! subqueries become joins.

use crate::tests::{TABLES, kinds, planned, refused, try_plan};
use ef_proto::connector::SinkConnector;
use ef_proto::plan::{OperatorKind, PlanOperator, TimeDomain, TopN};

const FIRST: &str = "CREATE VIEW f AS SELECT k, n, v, ts, p FROM (SELECT *, ROW_NUMBER() OVER (PARTITION BY k ORDER BY ts) AS r FROM s) WHERE r = 1;
CREATE VIEW at_once AS SELECT k, n, v, ts, p FROM (SELECT *, ROW_NUMBER() OVER (PARTITION BY k ORDER BY p) AS r FROM s) WHERE r = 1;
CREATE VIEW few AS SELECT k, n, v, ts, p FROM s LIMIT 5;
CREATE VIEW few_first AS SELECT * FROM f LIMIT 5;
CREATE VIEW mixed AS SELECT k, n, v, ts, p FROM f UNION ALL SELECT k, n, v, ts, p FROM s;
CREATE VIEW hot AS SELECT f.k, f.n, f.v, s.ts, s.p FROM f JOIN s ON f.k = s.k;
";

fn top(sql: &str) -> TopN {
    let plan = planned(&format!("{TABLES}{FIRST}{sql}"), 2);
    let found = kinds(&plan, "TopN");
    let [OperatorKind::TopN(top)] = found.as_slice() else { panic!("{found:?}") };
    top.clone()
}

#[test]
fn first_rows_and_those_of_a_limit_go_into_every_table() {
    let tables = [
        "('connector' = 'filesystem', 'path' = 'out', 'format' = 'json')",
        "('connector' = 'filesystem', 'path' = 'out', 'format' = 'csv')",
        "('connector' = 'http', 'url' = 'http://localhost', 'format' = 'json')",
        "('connector' = 'kafka', 'topic' = 'o', 'properties.bootstrap.servers' = 'localhost:9092', 'format' = 'json')",
        "('connector' = 'mqtt', 'url' = 'mqtt://localhost', 'topic' = 'o', 'format' = 'json')",
        "('connector' = 'redis', 'url' = 'redis://localhost', 'mode' = 'stream', 'key' = 'o')",
    ];
    for view in ["f", "at_once", "few", "few_first", "mixed", "hot"] {
        for options in tables {
            let sql = format!(
                "{TABLES}{FIRST}CREATE TABLE once (k STRING, n INT) WITH {options}; INSERT INTO once SELECT k, n FROM {view} WHERE n > 1;"
            );
            let plan = planned(&sql, 2);
            assert!(!plan.has_final_answer(), "{sql}");
            let found = kinds(&plan, "Sink");
            assert!(matches!(found.as_slice(), [OperatorKind::Sink(sink)] if !sink.changelog), "{sql}");
        }
    }
    // Sinks that accept updates still get the row kind column, although these rows are insert-only.
    let print = format!("{TABLES}{FIRST}INSERT INTO o SELECT k, CAST(n AS BIGINT) FROM f;");
    let plan = planned(&print, 2);
    assert!(matches!(kinds(&plan, "Sink").as_slice(), [OperatorKind::Sink(sink)] if sink.changelog));
    // The sink's primary key need not be unique in the query's result: insert-only rows just overwrite each other in
    // arrival order.
    let by_number = "CREATE TABLE numbers (n INT, k STRING, PRIMARY KEY (n) NOT ENFORCED)
        WITH ('connector' = 'redis', 'url' = 'redis://localhost', 'mode' = 'hash');";
    let plan = planned(&format!("{TABLES}{FIRST}{by_number} INSERT INTO numbers SELECT n, k FROM f;"), 2);
    let is_upsert = |sink: &ef_proto::plan::Sink| matches!(sink.connector, SinkConnector::Redis(_)) && sink.keys == [0];
    assert!(
        matches!(kinds(&plan, "Sink").as_slice(), [OperatorKind::Sink(sink)] if !sink.changelog && is_upsert(sink))
    );
}

#[test]
fn windows_over_and_patterns_follow_first_rows() {
    for view in ["f", "at_once", "few", "mixed"] {
        for query in [
            format!(
                "SELECT COUNT(*) FROM TABLE(TUMBLE(TABLE {view}, DESCRIPTOR(ts), INTERVAL '1' MINUTE)) GROUP BY window_start, window_end"
            ),
            format!("SELECT SUM(n) OVER (PARTITION BY k ORDER BY ts) FROM {view}"),
            format!("SELECT k, ROW_NUMBER() OVER (ORDER BY ts) FROM {view}"),
            format!("SELECT k FROM {view} ORDER BY ts"),
            format!(
                "SELECT * FROM {view} MATCH_RECOGNIZE (ORDER BY ts MEASURES a.n AS n PATTERN (a b) DEFINE b AS b.n > a.n)"
            ),
        ] {
            planned(&format!("{TABLES}{FIRST}{query};"), 2);
        }
    }
    // Deduplication that keeps the last row of each key produces updates, unlike keeping the first.
    let last =
        "SELECT k, n, ts FROM (SELECT *, ROW_NUMBER() OVER (PARTITION BY k ORDER BY ts DESC) AS r FROM s) WHERE r = 1";
    let error = refused(&format!("{TABLES}SELECT SUM(n) OVER (ORDER BY ts) FROM ({last});")).to_string();
    assert!(error.contains("an OVER window over rows that are updated later is not supported"), "{error}");
}

#[test]
fn the_first_row_is_final_and_the_last_one_is_the_newest() {
    let event = |top: &TopN| matches!(top.time, Some(TimeDomain::Event { .. }));
    let first = top("SELECT k, n FROM f;");
    assert!(first.inserts && event(&first), "{first:?}");
    let first = top("SELECT k, n FROM at_once;");
    assert_eq!((first.inserts, first.time), (true, Some(TimeDomain::Processing)));
    let numbered = |order: &str, bound: &str| {
        top(&format!(
            "SELECT k, n FROM (SELECT *, ROW_NUMBER() OVER (PARTITION BY k ORDER BY {order}) AS r FROM s) WHERE {bound};"
        ))
    };
    let last = numbered("ts DESC", "r = 1");
    assert!(!last.inserts && event(&last), "{last:?}");
    assert_eq!(numbered("p DESC", "r <= 1").time, Some(TimeDomain::Processing));
    // Deduplication produces updates if it keeps more than one row per key, or orders by a column other than the time.
    for (order, bound) in
        [("ts", "r <= 2"), ("ts DESC", "r <= 2"), ("n", "r = 1"), ("ts, n", "r = 1"), ("v DESC", "r = 1")]
    {
        let top = numbered(order, bound);
        assert_eq!((top.time, top.inserts), (None, false), "{order}, {bound}");
    }
    assert!(top("SELECT k FROM s LIMIT 3;").inserts);
    assert!(!top("SELECT k FROM s ORDER BY n LIMIT 3;").inserts);
}

#[test]
fn rows_are_sorted_by_columns_that_are_not_selected() {
    for (sql, order) in [
        ("SELECT k FROM s ORDER BY n DESC LIMIT 1;", 1),
        ("SELECT k, v + 1 AS w FROM s ORDER BY n * 2, ts LIMIT 3;", 2),
        ("SELECT k AS a FROM (SELECT k FROM s ORDER BY n DESC LIMIT 4) WHERE k <> 'b';", 1),
    ] {
        assert_eq!(top(sql).order.len(), order, "{sql}");
        let plan = planned(&format!("{TABLES}{sql}"), 1);
        let sink = plan.operators.last().expect("a sink");
        assert!(sink.schema.fields.iter().all(|field| ["k", "w", "a", "_op"].contains(&field.name.as_str())), "{sql}");
    }
}

#[test]
fn a_number_in_the_order_is_a_column_that_is_selected() {
    for (sql, expected) in [
        ("SELECT k, n FROM s ORDER BY 2 DESC, 1 LIMIT 3;", [1, 0]),
        ("SELECT n, k FROM s UNION ALL SELECT n, k FROM s ORDER BY 2, 1 LIMIT 3;", [1, 0]),
    ] {
        let order: Vec<usize> = top(sql).order.iter().map(|by| by.column).collect();
        assert_eq!(order, expected, "{sql}");
    }
}

#[test]
fn all_rows_may_be_numbered_from_the_least_value_on() {
    let numbered = |order: &str| {
        try_plan(&format!("{TABLES}SELECT k, ROW_NUMBER() OVER (PARTITION BY k ORDER BY {order}) AS r FROM s;"), 2)
    };
    let plan = numbered("n").expect("a plan");
    let found = kinds(&plan, "TopN");
    let [OperatorKind::TopN(all)] = found.as_slice() else { panic!("{found:?}") };
    assert_eq!((all.limit, all.numbered, all.calls.len()), (u64::MAX, false, 1));
    for order in ["n DESC", "n, v"] {
        let error = numbered(order).expect_err(order).to_string();
        assert!(error.contains("without a condition that limits the row number"), "{error}");
    }
}

#[test]
fn rows_of_equal_time_may_be_sorted_by_others() {
    let plan = planned(&format!("{TABLES}SELECT k FROM s ORDER BY ts, n DESC, v;"), 2);
    let sort = |op: &PlanOperator| match &op.kind {
        OperatorKind::Over(sort) => Some((sort.clone(), op.schema.clone())),
        _ => None,
    };
    let (sort, schema) = plan.operators.iter().find_map(sort).expect("an operator that sorts");
    let TimeDomain::Event { column } = sort.time else { panic!("{sort:?}") };
    let name = |column: usize| schema.fields[column].name.as_str();
    assert_eq!(name(column), "ts");
    let ties: Vec<(&str, bool)> = sort.ties.iter().map(|by| (name(by.column), by.descending)).collect();
    assert_eq!(ties, [("n", true), ("v", false)]);
    let error =
        refused(&format!("{TABLES}SELECT k FROM s /*+ OPTIONS('source.monitor-interval' = '1 s') */ ORDER BY n, ts;"))
            .to_string();
    assert!(error.contains("ORDER BY without LIMIT"), "{error}");
}

#[test]
fn the_first_rows_may_be_left_out() {
    for (sql, limit, numbered) in [
        ("SELECT k FROM s ORDER BY n LIMIT 3 OFFSET 2;", 5, true),
        ("SELECT k FROM s ORDER BY n OFFSET 2 ROWS FETCH NEXT 3 ROWS ONLY;", 5, true),
        ("SELECT k FROM s ORDER BY n FETCH FIRST ROW ONLY;", 1, false),
        ("SELECT k FROM s ORDER BY n LIMIT 3 OFFSET 0;", 3, false),
    ] {
        let top = top(sql);
        assert_eq!((top.limit, top.numbered), (limit, numbered), "{sql}");
    }
}

#[test]
fn top_n_can_be_upserted_without_row_number() {
    let places = "CREATE TABLE places (k STRING, n INT, place BIGINT, PRIMARY KEY (k, n) NOT ENFORCED)
        WITH ('connector' = 'redis', 'url' = 'redis://localhost', 'mode' = 'hash');
        CREATE VIEW placed AS SELECT k, n, r FROM (SELECT *, ROW_NUMBER() OVER (PARTITION BY k ORDER BY v DESC) AS r FROM s) WHERE r <= 3;";
    let plan = planned(&format!("{TABLES}{places} INSERT INTO places SELECT k, n, r FROM placed;"), 4);
    let found = kinds(&plan, "TopN");
    let [_, OperatorKind::TopN(last)] = found.as_slice() else { panic!("{found:?}") };
    assert_eq!(
        (last.keys.as_slice(), last.limit, last.retracting, last.time),
        (&[0, 1][..], 1, true, Some(TimeDomain::Processing))
    );
    // The sink's primary key may omit a Top-N's row number, but must cover its PARTITION BY columns.
    let by_number = places.replace("PRIMARY KEY (k, n)", "PRIMARY KEY (n)");
    let error = refused(&format!("{TABLES}{by_number} INSERT INTO places SELECT k, n, r FROM placed;")).to_string();
    assert!(error.contains("the query updates rows by k, "), "{error}");
}

#[test]
fn scalar_subqueries_are_joins_with_one_row() {
    for (sql, rows, joins) in [
        ("SELECT k FROM s WHERE v > (SELECT AVG(v) FROM s);", 0, 1),
        ("SELECT k, (SELECT MAX(v) FROM s AS u) AS m FROM s;", 0, 1),
        ("SELECT k FROM s WHERE v > (SELECT v FROM s WHERE n = 1);", 1, 1),
        ("SELECT k, (SELECT v FROM s AS u WHERE u.n = s.n) AS m FROM s;", 1, 1),
        ("SELECT k, (SELECT COUNT(*) FROM s AS u WHERE u.n = s.n) AS m FROM s;", 0, 1),
        ("SELECT k FROM s WHERE v BETWEEN (SELECT MIN(v) FROM s) AND (SELECT MAX(v) FROM s);", 0, 2),
        ("SELECT k, SUM(v) FROM s GROUP BY k HAVING SUM(v) > (SELECT AVG(v) FROM s);", 0, 1),
    ] {
        let plan = planned(&format!("{TABLES}{sql}"), 2);
        let strict =
            kinds(&plan, "TopN").into_iter().filter(|kind| matches!(kind, OperatorKind::TopN(top) if top.strict));
        assert_eq!((strict.count(), kinds(&plan, "Join").len()), (rows, joins), "{sql}");
    }
    for (sql, expected) in [
        ("SELECT (SELECT k, n FROM s) FROM s;", "the subquery selects more than one column"),
        (
            "CREATE TABLE c (a INT, b AS (SELECT MAX(n) FROM s)) WITH ('connector' = 'print');",
            "a subquery in this place",
        ),
    ] {
        let error = refused(&format!("{TABLES}{sql}")).to_string();
        assert!(error.contains(expected), "{sql}: {error}");
    }
}

#[test]
fn sessions_take_an_expression_that_is_used_twice() {
    let sql = "CREATE VIEW w AS SELECT k, ts, v * n + 1 AS x FROM s;
        SELECT k, SUM(CASE WHEN x < 5 THEN x * x ELSE 0 END), MAX(x), COUNT(*) FILTER (WHERE x > 1)
        FROM TABLE(SESSION(TABLE w PARTITION BY k, DESCRIPTOR(ts), INTERVAL '3' SECOND)) GROUP BY k, window_start, window_end;";
    let plan = planned(&format!("{TABLES}{sql}"), 2);
    assert_eq!(kinds(&plan, "WindowAggregate").len(), 1);
}

#[test]
fn a_file_without_a_key_can_be_looked_up() {
    let side = "CREATE TABLE side (`key` BIGINT, `value` STRING) WITH ('connector' = 'filesystem', 'path' = 'side.csv', 'format' = 'csv');";
    let query = "SELECT b.n, side.`value` FROM (SELECT *, PROCTIME() AS q FROM s) AS b
        JOIN side FOR SYSTEM_TIME AS OF b.q ON MOD(b.n, 10000) = side.`key`;";
    let plan = planned(&format!("{TABLES}{side}{query}"), 2);
    let found = kinds(&plan, "TemporalJoin");
    assert!(matches!(found.as_slice(), [OperatorKind::TemporalJoin(join)] if join.shared == Some(vec![])), "{found:?}");
    let endless = side.replace("'format'", "'source.monitor-interval' = '1 s', 'format'");
    let error = refused(&format!("{TABLES}{endless}{query}")).to_string();
    assert!(error.contains("table `side` with 'connector' = 'filesystem' cannot be looked up"), "{error}");
}
