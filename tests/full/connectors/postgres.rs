//! The PostgreSQL connector against a real server: each row is stored once despite kills; values round-trip unchanged;
//! rows that are committed late are also read.

mod connections;
mod random;
mod sink;
mod source;
mod values;

use ef_tests::prerequisite::require_root;
use ef_tests::process::search_path;
use ef_tests::rows::directory;
use ef_tests::seed::seed;
use ef_tests::servers::TestCertificates;
use ef_tests::servers::postgres::{GUARDED, PostgresDatabase, PostgresServer};
use ef_tests::table::objects;
use ef_tests::{EfctlRun, FinishedRun, RunningEfctl, efctl, wait};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

/// DDL of an EdgeFlow table for the server's table `name`, with the extra options `more`.
pub fn table(postgres: &PostgresDatabase, name: &str, columns: &str, more: &str) -> String {
    let url = postgres.url();
    format!(
        "CREATE TABLE {name} ({columns}) WITH ('connector' = 'postgres', 'url' = '{url}', 'username' = 'postgres', \
         'table-name' = '{name}'{more});\n"
    )
}

const ONCE: &str = ", 'sink.delivery-guarantee' = 'exactly-once'";
const AT_LEAST_ONCE: &str = ", 'sink.delivery-guarantee' = 'at-least-once'";

/// Runs a job in a directory of its own, without restarts.
fn run(sql: &str) -> FinishedRun {
    let work = tempfile::tempdir().expect("a temporary directory");
    EfctlRun::sql(work.path(), &format!("SET 'restart-strategy.type' = 'none'; {sql}")).done()
}

/// Starts or resumes a job that checkpoints often.
pub fn start(work: &Path, sql: &str) -> RunningEfctl {
    let sql = format!("SET 'execution.checkpointing.interval' = '50 ms'; SET 'restart-strategy.type' = 'none'; {sql}");
    EfctlRun::sql(work, &sql).args(&["--state-dir", "state"]).start().expect("efctl starts")
}

/// Waits until the query returns `expected`. Panics if the job ends without that.
#[track_caller]
fn until_answer(running: &mut RunningEfctl, postgres: &PostgresDatabase, query: &str, expected: &str) {
    let waited = running.until(|| {
        wait::nap(Duration::from_millis(30));
        postgres.ask(query) == expected
    });
    assert_eq!(postgres.ask(query), expected, "{query}: {waited:?}\n{}", running.logged());
}

#[track_caller]
fn assert_fails(done: &FinishedRun, parts: &[&str]) {
    assert!(
        done.code != Some(0) && parts.iter().all(|part| done.stderr.contains(part)),
        "expected {parts:?}: {done:?}"
    );
}

