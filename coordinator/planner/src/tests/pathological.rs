//! Tests pathological SQL, and quirks of files from editors and generators. Each input must work or get a clear error;
//! none may crash the process.

use super::{TABLES, planned, refused, try_plan};
use crate::text::error::PlannerError;

const SOURCE: &str = "CREATE TABLE t (a INT, b INT) WITH ('connector' = 'datagen');\n";

fn place(error: &PlannerError) -> (u64, u64) {
    (error.line, error.column)
}

#[test]
fn a_file_without_statements_has_nothing_to_run() {
    for sql in
        ["", "\n\n", "-- only a comment", "/* one\n more */\n", ";;;", "\u{feff}", "SET 'state.backend' = 'memory';"]
    {
        let error = refused(sql);
        assert!(error.message.contains("nothing to run"), "{sql:?}: {error}");
    }
}

#[test]
fn what_is_not_closed_is_refused_where_it_opens() {
    for (sql, expected, at) in [
        ("SELECT 'abc FROM t;", "the string is not closed", (2, 8)),
        ("SELECT a, `abc FROM t;", "the name in backticks is not closed", (2, 11)),
        ("SELECT a /* FROM t;\n\n", "the comment is not closed", (2, 10)),
        ("SELECT \"abc FROM t;", "the double quotes are not closed", (2, 8)),
        ("SELECT (a FROM t;", "unexpected `FROM`", (2, 11)),
        ("SELECT a FROM (SELECT a FROM t", "unexpected `FROM`", (2, 25)),
        ("SELECT ${a FROM t;", "`${` is not closed", (2, 8)),
    ] {
        let error = refused(&format!("{SOURCE}{sql}"));
        assert!(error.message.contains(expected), "{sql}: {error}");
        assert_eq!(place(&error), at, "{sql}: {error}");
    }
}

#[test]
fn the_last_semicolon_may_be_missing() {
    planned("CREATE TABLE t (a INT) WITH ('connector' = 'datagen');;; SELECT a FROM t", 1);
    planned("CREATE TABLE t (a INT) WITH ('connector' = 'datagen'); SELECT a FROM t -- the end", 1);
}

#[test]
fn line_ends_tabs_and_a_byte_order_mark_change_no_place() {
    let windows = format!("\u{feff}{SOURCE}SELECT a, -- one\n\n  wrong\nFROM t;\n").replace('\n', "\r\n");
    let error = refused(&windows);
    assert_eq!(place(&error), (4, 3), "{error}");
    assert_eq!(error.fragment, "  wrong");
    planned(&windows.replace("wrong", "b"), 1);
    assert_eq!(place(&refused("\u{feff}SELEC 1;")), (1, 1));
    assert_eq!(place(&refused(&format!("{SOURCE}SELECT\ta,\twrong FROM t;"))), (2, 11));
}

#[test]
fn names_may_be_of_any_language_and_any_word_in_backticks() {
    let sql = "CREATE TABLE größe (`schlüssel` STRING, 温度 DOUBLE, `select` INT, `from` INT, `a b``c` INT) WITH ('connector' = 'datagen');
        CREATE TABLE `order` (`select` INT, `table` DOUBLE, `group` INT, key STRING) WITH ('connector' = 'blackhole');
        INSERT INTO `order` SELECT `select` + `from`, 温度, `a b``c` AS `where`, `schlüssel` FROM größe AS `join` WHERE `join`.温度 > 20;";
    let plan = planned(sql, 1);
    assert_eq!(plan.operators.last().unwrap().schema.fields[1].name, "table");
    let error = refused("CREATE TABLE größe (温度 INT) WITH ('connector' = 'datagen'); SELECT 温度, ärger FROM größe;");
    assert_eq!(place(&error), (1, 72), "{error}");
    let caret = error.to_string().lines().nth(2).unwrap().chars().count();
    assert_eq!(caret, 2 + 71 + "ärger".chars().count(), "{error}");
}

