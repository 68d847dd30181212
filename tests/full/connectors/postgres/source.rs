//! The PostgreSQL source: no row of a followed table is missed without a message, and ordinary tables can be read once.

use super::{ONCE, assert_fails, run, start, table, until_answer};
use ef_tests::recorded::difference;
use ef_tests::servers::postgres::{OBSERVER, PostgresDatabase};
use ef_tests::table::objects;
use ef_tests::{shared, wait};
use std::time::Duration;

const FOLLOWS: &str = ", 'scan.interval' = '20 ms'";
const FOLLOWS_IN_ORDER: &str = ", 'scan.interval' = '20 ms', 'scan.delay' = '0 s'";
const KEYED: &str = "id BIGINT, PRIMARY KEY (id) NOT ENFORCED";
const COPIED: &str = "SELECT count(*) FROM copied";

/// A job that copies the column `id` of this table into an empty table `copied`.
fn copying(postgres: &PostgresDatabase, name: &str, columns: &str, more: &str) -> String {
    postgres.ask("DROP TABLE IF EXISTS copied; CREATE TABLE copied (id bigint)");
    let tables = table(postgres, name, columns, more) + &table(postgres, "copied", "id BIGINT", ONCE);
    format!("{tables} INSERT INTO copied SELECT id FROM {name};")
}

#[test]
fn recorded_case_of_a_table_keyed_by_device_and_time() {
    let postgres = &PostgresDatabase::create("power");
    let work = tempfile::tempdir().expect("a temporary directory");
    let case = ef_tests::data("cases/81-following-a-table-keyed-by-device-and-time");
    postgres.ask(
        "CREATE TABLE power (time timestamptz NOT NULL, device text NOT NULL, kw numeric, PRIMARY KEY (device, time));
         CREATE TABLE peaks (device text, day date, peak_kw float8, peak_at timestamptz, mean_kw float8, PRIMARY KEY (device, day))",
    );
    let readings = shared::text(&case.join("power.csv"));
    let insert_day = |day: &str| {
        let lines = readings.lines().filter(|line| line.starts_with(day));
        let rows: Vec<String> =
            lines.map(|line| format!("('{}')", line.replace(',', "','")).replace("''", "NULL")).collect();
        postgres.ask(&format!("INSERT INTO power VALUES {}", rows.join(",")));
    };

    insert_day("2026-01-05");
    let sql = shared::text(&case.join("job.sql")).replace("${url}", &postgres.url()).replace("'me'", "'postgres'");
    // This copy shows when the job has read the first day.
    postgres.ask("CREATE TABLE copied (device text)");
    let copy = table(postgres, "copied", "device STRING", ONCE) + "INSERT INTO copied SELECT device FROM power;";
    let mut running = start(work.path(), &(sql + &copy));
    until_answer(&mut running, postgres, "SELECT count(DISTINCT device) FROM copied", "3");

    insert_day("2026-01-06");
    until_answer(&mut running, postgres, "SELECT count(*) FROM peaks", "3");

    // Readings of a third day end the windows of the second.
    for hour in [1, 2] {
        postgres.ask(&format!(
            "INSERT INTO power SELECT '2026-01-07 {hour}:00Z', 'house-' || n, 1 FROM generate_series(1, 3) n"
        ));
    }
    until_answer(&mut running, postgres, "SELECT count(*) FROM peaks", "6");

    let peaks = postgres.ask(
        "SELECT row_to_json(r) FROM (
           SELECT device, day, peak_kw, peak_at AT TIME ZONE 'UTC' AS peak_at, round(mean_kw::numeric, 4) AS mean_kw FROM peaks) r",
    );
    assert_eq!(difference(objects(&peaks), objects(&shared::text(&case.join("expected.txt")))), Ok(()));
}

