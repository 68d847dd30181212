//! Checks the manual against the planner. Each row of the Flink SQL table in `docs/guides/flink.md` is planned here,
//! and must match the result.

use super::{AnyModel, try_plan};
use crate::contract::options::PlanOptions;
use crate::plan_with_notices;
use FlinkSupport::{Differs, Missing, Same};
use std::collections::BTreeMap;
use std::path::PathBuf;

/// How well EdgeFlow supports a Flink SQL feature.
enum FlinkSupport {
    Same,
    /// Supported, but with the given difference from Flink.
    Differs(&'static str),
    /// Not supported: the expected error message, and the suggested alternative.
    Missing(&'static str, &'static str),
}

/// The tables for the statements in [`PARTS`]. `t` and `v` are unbounded, `names` is bounded.
const TABLES: &str = "
CREATE TABLE t (k STRING, n INT, v DOUBLE, tags ARRAY<STRING>, ts TIMESTAMP(3), p AS PROCTIME(), WATERMARK FOR ts AS ts)
WITH ('connector' = 'datagen', 'fields.tags.null-rate' = '1');
CREATE TABLE v (k STRING, n INT, ts TIMESTAMP(3), WATERMARK FOR ts AS ts, PRIMARY KEY (k) NOT ENFORCED) WITH ('connector' = 'datagen');
CREATE TABLE names (k STRING, name STRING) WITH ('connector' = 'filesystem', 'path' = 'names.csv', 'format' = 'csv');
CREATE TABLE sink (k STRING, n BIGINT) WITH ('connector' = 'print');
";

/// Each entry is a Flink feature, an example, and its support in EdgeFlow.
const PARTS: &[(&str, &str, FlinkSupport)] = &[
    ("CREATE TABLE … LIKE", "CREATE TABLE u LIKE t; SELECT k FROM u;", Same),
    ("CREATE TABLE … AS SELECT", "CREATE TABLE u WITH ('connector' = 'print') AS SELECT k FROM t;", Same),
    ("CREATE VIEW, WITH", "CREATE VIEW w AS SELECT k FROM t; WITH u AS (SELECT k FROM w) SELECT k FROM u;", Same),
    (
        "CREATE FUNCTION",
        "CREATE FUNCTION fahrenheit AS 'functions.wasm'; SELECT fahrenheit(v) FROM t;",
        Differs(
            "takes [WebAssembly modules](functions.md) instead of Java, Scala or Python classes. \
             A [process table function](functions.md#process-table-functions) takes one insert-only table",
        ),
    ),
    (
        "CREATE CATALOG, DATABASE, USE",
        "USE CATALOG c;",
        Missing("USE is not supported", "all objects last as long as the job"),
    ),
    (
        "ALTER",
        "ALTER TABLE t RENAME TO u;",
        Missing("ALTER is not supported", "edit the declaration and update the job with `efctl submit --replace`"),
    ),
    (
        "DESCRIBE, SHOW TABLES, VIEWS, MODELS, FUNCTIONS",
        "DESCRIBE t; SHOW TABLES; SELECT k FROM t;",
        Differs("beside a query, `efctl` prints the answer like a warning; alone, DESCRIBE has the columns `name`, `type`, `null` and `extras`"),
    ),
    ("EXPLAIN", "EXPLAIN SELECT k FROM t;", Missing("use `efctl explain FILE`", "use `efctl explain FILE`")),
    ("INSERT INTO, statement sets", "BEGIN STATEMENT SET; INSERT INTO sink SELECT k, 1 FROM t; END;", Same),
    (
        "INSERT OVERWRITE, UPDATE, DELETE",
        "UPDATE t SET n = 1;",
        Missing("UPDATE is not supported", "tables are streams, so write a changelog instead"),
    ),
    ("hint OPTIONS", "SELECT k FROM t /*+ OPTIONS('rows-per-second' = '5') */;", Same),
    ("hint STATE_TTL", "SELECT /*+ STATE_TTL('t' = '1 d', 'v' = '0 s') */ t.n FROM t JOIN v ON t.k = v.k;", Same),
    (
        "hint LOOKUP",
        "CREATE TABLE d (k STRING, room STRING) WITH ('connector' = 'http', 'url' = 'http://localhost/{k}', 'format' = 'json');
         SELECT /*+ LOOKUP('table' = 'd', 'timeout' = '10 s') */ t.k, room FROM t JOIN d FOR SYSTEM_TIME AS OF t.p ON t.k = d.k;",
        Differs("lookups never block a task and always preserve row order, regardless of `async` and `output-mode`"),
    ),
    (
        "TUMBLE, HOP, CUMULATE, SESSION",
        "SELECT window_start, COUNT(*) FROM TABLE(HOP(TABLE t, DESCRIPTOR(ts), INTERVAL '1' MINUTE, INTERVAL '5' MINUTE)) GROUP BY window_start, window_end;",
        Same,
    ),
    (
        "GROUP BY TUMBLE(ts, …)",
        "SELECT TUMBLE_START(ts, INTERVAL '1' MINUTE), COUNT(*) FROM t GROUP BY TUMBLE(ts, INTERVAL '1' MINUTE);",
        Same,
    ),
    (
        "GROUP BY, HAVING, DISTINCT, FILTER",
        "SELECT k, COUNT(DISTINCT n) FILTER (WHERE n > 1) FROM t GROUP BY k HAVING COUNT(*) > 1;",
        Same,
    ),
    ("GROUPING SETS, ROLLUP, CUBE", "SELECT k, n, COUNT(*) FROM t GROUP BY CUBE (k, n);", Differs("an OVER window needs the GROUP BY in a subquery; an aggregate in ORDER BY must be selected")),
    ("window aggregates over a changelog table",
"CREATE TABLE changes (ts TIMESTAMP(3), WATERMARK FOR ts AS ts) \
         WITH ('connector' = 'filesystem', 'path' = 'p', 'format' = 'debezium-json'); \
         SELECT COUNT(*) FROM changes GROUP BY TUMBLE(ts, INTERVAL '1' MINUTE);", Differs("TUMBLE, HOP and CUMULATE by event time, without aggregates that depend on the order of rows, such as \
             `LAST_VALUE`. Open windows store their distinct rows. A change to a closed window is late")),
("other windows over updating input",
        "SELECT COUNT(*) FROM TABLE(TUMBLE(TABLE updated, DESCRIPTOR(ts), INTERVAL '1' MINUTE)) GROUP BY window_start, window_end;",
        Missing("", "apply the window first, then `GROUP BY`"),
    ),
    (
        "OVER with ROWS or RANGE",
        "SELECT SUM(n) OVER (PARTITION BY k ORDER BY ts RANGE BETWEEN INTERVAL '1' HOUR PRECEDING AND CURRENT ROW) FROM t;",
        Same,
    ),
    (
        "LAG, FIRST_VALUE, LAST_VALUE, ROW_NUMBER, RANK, DENSE_RANK with OVER",
        "SELECT LAG(n) OVER (PARTITION BY k ORDER BY ts), RANK() OVER (PARTITION BY k ORDER BY ts) FROM t;",
        Same,
    ),
    (
        "LEAD, NTILE with OVER",
        "SELECT LEAD(n) OVER (PARTITION BY k ORDER BY ts) FROM t;",
        Missing("is not supported", "use `LAG` on the following row. Flink supports LEAD only in batch mode"),
    ),
    ("regular joins", "SELECT t.k FROM t LEFT JOIN v ON t.k = v.k AND t.n > v.n;", Same),
    (
        "joins without an equality",
        "SELECT t.k FROM t JOIN v ON t.n > v.n;",
        Missing("without an equality condition", "add a condition with `=`. If one input is bounded, any condition is allowed"),
    ),
    (
        "interval joins",
        "SELECT t.k FROM t JOIN v ON t.k = v.k AND v.ts BETWEEN t.ts - INTERVAL '5' MINUTE AND t.ts;",
        Same,
    ),
    (
        "FOR SYSTEM_TIME AS OF event time",
        "SELECT t.k, v.n FROM t JOIN v FOR SYSTEM_TIME AS OF t.ts ON t.k = v.k;",
        Same,
    ),
    (
        "FOR SYSTEM_TIME AS OF processing time",
        "SELECT t.k FROM t JOIN v FOR SYSTEM_TIME AS OF t.p ON t.n > v.n;",
        Differs(
            "also accepts a small source table, which Flink rejects; see [broadcast joins](../reference/sql.md#broadcast-joins-for-dynamic-rules)",
        ),
    ),
    ("IN, EXISTS and their negations", "SELECT k FROM t WHERE NOT EXISTS (SELECT 1 FROM v WHERE v.k = t.k);", Same),
    (
        "scalar subqueries",
        "SELECT k, (SELECT MAX(n) FROM v WHERE v.k = t.k) FROM t WHERE n = (SELECT MAX(n) FROM v);",
        Same,
    ),
    ("UNION, INTERSECT, EXCEPT, each with ALL", "SELECT k FROM t EXCEPT ALL SELECT k FROM v;", Same),
    ("ORDER BY time", "SELECT k FROM t ORDER BY ts;", Same),
    ("ORDER BY … LIMIT, OFFSET, FETCH", "SELECT k FROM t ORDER BY n OFFSET 2 ROWS FETCH NEXT 3 ROWS ONLY;", Same),
    (
        "ORDER BY non-time columns without LIMIT",
        "SELECT k FROM names ORDER BY k;",
        Differs("only in the outermost query over bounded tables, where it needs no batch mode"),
    ),
    ("QUALIFY", "SELECT k FROM t QUALIFY ROW_NUMBER() OVER (PARTITION BY k ORDER BY ts) = 1;", Differs("not together with GROUPING SETS, ROLLUP or CUBE")),
    ("TO_CHANGELOG, FROM_CHANGELOG", "SELECT * FROM TO_CHANGELOG(input => TABLE updated);", Same),
    (
        "Top-N: ROW_NUMBER … WHERE n <= 3",
        "SELECT k FROM (SELECT *, ROW_NUMBER() OVER (PARTITION BY k ORDER BY n DESC) AS r FROM t) WHERE r <= 3;",
        Same,
    ),
    ("UNNEST, WITH ORDINALITY", "SELECT k, tag FROM t CROSS JOIN UNNEST(tags) AS u (tag);", Same),
    (
        "LATERAL TABLE(f(x))",
        "CREATE FUNCTION words AS 'functions.wasm'; SELECT w.word FROM t, LATERAL TABLE(words(k)) AS w (word, length);",
        Same,
    ),
    ("LATERAL (SELECT …)", "SELECT t.k, u.n FROM t, LATERAL (SELECT n FROM v WHERE v.k = t.k) AS u;", Same),
    (
        "MATCH_RECOGNIZE",
        "SELECT * FROM t MATCH_RECOGNIZE (PARTITION BY k ORDER BY ts MEASURES LAST(a.n) AS n PATTERN (a+ b) DEFINE b AS b.n > LAST(a.n));",
        Same,
    ),
    (
        "ML_PREDICT, ML_EVALUATE",
        "CREATE MODEL m INPUT (v DOUBLE) OUTPUT (s DOUBLE) WITH ('provider' = 'onnx', 'path' = 'm.onnx'); SELECT s FROM TABLE(ML_PREDICT(TABLE t, MODEL m, DESCRIPTOR(v)));",
        Differs("use ONNX [models](models.md), which run inside the job"),
    ),
];

const BEGIN: &str = "<!-- generated: Flink SQL support -->\n";
const END: &str = "<!-- end generated -->\n";

/// The row of a feature in the manual, which lists only the differences.
fn line(part: &str, here: &FlinkSupport) -> String {
    let here = match here {
        Same => return String::new(),
        Differs(what) => (*what).to_string(),
        Missing(_, instead) => format!("not supported: {instead}"),
    };
    format!("| {part} | {here} |\n")
}

#[test]
fn manual_matches_flink_sql_support() {
    let updated = "CREATE VIEW updated AS SELECT k, LAST_VALUE(ts) AS ts FROM t GROUP BY k;";
    let (mut wrong, mut table) = (String::new(), "| Flink | EdgeFlow |\n|---|---|\n".to_string());
    for (part, sql, here) in PARTS {
        let planned = try_plan(&format!("{TABLES}{updated}{sql}"), 2);
        match (here, planned) {
            (Same | Differs(_), Ok(_)) => {}
            (Missing(expected, _), Err(error)) if error.to_string().contains(expected) => {}
            (_, Ok(_)) => wrong += &format!("{part}: accepted\n"),
            (_, Err(error)) => wrong += &format!("{part}: {error}\n"),
        }
        table += &line(part, here);
    }
    assert!(wrong.is_empty(), "{wrong}");
    let path = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../../docs/guides/flink.md");
    let text = std::fs::read_to_string(&path).expect("the manual");
    let (before, rest) = text.split_once(BEGIN).expect("the manual has the table");
    let (found, after) = rest.split_once(END).expect("the table ends");
    if std::env::var_os("UPDATE_GOLDEN").is_some() {
        std::fs::write(&path, format!("{before}{BEGIN}{table}{END}{after}")).expect("writable");
        return;
    }
    assert!(found == table, "docs/guides/flink.md differs (UPDATE_GOLDEN=1 writes it):\n{table}");
}

#[test]
fn describe_and_show_answer_beside_the_result() {
    let sql = format!(
        "{TABLES}CREATE VIEW w AS SELECT k, n + 1 AS m FROM t;\nDESCRIBE v; DESC w; SHOW TABLES; SHOW MODELS; SELECT k FROM w;"
    );
    let (_, notices) =
        plan_with_notices(&sql, &BTreeMap::new(), PlanOptions::default(), &AnyModel).expect("a plan and notices");
    let expected = [
        "table `v`: k STRING NOT NULL, n INT, ts TIMESTAMP(3), PRIMARY KEY (k), WATERMARK FOR ts",
        "view `w`: k STRING, m INT",
        "tables: names, sink, t, v",
        "models: none",
    ];
    for expected in expected {
        assert!(notices.iter().any(|notice| notice.ends_with(expected)), "{expected} is not in {notices:#?}");
    }
    let error = try_plan(&format!("{TABLES}SHOW VIEWS; RESET;"), 1).unwrap_err().to_string();
    assert!(error.contains("views: none") && error.contains("nothing to run"), "{error}");
}