#[test]
fn rows_and_changes_are_there_once_after_kills_of_the_job_and_of_its_connections() {
    const KILLS: u32 = 50;
    let postgres = &PostgresDatabase::create("kills");
    let (seed, work) = (seed(), tempfile::tempdir().expect("a temporary directory"));
    let (mut rng, work) = (SmallRng::seed_from_u64(seed), work.path());
    // The source is rate-limited, so that the job takes the same time on every machine.
    const ROWS: u32 = 30_000;
    let device = |id: u32| id % (1 + id % 40);
    postgres.ask(
        "CREATE TABLE readings (id int, device int);
         CREATE TABLE counts (device int PRIMARY KEY, n bigint, last int);
         CREATE TABLE sizes (n bigint PRIMARY KEY, devices bigint)",
    );
    // The sink of the second table repeats its upserts after a kill; that of the third table keeps deleting rows.
    let few = &format!("{AT_LEAST_ONCE}, 'sink.buffer-flush.max-rows' = '50'");
    let sql = format!(
        "SET 'execution.checkpointing.interval' = '50 ms';
         CREATE TABLE src (id INT) WITH (
           'connector' = 'datagen', 'rows-per-second' = '2000',
           'fields.id.kind' = 'sequence', 'fields.id.start' = '0', 'fields.id.end' = '{}');
         {}{}{}
         CREATE VIEW numbered AS SELECT id, MOD(id, 1 + MOD(id, 40)) AS device FROM src;
         INSERT INTO readings SELECT id, device FROM numbered;
         INSERT INTO counts SELECT device, COUNT(*), MAX(id) FROM numbered GROUP BY device;
         INSERT INTO sizes SELECT n, COUNT(*) FROM (SELECT COUNT(*) AS n FROM numbered GROUP BY device) GROUP BY n;",
        ROWS - 1,
        table(postgres, "readings", "id INT, device INT", ""),
        table(postgres, "counts", "device INT, n BIGINT, `last` INT, PRIMARY KEY (device) NOT ENFORCED", few),
        table(postgres, "sizes", "n BIGINT, devices BIGINT, PRIMARY KEY (n) NOT ENFORCED", ""),
    );
    let begin = |parallelism: u32| {
        let run = EfctlRun::sql(work, &sql).args(&["--state-dir", "state", "-p", &parallelism.to_string()]);
        run.start().expect("efctl starts")
    };
    let (mut programs, mut connections) = (0, 0);
    let mut running = begin(2);
    let written = || postgres.ask("SELECT count(*) FROM readings");
    while programs + connections < KILLS && !running.ended() {
        // While the job is writing, terminate its database connections and then kill it. It resumes with another parallelism.
        let before = written();
        running.until(|| written() != before).expect("it writes");
        postgres.hang_up(4, 200).expect("it answers");
        connections += 4;
        running.signal(libc::SIGKILL);
        running.wait().expect("killed");
        running = begin(rng.random_range(1..4));
        programs += 1;
    }
    running.wait().expect("it ends").success();
    println!("EDGEFLOW_SEED={seed}: {programs} kills of the program, {connections} of its connections");
    assert!(programs + connections >= KILLS / 2, "the job is too quick to be hit: {programs}, {connections}");

    let mut counts: BTreeMap<u32, (u32, u32)> = BTreeMap::new();
    (0..ROWS).for_each(|id| {
        let (n, last) = counts.entry(device(id)).or_default();
        (*n, *last) = (*n + 1, id);
    });
    let mut sizes: BTreeMap<u32, u32> = BTreeMap::new();
    counts.values().for_each(|(n, _)| *sizes.entry(*n).or_default() += 1);
    let lines = |rows: Vec<String>| rows.join("\n");
    let found = postgres.ask("SELECT count(*), count(DISTINCT id), sum(device) FROM readings");
    let sum: u32 = (0..ROWS).map(device).sum();
    assert_eq!(found, format!("{ROWS}|{ROWS}|{sum}"), "EDGEFLOW_SEED={seed}");
    let expected = counts.iter().map(|(device, (n, last))| format!("{device}|{n}|{last}")).collect();
    assert_eq!(postgres.ask("SELECT * FROM counts ORDER BY 1"), lines(expected), "EDGEFLOW_SEED={seed}");
    let expected = sizes.iter().map(|(n, devices)| format!("{n}|{devices}")).collect();
    assert_eq!(postgres.ask("SELECT * FROM sizes ORDER BY 1"), lines(expected), "EDGEFLOW_SEED={seed}");
}

#[test]
fn server_is_checked_by_its_certificate_and_the_role_by_its_password() {
    let postgres = &PostgresDatabase::create("passwords");
    let work = tempfile::tempdir().expect("a temporary directory");
    postgres.ask(&format!(
        "CREATE ROLE {GUARDED} LOGIN PASSWORD 'sésame ouvre'; CREATE TABLE secured (id int); GRANT ALL ON secured TO {GUARDED}"
    ));
    let write = |parameters: &str, authority: Option<&TestCertificates>, password: &str| {
        let pem = authority.map(|made| std::fs::read_to_string(made.authority()).expect("readable"));
        let pem = pem.map(|pem| format!(", 'tls.ca.pem' = '{pem}'")).unwrap_or_default();
        let sql = format!(
            "SET 'restart-strategy.type' = 'none';
             CREATE TABLE secured (id INT) WITH ('connector' = 'postgres', 'url' = '{}{parameters}', 'table-name' = 'secured',
               'username' = '{GUARDED}', 'password' = '${{secret:role}}', 'sink.max-retries' = '1',
               'sink.delivery-guarantee' = 'at-least-once'{pem});
             INSERT INTO secured VALUES (1);",
            postgres.url()
        );
        EfctlRun::sql(work.path(), &sql).env("EDGEFLOW_SECRET_ROLE", password).done()
    };
    let (ours, other) = (postgres.server.certificates(), TestCertificates::make().expect("openssl makes certificates"));
    for (parameters, authority, password, cause) in [
        ("?sslmode=verify-full", Some(&other), "sésame ouvre", "certificate"),
        ("?sslmode=verify-full", Some(ours), "not the word", "password authentication failed"),
        ("", None, "not the word", "password authentication failed"),
        ("?sslmode=disable", None, "sésame ouvre", "no encryption"),
    ] {
        let done = write(parameters, authority, password);
        assert!(done.code == Some(1) && done.stderr.contains(cause), "{cause}: {done:?}");
        assert!(!done.stderr.contains(password), "{}", done.stderr);
    }
    assert_eq!(postgres.ask("SELECT count(*) FROM secured"), "0");
    write("?sslmode=verify-full", Some(ours), "sésame ouvre").success();
    write("?ssl=true&channel_binding=require", Some(ours), "sésame ouvre").success();
    write("", None, "sésame ouvre").success();
    assert_eq!(postgres.ask("SELECT id, count(*) FROM secured GROUP BY id"), "1|3");
}