#[test]
fn table_is_followed_by_its_time_and_never_by_its_device() {
    let postgres = &PostgresDatabase::create("devices");
    let work = tempfile::tempdir().expect("a temporary directory");
    postgres.ask("CREATE TABLE t (device int, name text, ts timestamptz, id bigint, PRIMARY KEY (device, ts))");
    let add = |hour: u32| {
        postgres.ask(&format!("INSERT INTO t SELECT d, d, '2026-01-05 {hour}:00Z', d FROM generate_series(1, 3) d"))
    };
    let columns = |key: &str| {
        format!("device INT, name STRING, ts TIMESTAMP_LTZ(3), id BIGINT, PRIMARY KEY ({key}) NOT ENFORCED")
    };
    let mut running = start(work.path(), &copying(postgres, "t", &columns("device, ts"), FOLLOWS_IN_ORDER));
    for hour in 0..3 {
        add(hour);
        until_answer(&mut running, postgres, COPIED, &(3 * (hour + 1)).to_string());
    }
    drop(running);
    assert_fails(&run(&copying(postgres, "t", &columns("name"), FOLLOWS)), &["'scan.column' is missing"]);
    let by_name = format!("{FOLLOWS}, 'scan.column' = 'name'");
    assert_fails(&run(&copying(postgres, "t", &columns("name, ts"), &by_name)), &["such as 'ts'"]);
    let timed =
        table(postgres, "t", &(columns("device, ts") + ", WATERMARK FOR ts AS ts"), ", 'scan.fetch-size' = '1'");
    let counts = "SELECT COUNT(*) AS n FROM TUMBLE(TABLE t, DESCRIPTOR(ts), INTERVAL '1' HOUR) GROUP BY window_start, window_end;";
    assert_eq!(run(&(timed + counts)).success().stdout, "{\"n\":3}\n".repeat(3));
}

#[test]
fn newest_rows_of_a_column_that_is_not_unique_are_read_once_despite_kills() {
    let postgres = &PostgresDatabase::create("newest");
    postgres.ask(
        "CREATE TABLE parent (id bigint PRIMARY KEY, batch int NOT NULL); CREATE TABLE child () INHERITS (parent);
         CREATE TABLE keyed (id bigint PRIMARY KEY, batch int NOT NULL); CREATE TABLE keyless (id bigint, batch int NOT NULL)",
    );

    // Each step inserts rows of (id, batch): with the highest value so far, with a higher one, or both.
    for (followed, written, columns, scan_column, steps) in [
        ("parent", "child", KEYED, "id", ["(1, 0), (2, 0)", "(3, 0)", "(4, 0), (5, 0)", "(6, 0)"]),
        ("keyed", "keyed", KEYED, "batch", ["(5, 1), (6, 2)", "(4, 2)", "(3, 2)", "(2, 2), (1, 3)"]),
        ("keyless", "keyless", "id BIGINT", "batch", ["(5, 1), (5, 1)", "(5, 1)", "(4, 1), (5, 2)", "(1, 3)"]),
    ] {
        let work = tempfile::tempdir().expect("a temporary directory");
        let sql = copying(postgres, followed, columns, &format!("{FOLLOWS_IN_ORDER}, 'scan.column' = '{scan_column}'"));

        for steps_before_kill in steps.chunks(2) {
            let mut running = start(work.path(), &sql);
            for rows in steps_before_kill {
                postgres.ask(&format!("INSERT INTO {written} VALUES {rows}"));
                let expected = postgres.ask(&format!("SELECT id FROM {followed} ORDER BY 1"));
                until_answer(&mut running, postgres, "SELECT id FROM copied ORDER BY 1", &expected);
            }
            running.signal(libc::SIGKILL);
        }
    }
}

