//! Tests the plans of subqueries and of USING columns. Their results are compared with Flink's in the recorded queries.

use crate::tests::{TABLES, kinds, planned, refused};
use ef_proto::plan::{JoinKind, OperatorKind};

const V: &str =
    "CREATE TABLE v (k STRING, n INT, w DOUBLE) WITH ('connector' = 'filesystem', 'path' = 'v', 'format' = 'json');";

fn joins(sql: &str) -> Vec<JoinKind> {
    let plan = planned(&format!("{TABLES}{V}{sql}"), 1);
    let kind = |operator: &OperatorKind| match operator {
        OperatorKind::Join(join) => join.kind,
        other => panic!("{other:?}"),
    };
    kinds(&plan, "Join").into_iter().map(kind).collect()
}

#[test]
fn subqueries_are_planned_wherever_a_value_may_stand() {
    for sql in [
        "SELECT n, EXISTS (SELECT 1 FROM v WHERE v.k = s.k) FROM s;",
        "SELECT n, k IN (SELECT k FROM v) FROM s;",
        "SELECT n, CASE WHEN k NOT IN (SELECT k FROM v WHERE v.n = s.n) THEN 1 ELSE 2 END FROM s;",
        "SELECT n FROM s WHERE k IN (SELECT k FROM v) OR n = 1;",
        "SELECT n FROM s WHERE NOT EXISTS (SELECT 1 FROM v WHERE v.n < s.n) OR n = 1;",
        "SELECT n FROM s WHERE k NOT IN (SELECT k FROM v WHERE v.n = s.n);",
        "SELECT n FROM s WHERE n > ANY (SELECT n FROM v);",
        "SELECT n FROM s WHERE n <= ALL (SELECT n FROM v WHERE v.k = s.k);",
        "SELECT n, n = SOME (SELECT n FROM v) FROM s;",
        "SELECT n, COUNT(*) FILTER (WHERE k IN (SELECT k FROM v)) FROM s GROUP BY n;",
        "SELECT n, SUM(v) FILTER (WHERE v > (SELECT MAX(w) FROM v)) FROM s GROUP BY n;",
        "SELECT n, SUM((SELECT MAX(w) FROM v WHERE v.k = s.k)) FROM s GROUP BY n;",
        "SELECT n FROM s WHERE (k, n) IN (SELECT k, n FROM v);",
        "SELECT n FROM s WHERE n > 1 AND NOT (k, n) IN (SELECT k, n FROM v);",
        "SELECT n FROM s WHERE NOT ((k, n) IN (SELECT k, n FROM v)) OR n = 1;",
        "SELECT n FROM s WHERE (k, n) <> ALL (SELECT k, n FROM v);",
        "SELECT n FROM s WHERE EXISTS (SELECT 1 FROM v WHERE v.k = s.k AND EXISTS (SELECT 1 FROM v AS x WHERE x.n = s.n));",
        "SELECT n, (SELECT MAX(w) FROM v WHERE v.n < (SELECT MAX(x.n) FROM v AS x WHERE x.k = s.k)) FROM s;",
        "SELECT n FROM s WHERE EXISTS (SELECT n FROM v WHERE v.k = s.k EXCEPT SELECT n FROM v);",
        "SELECT n, (SELECT MAX(w) FROM v WHERE v.n < s.n) FROM s;",
        "SELECT n FROM s WHERE n < (SELECT COUNT(*) FROM v WHERE v.n < s.n OR v.k = s.k);",
        "SELECT n, (SELECT MIN(c) FROM (SELECT k, COUNT(*) AS c FROM v GROUP BY k) AS g WHERE g.c = s.n) FROM s;",
        "SELECT s.n, x.c FROM s, LATERAL (SELECT COUNT(*) AS c FROM v WHERE v.k = s.k) AS x;",
        "SELECT s.n, x.w FROM s LEFT JOIN LATERAL (SELECT w FROM v WHERE v.k = s.k AND v.n > 2) AS x ON TRUE;",
        "SELECT n, (SELECT COUNT(*) FROM v JOIN o2 ON v.k = o2.k WHERE v.n >= s.n) FROM s;",
    ] {
        let o2 = "CREATE TABLE o2 (k STRING) WITH ('connector' = 'filesystem', 'path' = 'o2', 'format' = 'json');";
        assert!(!joins(&format!("{o2}{sql}")).is_empty(), "{sql}");
    }
}

#[test]
fn a_subquery_that_stands_alone_stays_a_semi_join() {
    assert_eq!(joins("SELECT n FROM s WHERE EXISTS (SELECT 1 FROM v WHERE v.k = s.k);"), [JoinKind::Semi]);
    assert_eq!(joins("SELECT n FROM s WHERE k NOT IN (SELECT k FROM v);"), [JoinKind::Anti]);
    assert_eq!(joins("SELECT n FROM s WHERE n > ANY (SELECT n FROM v);"), [JoinKind::Semi]);
}