const TYPES: &str = "id INT, b BOOLEAN, i1 TINYINT, i2 SMALLINT, i8 BIGINT, f4 FLOAT, f8 DOUBLE, n DECIMAL(38, 10), s STRING, \
                     x BYTES, d DATE, t TIME, ts TIMESTAMP(6), tz TIMESTAMP_LTZ(3), a ARRAY<STRING>, aa ARRAY<ARRAY<INT>>, \
                     ax ARRAY<BYTES>, r ROW<a INT, `b c` STRING>, m MAP<STRING, DOUBLE>, ar ARRAY<ROW<a INT>>";

#[test]
fn values_of_all_types_come_back_as_they_went() {
    let postgres = &PostgresDatabase::create("types");
    let work = tempfile::tempdir().expect("a temporary directory");
    let work = work.path();
    postgres.ask(
        "CREATE TABLE \"types\" (id int PRIMARY KEY, b boolean, i1 smallint, i2 smallint, i8 bigint, f4 real,
           f8 double precision, n numeric(38,10), s text, x bytea, d date, t time, ts timestamp, tz timestamptz, a text[],
           aa int[], ax bytea[], r jsonb, m jsonb, ar jsonb);
         CREATE TABLE other (id int)",
    );
    // Values that are hard to write: characters that delimit values, lines or statements, the extremes of each type,
    // and NULL beside strings that look like it.
    let rows = [
        r#"{"id":1,"b":true,"i1":-128,"i2":32767,"i8":-9223372036854775808,"f4":1.5e-40,"f8":5e-324,"n":-9999999999999999999999999999.9999999999,"s":"\\.\n\\N\t'; DROP TABLE other; --\r\"\\","x":"AP8nXA==","d":"0001-01-01","t":"23:59:59.999","ts":"9999-12-31 23:59:59.999999","tz":"1969-12-31 23:59:59.999Z","a":["NULL",null,"","{\"a\\\",b}","\n"],"aa":[[1,2],[3,null]],"ax":["AP8=",null],"r":{"a":1,"b c":"\"}'"},"m":{"":null,"\"k\\":0.1},"ar":[{"a":1},null]}"#,
        r#"{"id":2,"b":false,"i1":127,"i2":-32768,"i8":9223372036854775807,"f4":"NaN","f8":"-Infinity","n":0.0000000001,"s":"","x":"","d":"9999-12-31","t":"00:00:00","ts":"0001-01-01 00:00:00","tz":"2026-10-25 01:30:00.001Z","a":[],"aa":[],"ax":[],"r":{"a":null,"b c":"🐘"},"m":{},"ar":[]}"#,
        r#"{"id":3}"#,
        r#"{"id":4,"s":"\\N","a":["\\N"],"f8":0.1,"f4":0.1,"n":1}"#,
    ];
    std::fs::write(work.join("in.ndjson"), rows.join("\n") + "\n").expect("writable");
    let files = |name: &str, path: &str| {
        format!(
            "CREATE TABLE {name} ({TYPES}) WITH ('connector' = 'filesystem', 'path' = '{path}', 'format' = 'json');\n"
        )
    };
    let types = table(postgres, "types", &format!("{TYPES}, PRIMARY KEY (id) NOT ENFORCED"), "");
    let (from, plain) = (files("src", "in.ndjson"), files("plain", "plain"));
    let sql = format!("{from}{plain}{types} INSERT INTO plain SELECT * FROM src; INSERT INTO types SELECT * FROM src;");
    EfctlRun::sql(work, &sql).done().success();
    assert_eq!(postgres.ask("SELECT count(*) FROM other; SELECT s FROM types WHERE id = 4"), "0\n\\N");
    let back = files("back", "back");
    EfctlRun::sql(work, &format!("{types}{back} INSERT INTO back SELECT * FROM types;")).done().success();
    let lines = |path: &str| {
        let mut lines: Vec<String> = directory(&work.join(path)).lines().map(str::to_owned).collect();
        lines.sort();
        lines
    };
    assert_eq!(lines("back"), lines("plain"));
    assert_eq!(lines("back").len(), rows.len());
}

