//! The PostgreSQL sink: restored rows after a change of the job, rows that the server refuses, and tables that are not plain.

use super::{AT_LEAST_ONCE, ONCE, assert_fails, run, start, table, until_answer};
use ef_tests::EfctlRun;
use ef_tests::fleet::station::copy_directory;
use ef_tests::rows::directory;
use ef_tests::servers::postgres::{PostgresDatabase, UNENCRYPTED};
use ef_tests::table::objects;
use std::path::Path;

const WAITING: &str =
    "SELECT count(*) FROM pg_stat_activity WHERE datname = current_database() AND wait_event_type = 'Lock'";

/// A source that follows the table `src (id, a, b)`.
fn followed(postgres: &PostgresDatabase) -> String {
    postgres.ask("CREATE TABLE IF NOT EXISTS src (id serial PRIMARY KEY, a int, b int)");
    table(postgres, "src", "id INT, a INT, b INT, PRIMARY KEY (id) NOT ENFORCED", ", 'scan.interval' = '20 ms'")
}

/// Kills the exactly-once job `sql` while its checkpoint holds the unwritten rows `values`.
fn kill_with_unwritten_rows(postgres: &PostgresDatabase, work: &Path, sql: &str, values: &str) {
    let mut running = start(work, sql);
    until_answer(&mut running, postgres, "SELECT to_regclass('edgeflow_marks')", "edgeflow_marks");
    let lock = postgres.begin("LOCK edgeflow_marks IN EXCLUSIVE MODE");
    postgres.ask(&format!("INSERT INTO src (a, b) VALUES {values}"));
    until_answer(&mut running, postgres, WAITING, "1");
    drop((running, lock));
}

#[test]
fn restored_rows_keep_their_columns_and_key_when_the_job_changes() {
    let postgres = &PostgresDatabase::create("reordered");
    let plain = ["lo INT, hi INT", "a, b"];
    let keyed = ["lo INT, hi INT, PRIMARY KEY (lo) NOT ENFORCED", "a, b"];
    for (before, after) in [
        (plain, ["hi INT, lo INT", "b, a"]),
        (plain, ["more INT, hi INT, lo INT", "CAST(NULL AS INT), b, a"]),
        (keyed, ["lo INT, hi INT, PRIMARY KEY (hi) NOT ENFORCED", "a, b"]),
    ] {
        let work = tempfile::tempdir().expect("a temporary directory");
        postgres.ask(
            "DROP TABLE IF EXISTS src, t, edgeflow_marks; CREATE TABLE t (lo int UNIQUE, hi int UNIQUE, more int)",
        );
        let job = |[columns, select]: [&str; 2]| {
            format!(
                "{}{} INSERT INTO t SELECT {select} FROM src;",
                followed(postgres),
                table(postgres, "t", columns, ONCE)
            )
        };
        kill_with_unwritten_rows(postgres, work.path(), &job(before), "(1, 100)");
        postgres.ask("INSERT INTO src (a, b) VALUES (2, 200)");
        let mut running = start(work.path(), &job(after));
        until_answer(&mut running, postgres, "SELECT count(*) FROM t", "2");
        assert_eq!(postgres.ask("SELECT * FROM t ORDER BY 1"), "1|100|NULL\n2|200|NULL", "{after:?}");
    }
}

#[test]
fn checkpoint_that_another_job_has_continued_is_refused_until_that_is_allowed() {
    let postgres = &PostgresDatabase::create("rewound");
    postgres.ask("CREATE TABLE t (a int)");
    let job = |more| {
        format!("{}{} INSERT INTO t SELECT a FROM src;", followed(postgres), table(postgres, "t", "a INT", more))
    };
    let copy_row = |work: &Path, sql: &str, value: u32, expected: &str| {
        let mut running = start(work, sql);
        postgres.ask(&format!("INSERT INTO src (a) VALUES ({value})"));
        until_answer(&mut running, postgres, "SELECT string_agg(a::text, ' ' ORDER BY a) FROM t", expected);
    };

    let [first, second] = [(); 2].map(|()| tempfile::tempdir().expect("a temporary directory"));
    let (first, second) = (first.path(), second.path());
    copy_row(first, &job(""), 1, "1");
    copy_directory(&first.join("state"), &second.join("state"));
    copy_row(first, &format!("SET 'parallelism.default' = '3'; {}", job("")), 2, "1 2");

    for _ in 0..2 {
        let refused = start(second, &job("")).wait().expect("it ends");
        assert_fails(&refused, &["already and would be written again", "'sink.allow-output-rewind'"]);
    }
    copy_row(second, &job(", 'sink.allow-output-rewind' = 'true'"), 3, "1 2 2 3");
    copy_row(second, &job(""), 4, "1 2 2 3 4");
}