#[test]
fn names_keep_their_case() {
    planned("CREATE TABLE T (A INT, a INT) WITH ('connector' = 'datagen'); SELECT A, a FROM T;", 1);
    let error = refused(&format!("{SOURCE}SELECT A FROM t;"));
    assert!(error.to_string().contains("did you mean `a`?"), "{error}");
}

#[test]
fn deep_nesting_is_an_error() {
    let nested =
        |open: &str, inner: &str, close: &str, n: usize| format!("{}{inner}{}", open.repeat(n), close.repeat(n));
    for n in [60, 20_000] {
        for query in [
            format!("SELECT {} FROM t", nested("(", "a", ")", n)),
            format!("SELECT a FROM t WHERE {}", nested("NOT ", "a = 1", "", n)),
            format!("SELECT {}a FROM t", "- ".repeat(n)),
            format!("SELECT {} FROM t", nested("ABS(", "a", ")", n)),
            format!("SELECT {} FROM t", nested("FLOOR(", "a", ")", n)),
            format!("SELECT {} FROM t", nested("CASE WHEN a = 1 THEN ", "a", " END", n)),
            format!("SELECT {} FROM t", nested("CAST(", "a", " AS INT)", n)),
            format!("SELECT {} FROM t", nested("ARRAY[", "a", "]", n)),
            format!("SELECT a FROM {}", nested("(SELECT a FROM ", "t", ")", n)),
            format!("SELECT a FROM {}", nested("(", "t", ")", n)),
            nested("(", "SELECT a FROM t", ")", n),
            format!("SELECT {} FROM t", "(".repeat(n)),
            format!("SELECT a FROM {}", "(".repeat(n)),
        ] {
            let error = refused(&format!("{SOURCE}{query};"));
            assert!(error.line == 2, "{n} × {}: {error}", &query[..30]);
        }
        let error = refused(&format!("CREATE TABLE u (\n  a {}\n);", nested("ARRAY<", "INT", ">", n * 10)));
        assert!(error.message.contains("nested too deeply"), "{error}");
        let error = refused(&format!("CREATE TABLE u (\n  a {}\n);", nested("ROW<x INT, y ", "INT", ">", n * 10)));
        assert!(error.message.contains("nested too deeply"), "{error}");
    }
}

#[test]
fn long_chains_work_up_to_a_bound_and_are_an_error_beyond() {
    let chain = |part: &str, between: &str, n: usize| vec![part; n].join(between);
    for (works, refuses) in
        [(chain("a", " + ", 200), chain("a", " + ", 20_000)), (chain("'a'", " || ", 200), chain("'a'", " || ", 20_000))]
    {
        planned(&format!("{SOURCE}SELECT {works} FROM t;"), 1);
        let error = refused(&format!("{SOURCE}SELECT {refuses} FROM t;"));
        assert!(error.message.contains("nested too deeply") && error.line == 2, "{error}");
    }
    for operator in [" OR ", " AND "] {
        planned(&format!("{SOURCE}SELECT a FROM t WHERE {};", chain("a + b > 1", operator, 200)), 1);
        let error = refused(&format!("{SOURCE}SELECT a FROM t WHERE {};", chain("a = b", operator, 20_000)));
        assert!(error.message.contains("nested too deeply"), "{error}");
    }
    planned(&format!("{SOURCE}{};", chain("SELECT a, b FROM t", " UNION ALL ", 100)), 1);
    let error = refused(&format!("{SOURCE}{};", chain("SELECT a, b FROM t", " UNION ALL ", 5_000)));
    assert!(error.message.contains("nested too deeply"), "{error}");
    let error = refused(&format!("{SOURCE}SELECT 1 FROM {};", chain("t", ", ", 5_000)));
    assert!(error.message.contains("more than 100 tables"), "{error}");
}

