//! Connections to PostgreSQL: TLS, poolers, abandoned queries, and tables that were declared for Flink.

use super::{AT_LEAST_ONCE, ONCE, assert_fails, run, start, table};
use ef_tests::servers::TestCertificates;
use ef_tests::servers::pgbouncer::PgBouncer;
use ef_tests::servers::postgres::PostgresDatabase;
use ef_tests::wait;
use std::path::Path;

fn pem(file: &Path) -> String {
    format!(", 'tls.ca.pem' = '{}'", std::fs::read_to_string(file).expect("readable"))
}

#[test]
fn given_certificate_is_accepted_and_a_wrong_one_fails_at_once() {
    let postgres = &PostgresDatabase::create("certificates");
    let made = TestCertificates::make().expect("openssl makes certificates");
    let [own, misnamed] = ["127.0.0.1", "elsewhere"].map(|host| made.self_signed(host).expect("openssl makes it"));
    let poolers = [Some(own.clone()), Some(misnamed.clone()), None].map(|tls| PgBouncer::start(postgres, tls));
    let [named, other, plain] = &poolers;
    postgres.ask("CREATE TABLE t AS SELECT 7 AS id");
    for (server, mode, ca, refusal) in [
        (named, "verify-full", pem(&own.0), None),
        (named, "prefer", String::new(), None),
        (other, "require", pem(&misnamed.0), None),
        (plain, "prefer", String::new(), None),
        (other, "verify-full", pem(&misnamed.0), Some("certificate is refused")),
        (other, "require", pem(&own.0), Some("'tls.ca.pem'")),
        (named, "require", String::new(), Some("'tls.ca.pem'")),
        (plain, "require", pem(&own.0), Some("does not support TLS")),
    ] {
        let url = server.database.url();
        let ddl = table(&server.database, "t", "id INT", &ca).replace(&url, &format!("{url}?sslmode={mode}"));
        let done = run(&format!("{ddl} SELECT * FROM t;"));
        match refusal {
            Some(refusal) => assert_fails(&done, &[refusal]),
            None => assert_eq!(done.success().stdout, "{\"id\":7}\n"),
        }
    }

    // This spelling of the loopback address counts as the name of another machine.
    let remote = table(&plain.database, "t", "id INT", "").replace("127.0.0.1", "127.1");
    assert_fails(&run(&format!("{remote} SELECT * FROM t;")), &["does not support TLS", "?sslmode=disable"]);
}

#[test]
fn sinks_and_lookups_work_through_a_pooler_and_leave_nothing_on_its_connections() {
    let postgres = &PostgresDatabase::create("pooled");
    let pooler = PgBouncer::start(postgres, None);
    let pooled = &pooler.database;
    postgres.ask(
        "CREATE TABLE src AS SELECT generate_series(1, 300) AS id;
         CREATE TABLE names AS SELECT id, 'n' || id AS name FROM src;
         CREATE TABLE appended (id int); CREATE TABLE upserted (id int PRIMARY KEY, name text)",
    );
    // Fill the pool, so that successive transactions get different server connections.
    drop([(); 4].map(|()| pooled.begin("SELECT 1")));
    let few = ", 'sink.buffer-flush.max-rows' = '20'";
    let sql = [
        table(pooled, "src", "id INT, at AS PROCTIME()", ", 'scan.fetch-size' = '30'"),
        table(pooled, "names", "id INT, name STRING", ""),
        table(pooled, "appended", "id INT", &format!("{few}{ONCE}")),
        table(pooled, "upserted", "id INT, name STRING, PRIMARY KEY (id) NOT ENFORCED", &format!("{few}{AT_LEAST_ONCE}")),
        "INSERT INTO appended SELECT id FROM src;
         INSERT INTO upserted SELECT s.id, n.name FROM src s JOIN names FOR SYSTEM_TIME AS OF s.at AS n ON s.id = n.id;"
            .into(),
    ];
    run(&sql.concat()).success();
    assert_eq!(
        postgres.ask("SELECT count(*) FROM appended; SELECT count(*) FROM upserted JOIN names USING (id, name)"),
        "300\n300"
    );
    let left = "SELECT (SELECT count(*) FROM pg_settings WHERE source = 'session' AND name LIKE ANY ('{%timeout,tcp%,extra%}')),
                  (SELECT count(*) FROM pg_prepared_statements), (SELECT count(*) FROM pg_class WHERE relpersistence = 't')";
    (0..8).for_each(|_| assert_eq!(pooled.ask(left), "0|0|0"));
}