#[test]
fn value_that_does_not_fit_is_reported_with_table_and_column() {
    let postgres = &PostgresDatabase::create("misfits");
    let work = tempfile::tempdir().expect("a temporary directory");
    postgres.ask(
        "CREATE TABLE narrow (id int, v numeric(4,1));
         CREATE TABLE checked (id int CHECK (id < 3), v uuid);
         CREATE TABLE keyless (id int, v text)",
    );
    let rows = "(VALUES (1, 'x'), (5, NULL)) AS t (id, v)";
    for (table, select, expected) in [
        (
            table(postgres, "narrow", "id INT, v DECIMAL(10, 2)", ""),
            "id, CAST(1 AS DECIMAL(10, 2))",
            vec!["\"narrow\"", "`v` is DECIMAL(10, 2)", "numeric(4,1)"],
        ),
        (table(postgres, "checked", "id INT, v STRING", ""), "id, v", vec!["column v", "\"x\"", "type uuid"]),
        (
            table(postgres, "checked", "id INT, v STRING", ""),
            "id, CAST(NULL AS STRING)",
            vec!["checked_id_check", "(5, null)"],
        ),
        (
            table(postgres, "keyless", "id INT, v STRING, PRIMARY KEY (id) NOT ENFORCED", ""),
            "id, v",
            vec!["ON CONFLICT", "expected a PRIMARY KEY or UNIQUE"],
        ),
        (table(postgres, "absent", "id INT, v STRING", ""), "id, v", vec!["\"absent\" does not exist"]),
    ] {
        let name = table.split(' ').nth(2).expect("a name").to_owned();
        let done =
            EfctlRun::sql(work.path(), &format!("{table} INSERT INTO {name} SELECT {select} FROM {rows};")).done();
        assert_ne!(done.code, Some(0), "{name}");
        for part in expected {
            assert!(done.stderr.contains(part), "{name}: expected {part} in {}", done.stderr);
        }
    }
    assert_eq!(postgres.ask("SELECT count(*) FROM checked"), "0");
}

#[test]
fn rows_that_are_committed_late_are_read_and_none_twice() {
    let postgres = &PostgresDatabase::create("late_commits");
    let work = tempfile::tempdir().expect("a temporary directory");
    let work = work.path();
    postgres.ask(
        "CREATE TABLE events (id bigserial PRIMARY KEY, v text);
         INSERT INTO events (v) SELECT 'old' FROM generate_series(1, 1000)",
    );
    let follows = ", 'scan.interval' = '20 ms', 'scan.fetch-size' = '77'";
    let sql = format!(
        "SET 'execution.checkpointing.interval' = '40 ms';
         {}
         CREATE TABLE result (id BIGINT, v STRING) WITH ('connector' = 'filesystem', 'path' = 'result', 'format' = 'json');
         INSERT INTO result SELECT id, v FROM events;",
        table(postgres, "events", "id BIGINT, v STRING, PRIMARY KEY (id) NOT ENFORCED", follows)
    );
    let ids = || {
        let rows = objects(&directory(&work.join("result")));
        let mut ids: Vec<u64> = rows.iter().map(|row| row["id"].as_u64().expect("an id")).collect();
        ids.sort();
        ids
    };
    let begin = || EfctlRun::sql(work, &sql).args(&["--state-dir", "state", "-p", "2"]).start().expect("efctl starts");
    let mut running = begin();
    std::thread::scope(|scope| {
        // Each transaction takes its ids from the sequence long before it commits, while other transactions commit larger ids.
        for _ in 0..3 {
            scope.spawn(|| {
                for _ in 0..5 {
                    let insert = "INSERT INTO events (v) SELECT 'late' FROM generate_series(1, 20)";
                    postgres.ask(&format!("BEGIN; {insert}; SELECT pg_sleep(0.2); {insert}; COMMIT"));
                }
            });
        }
        for round in 0..20 {
            postgres.ask("INSERT INTO events (v) VALUES ('now')");
            if round % 7 == 3 {
                running.signal(libc::SIGKILL);
                running.until(|| false).expect("killed");
                running = begin();
            }
            postgres.hang_up(1, 50).expect("it answers");
        }
    });
    let count = 1000 + 3 * 5 * 40 + 20;
    running.until(|| ids().len() >= count).expect("rows come");
    running.signal(libc::SIGINT);
    running.wait().expect("it stops");
    let expected: Vec<u64> =
        postgres.ask("SELECT id FROM events ORDER BY 1").lines().map(|id| id.parse().expect("a number")).collect();
    assert_eq!(ids(), expected);
}