#[test]
fn views_that_double_one_another_are_an_error() {
    let mut sql = format!("{SOURCE}CREATE VIEW v0 AS SELECT a FROM t;\n");
    for i in 0..40 {
        sql += &format!("CREATE VIEW v{} AS SELECT a FROM v{i} UNION ALL SELECT a FROM v{i};\n", i + 1);
    }
    let error = refused(&sql);
    assert!(error.message.contains("a query of more than 20000 operators"), "{error}");
    let mut sql = format!("{SOURCE}CREATE VIEW v0 AS SELECT a FROM t;\n");
    for i in 0..2_000 {
        sql += &format!("CREATE VIEW v{} AS SELECT a + 1 AS a FROM v{i};\n", i + 1);
    }
    assert!(refused(&sql).message.contains("levels of nest"));
}

#[test]
fn expressions_that_repeat_their_values_are_an_error_when_they_nest() {
    let source = "CREATE TABLE t (a INT, b INT, s STRING) WITH ('connector' = 'datagen');\n";
    for (levels, form, value) in [
        (16, "COALESCE(_, 1)", "a"),
        (16, "NULLIF(_, 1)", "a"),
        (16, "CASE _ WHEN 1 THEN 2 WHEN 2 THEN 3 ELSE 4 END", "a"),
        (16, "IF(_ BETWEEN 1 AND 3, 1, 2)", "a"),
        (16, "IF(b NOT IN (5, 6) OR _ NOT IN (1, 2, 3), 1, 2)", "a"),
        (16, "CAST(CAST(_ AS TIME(3)) AS STRING)", "s"),
        (
            6,
            "IF((DATE '2026-01-01' + _ * INTERVAL '1' DAY, DATE '2026-01-01') OVERLAPS (DATE '2026-01-02', INTERVAL '1' DAY), 1, 2)",
            "a",
        ),
    ] {
        let nested = |n: usize| (0..n).fold(value.to_string(), |inner, _| form.replace('_', &inner));
        planned(&format!("{source}SELECT {} FROM t;", nested(2)), 1);
        let error = refused(&format!("{source}SELECT {} FROM t;", nested(levels)));
        assert!(error.message.contains("too many parts") && error.line == 2, "{form}: {error}");
    }
    let columns: String = (0..40).map(|i| format!(", c{} AS c{i} + c{i}", i + 1)).collect();
    let error = refused(&format!("CREATE TABLE t (c0 INT{columns}) WITH ('connector' = 'datagen'); SELECT c0 FROM t;"));
    assert!(error.message.contains("too many parts"), "{error}");
    // The size limit for expanded expressions must still accept an expression that is already large as written, even if
    // it is duplicated once.
    let list: Vec<String> = (0..20_000).map(|i| i.to_string()).collect();
    planned(&format!("{source}SELECT COALESCE(a IN ({}), FALSE) FROM t;", list.join(", ")), 1);
}

#[test]
fn chained_correlated_subqueries_hit_the_plan_size_limit() {
    let source = "CREATE TABLE t (a INT) WITH ('connector' = 'filesystem', 'path' = 't', 'format' = 'json');\n";
    let lateral = |i: usize| format!(", LATERAL (SELECT COUNT(*) AS c FROM t WHERE t.a < x{i}.c) AS x{}", i + 1);
    let sql = |n: usize| {
        format!("{source}SELECT x0.c FROM (SELECT a AS c FROM t) AS x0{};", (0..n).map(lateral).collect::<String>())
    };
    planned(&sql(2), 1);
    let error = refused(&sql(40));
    assert!(error.message.contains("a query of more than 20000 operators"), "{error}");
}

