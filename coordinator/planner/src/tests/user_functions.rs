//! Tests user-defined functions: where they are allowed, their types, and what is embedded in the plan.

use super::{kinds, planned, refused};
use ef_proto::expr::ExprKind;
use ef_proto::function::module::{MODULE_BYTES_MAX, SECTION, digest, of_reference};
use ef_proto::plan::{AggregateFunction, OperatorKind};

/// Builds a WebAssembly module for tests that declares and exports functions but has no code.
pub fn module(path: &str) -> Result<Vec<u8>, String> {
    let text = match path {
        "functions.wasm" => {
            "scalar fahrenheit(DOUBLE) RETURNS DOUBLE\ntable words(STRING) RETURNS (word STRING, length INT)\n\
             aggregate middle(DOUBLE, INT) RETURNS DOUBLE\naggregate undone(DOUBLE) RETURNS DOUBLE"
        }
        "one.wasm" => "scalar something(INT) RETURNS STRING",
        "arrays.wasm" => "scalar f(ARRAY<DOUBLE>) RETURNS DOUBLE",
        "odd.wasm" => "scalar f(ARRAY<STRING>) RETURNS STRING",
        "text.wasm" => return Ok(b"(module)".to_vec()),
        "large.wasm" => return Ok(vec![0; MODULE_BYTES_MAX + 1]),
        _ => return Err("No such file or directory (os error 2)".into()),
    };
    let names = ["fahrenheit", "words", "middle_add", "middle_merge", "middle_result", "something", "f"];
    let names = names.iter().chain(&["undone_add", "undone_remove", "undone_merge", "undone_result"]);
    let exports: Vec<u8> =
        names.clone().flat_map(|name| [&[name.len() as u8], name.as_bytes(), &[0, 0]].concat()).collect();
    let section = |id: u8, content: Vec<u8>| {
        [vec![id, (content.len() & 0x7f) as u8 | 0x80, (content.len() >> 7) as u8], content].concat()
    };
    let exports = section(7, [vec![names.count() as u8], exports].concat());
    let declared = section(0, [&[SECTION.len() as u8], SECTION.as_bytes(), text.as_bytes()].concat());
    Ok([b"\0asm\x01\0\0\0".to_vec(), exports, declared].concat())
}

const TABLES: &str = "CREATE TABLE s (k STRING, n INT, v DOUBLE, ts TIMESTAMP(3), WATERMARK FOR ts AS ts) \
                      WITH ('connector' = 'datagen'); \
                      CREATE FUNCTION to_f AS 'functions.wasm#fahrenheit'; CREATE FUNCTION Words AS 'functions.wasm'; \
                      CREATE FUNCTION middle AS 'functions.wasm'; CREATE FUNCTION undone AS 'functions.wasm'; ";

#[test]
fn functions_are_called_by_their_names_in_the_module_and_travel_with_the_plan() {
    let plan = planned(&format!("{TABLES} SELECT TO_F(n) AS f FROM s WHERE to_f(v) > 90;"), 2);
    let code = module("functions.wasm").unwrap();
    let reference = format!("fahrenheit@{}", digest(&code));
    assert_eq!(plan.modules.into_iter().collect::<Vec<_>>(), [(digest(&code), code)]);
    let calls =
        plan.operators.iter().filter_map(|op| if let OperatorKind::Calc(calc) = &op.kind { Some(calc) } else { None });
    let calls: Vec<String> = calls
        .flat_map(|calc| &calc.project)
        .filter_map(|expr| if let ExprKind::Call { function, .. } = &expr.kind { Some(function.clone()) } else { None })
        .collect();
    assert_eq!(calls, [reference]);
}

/// An older worker takes everything after the `@` for the digest.
#[test]
fn older_worker_finds_no_module_for_array_arguments() {
    let plan = planned(&format!("{TABLES} CREATE FUNCTION f AS 'arrays.wasm'; SELECT f(ARRAY[v]) AS x FROM s;"), 1);
    let module_digest = digest(&module("arrays.wasm").unwrap());
    let reference = format!("f@{module_digest}+array-arguments");

    assert!(format!("{plan:?}").contains(&reference));
    assert!(plan.modules.contains_key(&module_digest));
    assert_eq!(of_reference(&reference), Some(("f", module_digest.as_str())));
}