#[test]
fn rows_are_looked_up_by_any_columns() {
    let postgres = &PostgresDatabase::create("lookups");
    let work = tempfile::tempdir().expect("a temporary directory");
    postgres.ask(
        "CREATE TABLE parts (machine text, slot int, part text, since timestamptz, tags text[]);
         INSERT INTO parts VALUES ('a''\"', 1, 'pump', '2026-03-14 06:59:00+00', '{x,\"y z\"}'),
           ('a''\"', 1, 'valve', NULL, NULL), ('a''\"', 2, 'fan', NULL, NULL), ('b', 1, 'belt', NULL, '{}')",
    );
    let rows = r#"{"machine":"a'\"","slot":1}
{"machine":"b","slot":1}
{"machine":"c","slot":1}
"#;
    std::fs::write(work.path().join("in.ndjson"), rows).expect("writable");
    let columns = "machine STRING, slot INT, part STRING, since TIMESTAMP_LTZ(3), tags ARRAY<STRING>";
    let sql = format!(
        "CREATE TABLE src (machine STRING, slot INT, at AS PROCTIME())
           WITH ('connector' = 'filesystem', 'path' = 'in.ndjson', 'format' = 'json');
         {}
         SELECT s.machine, p.part, p.since, p.tags FROM src s
         LEFT JOIN parts FOR SYSTEM_TIME AS OF s.at AS p ON s.machine = p.machine AND s.slot = p.slot;",
        table(postgres, "parts", columns, ", 'lookup.cache' = 'PARTIAL'")
    );
    let done = EfctlRun::sql(work.path(), &sql).done().success();
    let mut found: Vec<&str> = done.stdout.lines().collect();
    found.sort();
    let expected = [
        r#"{"machine":"a'\"","part":"pump","since":"2026-03-14 06:59:00.000Z","tags":["x","y z"]}"#,
        r#"{"machine":"a'\"","part":"valve","since":null,"tags":null}"#,
        r#"{"machine":"b","part":"belt","since":null,"tags":[]}"#,
        r#"{"machine":"c","part":null,"since":null,"tags":null}"#,
    ];
    assert_eq!(found, expected);
}

#[test]
fn script_of_the_manual_runs_as_it_stands() {
    require_root();
    PostgresServer::require_installed();
    let page = std::fs::read_to_string(ef_tests::repository().join("docs/reference/postgres.md")).expect("UTF-8");
    let (_, from_script) = page.split_once("```sh\n").expect("the page has a script");
    let (script, _) = from_script.split_once("```\n").expect("the script ends");
    let programs = efctl().parent().expect("a folder").display().to_string();
    let mut command = std::process::Command::new("unshare");
    command.args(["--net", "bash", "-c", &format!("set -e; ip link set lo up\n{script}")]);
    command.env("PATH", format!("{programs}:{}", search_path()));
    let done = command.output().expect("bash starts");
    let printed = String::from_utf8_lossy(&done.stdout);
    assert!(done.status.success(), "{printed}{}", String::from_utf8_lossy(&done.stderr));
    assert!(printed.contains("(3 rows)"), "{printed}");
}