/// The trigger imitates TimescaleDB's limit on the tuples that a statement decompresses.
#[test]
fn batch_above_a_limit_of_the_server_is_split_and_a_single_row_fails_with_the_hint() {
    let postgres = &PostgresDatabase::create("limited");
    postgres.ask(
        "CREATE TABLE src AS SELECT generate_series(1, 1000) AS id; CREATE TABLE t (id int PRIMARY KEY);
         CREATE TABLE limits AS SELECT 100 AS most;
         CREATE FUNCTION limited() RETURNS trigger LANGUAGE plpgsql AS $$BEGIN
           IF (SELECT count(*) FROM added) > (SELECT most FROM limits) THEN
             RAISE 'too many tuples' USING ERRCODE = '53400', HINT = 'Raise the limit.';
           END IF; RETURN NULL; END$$;
         CREATE TRIGGER limited AFTER INSERT ON t REFERENCING NEW TABLE AS added EXECUTE FUNCTION limited()",
    );
    let sink = table(postgres, "t", "id INT, PRIMARY KEY (id) NOT ENFORCED", ", 'sink.on-client-error' = 'drop'");
    let sql = format!("{}{sink} INSERT INTO t SELECT id FROM src;", table(postgres, "src", "id INT", ""));

    run(&sql).success();
    assert_eq!(postgres.ask("SELECT count(*) FROM t"), "1000");

    postgres.ask("TRUNCATE t; UPDATE limits SET most = 0");
    assert_fails(&run(&sql), &["too many tuples", "Raise the limit."]);
}

const ERRORS: &str = "CREATE TABLE errors (raw STRING, error STRING) WITH ('connector' = 'filesystem', 'path' = 'errors', 'format' = 'json');";

/// The column `raw` of the error table, sorted.
fn refused(work: &Path) -> Vec<String> {
    let rows = objects(&directory(&work.join("errors")));
    let mut raw: Vec<String> = rows.iter().map(|row| row["raw"].as_str().expect("a string").to_owned()).collect();
    raw.sort();
    raw
}