#[test]
fn writers_are_awaited_whichever_table_they_name() {
    let postgres = &PostgresDatabase::create("writers");
    postgres.ask(
        "CREATE TABLE t (id bigint PRIMARY KEY) PARTITION BY HASH (id);
         CREATE TABLE part PARTITION OF t FOR VALUES WITH (MODULUS 1, REMAINDER 0);
         CREATE VIEW inner_view AS SELECT * FROM t; CREATE VIEW outer_view AS SELECT * FROM inner_view;
         CREATE FUNCTION rows_of_t() RETURNS SETOF t STABLE LANGUAGE plpgsql AS 'BEGIN RETURN QUERY SELECT * FROM t; END';
         CREATE VIEW called AS SELECT * FROM rows_of_t()",
    );
    for (followed, written) in [("outer_view", "t"), ("t", "part"), ("called", "t")] {
        let work = tempfile::tempdir().expect("a temporary directory");
        postgres.ask("TRUNCATE t; INSERT INTO t VALUES (1), (2)");
        let mut running = start(work.path(), &copying(postgres, followed, KEYED, FOLLOWS_IN_ORDER));
        until_answer(&mut running, postgres, "SELECT min(id) FROM copied", "1");
        let late = postgres.begin(&format!("INSERT INTO {written} VALUES (3)"));
        postgres.ask("INSERT INTO t VALUES (4), (5)");
        wait::lasting(Duration::from_millis(300));
        late.commit();
        until_answer(&mut running, postgres, "SELECT count(*) FROM copied WHERE id = 4", "1");
        assert_eq!(postgres.ask("SELECT id FROM copied WHERE id < 5 ORDER BY 1"), "1\n2\n3\n4", "{followed}");
    }
}

#[test]
fn column_that_has_gone_back_is_noticed() {
    let postgres = &PostgresDatabase::create("resets");
    let add = |rows: u32| format!("INSERT INTO t SELECT FROM generate_series(1, {rows})");
    for (reset, rows) in
        [("TRUNCATE t RESTART IDENTITY", 120), ("DELETE FROM t WHERE id > 90; SELECT setval('t_id_seq', 90)", 5)]
    {
        let work = tempfile::tempdir().expect("a temporary directory");
        postgres.ask(&format!("DROP TABLE IF EXISTS t; CREATE TABLE t (id serial PRIMARY KEY); {}", add(80)));
        let sql = copying(postgres, "t", KEYED, FOLLOWS);
        let mut running = start(work.path(), &sql);
        until_answer(&mut running, postgres, COPIED, "80");
        for (harmless, copied) in [
            ("UPDATE t SET id = id", "85"),
            ("VACUUM FULL t", "90"),
            ("ALTER TABLE t ALTER id TYPE bigint", "95"),
            ("DELETE FROM t WHERE id = 95", "100"),
        ] {
            postgres.ask(harmless);
            wait::lasting(Duration::from_millis(60));
            // New rows prove a poll between two changes, which together could be a reset.
            postgres.ask(&add(5));
            until_answer(&mut running, postgres, COPIED, copied);
        }
        assert!(!running.logged().contains("gone back"), "{}", running.logged());
        postgres.ask(&format!("{reset}; {}", add(rows)));
        assert_fails(&running.wait().expect("it ends"), &["`id` of \"t\" has gone back", "'scan.on-reset'"]);
        let mut running = start(work.path(), &sql.replace(FOLLOWS, &format!("{FOLLOWS}, 'scan.on-reset' = 'restart'")));
        until_answer(&mut running, postgres, COPIED, &postgres.ask("SELECT 100 + count(*) FROM t"));
    }
}