#[test]
fn a_table_function_gives_rows_to_each_row() {
    for join in
        [", LATERAL TABLE(words(k)) AS w (word, size)", "LEFT JOIN LATERAL TABLE(words(k)) AS w (word, size) ON TRUE"]
    {
        let plan = planned(&format!("{TABLES} SELECT n, word, size FROM s {join};"), 1);
        let [OperatorKind::Unnest(unnest)] = kinds(&plan, "Unnest")[..] else { panic!("{join}") };
        assert_eq!(unnest.outer, join.starts_with("LEFT"));
    }
}

#[test]
fn an_aggregate_takes_its_arguments_as_a_row() {
    let plan = planned(&format!("{TABLES} SELECT k, middle(v, n) FILTER (WHERE n > 1) AS m FROM s GROUP BY k;"), 2);
    let [OperatorKind::GroupAggregate(group)] = kinds(&plan, "GroupAggregate")[..] else { panic!("one aggregate") };
    let [call] = group.aggregates.as_slice() else { panic!("one call") };
    assert_eq!((call.function, call.sql()), (AggregateFunction::Own, "middle"));
    assert_eq!(call.arg_ty.to_string(), "ROW<f0 DOUBLE, f1 INT>");
    planned(
        &format!(
            "{TABLES} SELECT k, middle(v, n) FROM TABLE(TUMBLE(TABLE s, DESCRIPTOR(ts), INTERVAL '1' MINUTE)) \
             GROUP BY k, window_start, window_end;"
        ),
        2,
    );
    // Over a changelog, the aggregate must support retraction.
    let updated = "(SELECT k, SUM(v) AS v, COUNT(*) AS n FROM s GROUP BY k)";
    planned(&format!("{TABLES} SELECT undone(v) FROM {updated};"), 2);
    let error = refused(&format!("{TABLES} SELECT middle(v, CAST(n AS INT)) FROM {updated};")).to_string();
    assert!(error.contains("does not support retraction") && error.contains("middle_remove"), "{error}");
}

#[test]
fn mistakes_are_named_at_their_place() {
    let wrong = [
        ("CREATE FUNCTION f AS 'gone.wasm';", "'gone.wasm': No such file"),
        ("CREATE FUNCTION f AS 'text.wasm';", "not a WebAssembly module"),
        ("CREATE FUNCTION f AS 'large.wasm';", "build it for size"),
        (
            "CREATE FUNCTION f AS 'functions.wasm';",
            "accepted: 'functions.wasm#name' where name is one of fahrenheit, words",
        ),
        ("CREATE FUNCTION f AS 'functions.wasm#g';", "has no function `g`"),
        ("CREATE FUNCTION f AS 'odd.wasm';", "cannot be passed to or from functions"),
        ("CREATE FUNCTION upper AS 'one.wasm';", "`upper` already exists"),
        ("CREATE FUNCTION words AS 'one.wasm';", "`words` already exists"),
        ("CREATE FUNCTION f AS 'com.example.F' LANGUAGE JAVA;", "WebAssembly modules"),
        ("CREATE FUNCTION f AS 'com.example.F' USING JAR 'f.jar';", "CREATE FUNCTION f AS 'file.wasm'"),
        ("SELECT to_f(k) FROM s;", "to_f takes (DOUBLE), found (STRING)"),
        ("SELECT to_f(v, v) FROM s;", "to_f takes (DOUBLE), found (DOUBLE, DOUBLE)"),
        ("SELECT words(k) FROM s;", "accepted: FROM t, LATERAL TABLE(Words(…))"),
        ("SELECT 1 FROM s, LATERAL TABLE(to_f(v)) AS t (x);", "gives a value, not rows"),
        ("SELECT SUM(v) + middle(DISTINCT v, n) FROM s;", "DISTINCT"),
        ("SELECT to_g(v) FROM s;", "did you mean"),
        ("DROP FUNCTION to_f; SELECT to_f(v) FROM s;", "function `to_f` does not exist"),
    ];
    for (sql, expected) in wrong {
        let error = refused(&format!("{TABLES} {sql}")).to_string();
        assert!(error.contains(expected), "{sql}\n{error}\nnot: {expected}");
    }
    // If the module has only one function, its name need not match.
    planned(&format!("{TABLES} CREATE FUNCTION f AS 'one.wasm'; SELECT f(n) FROM s;"), 1);
}

/// A built-in function added in a later release does not displace a user-defined function of the same name.
#[test]
fn functions_keep_names_that_the_language_got_after_them() {
    for name in ["split", "JSON_ARRAY", "percentile"] {
        let plan = planned(&format!("{TABLES} CREATE FUNCTION {name} AS 'one.wasm'; SELECT {name}(n) AS x FROM s;"), 2);
        assert!(format!("{plan:?}").contains("something@"), "{name}");
    }
}