#[test]
fn abandoned_queries_do_not_stay_on_the_server() {
    let postgres = &PostgresDatabase::create("abandoned");
    let work = tempfile::tempdir().expect("a temporary directory");
    postgres.ask("CREATE TABLE t (id serial PRIMARY KEY); INSERT INTO t DEFAULT VALUES");
    let lock = postgres.begin("LOCK t");
    let ddl = table(
        postgres,
        "t",
        "id INT",
        ", 'scan.column' = 'id', 'scan.interval' = '20 ms', 'command.timeout' = '200 ms'",
    );
    let mut running = start(work.path(), &format!("{ddl} SELECT * FROM t;"));
    let waiting = "SELECT pid FROM pg_stat_activity WHERE datname = current_database() AND wait_event_type = 'Lock'";
    let (mut seen, mut most) = (std::collections::BTreeSet::new(), 0);
    let attempts = running.until(|| {
        let pids = postgres.ask(waiting);
        most = most.max(pids.lines().count());
        seen.extend(pids.lines().map(str::to_owned));
        seen.len() >= 4
    });
    attempts.expect("it retries");
    assert!(seen.len() >= 4 && most <= 2, "{most} of {seen:?} waited at once: {}", running.logged());
    drop(running);
    assert!(
        wait::until(wait::PATIENCE, || postgres.ask(waiting).is_empty()),
        "the query of the killed job still waits"
    );
    lock.commit();
}

#[test]
fn tables_declared_for_flink_work_as_they_are() {
    let postgres = &PostgresDatabase::create("flink");
    postgres.ask(
        "CREATE SCHEMA plant;
         CREATE TABLE plant.readings AS SELECT generate_series(1, 9) AS deviceId;
         CREATE TABLE plant.devices AS SELECT deviceId, 'd' || deviceId AS deviceName FROM plant.readings;
         CREATE TABLE plant.named (deviceId int PRIMARY KEY, deviceName text)",
    );
    let url = format!(
        "jdbc:{}?currentSchema=plant&stringtype=unspecified&reWriteBatchedInserts=true&ssl=false",
        postgres.url()
    );
    let jdbc = format!(
        "'connector' = 'jdbc', 'url' = '{url}', 'username' = 'postgres', 'driver' = 'org.postgresql.Driver', \
         'connection.max-retry-timeout' = '60s'"
    );
    run(&format!(
        "CREATE TABLE r (deviceId INT, at AS PROCTIME()) WITH ({jdbc}, 'table-name' = 'Readings', 'scan.fetch-size' = '0',
           'scan.auto-commit' = 'false', 'scan.partition.column' = 'deviceId', 'scan.partition.num' = '2',
           'scan.partition.lower-bound' = '3', 'scan.partition.upper-bound' = '5');
         CREATE TABLE d (deviceId INT, deviceName STRING) WITH ({jdbc}, 'table-name' = 'Plant.Devices',
           'lookup.cache.max-rows' = '100', 'lookup.cache.ttl' = '1 min', 'lookup.cache.caching-missing-key' = 'false');
         CREATE TABLE n (deviceId INT, deviceName STRING, PRIMARY KEY (deviceId) NOT ENFORCED) WITH ({jdbc},
           'table-name' = 'named', 'sink.buffer-flush.max-rows' = '0', 'sink.parallelism' = '1');
         INSERT INTO n SELECT r.deviceId, d.deviceName FROM r JOIN d FOR SYSTEM_TIME AS OF r.at ON r.deviceId = d.deviceId;"
    ))
    .success();
    assert_eq!(postgres.ask("SELECT * FROM plant.named ORDER BY 1"), "3|d3\n4|d4\n5|d5");
}