#[test]
fn altered_identity_column_is_no_reset_but_a_restart_in_the_middle_of_a_poll_is() {
    let postgres = &PostgresDatabase::create("identities");
    let identity = "id int GENERATED BY DEFAULT AS IDENTITY PRIMARY KEY";
    postgres.ask(&format!(
        "CREATE TABLE plain ({identity}); CREATE TABLE split ({identity}) PARTITION BY HASH (id);
         CREATE TABLE even PARTITION OF split FOR VALUES WITH (MODULUS 2, REMAINDER 0);
         CREATE TABLE odd PARTITION OF split FOR VALUES WITH (MODULUS 2, REMAINDER 1);
         CREATE VIEW above AS SELECT * FROM split"
    ));
    for (followed, written, harmless) in [
        ("plain", "plain", &["ALTER TABLE plain ALTER id TYPE bigint", "ALTER TABLE plain SET UNLOGGED"][..]),
        ("above", "split", &["VACUUM FULL split", "TRUNCATE odd"]),
    ] {
        let work = tempfile::tempdir().expect("a temporary directory");
        let add = |rows: u32| format!("INSERT INTO {written} SELECT FROM generate_series(1, {rows})");
        postgres.ask(&add(10));
        let mut running = start(work.path(), &copying(postgres, followed, KEYED, FOLLOWS));
        let has_read = |id: u32| format!("SELECT max(id) >= {id} FROM copied");
        until_answer(&mut running, postgres, &has_read(10), "t");
        for (change, id) in harmless.iter().zip([20, 30]) {
            postgres.ask(change);
            postgres.ask(&add(10));
            until_answer(&mut running, postgres, &has_read(id), "t");
        }
        wait::lasting(Duration::from_millis(100));
        // A poll reads the table's files from the catalog, and then waits for this transaction's lock.
        let reset = postgres.begin(&format!("TRUNCATE {written} RESTART IDENTITY; {}", add(40)));
        let waiting = "SELECT count(*) FROM pg_locks JOIN pg_database d ON d.oid = database
                       WHERE NOT granted AND datname = current_database() AND mode = 'AccessShareLock'";
        until_answer(&mut running, postgres, waiting, "1");
        reset.commit();
        assert_fails(&running.wait().expect("it ends"), &["has gone back", "'scan.on-reset'"]);
    }
}

#[test]
fn row_from_the_future_does_not_hide_the_next_rows() {
    let postgres = &PostgresDatabase::create("future");
    let work = tempfile::tempdir().expect("a temporary directory");
    postgres.ask(
        "CREATE TABLE t (id bigint, ts timestamptz NOT NULL DEFAULT clock_timestamp());
         INSERT INTO t VALUES (1, DEFAULT), (-1, now() + interval '10 years'), (-2, now() + interval '1 hour')",
    );
    let more = format!("{FOLLOWS}, 'scan.column' = 'ts', 'scan.delay' = '50 ms'");
    let mut running = start(work.path(), &copying(postgres, "t", "id BIGINT", &more));
    until_answer(&mut running, postgres, "SELECT max(id) FROM copied", "1");
    assert_eq!(postgres.ask(COPIED), "1");
    postgres.ask("INSERT INTO t VALUES (2)");
    until_answer(&mut running, postgres, "SELECT id FROM copied ORDER BY 1", "1\n2");
    assert!(running.logged().contains("ahead of the server's clock"), "{}", running.logged());
}

#[test]
fn row_whose_time_is_the_start_of_an_older_transaction_is_read() {
    let postgres = &PostgresDatabase::create("older");
    postgres.ask(&format!("CREATE ROLE {OBSERVER} LOGIN"));

    for constraint in ["PRIMARY KEY", "NOT NULL"] {
        let work = tempfile::tempdir().expect("a temporary directory");
        postgres.ask(&format!(
            "DROP TABLE IF EXISTS t; CREATE TABLE t (id bigint, ts timestamptz {constraint} DEFAULT now());
             GRANT SELECT ON t TO {OBSERVER}; INSERT INTO t VALUES (1)"
        ));
        // This role may not see what the sessions of other roles do.
        let sql = copying(postgres, "t", "id BIGINT, ts TIMESTAMP_LTZ(6), PRIMARY KEY (ts) NOT ENFORCED", FOLLOWS);
        let mut running =
            start(work.path(), &sql.replacen("'username' = 'postgres'", &format!("'username' = '{OBSERVER}'"), 1));
        until_answer(&mut running, postgres, COPIED, "1");

        let mut older = postgres.begin("SELECT 1");
        postgres.ask("INSERT INTO t VALUES (3)");
        postgres.ask("INSERT INTO t VALUES (4)");
        wait::lasting(Duration::from_millis(500));
        older.execute("INSERT INTO t VALUES (2)");
        older.commit();

        until_answer(&mut running, postgres, "SELECT max(id) FROM copied", "4");
        assert_eq!(postgres.ask("SELECT id FROM copied ORDER BY 1"), "1\n2\n3\n4", "{constraint}");
    }
}

