//! The PostgreSQL sink while its server stalls.

use crate::full::connectors::postgres::table;
use ef_tests::EfctlRun;
use ef_tests::servers::postgres::PostgresDatabase;

/// The PostgreSQL sink is behind a shuffle, and receives about 330 MiB of compressed rows while the server stalls.
#[test]
fn job_waits_for_a_server_that_stalls_while_more_rows_come_than_a_sink_may_hold() {
    const ROWS: u32 = 650_000;
    let postgres = &PostgresDatabase::create("stalled");
    let work = tempfile::tempdir().expect("a temporary directory");
    postgres.ask(
        "CREATE UNLOGGED TABLE bulky (id int, payload text, n bigint);
         CREATE TABLE stalled AS SELECT 1;
         CREATE FUNCTION stall() RETURNS trigger LANGUAGE plpgsql AS
           'BEGIN WHILE EXISTS (SELECT FROM stalled) LOOP PERFORM pg_sleep(0.05); END LOOP; RETURN NULL; END';
         CREATE TRIGGER stall BEFORE INSERT ON bulky EXECUTE FUNCTION stall()",
    );
    let sql = format!(
        "SET 'execution.checkpointing.interval' = '1 h'; SET 'restart-strategy.type' = 'none';
         CREATE TABLE src (id INT, payload STRING, at AS PROCTIME()) WITH ('connector' = 'datagen', 'fields.payload.length' = '1000',
           'fields.id.kind' = 'sequence', 'fields.id.start' = '1', 'fields.id.end' = '{ROWS}');
         {}
         INSERT INTO bulky
         SELECT id, payload, COUNT(*) OVER (PARTITION BY id < 0 ORDER BY at ROWS BETWEEN 1 PRECEDING AND CURRENT ROW) FROM src;",
        table(postgres, "bulky", "id INT, payload STRING, n BIGINT", ", 'sink.delivery-guarantee' = 'exactly-once'"),
    );
    let mut running =
        EfctlRun::sql(work.path(), &sql).args(&["--state-dir", "state", "-p", "2"]).start().expect("efctl starts");
    let stalls = || postgres.ask("SELECT count(*) FROM pg_stat_activity WHERE query LIKE 'COPY %bulky%'") != "0";
    running.until(stalls).expect("the first rows are on their way");
    running.until_idle().expect("the job waits");
    assert!(!running.ended(), "{:?}", running.wait());
    postgres.ask("DELETE FROM stalled");
    running.wait().expect("it ends").success();
    assert_eq!(
        postgres.ask("SELECT count(*), count(DISTINCT id) FROM bulky; DROP TABLE bulky"),
        format!("{ROWS}|{ROWS}")
    );
}