#[test]
fn long_lists_are_an_error() {
    let list = |item: &str, count: usize, between: &str| {
        (0..count).map(|i| item.replace('#', &i.to_string())).collect::<Vec<_>>().join(between)
    };
    let wide = |item: &str| list(item, 4_097, ", ");
    let table = |count| format!("CREATE TABLE w ({}) WITH ('connector' = 'datagen');", list("c# INT", count, ", "));
    let union = format!("({})", list("SELECT a FROM t", 51, " UNION ALL "));
    for (sql, what) in [
        (table(4_097), "columns in a table: 4097"),
        (format!("SELECT {} FROM t", wide("a + #")), "columns in a SELECT: 4097"),
        (table(1_500) + "SELECT * FROM w x, w y, w z", "columns in a SELECT: 4500"),
        (format!("VALUES ({})", wide("#")), "columns in VALUES"),
        (format!("SELECT 1 FROM t GROUP BY {}", wide("a + #")), "GROUP BY keys"),
        (format!("SELECT a FROM t ORDER BY {} LIMIT 1", wide("a + #")), "ORDER BY keys"),
        (format!("SELECT a IN ({}) FROM t", wide("b + #")), "IN items"),
        (format!("SELECT ARRAY[{}] FROM t", wide("a")), "ARRAY items"),
        (format!("SELECT COALESCE({}) FROM t", wide("a")), "arguments in a call"),
        (format!("SELECT CASE {} END FROM t", list("WHEN a = # THEN 1", 4_097, " ")), "WHEN clauses"),
        (format!("SELECT 1 FROM t {}", list("JOIN t x# ON x#.a = t.a", 101, " ")), "JOINs"),
        (list(&union, 50, " UNION ALL "), "SELECTs in one statement: 2550"),
        (list("INSERT INTO t SELECT * FROM t", 1_001, ";"), "INSERT statements"),
        (list("SHOW TABLES", 5_000, ";"), "statements: 5001"),
    ] {
        let error = refused(&format!("{SOURCE}{sql};"));
        assert!(error.message.contains(&format!("too many {what}")) && error.line == 2, "{what}: {}", error.message);
    }
}

#[test]
fn a_statement_of_a_megabyte_is_planned() {
    let list: Vec<String> = (0..160_000).map(|i| i.to_string()).collect();
    let sql = format!("{SOURCE}SELECT a FROM t WHERE a IN ({}) AND b > 0;", list.join(", "));
    assert!(sql.len() > 900_000);
    planned(&sql, 1);
    let comment = format!("{SOURCE}/* {} */ SELECT a FROM t;", "x".repeat(1 << 20));
    planned(&comment, 1);
    let literal = format!("{SOURCE}SELECT '{}' AS x FROM t;", "ä".repeat(1 << 19));
    planned(&literal, 1);
}

#[test]
fn any_prefix_of_a_file_works_or_is_an_error() {
    let sql = format!(
        "{TABLES}-- then\nINSERT INTO o (k, n) SELECT place.site, CASE WHEN n > 1 THEN COUNT(*) ELSE MAP['a', 1]['a'] END \
         FROM TABLE(TUMBLE(TABLE s, DESCRIPTOR(ts), INTERVAL '1' HOUR)) GROUP BY place.site, n, window_start, window_end;"
    );
    for (end, _) in sql.char_indices() {
        if let Err(error) = try_plan(&sql[..end], 1) {
            assert!(!error.message.is_empty() && !error.message.contains("nternal"), "{error}");
        }
    }
}

#[test]
fn plan_of_stacked_views_grows_with_their_number() {
    let size = |views: usize| {
        let view = |i: usize| {
            format!(
                "CREATE VIEW v{} AS SELECT CASE WHEN a > 99 THEN a / 10 ELSE a END AS a FROM v{i} WHERE a > -5;\n",
                i + 1
            )
        };
        let stack: String = (0..views).map(view).collect();
        let sql = format!("{SOURCE}CREATE VIEW v0 AS SELECT a FROM t;\n{stack}SELECT a FROM v{views};");
        format!("{:?}", planned(&sql, 1)).len()
    };
    let (few, many) = (size(6), size(60));
    assert!(many <= 13 * few, "{few} bytes, then {many}");
}