#[test]
fn nulls_match_only_with_is_not_distinct_from() {
    let found = |sql: &str| {
        let plan = planned(&format!("{TABLES}{V}{sql}"), 1);
        let join = |operator: &OperatorKind| match operator {
            OperatorKind::Join(join) => (join.keys.len(), join.matches_nulls, join.filter.is_some()),
            other => panic!("{other:?}"),
        };
        let mut joins: Vec<(usize, bool, bool)> = kinds(&plan, "Join").into_iter().map(join).collect();
        joins.sort_unstable();
        joins
    };
    let (null_safe, plain) = ((1, true, false), (1, false, false));
    assert_eq!(found("SELECT s.n FROM s JOIN v ON s.k IS NOT DISTINCT FROM v.k;"), [null_safe]);
    assert_eq!(
        found("SELECT s.n FROM s JOIN v ON s.k IS NOT DISTINCT FROM v.k WHERE s.n = v.n;"),
        [(1, false, true)],
        "another key of a join that matches NULLs would match them, too"
    );
    let three = "SELECT s.n FROM s JOIN v ON s.k IS NOT DISTINCT FROM v.k JOIN v AS x ON v.n = x.n;";
    assert_eq!(found(three), [plain, null_safe], "each join has its own way");
    let three = "SELECT s.n FROM s JOIN v ON s.n = v.n JOIN v AS x ON v.k IS NOT DISTINCT FROM x.k;";
    assert_eq!(found(three), [plain, null_safe]);
    assert_eq!(found("SELECT s.n FROM s JOIN v ON (s.k, s.n) = (v.k, v.n);"), [(2, false, false)]);
}

#[test]
fn not_in_joins_each_window_once() {
    let window = "TABLE(TUMBLE(TABLE s, DESCRIPTOR(ts), INTERVAL '1' MINUTE))";
    let same = "a.window_start = b.window_start AND a.window_end = b.window_end";
    let sql = format!("SELECT n FROM {window} AS a WHERE n NOT IN (SELECT n FROM {window} AS b WHERE {same});");
    let plan = planned(&format!("{TABLES}{sql}"), 1);
    assert_eq!(kinds(&plan, "WindowJoin").len(), 1, "{}", ef_proto::plan::text(&plan));
    let takes_back = plan.operators.iter().any(|op| op.schema.fields.iter().any(|field| field.name == "_op"));
    assert!(!takes_back, "a window is joined once");
}

#[test]
fn several_values_in_a_subquery_are_refused_for_what_is_wrong() {
    for (sql, message) in [
        ("SELECT n FROM s WHERE (k, n) IN (SELECT k FROM v);", "2 values IN (SELECT …) of 1"),
        ("SELECT (k, n) IN (SELECT k, n FROM v) FROM s;", "several values IN (SELECT …) in this place"),
        (
            "SELECT k FROM s GROUP BY k HAVING (k, COUNT(*)) IN (SELECT k, n FROM v);",
            "an aggregate among several values",
        ),
    ] {
        let error = refused(&format!("{TABLES}{V}{sql}"));
        assert!(error.message.contains(message), "{sql}: {error}");
    }
}

#[test]
fn a_table_that_reads_the_query_around_it_does_not_read_one_beside_it() {
    let sql =
        "SELECT (SELECT COUNT(*) FROM v AS a JOIN (SELECT k FROM v WHERE v.n < a.n) AS b ON a.k = b.k) FROM s AS a;";
    let plan = planned(&format!("{TABLES}{V}{sql}"), 1);
    let groups = kinds(&plan, "GroupAggregate");
    assert_eq!(groups.len(), 2, "the different `n` of `s`, and a count for each: {}", ef_proto::plan::text(&plan));
}

#[test]
fn any_takes_a_subquery() {
    let error = refused(&format!("{TABLES}SELECT n FROM s WHERE n = ANY (tags);"));
    assert!(error.to_string().contains("this comparison with ANY, SOME or ALL"), "{error}");
}

#[test]
fn a_common_column_has_the_value_of_the_side_that_has_a_row() {
    let key = |sql: &str| {
        let plan = planned(&format!("{TABLES}{V}{sql}"), 1);
        ef_proto::plan::text(&plan)
    };
    let merged = key("SELECT k FROM s FULL JOIN v USING (k);");
    assert!(merged.contains("CASE"), "{merged}");
    for sql in [
        "SELECT s.k FROM s FULL JOIN v USING (k);",
        "SELECT s.n FROM s FULL JOIN v USING (k) JOIN v AS x ON x.k = s.k;",
        "SELECT s.n FROM s FULL JOIN v USING (k) WHERE EXISTS (SELECT 1 FROM v AS x WHERE x.k = s.k);",
        "SELECT (SELECT MAX(x.w) FROM v AS x WHERE x.k = s.k) FROM s FULL JOIN v USING (k);",
        "SELECT s.n FROM s FULL JOIN v USING (k) ORDER BY s.k LIMIT 2;",
    ] {
        let own = key(sql);
        assert!(!own.contains("CASE"), "{sql}\n{own}");
    }
    for sql in [
        "SELECT * FROM s RIGHT JOIN v USING (k);",
        "SELECT k, COUNT(*) FROM s FULL JOIN v USING (k) WHERE v.n > 1 GROUP BY k;",
        "SELECT v.k, s.k, k FROM s NATURAL FULL JOIN v;",
        "SELECT k, x.n, s.k FROM s FULL JOIN v USING (k) FULL JOIN v AS x USING (k);",
        "SELECT s.k, COUNT(*) FROM s FULL JOIN v USING (k) GROUP BY s.k ORDER BY s.k LIMIT 2;",
        "SELECT s.place.site, place.spot, k FROM s FULL JOIN v USING (k);",
        "SELECT k FROM s FULL JOIN v USING (k), LATERAL (SELECT COUNT(*) AS c FROM v AS x WHERE x.k = s.k) AS y;",
        "SELECT v.k, COUNT(*) FROM s FULL JOIN v USING (k) GROUP BY v.k HAVING v.k IS NOT NULL;",
    ] {
        key(sql);
    }
}