#[test]
fn refused_row_of_a_checkpoint_does_not_block_the_job() {
    let postgres = &PostgresDatabase::create("blocked");
    let work = tempfile::tempdir().expect("a temporary directory");
    let work = work.path();
    postgres.ask("CREATE TABLE t (a int CHECK (a <> 2))");
    let job = |more: &str| {
        let sink = table(postgres, "t", "a INT", &format!("{ONCE}{more}"));
        format!("{ERRORS}{}{sink} INSERT INTO t SELECT a FROM src;", followed(postgres))
    };
    kill_with_unwritten_rows(postgres, work, &job(""), "(1, 0), (2, 0), (3, 0)");
    assert_fails(&start(work, &job("")).wait().expect("it ends"), &["t_a_check", r#"{"a":"2"}"#, "'error.table'"]);
    assert_eq!(postgres.ask("SELECT count(*) FROM t"), "0");
    // Without a further checkpoint, the other rows are committed and the error table's row is not.
    let sql = job(", 'error.table' = 'errors'");
    let mut running = start(work, &format!("SET 'execution.checkpointing.interval' = '1 h'; {sql}"));
    until_answer(&mut running, postgres, "SELECT a FROM t ORDER BY 1", "1\n3");
    drop(running);
    let mut running = start(work, &sql);
    running.until(|| !refused(work).is_empty()).expect("the row is reported again");
    assert_eq!((refused(work), postgres.ask("SELECT count(*) FROM t")), (vec![r#"{"a":"2"}"#.to_owned()], "2".into()));
}

#[test]
fn only_the_rows_at_fault_are_left_out_and_each_is_counted() {
    let postgres = &PostgresDatabase::create("halved");
    postgres.ask(
        "CREATE TABLE parents AS SELECT generate_series(0, 999) AS id; ALTER TABLE parents ADD PRIMARY KEY (id);
         DELETE FROM parents WHERE id = 500;
         CREATE TABLE t (id int PRIMARY KEY REFERENCES parents DEFERRABLE INITIALLY DEFERRED CHECK (id <> 999), v varchar(3) NOT NULL);
         CREATE FUNCTION veto() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RAISE ''vetoed''; END';
         CREATE TRIGGER veto BEFORE INSERT ON t FOR EACH ROW WHEN (NEW.id = 501) EXECUTE FUNCTION veto()",
    );
    let value = |id| match id {
        0 => r#""long""#,
        7 => r#""b\u0000""#,
        8 => "null",
        _ => r#""ok""#,
    };
    let rows: String = (0..1000).map(|id| format!("{{\"id\":{id},\"v\":{}}}\n", value(id))).collect();
    let (key, drop, keep) =
        (", PRIMARY KEY (id) NOT ENFORCED", ", 'sink.on-client-error' = 'drop'", ", 'error.table' = 'errors'");
    for (key, guarantee, rule) in
        [("", AT_LEAST_ONCE, keep), (key, ONCE, keep), (key, AT_LEAST_ONCE, drop), ("", ONCE, drop), ("", ONCE, "")]
    {
        let work = tempfile::tempdir().expect("a temporary directory");
        std::fs::write(work.path().join("in.ndjson"), &rows).expect("writable");
        let more = format!(", 'sink.buffer-flush.max-rows' = '300'{guarantee}{rule}");
        let sql = format!(
            "{ERRORS}{} CREATE TABLE src (id INT, v STRING) WITH ('connector' = 'filesystem', 'path' = 'in.ndjson', 'format' = 'json');
             INSERT INTO t SELECT * FROM src;",
            table(postgres, "t", &format!("id INT, v STRING{key}"), &more)
        );
        std::fs::write(work.path().join("job.sql"), sql).expect("writable");
        let done = EfctlRun::new(work.path(), &["run", "job.sql", "-p", "1"]).done();
        let lacking = postgres
            .ask("SELECT string_agg(id::text, ' ') FROM generate_series(0, 999) id WHERE id NOT IN (SELECT id FROM t)");
        postgres.ask("TRUNCATE t");
        if rule.is_empty() {
            assert_fails(&done, &["column `v` has the character U+0000", r#"{"id":"7","v":"b\u0000"}"#]);
            continue;
        }
        let done = done.success();
        assert_eq!(lacking, "0 7 8 500 501 999", "{more}");
        assert!(done.stderr.contains("(6 so far)") && !done.stderr.contains("(7 so far)"), "{}", done.stderr);
        assert_eq!(refused(work.path()).len(), if rule == keep { 6 } else { 0 }, "{more}");
    }
}

#[test]
fn privileges_and_the_form_of_the_table_are_not_blamed_on_rows() {
    let postgres = &PostgresDatabase::create("privileges");
    postgres.ask(&format!(
        "CREATE ROLE {UNENCRYPTED} LOGIN;
         CREATE DOMAIN amount AS bigint NOT NULL;
         CREATE TABLE totals (id int GENERATED ALWAYS AS IDENTITY PRIMARY KEY, n amount);
         CREATE TABLE guarded (id int, n bigint); ALTER TABLE guarded ENABLE ROW LEVEL SECURITY;
         CREATE POLICY small ON guarded USING (id < 5);
         CREATE TABLE base (id int, n bigint); CREATE VIEW viewed AS SELECT * FROM base;
         CREATE TABLE wider (id int, n bigint, needed int NOT NULL); CREATE TABLE closed (id int, n bigint);
         GRANT SELECT, INSERT, UPDATE ON totals TO {UNENCRYPTED}; GRANT INSERT ON guarded, viewed, wider TO {UNENCRYPTED}"
    ));
    let file = tempfile::NamedTempFile::new().expect("a temporary file");
    std::fs::write(&file, "{\"op\":\"d\",\"before\":{\"id\":1,\"n\":2}}\n").expect("writable");
    let deletion = format!(
        "CREATE TABLE deletion (id INT, n BIGINT, PRIMARY KEY (id) NOT ENFORCED)
           WITH ('connector' = 'filesystem', 'path' = '{}', 'format' = 'debezium-json');",
        file.path().display()
    );
    let write = |name: &str, key: &str, select: &str| {
        let ddl = table(postgres, name, &format!("id INT, n BIGINT{key}"), ", 'sink.on-client-error' = 'drop'");
        let ddl = ddl.replace("'username' = 'postgres'", &format!("'username' = '{UNENCRYPTED}'")) + &deletion;
        run(&format!(
            "{ddl} CREATE VIEW v AS SELECT * FROM (VALUES (1), (1), (2)) AS v (id); INSERT INTO {name} SELECT {select};"
        ))
    };
    let (key, counts) = (", PRIMARY KEY (id) NOT ENFORCED", "id, COUNT(*) FROM v GROUP BY id");
    let denied = write("totals", key, counts);
    assert_fails(&denied, &["cannot create the table of commit markers", "'at-least-once'"]);
    let create = denied.stderr.split('`').find(|part| part.starts_with("CREATE TABLE")).expect("the remedy");
    postgres.ask(&format!("{create}; GRANT SELECT, INSERT, UPDATE ON edgeflow_marks TO {UNENCRYPTED}"));

    write("totals", key, counts).success();
    write("guarded", "", "id, 0 FROM v").success();
    write("viewed", "", "id, 0 FROM v").success();
    assert_eq!(
        postgres.ask("SELECT * FROM totals ORDER BY 1; SELECT count(*) FROM guarded; SELECT count(*) FROM base"),
        "1|2\n2|1\n3\n3"
    );
    assert_fails(&write("guarded", "", "id + 3, 0 FROM v"), &["row-level security"]);
    assert_fails(&write("closed", "", "id, 0 FROM v"), &["permission denied"]);
    assert_fails(&write("absent", "", "id, 0 FROM v"), &["does not exist"]);
    assert_fails(&write("wider", "", "id, 0 FROM v"), &["\"needed\""]);
    let deleting = "* FROM deletion";
    assert_fails(&write("totals", key, deleting), &["permission denied"]);
    postgres.ask(&format!("GRANT DELETE ON totals TO {UNENCRYPTED}"));
    write("totals", key, deleting).success();
    assert_eq!(postgres.ask("SELECT * FROM totals"), "2|1");
}

#[test]
fn last_row_wins_among_spellings_of_one_key() {
    let postgres = &PostgresDatabase::create("spellings");
    let uuid = "a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11";
    let keys = [
        ("uuid", uuid, &*uuid.to_uppercase()),
        ("char(3)", "a", "a "),
        ("inet", "::1", "0::1"),
        ("interval", "1 day", "24:00"),
    ];
    let work = tempfile::tempdir().expect("a temporary directory");
    let mut sql = String::new();
    for (at, (ty, first, second)) in keys.iter().enumerate() {
        for (name, last) in [("kept", "c"), ("gone", "d")] {
            let name = format!("{name}{at}");
            postgres.ask(&format!("CREATE TABLE {name} (k {ty} PRIMARY KEY, v int)"));
            let event = |op: &str, key: &str, v: u32| {
                let side = if op == "d" { "before" } else { "after" };
                format!("{{\"op\":\"{op}\",\"{side}\":{{\"k\":\"{key}\",\"v\":{v}}}}}\n")
            };
            let events = event("c", second, 2) + &event("c", first, 1) + &event(last, second, 2);
            std::fs::write(work.path().join(&name), events).expect("writable");
            let columns = "k STRING, v INT, PRIMARY KEY (k) NOT ENFORCED";
            sql += &table(postgres, &name, columns, "");
            sql += &format!(
                "CREATE TABLE of_{name} ({columns}) WITH ('connector' = 'filesystem', 'path' = '{name}', 'format' = 'debezium-json');
                 INSERT INTO {name} SELECT * FROM of_{name};"
            );
        }
    }
    EfctlRun::sql(work.path(), &sql).args(&["-p", "1"]).done().success();
    for (at, key) in keys.iter().enumerate() {
        assert_eq!(postgres.ask(&format!("SELECT v FROM kept{at}; SELECT count(*) FROM gone{at}")), "2\n0", "{key:?}");
    }
}