#[test]
fn column_whose_order_the_server_does_not_guarantee_needs_a_delay() {
    let postgres = &PostgresDatabase::create("unordered");
    postgres.ask(
        "CREATE TABLE t (id bigserial, given timestamptz, local timestamp DEFAULT now(),
           cached int GENERATED ALWAYS AS IDENTITY (CACHE 5))",
    );
    for (column, reason) in [("given", "neither a sequence nor now()"), ("local", "summer time"), ("cached", "CACHE")] {
        let sql = copying(postgres, "t", "id BIGINT", &format!("{FOLLOWS}, 'scan.column' = '{column}'"));
        assert_fails(&run(&sql), &["option 'scan.delay' is missing", reason]);
    }
}

#[test]
fn every_row_of_an_ordinary_table_is_read_once() {
    let postgres = &PostgresDatabase::create("ordinary");
    postgres.ask(
        "CREATE TABLE t AS SELECT n::bigint AS id, md5(n::text)::uuid AS u, nullif(n, 2) AS holes, n / 4 AS ties,
           round(n / 4, n) AS spelled, n::bit(4) AS bits FROM generate_series(1, 9) n;
         ALTER TABLE t ADD PRIMARY KEY (u); CREATE VIEW v AS SELECT * FROM t; CREATE MATERIALIZED VIEW m AS SELECT * FROM t",
    );
    for (name, columns, more) in [
        ("t", "u STRING, PRIMARY KEY (u) NOT ENFORCED", ""),
        ("m", "u STRING", ""),
        ("v", "u STRING", ", 'scan.column' = 'holes'"),
        ("v", "ties INT, PRIMARY KEY (ties) NOT ENFORCED", ""),
        ("v", "u STRING", ", 'scan.column' = 'spelled'"),
        ("v", "u STRING", ", 'scan.column' = 'bits'"),
    ] {
        let ddl = table(postgres, name, &format!("id BIGINT, {columns}"), &format!(", 'scan.fetch-size' = '2'{more}"));
        let done = run(&format!("{ddl} SELECT id FROM {name};")).success();
        let mut found: Vec<&str> = done.stdout.lines().collect();
        found.sort();
        assert_eq!(found, (1..=9).map(|id| format!("{{\"id\":{id}}}")).collect::<Vec<_>>(), "{ddl}");
    }
    let by_holes = format!("{FOLLOWS_IN_ORDER}, 'scan.column' = 'holes'");
    assert_fails(&run(&copying(postgres, "v", "id BIGINT", &by_holes)), &["has NULL in `holes`"]);
}

#[test]
fn cursor_resumes_after_a_kill_unless_its_rows_have_changed() {
    let postgres = &PostgresDatabase::create("cursors");
    let work = tempfile::tempdir().expect("a temporary directory");
    // The view stops at its 50th row while the test holds an advisory lock.
    postgres.ask(
        "CREATE TABLE t AS SELECT generate_series(1, 100)::bigint AS id, 0 AS shift;
         CREATE VIEW v AS SELECT id + shift AS id FROM t WHERE id <> 50 OR pg_advisory_xact_lock_shared(1) IS NOT NULL",
    );
    let sql = copying(postgres, "v", "id BIGINT", ", 'scan.fetch-size' = '7'");
    let lock = postgres.begin("SELECT pg_advisory_xact_lock(1)");
    let mut running = start(work.path(), &sql);
    until_answer(&mut running, postgres, COPIED, "49");
    drop((running, lock));
    postgres.ask("UPDATE t SET shift = 1");
    assert_fails(&start(work.path(), &sql).wait().expect("it ends"), &["cannot resume after 49 rows"]);
    postgres.ask("UPDATE t SET shift = 0");
    start(work.path(), &sql).wait().expect("it ends").success();
    assert_eq!(postgres.ask("SELECT count(*), count(DISTINCT id) FROM copied"), "100|100");
}
