//! A value is read from PostgreSQL as it is stored, or the job fails; and a lookup key that its column cannot hold has no row.

use super::{assert_fails, run, table};
use ef_tests::EfctlRun;
use ef_tests::servers::postgres::PostgresDatabase;

#[test]
fn values_are_read_as_psql_shows_them() {
    let postgres = &PostgresDatabase::create("unchanged");
    let values = [
        ("'10.0.0.1'::inet", "STRING", r#""10.0.0.1""#),
        ("'{10.0.0.1,::1/64,NULL}'::inet[]", "ARRAY<STRING>", r#"["10.0.0.1","::1/64",null]"#),
        ("NULL::inet", "STRING", "null"),
        ("ROW(NULL, NULL)::pair", "STRING", r#""(,)""#),
        ("ARRAY[ROW(1, 2)::pair]", "ARRAY<STRING>", r#"["(1,2)"]"#),
        (r#"ARRAY['"a"', 'null']::jsonb[]"#, "ARRAY<STRING>", r#"["\"a\"","null"]"#),
        (r"ARRAY[['\x00ff', NULL], ['', '\x22']]::bytea[]", "ARRAY<ARRAY<BYTES>>", r#"[["AP8=",null],["","Ig=="]]"#),
        ("1.500::numeric", "DECIMAL(10, 2)", "1.50"),
        ("0.004::numeric", "DOUBLE", "0.004"),
        ("12::numeric", "BIGINT", "12"),
        ("5::nested", "INT", "5"),
        ("'NaN'::numeric", "STRING", r#""NaN""#),
        ("'infinity'::timestamp", "STRING", r#""infinity""#),
    ];
    let list = |item: &dyn Fn(usize, &(&str, &str, &str)) -> String| {
        values.iter().enumerate().map(|(at, value)| item(at, value)).collect::<Vec<_>>().join(",")
    };
    postgres.ask(&format!(
        "CREATE TYPE pair AS (a int, b int); CREATE DOMAIN small AS int; CREATE DOMAIN nested AS small; CREATE TABLE t AS SELECT {}",
        list(&|at, value| format!("{} AS c{at}", value.0))
    ));
    let ddl = table(postgres, "t", &list(&|at, value| format!("c{at} {}", value.1)), "");
    let expected = format!("{{{}}}\n", list(&|at, value| format!("\"c{at}\":{}", value.2)));
    assert_eq!(run(&format!("{ddl} SELECT * FROM t;")).success().stdout, expected);
}

#[test]
fn value_that_its_declared_type_would_change_fails_the_job() {
    let postgres = &PostgresDatabase::create("changed");
    for (value, declared, shown) in [
        ("0.004::numeric", "DECIMAL(10, 2)", "0.004 has more than 2 decimal places"),
        ("'{1,0.004}'::numeric[]", "ARRAY<DECIMAL(10, 2)>", "more than 2 decimal places"),
        ("1.5::numeric", "BIGINT", "1.5"),
        ("'{{a},{b}}'::text[]", "ARRAY<STRING>", "has 2 dimensions"),
        ("'infinity'::timestamptz", "TIMESTAMP_LTZ(3)", "declared as STRING"),
        ("'0044-03-15 BC'::date", "DATE", "BC"),
        ("'0044-03-15 BC'::timestamp", "TIMESTAMP(3)", "BC"),
        ("'24:00'::time", "TIME", "24:00"),
    ] {
        postgres.ask(&format!("DROP TABLE IF EXISTS t; CREATE TABLE t AS SELECT {value} AS c"));
        assert_fails(
            &run(&format!("{} SELECT * FROM t;", table(postgres, "t", &format!("c {declared}"), ""))),
            &[shown],
        );
    }
}

#[test]
fn lookup_key_that_its_column_cannot_hold_has_no_row() {
    let postgres = &PostgresDatabase::create("odd_keys");
    let work = tempfile::tempdir().expect("a temporary directory");
    let uuid = "a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11";
    let keys = ["unknown", uuid, "a\\u0000", "on", &format!("{uuid}-"), "10.0.0.1", "101"];
    let rows: String = keys.iter().enumerate().map(|(n, key)| format!("{{\"n\":{n},\"k\":\"{key}\"}}\n")).collect();
    std::fs::write(work.path().join("in.ndjson"), rows).expect("writable");
    postgres.ask("CREATE TYPE state AS ENUM ('on', 'off')");
    for (ty, known) in [("uuid", 1), ("text", 0), ("state", 3), ("inet", 5), ("bit(3)", 6)] {
        postgres.ask(&format!("DROP TABLE IF EXISTS d; CREATE TABLE d AS SELECT '{}'::{ty} AS k, 1 AS v", keys[known]));
        let sql = format!(
            "CREATE TABLE src (n INT, k STRING, at AS PROCTIME()) WITH ('connector' = 'filesystem', 'path' = 'in.ndjson', 'format' = 'json');
             {} SELECT s.n, d.v FROM src s LEFT JOIN d FOR SYSTEM_TIME AS OF s.at ON s.k = d.k;",
            table(postgres, "d", "k STRING, v INT", "")
        );
        let done = EfctlRun::sql(work.path(), &sql).done().success();
        let mut found: Vec<&str> = done.stdout.lines().collect();
        found.sort();
        let expected =
            (0..keys.len()).map(|n| format!("{{\"n\":{n},\"v\":{}}}", if n == known { "1" } else { "null" }));
        assert_eq!(found, expected.collect::<Vec<_>>(), "{ty}");
    }
}
